//! Checks that the metrics reference lists exactly the exported `jindou_*` metrics.

use std::{collections::BTreeSet, fs, path::Path};

use anyhow::{Context, Result};

const PAGE: &str = "docs/reference/metrics.md";
/// The exporter module and its directory.
const SOURCES: [&str; 2] = ["api/src/metrics/mod.rs", "api/src/metrics"];

/// Returns undocumented metrics, and documented ones that are not exported.
pub(crate) fn check(root: &Path) -> Result<Vec<String>> {
    let page = fs::read_to_string(root.join(PAGE)).context(PAGE)?;
    let [file, directory] = SOURCES.map(|prefix| root.join(prefix));
    let mut source = fs::read_to_string(&file).with_context(|| file.display().to_string())?;
    for entry in fs::read_dir(&directory).with_context(|| directory.display().to_string())? {
        let path = entry?.path();
        if !path.ends_with("tests.rs") {
            source += &fs::read_to_string(&path).with_context(|| path.display().to_string())?;
        }
    }
    Ok(compare(&source, &page))
}

fn compare(source: &str, page: &str) -> Vec<String> {
    let served = names(source.split('"'));
    let documented = names(page.split(|c: char| !c.is_ascii_alphanumeric() && c != '_'));
    let missing = served.difference(&documented).map(|name| format!("{PAGE}: {name} is missing"));
    let unknown =
        documented.difference(&served).map(|name| format!("{PAGE}: unknown metric {name}"));
    missing.chain(unknown).collect()
}

/// The tokens that are complete `jindou_*` metric names.
fn names<'a>(tokens: impl Iterator<Item = &'a str>) -> BTreeSet<&'a str> {
    let is_rest = |rest: &str| {
        !rest.is_empty() && rest.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    };
    tokens.filter(|token| token.strip_prefix("jindou_").is_some_and(is_rest)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mismatches_are_reported_in_both_directions() {
        let source =
            r#"use jindou_core::a; ("jindou_b", "B."), ("jindou_c_total", "jindou_ and d")"#;
        assert!(compare(source, "`jindou_b`: `rate(jindou_c_total[5m])` of `jindou_*`").is_empty());
        let violations = compare(source, "| `jindou_b`, `jindou_c` |");
        assert_eq!(
            violations,
            [
                "docs/reference/metrics.md: jindou_c_total is missing",
                "docs/reference/metrics.md: unknown metric jindou_c"
            ]
        );
    }
}
