//! The table of results.

use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Outcome {
    Passed,
    /// A stored pass was reused.
    PassedEarlier,
    Failed,
    /// A tool, privilege or build is missing, so the step did not run, or not completely.
    Unavailable,
}

pub(super) struct Row {
    pub(super) name: String,
    pub(super) outcome: Outcome,
    pub(super) is_reduced: bool,
    pub(super) seconds: u64,
    /// The key figure of a pass, and otherwise the reason.
    pub(super) detail: String,
    pub(super) log: String,
}

impl Row {
    pub(super) fn result(&self) -> String {
        let outcome = match self.outcome {
            Outcome::Passed => "passed",
            Outcome::PassedEarlier => "passed earlier",
            Outcome::Failed => "FAILED",
            Outcome::Unavailable => "UNAVAILABLE",
        };
        format!("{outcome}{}", if self.is_reduced { " (reduced)" } else { "" })
    }
}

pub(super) struct Report {
    pub(super) commit: String,
    pub(super) is_dirty: bool,
    pub(super) rows: Vec<Row>,
    /// The number of steps that were not selected.
    pub(super) omitted: usize,
}

impl Report {
    /// Whether every selected step passed.
    pub(super) fn is_success(&self) -> bool {
        self.rows.iter().all(|row| matches!(row.outcome, Outcome::Passed | Outcome::PassedEarlier))
    }

    fn verdict(&self) -> String {
        let commit = self.commit.get(..12).unwrap_or(&self.commit);
        let gaps = [
            self.is_dirty.then(|| "uncommitted changes".to_owned()),
            self.rows.iter().any(|row| row.is_reduced).then(|| "reduced checks".to_owned()),
            (self.omitted > 0).then(|| format!("omitted {} of its steps", self.omitted)),
        ];
        let gaps = gaps.into_iter().flatten().collect::<Vec<_>>().join("; ");
        match (self.is_success(), gaps.is_empty()) {
            (true, true) => format!("{commit} passed the full release check."),
            (true, false) => format!("{commit} passed a PARTIAL release check: {gaps}."),
            (false, true) => format!("{commit} FAILED the release check."),
            (false, false) => format!("{commit} FAILED a partial release check: {gaps}."),
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut lines = vec![["step", "result", "duration", "key figure", "log"].map(String::from)];
        lines.extend(self.rows.iter().map(|row| {
            let duration = format!("{}m{:02}s", row.seconds / 60, row.seconds % 60);
            [row.name.clone(), row.result(), duration, row.detail.clone(), row.log.clone()]
        }));
        let mut widths = [0; 5];
        for line in &lines {
            for (width, cell) in widths.iter_mut().zip(line) {
                *width = cell.chars().count().max(*width);
            }
        }
        for line in &lines {
            let cells = line.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}"));
            writeln!(out, "{}", cells.collect::<Vec<_>>().join("  ").trim_end())?;
        }
        writeln!(out, "\n{}", self.verdict())
    }
}
