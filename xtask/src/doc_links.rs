//! Checks that documentation pages and headings cited in comments and docs exist.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, iter,
    path::Path,
};

use anyhow::{Context, Result};

/// Extensions of the files to check.
const EXTENSIONS: &[&str] = &["md", "py", "rs", "sh", "toml", "ts", "yaml", "yml"];

/// Directories of generated or downloaded files.
const IGNORED_DIRS: &[&str] = &["dist", "node_modules", "target"];

/// Page → anchors of its headings.
type Pages = BTreeMap<String, BTreeSet<String>>;

/// Returns all broken citations and links.
pub(crate) fn check(root: &Path) -> Result<Vec<String>> {
    let mut texts = BTreeMap::new();
    read_files(root, "", &mut texts)?;
    let is_page = |file: &str| file.ends_with(".md");
    let pages = texts.iter().filter(|(file, _)| is_page(file));
    let pages: Pages = pages.map(|(file, text)| (file.clone(), anchors(text))).collect();
    let mut violations = Vec::new();
    for (file, text) in &texts {
        for (number, line) in (1..).zip(text.lines()) {
            let mut targets: BTreeSet<String> = citations(line).map(str::to_owned).collect();
            if is_page(file) {
                targets.extend(links(line).map(|link| from_root(file, link)));
            }
            let missing = targets.iter().filter_map(|target| missing(target, &pages));
            violations.extend(missing.map(|what| format!("{file}:{number}: {what}")));
        }
    }
    Ok(violations)
}

/// Reads files recursively, keyed by root-relative path. `prefix` is the path of `dir`.
fn read_files(dir: &Path, prefix: &str, texts: &mut BTreeMap<String, String>) -> Result<()> {
    for entry in fs::read_dir(dir).with_context(|| dir.display().to_string())? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.starts_with('.') || IGNORED_DIRS.contains(&&*name) {
            continue;
        }
        if path.is_dir() {
            read_files(&path, &format!("{prefix}{name}/"), texts)?;
        } else if EXTENSIONS
            .iter()
            .any(|extension| path.extension().is_some_and(|e| e == *extension))
        {
            let text = fs::read_to_string(&path).with_context(|| path.display().to_string())?;
            texts.insert(format!("{prefix}{name}"), text);
        }
    }
    Ok(())
}

/// Root-relative page citations in a line, including any anchor.
fn citations(line: &str) -> impl Iterator<Item = &str> {
    let tokens = line.split(|c: char| !c.is_alphanumeric() && !"./#_-".contains(c));
    tokens.map(|token| token.trim_end_matches('.')).filter(|token| {
        let page = token.split('#').next().unwrap_or_default();
        page == "ARCHITECTURE.md" || page.starts_with("docs/") && page.ends_with(".md")
    })
}

/// Markdown links in a line to local pages or headings.
fn links(line: &str) -> impl Iterator<Item = &str> {
    let targets = line.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    targets.filter(|target| {
        let page = target.split('#').next().unwrap_or_default();
        !target.contains("://") && (page.is_empty() || page.ends_with(".md"))
    })
}

/// Resolves a link to a root-relative path.
fn from_root(page: &str, link: &str) -> String {
    if link.starts_with('#') {
        return format!("{page}{link}");
    }
    let mut path: Vec<&str> = page.split('/').collect();
    path.pop();
    for part in link.split('/') {
        if part == ".." {
            path.pop();
        } else {
            path.push(part);
        }
    }
    path.join("/")
}

/// Describes the problem if the page or heading does not exist.
fn missing(target: &str, pages: &Pages) -> Option<String> {
    let (page, anchor) = target.split_once('#').unwrap_or((target, ""));
    let Some(anchors) = pages.get(page) else {
        return Some(format!("{page} does not exist"));
    };
    let is_there = anchor.is_empty() || anchors.contains(anchor);
    (!is_there).then(|| format!("{page} has no heading #{anchor}"))
}

/// A page's anchors. Duplicate headings get a numeric suffix.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut is_code = false;
    for line in text.lines() {
        if line.trim_start().starts_with("```") {
            is_code = !is_code;
        }
        let heading = line.trim_start_matches('#');
        if is_code || heading == line || !heading.starts_with(' ') {
            continue;
        }
        let name = anchor(heading);
        let numbered = (1..).map(|number| format!("{name}-{number}"));
        let free = iter::once(name.clone()).chain(numbered).find(|name| !found.contains(name));
        found.extend(free);
    }
    found
}

/// The anchor of a heading by GitHub's rule: lower case, hyphens for blanks, no punctuation.
fn anchor(heading: &str) -> String {
    let retained = heading.trim().chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    retained.collect::<String>().to_lowercase().replace(' ', "-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_found_in_comments() {
        let line = "/// A (docs/operate/disk-failures.md#file-systems), `docs/operate/disk-failures.md`; b.md, docs/, ARCHITECTURE.md.";
        let found: Vec<&str> = citations(line).collect();
        assert_eq!(
            found,
            [
                "docs/operate/disk-failures.md#file-systems",
                "docs/operate/disk-failures.md",
                "ARCHITECTURE.md"
            ]
        );
    }

    #[test]
    fn external_links_are_ignored() {
        let line =
            "[a](b.md#c), [d](#e) [f](https://g.org/h.md) [i](../j.yaml) (k.md) [l](../m.md)";
        assert_eq!(links(line).collect::<Vec<_>>(), ["b.md#c", "#e", "../m.md"]);
    }

    #[test]
    fn links_resolve_relative_to_their_page() {
        assert_eq!(from_root("a/b/c.md", "../d.md#e"), "a/d.md#e");
        assert_eq!(from_root("a/b/c.md", "d/e.md"), "a/b/d/e.md");
        assert_eq!(from_root("a/b/c.md", "#d"), "a/b/c.md#d");
        assert_eq!(from_root("c.md", "d.md"), "d.md");
    }

    #[test]
    fn broken_links_are_reported() {
        let pages = Pages::from([("a.md".to_owned(), BTreeSet::from(["b".to_owned()]))]);
        assert_eq!(missing("a.md", &pages), None);
        assert_eq!(missing("a.md#b", &pages), None);
        assert_eq!(missing("a.md#c", &pages).as_deref(), Some("a.md has no heading #c"));
        assert_eq!(missing("b.md#b", &pages).as_deref(), Some("b.md does not exist"));
    }

    #[test]
    fn headings_are_found_outside_of_code() {
        let text = "# One\ntext\n```sh\n# two\n```\n## Three\n#four\n### One\n";
        assert_eq!(anchors(text), ["one", "one-1", "three"].map(str::to_owned).into());
    }

    #[test]
    fn anchors_follow_githubs_rule() {
        assert_eq!(anchor(" `/readyz`, and JSON-RPC"), "readyz-and-json-rpc");
        assert_eq!(anchor(" msg.offline "), "msgoffline");
        assert_eq!(anchor(" A & b_c"), "a--b_c");
    }
}
