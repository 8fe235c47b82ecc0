//! Sets `JINDOU_VERSION`, such as `0.3.0 (abc1234)`, and `JINDOU_BUILD_COMMIT` for the binary.
//!
//! The commit comes from the `JINDOU_COMMIT` variable, then from git, and is otherwise `unknown`.
//! Uncommitted changes are not marked, because that would need a rerun after every edit.

use std::{env, path::Path, process::Command};

fn main() {
    println!("cargo::rerun-if-env-changed=JINDOU_COMMIT");
    let commit = env::var("JINDOU_COMMIT")
        .ok()
        .and_then(|value| value.split_whitespace().next().map(str::to_owned))
        .or_else(head_commit)
        .unwrap_or_else(|| "unknown".to_owned());
    println!("cargo::rustc-env=JINDOU_BUILD_COMMIT={commit}");
    println!("cargo::rustc-env=JINDOU_VERSION={} ({commit})", env!("CARGO_PKG_VERSION"));
}

/// Returns the abbreviated ID of `HEAD` and has Cargo watch the files that change when it moves.
fn head_commit() -> Option<String> {
    let commit = git(&["rev-parse", "HEAD"])?.get(..7)?.to_owned();
    let branch = git(&["symbolic-ref", "--quiet", "HEAD"]);
    // A packed branch has no file of its own until it moves; the reflog covers that case.
    for name in ["HEAD", "logs/HEAD", "reftable"].into_iter().chain(branch.as_deref()) {
        let path = git(&["rev-parse", "--git-path", name])?;
        // Cargo treats a missing file as always changed.
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    Some(commit)
}

/// `--git-dir` keeps sources unpacked inside another repository from reporting its commit.
fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").arg("--git-dir=.git").args(args).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
