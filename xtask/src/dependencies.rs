//! Enforces the licence, source and ban rules in `deny.toml`. `cargo deny check` covers more, but
//! takes minutes to build and fetches its advisory database from GitHub, which CI may not reach.

use std::{collections::BTreeSet, fs, path::Path, process::Command};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

const RULES: &str = "deny.toml";
const LOCK: &str = "Cargo.lock";
const REGISTRY: &str = "registry+https://github.com/rust-lang/crates.io-index";

/// A resolved package, possibly a dev-dependency.
struct Package<'a> {
    name: &'a str,
    licence: &'a str,
    features: &'a str,
}

/// Returns all policy violations.
pub(crate) fn check(root: &Path) -> Result<Vec<String>> {
    let read = |name: &str| fs::read_to_string(root.join(name)).with_context(|| name.to_owned());
    let rules: Value = toml::from_str(&read(RULES)?).context(RULES)?;
    let mut violations = sources(&read(LOCK)?);
    for target in strings(rules.pointer("/graph/targets")) {
        let tree = tree(root, target)?;
        violations.extend(
            tree.lines().filter_map(read_line).flat_map(|found| check_package(&rules, &found)),
        );
    }
    violations.sort();
    violations.dedup();
    Ok(violations)
}

/// One line per package, with its enabled features.
fn tree(root: &Path, target: &str) -> Result<String> {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let output = Command::new(cargo)
        .args(["tree", "--workspace", "--locked", "--quiet", "--target", target])
        .args(["--edges", "normal,build,dev", "--prefix", "none", "--format", "{p}|{l}|{f}"])
        .current_dir(root)
        .output()
        .context("failed to run cargo tree")?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

fn read_line(line: &str) -> Option<Package<'_>> {
    let mut parts = line.trim_end_matches(" (*)").split('|');
    let name = parts.next()?.split(' ').next()?;
    Some(Package { name, licence: parts.next()?, features: parts.next()? })
}

fn strings(list: Option<&Value>) -> impl Iterator<Item = &str> {
    list.and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str)
}

/// The entry of a package in a list of rules.
fn rule<'a>(rules: &'a Value, list: &str, name: &str) -> Option<&'a Value> {
    let mut rules = rules.pointer(list)?.as_array()?.iter();
    rules.find(|rule| rule.get("crate").and_then(Value::as_str) == Some(name))
}

fn check_package(rules: &Value, package: &Package<'_>) -> Vec<String> {
    let Package { name, licence, features } = package;
    let exception = rule(rules, "/licenses/exceptions", name).and_then(|rule| rule.get("allow"));
    let allowed = strings(rules.pointer("/licenses/allow")).chain(strings(exception)).collect();
    let mut violations = Vec::new();
    if !is_allowed(licence, &allowed) {
        violations.push(format!("{name}: {RULES} does not allow its licence, {licence:?}"));
    }
    if rule(rules, "/bans/deny", name).is_some() {
        violations.push(format!("{name}: {RULES} bans it"));
    }
    let banned = rule(rules, "/bans/features", name).and_then(|rule| rule.get("deny"));
    for feature in strings(banned).filter(|banned| features.split(',').any(|on| on == *banned)) {
        violations.push(format!("{name}: {RULES} bans its feature {feature}"));
    }
    violations
}

/// Whether these licences satisfy an SPDX expression. A slash is legacy syntax for OR.
fn is_allowed(expression: &str, allowed: &BTreeSet<&str>) -> bool {
    let spaced = expression.replace('(', " ( ").replace(')', " ) ").replace('/', " OR ");
    let tokens: Vec<&str> = spaced.split_whitespace().collect();
    let mut rest = tokens.as_slice();
    eval_or(&mut rest, allowed) && rest.is_empty()
}

fn eval_or(rest: &mut &[&str], allowed: &BTreeSet<&str>) -> bool {
    let mut is_met = eval_and(rest, allowed);
    while let ["OR", after @ ..] = *rest {
        *rest = after;
        is_met |= eval_and(rest, allowed);
    }
    is_met
}

fn eval_and(rest: &mut &[&str], allowed: &BTreeSet<&str>) -> bool {
    let mut is_met = eval_term(rest, allowed);
    while let ["AND", after @ ..] = *rest {
        *rest = after;
        is_met &= eval_term(rest, allowed);
    }
    is_met
}

fn eval_term(rest: &mut &[&str], allowed: &BTreeSet<&str>) -> bool {
    match *rest {
        ["(", after @ ..] => {
            *rest = after;
            let is_met = eval_or(rest, allowed);
            let [")", after @ ..] = *rest else {
                return false;
            };
            *rest = after;
            is_met
        }
        [licence, "WITH", exception, after @ ..] => {
            *rest = after;
            allowed.contains(format!("{licence} WITH {exception}").as_str())
        }
        [licence, after @ ..] => {
            *rest = after;
            allowed.contains(licence)
        }
        [] => false,
    }
}

/// Packages that come from anywhere but crates.io.
fn sources(lock: &str) -> Vec<String> {
    let others = lock.lines().filter_map(|line| line.strip_prefix("source = "));
    let others = others.map(|source| source.trim_matches('"')).filter(|source| *source != REGISTRY);
    others
        .map(|source| format!("{LOCK}: a package comes from {source}, not from crates.io"))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn spdx_expressions_are_evaluated() {
        let allowed = ["MIT", "ISC", "Apache-2.0 WITH LLVM-exception"].into();
        for expression in [
            "MIT",
            "Apache-2.0/MIT",
            "GPL-2.0-only OR MIT",
            "(MIT OR Apache-2.0) AND ISC",
            "Apache-2.0 WITH LLVM-exception OR Apache-2.0",
            "GPL-3.0 AND X OR MIT AND (ISC)",
        ] {
            assert!(is_allowed(expression, &allowed), "{expression}");
        }
        for expression in ["", "Apache-2.0", "MIT AND Apache-2.0", "MIT WITH x", "(MIT", "MIT ISC"]
        {
            assert!(!is_allowed(expression, &allowed), "{expression}");
        }
    }

    #[test]
    fn policy_violations_are_reported() {
        let rules = json!({
            "licenses": {"allow": ["MIT"], "exceptions": [{"crate": "roots", "allow": ["CDLA"]}]},
            "bans": {"deny": [{"crate": "smol"}], "features": [{"crate": "tokio", "deny": ["full"]}]},
        });
        let violations = |line| {
            let package = read_line(line).map(|package| check_package(&rules, &package));
            package.map_or(0, |violations| violations.len())
        };
        let lines = ["a v1|MIT|", "roots v1|CDLA|", "tokio v1|MIT|sync,time (*)", "b v1 (/b)|MIT|"];
        assert_eq!(lines.map(violations), [0; 4]);
        let lines =
            ["a v1|GPL|x", "a v1|CDLA|", "smol v2 (proc-macro)|MIT|", "tokio v1|MIT|full,rt"];
        assert_eq!(lines.map(violations), [1; 4]);
    }

    #[test]
    fn packages_come_from_one_registry() {
        let lock = format!("source = \"{REGISTRY}\"\nsource = \"git+https://example.com/a#1\"\n");
        assert_eq!(sources(&lock).len(), 1);
    }
}
