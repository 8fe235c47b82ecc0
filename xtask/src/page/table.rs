//! A table with one column per server, and the results in it where Jindou is not ahead.

use std::collections::BTreeSet;

use anyhow::{Context, bail};
use jindou_bench_common::Spread;

use super::{
    number,
    results::{Results, Role, Run, Server, spread},
    search::{Progress, Search},
};

/// For all other figures, less is better.
const MORE_IS_BETTER: [&str; 3] = ["per_s", "goodput_percent", "rate"];

pub(super) struct Table<'a> {
    results: &'a Results,
    title: &'a str,
    rows: Vec<Row<'a>>,
    /// The servers that ran any of the workloads.
    columns: Vec<&'a Server>,
}

struct Row<'a> {
    workload: &'a str,
    figure: &'a str,
    style: Style,
    label: &'a str,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Style {
    Median,
    /// The median and the range.
    Range,
    /// A median that explains other rows, and is not compared.
    Context,
    /// The median divided by that of the first column.
    Ratio,
    /// The result of the rate search.
    Highest,
}

impl<'a> Table<'a> {
    /// The first line is the title. Each other is `WORKLOAD FIGURE STYLE | LABEL`.
    pub(super) fn parse(text: &'a str, results: &'a Results) -> anyhow::Result<Table<'a>> {
        let mut lines = text.lines();
        let title = lines.next().unwrap_or_default();
        let row = |line| Row::parse(line).with_context(|| format!("invalid table row {line:?}"));
        let rows = lines.map(row).collect::<anyhow::Result<Vec<_>>>()?;
        let has_run = |server: &&Server| {
            rows.iter().any(|row| !results.runs(row.workload, &server.name).is_empty())
        };
        let columns = results.servers.iter().filter(has_run).collect();
        Ok(Table { results, title, rows, columns })
    }

    pub(super) fn render(&self) -> String {
        if self.columns.is_empty() {
            return format!("{}: not measured in this run.", self.title);
        }
        let names = self.columns.iter().map(|server| server.name.clone());
        let rule = format!("|{}", "---|".repeat(self.columns.len() + 1));
        let mut lines = vec![line(self.title, names), rule];
        for row in &self.rows {
            let cells = self.columns.iter().map(|server| self.cell(row, server));
            lines.push(line(row.label, cells.map(|cell| cell.unwrap_or_else(|| "–".to_owned()))));
        }
        let notes: Vec<_> = self.columns.iter().flat_map(|server| self.notes(server)).collect();
        if !notes.is_empty() {
            lines.push(String::new());
            lines.extend(notes);
        }
        lines.join("\n")
    }

    /// One list item for each row in which another server's results reach Jindou's.
    pub(super) fn not_ahead(&self) -> Vec<String> {
        let Some(subject) = self.columns.iter().find(|server| server.role == Role::Subject) else {
            return Vec::new();
        };
        let item = |row: &Row<'_>| {
            let own = self.score(row, subject)?;
            let rivals = self.columns.iter().filter_map(|server| {
                let other = self.score(row, server)?;
                let (is_behind, overlaps) = (own.high < other.low, own.low <= other.high);
                let verdict = match server.role {
                    Role::Peer | Role::Build if is_behind => "behind",
                    Role::Peer if overlaps => "level with",
                    Role::Subject | Role::Build | Role::Peer => return None,
                };
                Some(format!("{verdict} {} at {}", server.name, self.cell(row, server)?))
            });
            let rivals = rivals.reduce(|all, next| format!("{all}; {next}"))?;
            Some(format!(
                "- {}. {}: {}, {rivals}.",
                self.title,
                row.label,
                self.cell(row, subject)?
            ))
        };
        self.rows.iter().filter_map(item).collect()
    }

    /// The row's figure, signed so that more is better. `None` if the row is not compared.
    fn score(&self, row: &Row<'_>, server: &Server) -> Option<Spread> {
        let Spread { low, median, high } = match row.style {
            Style::Context | Style::Ratio => return None,
            Style::Median | Style::Range => self.spread(row, server)?,
            Style::Highest => {
                let search = Search::new(self.results, &server.name);
                let rate = match search.progress() {
                    Progress::Measure(_) => return None,
                    Progress::Highest(rate) => rate,
                    Progress::Never(_) => 0.0,
                };
                // The true limit lies anywhere below the rate that was missed.
                Spread::of(&[rate, search.bracket().1.map_or(rate, |missed| missed.rate - 1.0)])
            }
        };
        Some(match MORE_IS_BETTER.contains(&row.figure) {
            true => Spread { low, median, high },
            false => Spread { low: -high, median: -median, high: -low },
        })
    }

    fn spread(&self, row: &Row<'_>, server: &Server) -> Option<Spread> {
        let runs = match row.workload == self.results.search.workload {
            true => Search::new(self.results, &server.name).final_runs(),
            false => self.results.runs(row.workload, &server.name),
        };
        spread(runs, row.figure)
    }

    fn cell(&self, row: &Row<'_>, server: &Server) -> Option<String> {
        let spread = self.spread(row, server);
        Some(match row.style {
            Style::Median | Style::Context => number(spread?.median),
            Style::Range => {
                let Spread { low, median, high } = spread?;
                let [low, median, high] = [low, median, high].map(number);
                if low == high { median } else { format!("{median} ({low}–{high})") }
            }
            Style::Ratio => {
                let base = self.spread(row, self.columns.first()?)?.median;
                let ratio = Some(spread?.median / base).filter(|ratio| ratio.is_finite())?;
                format!("{} ×", number(ratio))
            }
            Style::Highest => match Search::new(self.results, &server.name).progress() {
                Progress::Measure(_) => "search unfinished".to_owned(),
                Progress::Highest(rate) => format!("**{}**", number(rate)),
                Progress::Never(rate) => format!("none; lowest tried: {}", number(rate)),
            },
        })
    }

    /// List items for a server's failures, and for a search that the generator may have limited.
    fn notes(&self, server: &Server) -> Vec<String> {
        let workloads: BTreeSet<&str> = self.rows.iter().map(|row| row.workload).collect();
        let runs = workloads.iter().flat_map(|workload| self.results.runs(workload, &server.name));
        let runs: Vec<&Run> = runs.collect();
        // Without its count, a failure is the same in every run.
        let kinds = runs.iter().flat_map(|run| &run.failures).map(|failure| {
            failure.trim_start_matches(|c: char| c.is_ascii_digit() || c == ',' || c == ' ')
        });
        let kinds: Vec<&str> = kinds.collect::<BTreeSet<_>>().into_iter().collect();
        let (name, failed) = (&server.name, runs.iter().filter(|run| !run.failures.is_empty()));
        let mut notes = Vec::new();
        if !kinds.is_empty() {
            let (failed, total, kinds) = (failed.count(), runs.len(), kinds.join("; "));
            notes.push(format!("- {name}, {failed} of {total} runs: {kinds}."));
        }
        let is_search = workloads.contains(self.results.search.workload.as_str());
        let counts = runs.iter().filter_map(|run| run.figure("failed"));
        let send_count: f64 = counts.sum();
        if send_count > 0.0 && !is_search && self.rows.iter().all(|row| row.figure != "failed") {
            let (send_count, total) = (number(send_count), runs.len());
            notes.push(format!("- {name}: {send_count} sends failed in {total} runs."));
        }
        if is_search
            && let (_, Some(missed)) = Search::new(self.results, name).bracket()
            && missed.runs.iter().all(|run| run.is_generator_limited())
        {
            let rate = number(missed.rate);
            notes.push(format!(
                "- {name}: at {rate} sends/s, the generator may have been the limit."
            ));
        }
        notes
    }
}

impl<'a> Row<'a> {
    fn parse(line: &'a str) -> anyhow::Result<Row<'a>> {
        let (source, label) = line.split_once(" | ").context("no label")?;
        let words: Vec<&str> = source.split_whitespace().collect();
        let [workload, figure, style] = words[..] else {
            bail!("expected a workload, a figure and a style");
        };
        let style = match style {
            "median" => Style::Median,
            "range" => Style::Range,
            "context" => Style::Context,
            "ratio" => Style::Ratio,
            "highest" => Style::Highest,
            _ => bail!("unknown style {style}"),
        };
        Ok(Row { workload, figure, style, label })
    }
}

fn line(label: &str, cells: impl Iterator<Item = String>) -> String {
    format!("| {label} | {} |", cells.collect::<Vec<_>>().join(" | "))
}
