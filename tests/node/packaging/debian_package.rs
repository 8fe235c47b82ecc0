//! Tests the Debian package on a clean Debian system. See `tests/guide/install.py`.

use std::{fs::File, process::Command};

use jindou_testkit::{
    external_clients::{repository, run_checked},
    ports::Ports,
    server_binary,
};

#[test]
fn installs_upgrades_and_removes_as_root() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (licences, packages) = (dir.path().join("licences.txt"), dir.path().join("packages"));
    std::fs::create_dir(&packages).unwrap();
    let to = File::create(&licences).unwrap();
    run_checked(Command::new(repository("deploy/package/licences.sh")).stdout(to));
    let mut pack = Command::new(repository("deploy/package/deb.sh"));
    run_checked(
        pack.arg(server_binary()).arg(env!("CARGO_PKG_VERSION")).arg(&licences).arg(&packages),
    );

    let ports = Ports::reserve();
    let mut install = Command::new("/usr/bin/python3");
    install.arg("-B").arg(repository("tests/guide/install.py")).arg(packages);
    run_checked(install.arg(ports.first().to_string()));
}
