//! Parses the parts of a systemd unit that determine a node's settings, and its environment files
//! (systemd.syntax(7), systemd.exec(5)). Like systemd, it skips what it does not understand.

use std::collections::BTreeMap;

pub(super) type Variables = BTreeMap<String, String>;

/// The `[Service]` section of a unit and its drop-ins.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Unit {
    command: Vec<String>,
    pub(super) user: Option<String>,
    pub(super) group: Option<String>,
    pub(super) supplementary_groups: Vec<String>,
    pub(super) directory: Option<String>,
    pub(super) umask: Option<u32>,
    pub(super) variables: Variables,
    /// A leading `-` marks an optional file.
    pub(super) environment_files: Vec<String>,
    /// The lines of those files that systemd skips, as `PATH:NUMBER`.
    pub(super) skipped_lines: Vec<String>,
}

impl Unit {
    /// Applies a unit file or drop-in. An empty value resets a setting.
    pub(super) fn apply(&mut self, text: &str) {
        let lines = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';']));
        let text = lines.collect::<Vec<_>>().join("\n").replace("\\\n", " ");
        let mut is_service = false;
        for line in text.lines() {
            if line.starts_with('[') {
                is_service = line == "[Service]";
            } else if is_service && let Some((name, value)) = line.split_once('=') {
                self.set(name.trim(), &expand_specifiers(value.trim()));
            }
        }
    }

    fn set(&mut self, name: &str, value: &str) {
        let text = Some(value.to_owned()).filter(|value| !value.is_empty());
        match (name, text) {
            ("ExecStart", _) => self.command = words(value),
            ("User", text) => self.user = text,
            ("Group", text) => self.group = text,
            ("SupplementaryGroups", None) => self.supplementary_groups.clear(),
            ("SupplementaryGroups", Some(_)) => self.supplementary_groups.extend(words(value)),
            ("WorkingDirectory", text) => self.directory = text,
            ("UMask", _) => self.umask = u32::from_str_radix(value, 8).ok(),
            ("Environment", None) => self.variables.clear(),
            ("Environment", Some(_)) => {
                for (name, value) in words(value).iter().filter_map(|word| word.split_once('=')) {
                    insert(&mut self.variables, name, value);
                }
            }
            ("EnvironmentFile", None) => self.environment_files.clear(),
            ("EnvironmentFile", Some(path)) => self.environment_files.push(path),
            _ => {}
        }
    }

    /// Applies an environment file, which overrides `Environment=`.
    pub(super) fn apply_environment(&mut self, path: &str, text: &str) {
        let mut rest = text.trim_start();
        while !rest.is_empty() {
            let (name, after) = rest.split_at(rest.find(['=', '\n']).unwrap_or(rest.len()));
            let is_comment = name.trim_start_matches('\u{feff}').starts_with(['#', ';']);
            let (is_understood, next) = match after.strip_prefix('=') {
                Some(after) if !name.starts_with(['#', ';']) => {
                    let mut chars = after.chars();
                    let value = value(&mut chars);
                    (insert(&mut self.variables, name.trim_end(), &value), chars.as_str())
                }
                _ => (false, after.split_once('\n').unwrap_or_default().1),
            };
            if !is_understood && !is_comment {
                let number = 1 + text.strip_suffix(rest).unwrap_or_default().matches('\n').count();
                self.skipped_lines.push(format!("{path}:{number}"));
            }
            rest = next.trim_start();
        }
    }

    /// The node's command line with its variables expanded, without a wrapper such as `numactl`.
    pub(super) fn command(&self) -> Vec<String> {
        let command = self.command.iter().skip_while(|word| !word.ends_with("/jindou"));
        let expand = |word: &String| match word.strip_prefix('$') {
            Some(name) if !name.starts_with('{') => {
                self.variables.get(name).map(|value| words(value)).unwrap_or_default()
            }
            _ => vec![self.variables.iter().fold(word.clone(), |word, (name, value)| {
                word.replace(&format!("${{{name}}}"), value)
            })],
        };
        command.flat_map(expand).collect()
    }
}

/// Returns false, and skips the variable, if it cannot be in an environment.
fn insert(variables: &mut Variables, name: &str, value: &str) -> bool {
    let is_name = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    let is_valid = is_name && !name.is_empty() && !value.contains('\0');
    if is_valid {
        variables.insert(name.to_owned(), value.to_owned());
    }
    is_valid
}

fn expand_specifiers(text: &str) -> String {
    let expand = |part: &str| {
        let part = part.replace("%d", "/run/credentials/jindou.service");
        part.replace("%E", "/etc").replace("%S", "/var/lib").replace("%N", "jindou")
    };
    text.split("%%").map(expand).collect::<Vec<_>>().join("%")
}

/// Splits a setting at whitespace outside quotes.
fn words(text: &str) -> Vec<String> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => word.get_or_insert_default().extend(chars.next().map(|c| match c {
                'n' => '\n',
                's' => ' ',
                't' => '\t',
                c => c,
            })),
            _ if quote == Some(c) => quote = None,
            '"' | '\'' if quote.is_none() => {
                word.get_or_insert_default();
                quote = Some(c);
            }
            ' ' | '\t' if quote.is_none() => words.extend(word.take()),
            _ => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    words
}

/// Consumes a value of an environment file. Quotes count only before any unquoted text.
fn value(chars: &mut std::str::Chars<'_>) -> String {
    let (mut value, mut trimmed_len, mut is_bare) = (String::new(), 0, false);
    while let Some(c) = chars.next() {
        match c {
            '\n' | '\r' => break,
            ' ' | '\t' => {
                value.extend(is_bare.then_some(c));
                continue;
            }
            '\'' if !is_bare => value.extend(chars.take_while(|c| *c != '\'')),
            '"' if !is_bare => {
                while let Some(c) = chars.next().filter(|c| *c != '"') {
                    match (c == '\\').then(|| chars.next()).flatten() {
                        None => value.push(c),
                        Some('\n') => {}
                        Some(escaped @ ('"' | '\\' | '`' | '$')) => value.push(escaped),
                        Some(other) => value.extend([c, other]),
                    }
                }
            }
            _ => {
                is_bare = true;
                value.extend(if c == '\\' { chars.next().filter(|c| *c != '\n') } else { Some(c) });
            }
        }
        trimmed_len = value.len();
    }
    value.truncate(trimmed_len);
    value
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn listed(unit: &Unit) -> Vec<String> {
        unit.variables.iter().map(|(name, value)| format!("{name}={value}")).collect()
    }

    #[test]
    fn drop_in_overrides_the_packaged_unit() {
        let mut unit = Unit::default();
        unit.apply(include_str!("../../../deploy/jindou.service"));
        assert_eq!(unit.environment_files, ["-/etc/jindou/environment"]);
        assert_eq!((unit.user.as_deref(), unit.umask), (Some("jindou"), Some(0o027)));
        unit.apply(
            "[Unit]\nUser=ignored\n[Service]\nEnvironmentFile=\nExecStart=\n\
             ExecStart=/usr/bin/numactl -N0 /opt/jindou \\\n# comment\n --config=${DIR}/a.yaml $MORE\n\
             Environment = \"MORE=-i --mode test\" DIR='%E/a b' WK_MODE=100%%d",
        );
        assert_eq!((unit.user.as_deref(), unit.environment_files.len()), (Some("jindou"), 0));
        assert_eq!(
            unit.command(),
            ["/opt/jindou", "--config=/etc/a b/a.yaml", "-i", "--mode", "test"]
        );
        assert_eq!(listed(&unit).split_off(2), ["WK_MODE=100%d", "WK_ROOTDIR=/var/lib/jindou"]);
    }

    #[test]
    fn environment_file_follows_systemd() {
        let mut unit = Unit::default();
        unit.apply_environment(
            "env",
            "#A='no\n ; B=no\nno value\nexport C=no\n D = 1@a  2@b # \"kept\" \r\nE='two\nlines\\'\n\
             F=\"\\\"\\$\\n \"  \nG=a\\\nb\\ \nH=\nI=first\nI=last",
        );
        assert_eq!(
            listed(&unit),
            ["D=1@a  2@b # \"kept\"", "E=two\nlines\\", "F=\"$\\n ", "G=ab ", "H=", "I=last"]
        );
    }

    #[test]
    fn skipped_lines_are_reported() {
        let mut unit = Unit::default();
        let text =
            "\u{feff}WK_A=1\n# export B=1\n\nexport WK_C=1\n  - WK_D=1\nWK_E: 1\nWK_F='a\nb'\nG\n";
        unit.apply_environment("env", text);
        assert_eq!(unit.skipped_lines, ["env:1", "env:4", "env:5", "env:6", "env:9"]);
        assert_eq!(listed(&unit), ["WK_F=a\nb"]);
    }

    proptest! {
        /// Setting any other variable would panic.
        #[test]
        fn any_text_gives_valid_variables(text in "(Environment=|ExecStart=|[A=é \n\0'\"\\\\$%{}#])*") {
            let mut unit = Unit::default();
            unit.apply(&format!("[Service]\n{text}"));
            unit.apply_environment("env", &text);
            for (name, value) in &unit.variables {
                prop_assert!(!name.is_empty() && !name.contains(['=', '\0']) && !value.contains('\0'));
            }
        }

        #[test]
        fn quoted_value_round_trips(value in "[a é\n'\"\\\\$#=]*") {
            let (mut unit, quoted) = (Unit::default(), value.replace('\\', "\\\\").replace('"', "\\\""));
            unit.apply_environment("env", &format!("A=\"{quoted}\"\nB=b"));
            prop_assert_eq!(listed(&unit), [format!("A={value}"), "B=b".to_owned()]);
        }
    }
}
