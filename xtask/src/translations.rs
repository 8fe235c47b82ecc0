//! Checks that each translation is current, and has the same commands as its source.
//!
//! The first line of a translation names its source and that file's Git blob ID, so that `git diff`
//! can show what is left to translate.

use std::{collections::BTreeSet, fs, path::Path, process::Command};

use anyhow::{Context, Result, ensure};

const DIRECTORY: &str = "docs/zh";
/// The index in that directory has no source.
const INDEX: &str = "README.md";

/// Returns the outdated translations, and their differences from their sources.
pub(crate) fn check(root: &Path) -> Result<Vec<String>> {
    let mut pages = BTreeSet::from(["README.zh-CN.md".to_owned()]);
    for entry in fs::read_dir(root.join(DIRECTORY)).context(DIRECTORY)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name != INDEX && name.ends_with(".md") {
            pages.insert(format!("{DIRECTORY}/{name}"));
        }
    }
    let mut violations = Vec::new();
    for page in pages {
        let text = fs::read_to_string(root.join(&page)).with_context(|| page.clone())?;
        violations.extend(problems(root, &text)?.iter().map(|what| format!("{page}: {what}")));
    }
    Ok(violations)
}

fn problems(root: &Path, translation: &str) -> Result<Vec<String>> {
    let Some((path, recorded)) = header(translation) else {
        return Ok(vec!["must start with `<!-- Translation of PATH BLOB_ID -->`".to_owned()]);
    };
    let Ok(source) = fs::read_to_string(root.join(path)) else {
        return Ok(vec![format!("its source {path} cannot be read")]);
    };
    let current = blob_id(root, path)?;
    let outdated = (current != recorded).then(|| {
        format!("is outdated: translate `git diff {recorded} {path}`, and put {current} in line 1")
    });
    Ok(outdated.into_iter().chain(differences(&source, translation)).collect())
}

/// The source's path and blob ID.
fn header(translation: &str) -> Option<(&str, &str)> {
    let line = translation.lines().next()?;
    line.strip_prefix("<!-- Translation of ")?.strip_suffix(" -->")?.split_once(' ')
}

fn blob_id(root: &Path, path: &str) -> Result<String> {
    let output = Command::new("git").args(["hash-object", "--", path]).current_dir(root).output();
    let output = output.context("failed to run git")?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn differences(source: &str, translation: &str) -> Vec<String> {
    let (source, translation) = (Code::of(source), Code::of(translation));
    let mut found = Vec::new();
    if source.lines != translation.lines {
        let same = source.lines.iter().zip(&translation.lines).take_while(|(a, b)| a == b).count();
        let [expected, actual] =
            [&source, &translation].map(|code| code.lines.get(same).copied().unwrap_or_default());
        found.push(format!("a code block has {actual:?} where its source has {expected:?}"));
    }
    found.extend(source.spans.difference(&translation.spans).map(|span| format!("lacks `{span}`")));
    found.extend(translation.spans.difference(&source.spans).map(|span| format!("adds `{span}`")));
    found
}

/// The parts of a page that are not translated.
struct Code<'a> {
    /// The lines of code blocks, without comments.
    lines: Vec<&'a str>,
    /// Inline code, whose order depends on the language.
    spans: BTreeSet<String>,
}

impl<'a> Code<'a> {
    fn of(page: &'a str) -> Self {
        let (mut lines, mut prose, mut is_code) = (Vec::new(), Vec::new(), false);
        for line in page.lines() {
            if line.trim_start().starts_with("```") {
                is_code = !is_code;
            } else if is_code {
                lines.push(without_comment(line));
            } else {
                prose.push(line.trim());
            }
        }
        lines.retain(|line| !line.is_empty());
        let spans = prose.join(" ").split('`').skip(1).step_by(2).map(str::to_owned).collect();
        Self { lines, spans }
    }
}

/// A comment starts with the word `#` or `//`, outside quotes.
fn without_comment(line: &str) -> &str {
    let prefixes = line.char_indices().filter_map(|(at, _)| line.split_at_checked(at));
    let mut code = prefixes.filter(|(code, rest)| {
        (rest.starts_with("# ") || rest.starts_with("// "))
            && (code.is_empty() || code.ends_with(' '))
            && ['"', '\''].iter().all(|quote| code.matches(*quote).count().is_multiple_of(2))
    });
    code.next().map_or(line, |(code, _)| code).trim_end()
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    const SOURCE: &str = "Run `a\nb`, then `c`.\n```sh\n# first\nstop  # why\nstart 'x # y'\n```\n";
    const TRANSLATION: &str = "`c` 之前运行 `a b`。\n```sh\nstop # 原因\nstart 'x # y'\n```\n";

    #[test]
    fn prose_and_comments_may_differ() {
        assert_eq!(differences(SOURCE, TRANSLATION), [""; 0]);
    }

    #[test]
    fn commands_may_not_differ() {
        let after = |old, new| differences(SOURCE, &TRANSLATION.replace(old, new));
        assert_eq!(after("`c`", "`d`"), ["lacks `c`", "adds `d`"]);
        assert_eq!(
            after("stop", "kill"),
            [r#"a code block has "kill" where its source has "stop""#]
        );
        for (old, new) in [
            ("# y", "# z"),
            ("start 'x # y'\n", ""),
            ("y'\n", "y'\nmore\n"),
            ("stop", "# stop"),
            ("stop", "  stop"),
        ] {
            assert_eq!(after(old, new).len(), 1, "{old:?} as {new:?}");
        }
    }

    #[test]
    fn translation_must_name_its_current_source() {
        let root = crate::tidy::root();
        let source = fs::read_to_string(root.join("README.md")).unwrap();
        let with = |path: &str, id: &str| {
            problems(&root, &format!("<!-- Translation of {path} {id} -->\n{source}")).unwrap()
        };
        let [id, other] = ["README.md", "LICENSE"].map(|path| blob_id(&root, path).unwrap());
        assert_eq!(with("README.md", &id), [""; 0]);
        assert!(with("README.md", &other).concat().starts_with("is outdated"));
        assert_eq!(with("gone.md", &id), ["its source gone.md cannot be read"]);
        assert!(problems(&root, &source).unwrap().concat().starts_with("must start with"));
    }
}
