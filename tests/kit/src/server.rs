//! Finds or builds the server under test.

use std::{env, ffi::OsStr, path::PathBuf, process::Command, sync::Once};

use crate::{
    external_clients::{repository, run_checked},
    profile_dir, test_target,
};

/// `JINDOU_TEST_BINARY`, which `test.sh` sets, or else the server in the test's own profile.
pub fn server_binary() -> PathBuf {
    static BUILD: Once = Once::new();
    if let Some(binary) = env::var_os("JINDOU_TEST_BINARY") {
        return repository("").join(binary);
    }
    // Cargo does not build another package's binary for a test, which would then run a stale one.
    BUILD.call_once(|| {
        let dir = profile_dir();
        let profile = dir.file_name().filter(|name| *name != "debug").unwrap_or("dev".as_ref());
        let mut build = build_tool(env!("CARGO"));
        // Selecting a test selects the features of dev-dependencies, so their builds are reused.
        build.args(["build", "--quiet", "--workspace", "--bin=jindou", "--test", &test_target()]);
        build.arg("--profile").arg(profile).arg("--target-dir").arg(dir.parent().unwrap());
        run_checked(&mut build);
    });
    profile_dir().join("jindou")
}

/// A command that runs Cargo in the repository. It lacks the variables that describe the running
/// test, because build scripts watch them and would run again.
pub fn build_tool(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in env::vars_os() {
        let prefixes = ["CARGO_MANIFEST_", "CARGO_PKG_", "NEXTEST"];
        if prefixes.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    command.current_dir(repository(""));
    command
}
