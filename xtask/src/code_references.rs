//! Checks that files and functions named in ARCHITECTURE.md exist.

use std::{fs, path::Path};

use anyhow::{Context, Result};

/// Returns broken references of the form `` `file.rs`: `function`, `other` ``.
pub(crate) fn check(root: &Path) -> Result<Vec<String>> {
    let page = "ARCHITECTURE.md";
    let text = fs::read_to_string(root.join(page)).context(page)?;
    let mut violations: Vec<String> = files(&text)
        .filter(|file| !root.join(file).exists())
        .map(|file| format!("{page}: {file} does not exist"))
        .collect();
    for (file, functions) in function_references(&text) {
        let Ok(source) = fs::read_to_string(root.join(file)) else { continue };
        let is_missing =
            |name: &&str| !["(", "<"].iter().any(|end| source.contains(&format!("fn {name}{end}")));
        let missing = functions.into_iter().filter(is_missing);
        violations.extend(missing.map(|name| format!("{page}: {file} has no function {name}")));
    }
    Ok(violations)
}

/// Root-relative source paths in a page. Paths without `src/` depend on context and are skipped.
fn files(text: &str) -> impl Iterator<Item = &str> {
    let parts = text.split('`').skip(1).step_by(2);
    parts.filter(|code| code.ends_with(".rs") && code.contains("src/") && !code.contains(' '))
}

/// Files with the functions that follow them.
fn function_references(text: &str) -> Vec<(&str, Vec<&str>)> {
    let mut found = Vec::new();
    let mut parts = text.split('`').skip(1);
    // Parts alternate between code and prose. The separator determines whether two code spans
    // belong together.
    while let (Some(code), Some(between)) = (parts.next(), parts.next()) {
        let is_file = code.ends_with(".rs") && between.starts_with(':');
        if is_file {
            found.push((code, Vec::new()));
        }
        let mut between = between;
        while is_file
            && matches!(between.trim(), ":" | ",")
            && let Some(name) = parts.next()
        {
            if let Some((_, names)) = found.last_mut() {
                names.push(name);
            }
            between = parts.next().unwrap_or_default();
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_are_named_by_their_path() {
        let text = "a `b` `x/src/y.rs`, `y/z.rs` and `cargo run x/src/z.rs`";
        assert_eq!(files(text).collect::<Vec<_>>(), ["x/src/y.rs"]);
    }

    #[test]
    fn functions_belong_to_the_file_before_them() {
        let text = "a `b` c (`x/y.rs`: `one`,\n `two`; `z.rs`: `three`) `w.rs`.";
        assert_eq!(
            function_references(text),
            [("x/y.rs", vec!["one", "two"]), ("z.rs", vec!["three"])]
        );
    }
}
