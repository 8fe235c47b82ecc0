//! Tests the container image without an engine. See `tests/guide/compose.py`.

use std::process::Command;

use jindou_testkit::{
    external_clients::{repository, run_checked},
    server_binary,
};

#[test]
fn follows_the_compose_manual_as_root() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut compose = Command::new("python3");
    compose.arg("-B").arg(repository("tests/guide/compose.py"));
    run_checked(compose.arg(server_binary()).arg(dir.path()));
}
