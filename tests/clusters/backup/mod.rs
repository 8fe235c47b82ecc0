//! Online backups and restores, through the command line.

pub mod audit;
mod clocks;
mod faults;
mod load;
mod point_in_time;
mod under_load;

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use jindou_testkit::{api::Api, eventually, node::Node};
use serde_json::Value;

/// A `jindou` command with a node's settings.
pub fn cli(node: &Node, args: &[&str]) -> Command {
    let mut command = node.command();
    command.args(args).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Restores into a node's data directory, and returns the report.
#[track_caller]
fn restore(node: &Node, from: &Path, args: &[&str]) -> Value {
    let output = cli(node, &["restore", "--json", "--from"]).arg(from).args(args).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Retries failures, such as those during an election.
fn post(api: &Api, path: &str, body: &Value) -> Value {
    eventually(path, || api.try_post_json(path, body).ok())
}

/// The files below a directory, if it exists.
fn files(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}
