//! `LD_PRELOAD` shims that fake a node's disk, clock or memory. Their documented sources are
//! in `tests/kit/shims`, and are compiled on first use.

use std::{
    fs,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use tempfile::NamedTempFile;

use crate::{
    external_clients::{installed, run_checked},
    node::Node,
};

/// The library built from `tests/kit/shims/{name}.c`.
pub fn library(name: &str) -> PathBuf {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("shims/{name}.c"));
    let library = format!("{name}.so");
    let dir = installed(&format!("shim-{name}"), &[&source], |dir| {
        let mut compile = Command::new("cc");
        compile.args([
            "-std=gnu23",
            "-O2",
            "-Wall",
            "-Wextra",
            "-Werror",
            "-shared",
            "-fPIC",
            "-o",
        ]);
        run_checked(compile.arg(dir.join(&library)).arg(&source).args(["-ldl", "-lpthread"]));
    });
    dir.join(library)
}

/// The wall clock of one node. It must outlive the node's restarts.
pub struct WallClock(NamedTempFile);

impl WallClock {
    /// Takes effect when the node next starts. The clock is correct at first.
    pub fn install(node: &mut Node) -> Self {
        let clock = Self(NamedTempFile::new().unwrap());
        clock.set_error(0);
        node.set("LD_PRELOAD", library("clock").to_str().unwrap());
        node.set("JINDOU_SHIM_CLOCK", clock.0.path().to_str().unwrap());
        clock
    }

    /// Puts the clock this many seconds ahead at once, or behind if negative.
    pub fn set_error(&self, seconds: i64) {
        self.0.as_file().write_all_at(&seconds.to_ne_bytes(), 0).unwrap();
    }
}

/// Sets the calls that the `faulty` shim fails, through the file named by JINDOU_SHIM_FAULT. `None`
/// clears the fault.
pub fn set_fault(control_file: &Path, fault: Option<&str>) {
    match fault {
        Some(fault) => {
            let draft = control_file.with_extension("new");
            fs::write(&draft, fault).unwrap();
            fs::rename(draft, control_file).unwrap();
        }
        None => fs::remove_file(control_file).unwrap(),
    }
}
