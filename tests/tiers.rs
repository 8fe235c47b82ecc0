//! Checks the tiers of `test.sh` against the tests that exist.

#![expect(clippy::unwrap_used, reason = "tests panic on unexpected results")]

use std::{collections::BTreeSet, fs};

use jindou_testkit::{external_clients::repository, server::build_tool};

/// One `BINARY TEST` line per test.
fn list(arguments: &str) -> BTreeSet<String> {
    let output = build_tool(repository("test.sh")).args(arguments.split(' ')).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().lines().map(str::to_owned).collect()
}

#[test]
fn every_test_is_in_exactly_one_tier() {
    let tiers = ["quick", "slow", "release"].map(|tier| list(&format!("{tier} --list")));
    let [quick, slow, _] = &tiers;
    assert!(list("full --list") == quick | slow, "full is not quick plus slow");
    let all = list("all --list --run-ignored=all");
    for test in &all {
        let count = tiers.iter().filter(|tier| tier.contains(test)).count();
        assert_eq!(count, 1, "{test} is in {count} tiers");
    }

    // Otherwise a renamed test would silently change its tier, or lose its reserved CPU.
    for file in [".config/nextest.toml", "test.sh"] {
        let text = fs::read_to_string(repository(file)).unwrap();
        let filters = text.split("test(").skip(1).filter_map(|rest| rest.split(')').next());
        for name in filters.filter(|filter| !filter.starts_with('/')) {
            assert!(all.iter().any(|test| test.contains(name)), "{file}: no test matches {name}");
        }
    }
}
