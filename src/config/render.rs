//! Renders the effective settings and the example file as YAML.

use std::{collections::BTreeMap, fmt::Write};

use super::{
    keys::{self, Key, Support},
    parsing::reader::{DisplayValue, EffectiveValue},
    secret::redact_url,
    warning::Origin,
};

/// Renders every parsed key with its effective value.
pub(super) fn effective(values: &BTreeMap<&'static str, EffectiveValue>) -> String {
    let mut out =
        String::from("# Effective settings. Comments show the source of each non-default value.\n");
    let mut groups = Sections::default();
    for key in parsed_keys() {
        let Some(effective) = values.get(key.name) else {
            continue;
        };
        let indent = groups.enter(&mut out, key);
        let value = match &effective.value {
            DisplayValue::One(text) => DisplayValue::One(redact_url(text)),
            DisplayValue::Many(items) => {
                DisplayValue::Many(items.iter().map(|i| redact_url(i)).collect())
            }
        };
        let value = format_value(&value);
        let comment = match &effective.origin {
            Origin::Default => String::new(),
            origin @ (Origin::Profile
            | Origin::Derived
            | Origin::File(_)
            | Origin::Variable(_)
            | Origin::Flag(_)) => {
                format!("  # {origin}")
            }
        };
        push(&mut out, format_args!("{indent}{}: {value}{comment}\n", leaf(key)));
    }
    out
}

/// Renders the example file: every key commented out, with its default, range and description.
pub fn example() -> String {
    let mut out = String::from(
        "# Jindou settings and their defaults. Uncomment a line to change it.\n#\n# Environment variables override this file. Use WK_ and the upper-case key with _ for each dot:\n# cluster.nodeId = WK_CLUSTER_NODEID. Keys are case-insensitive. For strings, numbers and durations,\n# an empty value or 0 means unset. Durations: 500ms, 60s, 2h, 30d. Sizes: bytes, or 64KiB, 4MiB, 1GiB.\n# Lists: YAML lists or space-separated strings. `jindou config` prints the effective settings and\n# their sources.\n",
    );
    let mut groups = Sections::default();
    for key in parsed_keys() {
        let indent = groups.enter(&mut out, key);
        let gap = if out.ends_with(":\n") { "" } else { "\n" };
        push(&mut out, format_args!("{gap}{indent}# {}\n", key.description));
        if key.support == Support::Unimplemented {
            push(&mut out, format_args!("{indent}# (not implemented in this version)\n"));
        }
        if let Some(bounds) = key.bounds() {
            push(&mut out, format_args!("{indent}# ({bounds})\n"));
        }
        let value = match key.kind {
            keys::Kind::List => format_value(&DisplayValue::Many(
                key.default.split_whitespace().map(str::to_owned).collect(),
            )),
            keys::Kind::Text
            | keys::Kind::Choice(_)
            | keys::Kind::Bool
            | keys::Kind::Int(..)
            | keys::Kind::Bytes(..)
            | keys::Kind::Time(..) => scalar(key.default),
        };
        push(&mut out, format_args!("{indent}#{}: {value}\n", leaf(key)));
    }
    out.push_str("\n# Accepted for compatibility with v2.2.5, but ignored:\n#");
    let mut width = 1;
    for name in keys::ALL
        .iter()
        .filter(|key| matches!(key.support, Support::Ignored | Support::NotApplicable))
        .map(|key| key.name.to_owned())
        .chain(keys::IGNORED_PREFIXES.iter().map(|prefix| format!("{prefix}*")))
    {
        if width + name.len() > 98 {
            out.push_str("\n#");
            width = 1;
        }
        width += name.len() + 1;
        push(&mut out, format_args!(" {name}"));
    }
    out.push('\n');
    out
}

fn parsed_keys() -> impl Iterator<Item = &'static Key> {
    keys::ALL.iter().copied().filter(|key| key.is_parsed())
}

fn leaf(key: &Key) -> &str {
    key.name.rsplit_once('.').map_or(key.name, |(_, leaf)| leaf)
}

/// Writes the headings of nested sections while iterating over keys.
#[derive(Default)]
struct Sections {
    open: Vec<String>,
}

impl Sections {
    /// Opens any new sections of `key` and returns its indentation.
    fn enter(&mut self, out: &mut String, key: &Key) -> String {
        let mut path: Vec<&str> = key.name.split('.').collect();
        path.pop();
        let same = self.open.iter().zip(&path).take_while(|(open, part)| open == *part).count();
        self.open.truncate(same);
        for part in path.iter().skip(same) {
            let indent = "  ".repeat(self.open.len());
            let gap = if self.open.is_empty() { "\n" } else { "" };
            push(out, format_args!("{gap}{indent}{part}:\n"));
            self.open.push((*part).to_owned());
        }
        "  ".repeat(self.open.len())
    }
}

fn format_value(value: &DisplayValue) -> String {
    match value {
        DisplayValue::One(text) => scalar(text),
        DisplayValue::Many(items) => {
            let items: Vec<String> = items.iter().map(|item| quoted(item)).collect();
            format!("[{}]", items.join(", "))
        }
    }
}

/// Formats a YAML scalar, quoted unless unambiguous.
fn scalar(text: &str) -> String {
    let bare = text.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '/' || c == '_')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "_-./:".contains(c))
        && !text.ends_with(':');
    if bare { text.to_owned() } else { quoted(text) }
}

/// A JSON string is a valid double-quoted YAML scalar.
fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

fn push(out: &mut String, args: std::fmt::Arguments<'_>) {
    // Writing to a String cannot fail.
    let _ = out.write_fmt(args);
}
