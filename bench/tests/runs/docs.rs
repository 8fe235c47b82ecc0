//! Checks that docs/benchmarks.md matches its recorded data.

use std::{fs, path::Path, process::Command};

#[test]
fn benchmark_page_matches_data() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let page = fs::read_to_string(root.join("docs/benchmarks.md")).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let made = dir.path().join("made.md");
    fs::write(&made, &page).unwrap();
    let mut turns = Command::new("python3");
    turns.arg("-B").arg(root.join("bench/turns.py")).arg("--json");
    turns.arg(root.join("docs/benchmarks.json")).arg("--page").arg(&made);
    let done = turns.output().unwrap();
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    assert!(
        fs::read_to_string(&made).unwrap() == page,
        "regenerate the page: bench/turns.py --json docs/benchmarks.json --page docs/benchmarks.md"
    );
}
