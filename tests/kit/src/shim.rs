//! `LD_PRELOAD` shims that inject disk and clock faults into a node. Their documented sources are
//! in `tests/kit/shims`, and are compiled on first use.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use crate::external_clients::{installed, run_checked};

/// The library built from `tests/kit/shims/{name}.c`.
pub fn library(name: &str) -> PathBuf {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("shims/{name}.c"));
    let library = format!("{name}.so");
    let dir = installed(&format!("shim-{name}"), &[&source], |dir| {
        let mut compile = Command::new("cc");
        compile.args(["-O2", "-Wall", "-Wextra", "-Werror", "-shared", "-fPIC", "-o"]);
        run_checked(compile.arg(dir.join(&library)).arg(&source).args(["-ldl", "-lpthread"]));
    });
    dir.join(library)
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
