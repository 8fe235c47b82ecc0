//! Lints and type-checks the Python scripts.

use std::process::Command;

use jindou_testkit::external_clients::{python, repository, run_checked};

#[test]
fn scripts_pass_ruff_and_mypy() {
    let python = python("venv-lints", "tests/lints.txt");
    let ruff = ["ruff", "check", "--no-cache"];
    let mypy = ["mypy", "--strict", "--ignore-missing-imports", "--cache-dir=/dev/null"];
    for dir in ["bench", "tests/guide"] {
        for lint in [&ruff[..], &mypy] {
            let mut lint_all = Command::new(&python);
            run_checked(lint_all.arg("-m").args(lint).arg(".").current_dir(repository(dir)));
        }
    }
}
