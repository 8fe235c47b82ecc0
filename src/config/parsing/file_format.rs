//! Parses a YAML, JSON or TOML configuration file into a flat list of dotted keys.

use std::path::Path;

use jindou_core::util::text_file;
use saphyr::{LoadableYamlNode, ScalarStyle, Yaml, YamlLoader};

use crate::config::ConfigError;

/// The uninterpreted value of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::config) enum RawValue {
    /// A single value. An unquoted (`bare`) `2` is a number rather than a string.
    Scalar {
        /// The text, escapes resolved.
        text: String,
        /// Whether the value was unquoted.
        bare: bool,
    },
    /// A list of strings.
    List(Vec<String>),
    /// A list containing lists or mappings, which no key accepts.
    Nested,
}

/// Reads `path`, in the format its extension names (yaml, yml, json, toml).
pub(in crate::config) fn read(path: &Path) -> Result<Vec<(String, RawValue)>, ConfigError> {
    if path.is_dir() {
        return Err(ConfigError::Directory { path: path.to_owned() });
    }
    let bytes = std::fs::read(path)
        .map_err(|source| ConfigError::Read { path: path.to_owned(), source })?;
    let extension = path.extension().and_then(|e| e.to_str()).unwrap_or("").to_ascii_lowercase();
    let syntax = |reason: String| ConfigError::Syntax { path: path.to_owned(), reason };
    let text = text_file::decode(&bytes).map_err(|error| syntax(error.to_string()))?;
    match extension.as_str() {
        "yaml" | "yml" => yaml(&text).map_err(|reason| syntax(add_syntax_hint(&text, reason))),
        "json" => json(&text).map_err(syntax),
        "toml" => toml(&text).map_err(syntax),
        _ => Err(ConfigError::Format { path: path.to_owned() }),
    }
}

/// Flattens a YAML document into dotted keys, in order, omitting nulls.
pub(in crate::config) fn yaml(text: &str) -> Result<Vec<(String, RawValue)>, String> {
    // This loader reports duplicate keys, the one below keeps scalars as they were written.
    Yaml::load_from_str(text).map_err(|e| e.to_string())?;
    let mut parser = saphyr_parser::Parser::new_from_str(text);
    let mut loader = YamlLoader::<Yaml>::default();
    loader.early_parse(false);
    parser.load(&mut loader, true).map_err(|e| e.to_string())?;
    let documents = loader.into_documents();
    if documents.iter().skip(1).any(|document| !is_null(document)) {
        return Err(
            "`---` starts a second document, which is not supported: remove that line".to_owned()
        );
    }
    let mut flat = Vec::new();
    match documents.first() {
        None => {}
        Some(node) if is_null(node) => {}
        Some(node @ Yaml::Mapping(_)) => yaml_node("", node, &mut flat)?,
        Some(_) => return Err("the document is not a mapping".to_owned()),
    }
    Ok(flat)
}

/// Appends the likely cause to a YAML parser error.
fn add_syntax_hint(text: &str, reason: String) -> String {
    let found = text.lines().enumerate().find_map(|(position, line)| {
        let written = line.split(" #").next().unwrap_or_default().trim_end();
        let key = written.trim_start();
        let indent = written.strip_suffix(key).unwrap_or_default();
        let name = key.split(|c: char| !c.is_ascii_alphanumeric() && c != '.' && c != '_').next();
        let rest = name.and_then(|name| key.strip_prefix(name)).unwrap_or_default();
        let why = match rest.chars().next() {
            _ if key.starts_with('#') => return None,
            _ if indent.contains('\t') => "indent with spaces, not tabs",
            _ if rest.len() == key.len() => return None,
            Some('：') => "replace the full-width colon with an ASCII colon",
            Some('=') => "write `key: value`",
            Some(':') if rest.len() > 1 && !rest.starts_with(": ") => {
                "missing space after the colon"
            }
            _ => return None,
        };
        Some(format!("{reason}; line {}: {why}", position + 1))
    });
    let is_uneven = ["did not find expected key", "mapping values are not allowed"];
    match found {
        Some(reason) => reason,
        None if is_uneven.iter().any(|words| reason.contains(words)) => {
            format!("{reason}; keys of one section need the same indentation")
        }
        None => reason,
    }
}

fn is_null(node: &Yaml) -> bool {
    matches!(node, Yaml::Representation(text, ScalarStyle::Plain, _)
        if matches!(text.as_ref(), "" | "~" | "null" | "Null" | "NULL"))
}

fn yaml_node(prefix: &str, node: &Yaml, flat: &mut Vec<(String, RawValue)>) -> Result<(), String> {
    match node {
        node if is_null(node) => {}
        Yaml::Representation(text, style, _) => {
            let bare = *style == ScalarStyle::Plain;
            flat.push((prefix.to_owned(), RawValue::Scalar { text: text.to_string(), bare }));
        }
        Yaml::Sequence(items) => {
            let list: Option<Vec<String>> = items.iter().map(yaml_text).collect();
            flat.push((prefix.to_owned(), list.map_or(RawValue::Nested, RawValue::List)));
        }
        Yaml::Mapping(pairs) => {
            for (key, value) in pairs {
                let key = yaml_text(key)
                    .ok_or_else(|| format!("a key below `{prefix}` is not plain text"))?;
                // Between braces, YAML reads `key:value` as a key without a value.
                if is_null(value) && key.contains([':', '：', '=']) {
                    return Err(format!(
                        "write each setting below `{prefix}` as `key: value`, with an ASCII colon and a space"
                    ));
                }
                yaml_node(&join(prefix, &key), value, flat)?;
            }
        }
        Yaml::Tagged(_, inner) => yaml_node(prefix, inner, flat)?,
        Yaml::Value(_) | Yaml::Alias(_) | Yaml::BadValue => {
            flat.push((prefix.to_owned(), RawValue::Nested))
        }
    }
    Ok(())
}

fn yaml_text(node: &Yaml) -> Option<String> {
    match node {
        node if is_null(node) => Some(String::new()),
        Yaml::Representation(text, _, _) => Some(text.to_string()),
        Yaml::Value(_)
        | Yaml::Sequence(_)
        | Yaml::Mapping(_)
        | Yaml::Tagged(..)
        | Yaml::Alias(_)
        | Yaml::BadValue => None,
    }
}

fn json(text: &str) -> Result<Vec<(String, RawValue)>, String> {
    let value: serde_json::Value = serde_json::from_str(text).map_err(|e| e.to_string())?;
    let mut flat = Vec::new();
    if !value.is_object() {
        return Err("the document is not an object".to_owned());
    }
    json_node("", &value, &mut flat);
    Ok(flat)
}

fn json_node(prefix: &str, value: &serde_json::Value, flat: &mut Vec<(String, RawValue)>) {
    use serde_json::Value;
    match value {
        Value::Null => {}
        Value::Bool(_) | Value::Number(_) => {
            flat.push((
                prefix.to_owned(),
                RawValue::Scalar { text: value.to_string(), bare: true },
            ));
        }
        Value::String(text) => {
            flat.push((prefix.to_owned(), RawValue::Scalar { text: text.clone(), bare: false }));
        }
        Value::Array(items) => {
            let list: Option<Vec<String>> = items
                .iter()
                .map(|item| match item {
                    Value::String(text) => Some(text.clone()),
                    Value::Bool(_) | Value::Number(_) => Some(item.to_string()),
                    Value::Null => Some(String::new()),
                    Value::Array(_) | Value::Object(_) => None,
                })
                .collect();
            flat.push((prefix.to_owned(), list.map_or(RawValue::Nested, RawValue::List)));
        }
        Value::Object(members) => {
            for (key, value) in members {
                json_node(&join(prefix, key), value, flat);
            }
        }
    }
}

fn toml(text: &str) -> Result<Vec<(String, RawValue)>, String> {
    // No key takes a date, so converting through JSON loses nothing.
    let table: toml::Table = text.parse().map_err(|e: toml::de::Error| e.to_string())?;
    let value = serde_json::to_value(table).map_err(|e| e.to_string())?;
    let mut flat = Vec::new();
    json_node("", &value, &mut flat);
    Ok(flat)
}

fn join(prefix: &str, key: &str) -> String {
    if prefix.is_empty() { key.to_owned() } else { format!("{prefix}.{key}") }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    fn bare(text: &str) -> RawValue {
        RawValue::Scalar { text: text.to_owned(), bare: true }
    }

    fn quoted(text: &str) -> RawValue {
        RawValue::Scalar { text: text.to_owned(), bare: false }
    }

    #[test]
    fn all_formats_are_equivalent() {
        let want = vec![
            ("mode".to_owned(), quoted("release")),
            ("cluster.nodeId".to_owned(), bare("7")),
            (
                "cluster.initNodes".to_owned(),
                RawValue::List(vec!["1@a".to_owned(), "2@b".to_owned()]),
            ),
            ("logger.loki.url".to_owned(), quoted("x")),
        ];
        let got = yaml(
            "mode: 'release'\ncluster:\n  nodeId: 7\n  seed:\n  initNodes:\n    - 1@a\n    - \"2@b\"\nlogger: {loki: {url: 'x'}}\n",
        );
        assert_eq!(got.as_ref(), Ok(&want));
        let mut sorted = want.clone();
        sorted.sort_by(|a, b| a.0.cmp(&b.0));
        for got in [
            json(
                r#"{"mode":"release","cluster":{"nodeId":7,"seed":null,"initNodes":["1@a","2@b"]},"logger":{"loki":{"url":"x"}}}"#,
            ),
            toml(
                "mode = 'release'\n[cluster]\nnodeId = 7\ninitNodes = ['1@a','2@b']\n[logger.loki]\nurl='x'",
            ),
        ] {
            let got = got.map(|mut list| {
                list.sort_by(|a, b| a.0.cmp(&b.0));
                list
            });
            assert_eq!(got.as_ref(), Ok(&sorted));
        }
    }

    #[test]
    fn parses_dotted_keys_anchors_and_empty_files() {
        assert_eq!(
            yaml("manager.addr: :5300"),
            Ok(vec![("manager.addr".to_owned(), bare(":5300"))])
        );
        assert_eq!(
            yaml("a: &x 1\nb: *x"),
            Ok(vec![("a".to_owned(), bare("1")), ("b".to_owned(), bare("1"))])
        );
        assert_eq!(yaml(""), Ok(Vec::new()));
        assert_eq!(yaml("# nothing\n"), Ok(Vec::new()));
        assert_eq!(yaml("a: ~"), Ok(Vec::new()));
        assert_eq!(yaml("a: [{b: 1}]"), Ok(vec![("a".to_owned(), RawValue::Nested)]));
    }

    #[test]
    fn accepts_utf16_and_rejects_other_encodings() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("wk.yaml");
        let read_bytes = |bytes: &[u8]| {
            std::fs::write(&path, bytes).unwrap();
            read(&path).map_err(|error| error.to_string())
        };
        let text = "\u{feff}mode: release # 模式\n";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.as_bytes(), &utf16] {
            assert_eq!(read_bytes(bytes), Ok(vec![("mode".to_owned(), bare("release"))]));
        }
        let gbk = read_bytes(b"a: 1\nb: \xc4\xe3\n").unwrap_err();
        assert!(gbk.contains("wk.yaml") && gbk.contains("line 2 is not valid UTF-8"), "{gbk}");
    }

    #[test]
    fn syntax_errors_include_hints() {
        for (text, expected) in [
            ("# a:b\nmode:release\n", "; line 2: missing space after the colon"),
            ("mode: release\nexternal.ip:\u{a0}1\n", "; line 2: missing space after the colon"),
            ("cluster:\n\tnodeId: 7\n", "; line 2: indent with spaces, not tabs"),
            ("mode： release\n", "; line 1: replace the full-width colon with an ASCII colon"),
            ("WK_MODE=release\n", "; line 1: write `key: value`"),
            // The result of removing `#` but not the following space.
            ("mode: x\n auth:\n   users: [a]\n", "; keys of one section need the same indentation"),
            ("demo:\n  on: true\n auth:\n", "; keys of one section need the same indentation"),
            ("addr: tcp://a:1\nmanager:\n  on: true # a:b\nlist: ['x:y'\n", ""),
        ] {
            let reason = yaml(text).unwrap_err();
            assert_eq!(
                add_syntax_hint(text, reason.clone()),
                format!("{reason}{expected}"),
                "{text}"
            );
        }
    }

    #[test]
    fn rejects_second_document() {
        assert!(yaml("addr: a\n---\ntokenAuthOn: true").unwrap_err().contains("second document"));
        for one in ["---\naddr: a", "---\naddr: a\n---\n", "addr: a\n...\n", "addr: a\n---\n# end"]
        {
            assert_eq!(yaml(one), Ok(vec![("addr".to_owned(), bare("a"))]), "{one:?}");
        }
    }

    #[test]
    fn rejects_malformed_files() {
        for text in
            ["a: [1", "a: 1\na: 2", "- 1", "just text", "a: {\n", "\t- x: y: z", "a: {b: 1, c:2}"]
        {
            assert!(yaml(text).is_err(), "{text:?} was accepted");
        }
        assert!(json("{").is_err());
        assert!(json("[]").is_err());
        assert!(toml("a = ").is_err());
    }
}
