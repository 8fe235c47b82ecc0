//! Fuzzes everything that is read from WuKongIM's databases. Checksums are not verified.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let dir = std::env::temp_dir().join(format!("jindou-fuzz-{}", std::process::id()));
    let _ = jindou_import::fuzzing::read_node(&dir, data);
    let _ = std::fs::remove_dir_all(dir);
});
