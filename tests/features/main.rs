//! Checks that this package's dependencies stay complete. See `Cargo.toml`.

#![expect(clippy::unwrap_used, reason = "tests panic on unexpected results")]

use std::{collections::BTreeSet, process::Command};

/// Every third-party package of a selection, with its features.
fn features(selection: &str) -> BTreeSet<String> {
    let mut tree = Command::new(env!("CARGO"));
    tree.args(["tree", "--frozen", "--prefix=none", "--format={p} {f}", selection]);
    let output = tree.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).unwrap();
    let third_party = text.lines().filter(|line| !line.is_empty() && !line.contains(" (/"));
    third_party.map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
fn selecting_this_package_selects_all_features() {
    let (all, selected) = (features("--workspace"), features("--package=jindou-features"));
    let missing: Vec<_> = all.difference(&selected).collect();
    assert!(missing.is_empty(), "add these to tests/features/Cargo.toml: {missing:#?}");
}
