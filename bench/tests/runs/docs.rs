//! Checks that docs/benchmarks.md and its chart match their data and template.

use std::{ffi::OsString, fs, path::Path};

#[test]
fn benchmark_page_matches_data() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let inputs = ["docs/benchmarks.json", "bench/benchmarks.md.in"].map(|name| root.join(name));
    let outputs = ["benchmarks.md", "benchmarks.svg"];
    let paths = inputs.into_iter().chain(outputs.map(|name| dir.path().join(name)));
    let command = ["page", "render"].map(OsString::from);
    jindou_bench::run(command.into_iter().chain(paths.map(OsString::from))).unwrap();
    for name in outputs {
        let read = |folder: &Path| fs::read_to_string(folder.join(name)).unwrap();
        assert!(
            read(dir.path()) == read(&root.join("docs")),
            "docs/{name} is stale; run bench/page.py target/debug/jindou --render"
        );
    }
}
