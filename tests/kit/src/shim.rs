//! `LD_PRELOAD` shims that inject disk and clock faults into a node. Their documented sources are
//! in `tests/kit/shims`, and are compiled on first use.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::{Mutex, PoisonError},
};

/// The library built from `tests/kit/shims/{name}.c`.
pub fn library(name: &'static str) -> PathBuf {
    static COMPILED: Mutex<BTreeMap<&str, PathBuf>> = Mutex::new(BTreeMap::new());
    let mut compiled = COMPILED.lock().unwrap_or_else(PoisonError::into_inner);
    compiled.entry(name).or_insert_with(|| compile(name)).clone()
}

fn compile(name: &str) -> PathBuf {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("shims/{name}.c"));
    // Several test binaries may run concurrently.
    let name = format!("{name}-{}.so", crate::test_target());
    let library = crate::scratch_dir().join(name);
    let mut compile = Command::new("cc");
    compile.args(["-O2", "-Wall", "-Wextra", "-Werror", "-shared", "-fPIC", "-o"]);
    compile.arg(&library).arg(&source).args(["-ldl", "-lpthread"]);
    let done = compile.status().unwrap();
    assert!(done.success(), "{} does not compile", source.display());
    library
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
