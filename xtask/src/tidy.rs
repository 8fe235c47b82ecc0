//! Checks crate layering and the purity of `core`, and runs the other tidy checks.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::{code_references, dependencies, doc_links, shard_layering, translations};

/// The workspace crates that each crate may depend on, including in tests. A new edge needs a
/// decision record.
const ALLOWED_DEPENDENCIES: &[(&str, &[&str])] = &[
    ("jindou-core", &["jindou-model"]),
    ("jindou-net", &["jindou-core", "jindou-model"]),
    // The last two are for the `memory` feature, which its own tests enable.
    ("jindou-storage", &["jindou-core", "jindou-backup", "jindou-model", "jindou-storage"]),
    ("jindou-backup", &["jindou-core", "jindou-http-pool", "jindou-mock-s3"]),
    ("jindou-http-pool", &[]),
    ("jindou-cluster", &["jindou-core", "jindou-storage"]),
    ("jindou-api", &["jindou-core", "jindou-model"]),
    ("jindou-allocator", &[]),
    ("sc", &[]),
    (
        "jindou-integrations",
        &["jindou-core", "jindou-net", "jindou-cluster", "jindou-api", "jindou-http-pool"],
    ),
    (
        "jindou-plugins",
        &["jindou-core", "jindou-net", "jindou-cluster", "jindou-api", "jindou-integrations"],
    ),
    ("jindou-import", &["jindou-core", "jindou-api", "jindou-integrations", "jindou-progress"]),
    ("jindou-progress", &[]),
    ("jindou-bench", &["jindou-core", "jindou-progress", "jindou-bench-common"]),
    ("jindou-bench-common", &[]),
    ("jindou-history", &[]),
    ("jindou-workload", &["jindou-history"]),
    (
        "jindou-sim",
        &[
            "jindou-core",
            "jindou-storage",
            "jindou-cluster",
            "jindou-api",
            "jindou-history",
            "jindou-workload",
            "jindou-model",
        ],
    ),
    (
        "jindou",
        &[
            "jindou-core",
            "jindou-net",
            "jindou-storage",
            "jindou-backup",
            "jindou-cluster",
            "jindou-api",
            "jindou-allocator",
            "jindou-import",
            "jindou-integrations",
            "jindou-plugins",
            "jindou-bench",
            "jindou-progress",
        ],
    ),
    // Few crates of the server, so that editing it seldom rebuilds the process tests.
    (
        "jindou-tests",
        &[
            "jindou-core",
            "jindou-backup",
            "jindou-history",
            "jindou-workload",
            "jindou-mock-s3",
            "jindou-model",
            "jindou-testkit",
        ],
    ),
    ("jindou-mock-s3", &[]),
    ("jindou-model", &["jindou-core"]),
    ("jindou-testkit", &["jindou-core", "jindou-history"]),
    ("jindou-features", &["jindou", "jindou-model", "jindou-sim", "jindou-testkit"]),
    ("xtask", &["jindou-bench-common"]),
];

/// Tokens banned in `core/src` because they imply a clock, I/O, threads, randomness or
/// nondeterministic order. `core/clippy.toml` bans the corresponding types.
const IMPURE: &[&str] = &[
    "std::fs",
    "std::thread",
    "std::time",
    "TcpStream",
    "TcpListener",
    "UdpSocket",
    "HashMap",
    "HashSet",
    "thread_rng",
    "OsRng",
    "getrandom",
    "std::process",
    "async fn",
];

/// Crates that would bring a runtime, a clock or randomness into `core`.
const BANNED_IN_CORE: &[&str] = &["tokio", "monoio", "async-std", "smol", "fjall", "openraft"];

pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().map_or_else(PathBuf::new, Path::to_path_buf)
}

/// Runs all checks and returns the violations.
pub(crate) fn check() -> Result<Vec<String>> {
    let metadata = metadata()?;
    let mut violations = layering(&metadata);
    violations.extend(manifests(&metadata));
    violations.extend(dependencies::check(&root())?);
    violations.extend(purity(&root().join("core/src"))?);
    violations.extend(code_references::check(&root())?);
    violations.extend(doc_links::check(&root())?);
    violations.extend(translations::check(&root())?);
    violations.extend(shard_layering::check(&root().join("core/src/shard"))?);
    Ok(violations)
}

fn metadata() -> Result<Value> {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let output = Command::new(cargo)
        .args(["metadata", "--format-version=1", "--no-deps", "--offline"])
        .current_dir(root())
        .output()
        .context("failed to run cargo metadata")?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(serde_json::from_slice(&output.stdout)?)
}

fn packages(metadata: &Value) -> impl Iterator<Item = (&str, &Value)> {
    let packages = metadata.get("packages").and_then(Value::as_array).into_iter().flatten();
    packages.filter_map(|package| Some((package.get("name")?.as_str()?, package)))
}

fn dependencies(package: &Value) -> BTreeSet<&str> {
    let list = package.get("dependencies").and_then(Value::as_array).into_iter().flatten();
    list.filter_map(|dependency| dependency.get("name")?.as_str()).collect()
}

fn layering(metadata: &Value) -> Vec<String> {
    let allowed: BTreeMap<&str, &[&str]> = ALLOWED_DEPENDENCIES.iter().copied().collect();
    let mut violations = Vec::new();
    for (name, package) in packages(metadata) {
        let Some(allowed) = allowed.get(name) else {
            violations
                .push(format!("{name}: missing from ALLOWED_DEPENDENCIES (xtask/src/tidy.rs)"));
            continue;
        };
        for to in dependencies(package) {
            let is_member = ALLOWED_DEPENDENCIES.iter().any(|(package, _)| *package == to);
            if is_member && !allowed.contains(&to) {
                violations.push(format!("{name} must not depend on {to}"));
            }
            if name == "jindou-core" && BANNED_IN_CORE.contains(&to) {
                violations.push(format!("{name} must not depend on {to}: it is pure"));
            }
            if to == "openraft" && name != "jindou-cluster" {
                violations
                    .push(format!("{name} must not depend on openraft: only jindou-cluster may"));
            }
        }
    }
    violations
}

fn manifests(metadata: &Value) -> Vec<String> {
    let mut violations = Vec::new();
    for (name, package) in packages(metadata) {
        if package.get("license").and_then(Value::as_str) != Some("Apache-2.0") {
            violations.push(format!("{name}: the manifest lacks license = Apache-2.0"));
        }
    }
    violations
}

fn purity(dir: &Path) -> Result<Vec<String>> {
    let mut violations = Vec::new();
    for entry in fs::read_dir(dir).with_context(|| dir.display().to_string())? {
        let path = entry?.path();
        if path.is_dir() {
            violations.extend(purity(&path)?);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path)?;
            for (number, line) in (1..).zip(text.lines()) {
                if line.trim_start().starts_with("//") {
                    continue;
                }
                for token in IMPURE.iter().filter(|token| line.contains(**token)) {
                    violations
                        .push(format!("{}:{number}: core must not use {token}", path.display()));
                }
            }
        }
    }
    Ok(violations)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_workspace_is_tidy() {
        assert_eq!(check().map_err(|e| e.to_string()), Ok(Vec::new()));
    }

    #[test]
    fn forbidden_dependencies_are_reported() {
        let metadata = serde_json::json!({"packages": [
            {"name": "jindou-core", "dependencies": [{"name": "jindou-net"}, {"name": "monoio"}]},
            {"name": "unknown", "dependencies": []},
        ]});
        assert_eq!(layering(&metadata).len(), 3);
    }
}
