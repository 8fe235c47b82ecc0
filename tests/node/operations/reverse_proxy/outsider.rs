//! A stranger on the public ports of a cluster with default settings. See `tests/guide/outsider.py`.

use std::process::Command;

use jindou_testkit::{
    external_clients::{repository, run_checked},
    server_binary,
};

#[test]
fn npm_g19_stranger_reaches_no_real_data_as_root() {
    let mut outsider = Command::new("python3");
    outsider.arg("-B").arg(repository("tests/guide/outsider.py"));
    run_checked(outsider.arg(server_binary()));
}
