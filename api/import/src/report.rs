//! The result of a pass, and its output.

use std::{
    collections::BTreeSet,
    fmt::Display,
    io::{self, Write},
};

use anyhow::{bail, ensure};

use super::{
    diff::{Action, Change, Row},
    guard::Refusal,
    model::{List, Snapshot},
    rejections::Rejections,
    source::Findings,
};

/// The lines per section without `--verbose`.
const LISTED_MAX: usize = 100;

const LOGINS_PAUSED: &str = "Users cannot log in, because removed members and revoked tokens may be back. Repeat recent removals through the API, then run `jindou cluster unpause logins`.";

#[derive(Default)]
pub(super) struct Report {
    pub(super) is_dry_run: bool,
    pub(super) has_paused_logins: bool,
    /// Why nothing was written.
    pub(super) refusal: Option<Refusal>,
    /// What was written, or would be.
    pub(super) changes: Vec<Change>,
    /// What still differs afterwards.
    pub(super) differences: Vec<Change>,
    pub(super) errors: Vec<String>,
    /// What cannot be imported.
    pub(super) omitted: BTreeSet<String>,
    pub(super) findings: Findings,
    pub(super) rejections: Rejections,
    /// Each kind of data, with its row count in the source and in the target.
    pub(super) counts: Vec<(&'static str, u64, u64)>,
}

impl Report {
    pub(super) fn finish(&mut self, source: &Snapshot, target: &Snapshot) {
        let both = counts(source).into_iter().zip(counts(target));
        self.counts = both.map(|((kind, source), (_, target))| (kind, source, target)).collect();
        self.rejections = Rejections::of(source);
        self.differences.sort();
        self.changes.retain(|change| self.differences.binary_search(change).is_err());
        self.changes.sort();
        self.errors.sort();
    }

    pub(super) fn is_clean(&self) -> bool {
        self.differences.is_empty() && self.errors.is_empty()
    }

    pub(super) fn changed_rows(&self) -> u64 {
        let rows = |change: &Change| {
            if let Row::Messages(_, first, last) = change.row { last - first + 1 } else { 1 }
        };
        self.changes.iter().map(rows).fold(0, u64::saturating_add)
    }

    fn is_plan(&self) -> bool {
        self.is_dry_run || self.refusal.is_some()
    }

    pub(super) fn print_summary(&self, out: &mut dyn Write) -> io::Result<()> {
        let pending = self.changes.iter().filter(|_| self.is_plan()).chain(&self.differences);
        let differing: BTreeSet<&str> =
            pending.flat_map(|change| kinds_of(&change.row)).copied().collect();
        writeln!(out, "{:<16} {:>10} {:>10}", "", "source", "target")?;
        for (kind, source, target) in &self.counts {
            let verdict = match differing.contains(kind) {
                true => "DIFFERS",
                false
                    if *kind == "messages"
                        && (self.refusal.is_some() || !self.errors.is_empty()) =>
                {
                    "UNVERIFIED"
                }
                false if !self.findings.missing.is_empty() => "SALVAGED",
                false => "same",
            };
            writeln!(out, "{kind:<16} {source:>10} {target:>10}  {verdict}")?;
        }
        Ok(())
    }

    pub(super) fn print(&self, is_verbose: bool, out: &mut dyn Write) -> io::Result<()> {
        let is_plan = self.is_plan();
        self.print_summary(out)?;
        writeln!(
            out,
            "\n{} rows {}",
            self.changed_rows(),
            if is_plan { "would change" } else { "changed" }
        )?;
        for (action, planned, done) in [
            (Action::Remove, "would remove", "removed"),
            (Action::Update, "would update", "updated"),
            (Action::Add, "would add", "added"),
        ] {
            if action != Action::Add || is_plan || is_verbose {
                let title = if is_plan { planned } else { done };
                section(title, rows(&self.changes, action), is_verbose, out)?;
            }
        }
        self.print_problems(is_verbose, out)?;
        if self.has_paused_logins {
            writeln!(out, "\n{LOGINS_PAUSED}")?;
        }
        Ok(())
    }

    pub(super) fn print_problems(&self, is_verbose: bool, out: &mut dyn Write) -> io::Result<()> {
        self.print_rejections(out)?;
        section("not imported", self.omitted.iter(), is_verbose, out)?;
        section("warnings", self.findings.warnings.iter(), is_verbose, out)?;
        section("missing from the source", self.findings.missing.iter(), is_verbose, out)?;
        self.print_failures(is_verbose, out)
    }

    pub(super) fn print_rejections(&self, out: &mut dyn Write) -> io::Result<()> {
        section("rejected under Jindou's default settings", self.rejections.lines(), true, out)
    }

    pub(super) fn print_failures(&self, is_verbose: bool, out: &mut dyn Write) -> io::Result<()> {
        for (action, title) in [
            (Action::Remove, "only in the target"),
            (Action::Update, "different in the target"),
            (Action::Add, "missing from the target"),
        ] {
            section(title, rows(&self.differences, action), is_verbose, out)?;
        }
        section("errors", self.errors.iter(), is_verbose, out)
    }

    pub(super) fn into_result(self) -> anyhow::Result<()> {
        if let Some(refusal) = self.refusal {
            bail!(
                "refusing to import: {refusal}; check --from and --to, then use an empty target, or --overwrite to make the listed changes"
            );
        }
        ensure!(self.errors.is_empty(), "the import is incomplete; see the listed errors");
        ensure!(self.differences.is_empty(), "source and target differ in the listed rows");
        let rest = if self.is_dry_run { "can be" } else { "was" };
        ensure!(
            self.findings.missing.is_empty(),
            "the listed data is missing from the source; the rest {rest} imported"
        );
        Ok(())
    }
}

fn rows(changes: &[Change], action: Action) -> impl Iterator<Item = &Row> {
    changes.iter().filter(move |change| change.action == action).map(|change| &change.row)
}

fn section(
    title: &str,
    lines: impl Iterator<Item: Display>,
    is_verbose: bool,
    out: &mut dyn Write,
) -> io::Result<()> {
    let mut lines = lines.peekable();
    if lines.peek().is_some() {
        writeln!(out, "\n{title}:")?;
    }
    for line in lines.by_ref().take(if is_verbose { usize::MAX } else { LISTED_MAX }) {
        writeln!(out, "- {line}")?;
    }
    match lines.count() {
        0 => Ok(()),
        more => writeln!(out, "- and {more} more; --verbose lists all"),
    }
}

fn counts(snapshot: &Snapshot) -> [(&'static str, u64); 9] {
    let (users, channels) = (|| snapshot.users.values(), || snapshot.channels.values());
    let listed = |list| channels().map(|channel| channel.list(list).len() as u64).sum();
    let messages = snapshot.last_seqs.iter().map(|(channel, seq)| {
        let trimmed = snapshot.ordinal(channel, snapshot.floor(channel));
        snapshot.ordinal(channel, *seq).saturating_sub(trimmed)
    });
    // A removed device stays in the target, without its token.
    let devices =
        || users().map(|it| it.devices.values().filter(|it| it.token_digest != 0).count());
    [
        ("system accounts", snapshot.system_accounts.len() as u64),
        ("users", devices().filter(|count| *count > 0).count() as u64),
        ("devices", devices().sum::<usize>() as u64),
        ("channels", channels().filter(|channel| channel.flags.is_some()).count() as u64),
        ("members", listed(List::Subscribers)),
        ("denied", listed(List::Denylist)),
        ("allowed", listed(List::Allowlist)),
        ("messages", messages.fold(0, u64::saturating_add)),
        ("conversations", users().map(|user| user.conversations.len() as u64).sum()),
    ]
}

/// The lines of [`counts`] that cover a row.
fn kinds_of(row: &Row) -> &'static [&'static str] {
    match row {
        Row::SystemAccount(_) => &["system accounts"],
        Row::Device(..) => &["users", "devices"],
        Row::Flags(_) => &["channels"],
        Row::ListItem(_, List::Subscribers, _) => &["members"],
        Row::ListItem(_, List::Denylist, _) => &["denied"],
        Row::ListItem(_, List::Allowlist, _) => &["allowed"],
        Row::Messages(..) | Row::Trimmed(..) | Row::Stream(..) => &["messages"],
        Row::Conversation(..) => &["conversations"],
    }
}
