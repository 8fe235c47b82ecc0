//! Generates docs/reference/configuration.md and deploy/wk.yaml from the key table.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::{env, fs, path::Path};

use super::{
    keys::{self, Key, Kind, Support},
    render,
};

const HEADER: &str = "\
# Configuration reference

<!-- Generated from src/config/keys.rs by `JINDOU_GENERATE=1 cargo test --lib generated`. -->

Set each key in the configuration file or through its environment variable.
[Configuration](../operate/configuration.md) describes the syntax and precedence, and
[wk.yaml](../../deploy/wk.yaml) is an example file. A `_FILE` variable names a
[secret file](../operate/secrets.md#secret-files).

\"Closed\" gives the default with `profile: closed`. A dagger (†) marks a setting that concerns security or rollback, or deletes
data, for which an invalid value prevents startup. Reason codes are listed in the [client protocol](client-protocol.md).
A double dagger (‡) marks a [cluster-wide setting](../operate/configuration.md#cluster-wide-settings).
";

/// Fails if a committed file is stale, or rewrites it with `JINDOU_GENERATE=1`.
pub(crate) fn check_generated(name: &str, expected: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(name);
    if env::var_os("JINDOU_GENERATE").is_some_and(|value| value == "1") {
        fs::write(&path, expected).unwrap();
    }
    assert!(
        fs::read_to_string(path).unwrap() == expected,
        "{name} is stale: run `JINDOU_GENERATE=1 cargo test --lib generated`"
    );
}

/// Escapes text for a Markdown table cell, leaving code spans as they are.
pub(crate) fn cell(text: &str) -> String {
    let (mut out, mut in_code) = (String::new(), false);
    for c in text.chars() {
        in_code ^= c == '`';
        if c == '|' || !in_code && "*<$".contains(c) {
            out.push('\\');
        }
        out.push(if c == '\n' { ' ' } else { c });
    }
    out
}

fn row(key: &Key) -> String {
    let code = |text: &str| if text.is_empty() { "empty".to_owned() } else { format!("`{text}`") };
    let closed = key.closed_default.map(|default| format!("; closed: {}", code(default)));
    let values = match key.kind {
        Kind::Text => "string".to_owned(),
        Kind::Bool => "boolean".to_owned(),
        Kind::List => "list".to_owned(),
        Kind::Choice(_) | Kind::Int(..) | Kind::Bytes(..) | Kind::Time(..) => key.bounds().unwrap(),
    };
    let is_shared = super::cluster_wide::is_compared(key)
        || key.is_one_of(&[&keys::SLOT_REPLICAS, &keys::CHANNEL_REPLICAS]);
    format!(
        "| `{}`{}{}<br>`{}`{} | {}{} | {values} | {} |\n",
        key.name,
        if key.is_security { " †" } else { "" },
        if is_shared { " ‡" } else { "" },
        key.env_var(),
        key.file_var().map(|name| format!("<br>`{name}`")).unwrap_or_default(),
        code(&key.default),
        closed.unwrap_or_default(),
        cell(key.description),
    )
}

fn page() -> String {
    let mut out = HEADER.to_owned();
    for (topic, keys) in keys::TOPICS.iter() {
        let implemented = keys.iter().filter(|key| key.support == Support::Implemented);
        let rows: String = implemented.map(|key| row(key)).collect();
        if !rows.is_empty() {
            out += &format!("\n## {topic}\n\n");
            out += "| Setting | Default | Values | Description |\n|---|---|---|---|\n";
            out += &rows;
        }
    }
    out += "\n## Settings without effect\n\n| Status | Settings |\n|---|---|\n";
    for (support, status) in [
        (Support::Unimplemented, "Not implemented; changing one logs a warning"),
        (Support::NotApplicable, "Specific to v2.2.5's internals; changing one logs a warning"),
        (Support::DocsOnly, "Documented by WuKongIM but absent from v2.2.5; logs a warning"),
        (Support::Ignored, "Ignored silently, as in v2.2.5"),
    ] {
        out += &format!("| {status} | `{}` |\n", render::names(support).join("`, `"));
    }
    out
}

#[test]
fn generated_reference_is_current() {
    check_generated("docs/reference/configuration.md", &page());
}

#[test]
fn generated_example_is_current() {
    check_generated("deploy/wk.yaml", &render::example());
}
