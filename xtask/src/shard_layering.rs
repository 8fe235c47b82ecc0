//! Checks the allowed dependencies between shard components (`core/src/shard/`).

use std::{collections::BTreeSet, fs, path::Path};

use anyhow::{Context, Result};

/// Shared modules that any component may use.
const COMMON: &[&str] = &[
    "top_channels",
    "recent_rejections",
    "context",
    "flow",
    "hooks",
    "invariants",
    "memory",
    "message_id",
    "rate_limit",
    "revalidation",
    "routing",
    "schedule",
    "task",
    "testing",
];

/// Modules that connect the components, and may use all of them.
const UNRESTRICTED: &[&str] = &[
    "dispatch",
    "failover",
    "invariants",
    "metrics",
    "mod",
    "ops",
    "responses",
    "schedule",
    "task",
    "testing",
];

/// Each component and the others it may use.
const COMPONENTS: &[(&str, &[&str])] = &[
    ("context", &[]),
    ("top_channels", &[]),
    ("recent_rejections", &[]),
    ("flow", &[]),
    ("hooks", &["replica"]),
    ("memory", &[]),
    ("message_id", &[]),
    ("rate_limit", &[]),
    ("routing", &[]),
    ("cache", &[]),
    ("session", &[]),
    ("replica", &["cache"]),
    ("presence", &["cache"]),
    ("connection_log", &["cache", "presence", "replica"]),
    ("delivery", &["cache", "presence", "session"]),
    ("system_accounts", &["replica", "delivery"]),
    ("channel", &["cache", "replica", "system_accounts"]),
    ("webhook", &["cache", "replica", "presence"]),
    ("revalidation", &["session", "webhook"]),
    ("changes", &["cache", "replica", "delivery"]),
    ("rooms", &["cache", "delivery", "session"]),
];

/// Returns unlisted components, and dependencies that the table does not allow.
pub(crate) fn check(shard: &Path) -> Result<Vec<String>> {
    let mut violations = Vec::new();
    for entry in fs::read_dir(shard).with_context(|| shard.display().to_string())? {
        violations.extend(check_listed(&entry?.path()));
    }
    for (part, allowed) in COMPONENTS {
        let (file, dir) = (shard.join(format!("{part}.rs")), shard.join(part));
        let module = ["shard", part].map(str::to_owned).to_vec();
        let mut used = BTreeSet::new();
        if dir.is_dir() {
            visit(&dir, &module, &mut used)?;
        } else {
            used.extend(imported_components(&read(&file)?, &module));
        }
        for other in used {
            let is_free = other == *part || COMMON.contains(&&*other);
            if is_listed(&other) && !is_free && !allowed.contains(&&*other) {
                violations.push(format!("core/src/shard: {part} must not use {other}"));
            }
        }
    }
    Ok(violations)
}

fn is_listed(name: &str) -> bool {
    UNRESTRICTED.contains(&name) || COMPONENTS.iter().any(|(known, _)| *known == name)
}

fn check_listed(path: &Path) -> Option<String> {
    let name = path.file_stem()?.to_string_lossy();
    (!is_listed(&name))
        .then(|| format!("core/src/shard: {name} is not listed in xtask/src/shard_layering.rs"))
}

fn read(path: &Path) -> Result<String> {
    fs::read_to_string(path).with_context(|| path.display().to_string())
}

fn visit(dir: &Path, module: &[String], used: &mut BTreeSet<String>) -> Result<()> {
    for entry in fs::read_dir(dir).with_context(|| dir.display().to_string())? {
        let path = entry?.path();
        let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let mut inner = module.to_vec();
        if name != "mod" {
            inner.push(name);
        }
        if path.is_dir() {
            visit(&path, &inner, used)?;
        } else {
            used.extend(imported_components(&read(&path)?, &inner));
        }
    }
    Ok(())
}

/// The components that a module imports.
fn imported_components(text: &str, module: &[String]) -> BTreeSet<String> {
    let mut used = BTreeSet::new();
    let mut rest = text;
    while let Some((_, after)) = rest.split_once("use ") {
        let (declaration, after) = after.split_once(';').unwrap_or((after, ""));
        for path in paths(declaration) {
            let mut at = module.to_vec();
            let mut tokens = path.iter().map(String::as_str).peekable();
            match tokens.peek() {
                Some(&"crate") => {
                    at.clear();
                    tokens.next();
                }
                Some(&("super" | "self")) => {}
                Some(_) | None => continue,
            }
            for token in tokens {
                match token {
                    "super" => drop(at.pop()),
                    "self" => {}
                    token => at.push(token.to_owned()),
                }
            }
            if let [shard, part, ..] = &*at
                && shard == "shard"
            {
                used.insert(part.clone());
            }
        }
        rest = after;
    }
    used
}

/// Expands a `use` tree into its paths.
fn paths(declaration: &str) -> Vec<Vec<String>> {
    let (mut found, mut before, mut path) = (Vec::new(), Vec::new(), Vec::new());
    let mut token = String::new();
    for c in declaration.chars() {
        if c.is_alphanumeric() || c == '_' {
            token.push(c);
            continue;
        }
        if !token.is_empty() {
            path.push(std::mem::take(&mut token));
        }
        match c {
            '{' => before.push(path.clone()),
            ',' | '}' => {
                found.push(std::mem::take(&mut path));
                path = before.last().cloned().unwrap_or_default();
                if c == '}' {
                    before.pop();
                }
            }
            _ => {}
        }
    }
    path.extend(Some(token).filter(|token| !token.is_empty()));
    found.push(path);
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unlisted_component_is_an_error() {
        assert!(check_listed(Path::new("shard/new.rs")).is_some());
        assert!(check_listed(Path::new("shard/cache")).is_none());
    }

    #[test]
    fn nested_and_relative_imports_are_resolved() {
        let text =
            "use super::{a::{B, c::D}, super::session::Sessions};\nuse crate::shard::{x, y::Z};";
        let module = ["shard", "slot", "apply"].map(str::to_owned);
        let used: Vec<String> = imported_components(text, &module).into_iter().collect();
        assert_eq!(used, ["session", "slot", "x", "y"]);
    }
}
