//! Lints and type-checks the Python scripts.

use std::process::Command;

use crate::programs::{done, python, repository};

#[test]
fn scripts_pass_the_lints_and_have_the_types_that_they_state() {
    let python = python("venv-lints", "tests/support/lints.txt");
    let ruff = ["ruff", "check", "--no-cache"];
    let mypy = ["mypy", "--strict", "--ignore-missing-imports", "--cache-dir=/dev/null"];
    for folder in ["bench", "tests/guide"] {
        for lint in [&ruff[..], &mypy] {
            let mut lint_all = Command::new(&python);
            done(lint_all.arg("-m").args(lint).arg(".").current_dir(repository(folder)));
        }
    }
}
