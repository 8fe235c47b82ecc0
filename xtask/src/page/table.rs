//! A table that compares the servers, and the results in it where Jindou is not ahead.

use std::collections::BTreeSet;

use anyhow::{Context, bail, ensure};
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
    layout: Layout<'a>,
    /// The servers that ran any of the workloads.
    columns: Vec<&'a Server>,
}

enum Layout<'a> {
    /// A line per row, and a column per server.
    List,
    /// A line per workload, and a column per figure and server. The rows are ordered by workload,
    /// and then by figure.
    Grid { workload_labels: Vec<&'a str>, figure_labels: Vec<&'a str> },
}

/// One figure of one workload.
struct Row<'a> {
    workload: &'a str,
    figure: &'a str,
    style: Style,
    label: String,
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

/// How Jindou compares with another server when it is not ahead.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Standing {
    Behind,
    /// The ranges of the runs overlap.
    Level,
}

impl<'a> Table<'a> {
    /// The first line is the title. Each other is `WORKLOAD FIGURE STYLE | LABEL`.
    pub(super) fn parse(text: &'a str, results: &'a Results) -> anyhow::Result<Table<'a>> {
        let mut lines = text.lines();
        let title = lines.next().unwrap_or_default();
        let row = |line| Row::parse(line).with_context(|| format!("invalid table row {line:?}"));
        let rows = lines.map(row).collect::<anyhow::Result<Vec<_>>>()?;
        Ok(Table::new(results, title, rows, Layout::List))
    }

    /// The first line is the title. Each other is `FIGURE STYLE | LABEL` or `WORKLOAD | LABEL`.
    pub(super) fn parse_grid(text: &'a str, results: &'a Results) -> anyhow::Result<Table<'a>> {
        let mut lines = text.lines();
        let title = lines.next().unwrap_or_default();
        let (mut workloads, mut figures) = (Vec::new(), Vec::new());
        for line in lines {
            let invalid = || format!("invalid grid line {line:?}");
            let (source, label) = line.split_once(" | ").with_context(invalid)?;
            match source.split_once(' ') {
                Some((figure, style)) => {
                    figures.push((figure, Style::parse(style).with_context(invalid)?, label));
                }
                None => workloads.push((source, label)),
            }
        }
        let mut rows = Vec::new();
        for &(workload, workload_label) in &workloads {
            for &(figure, style, figure_label) in &figures {
                let label = format!("{workload_label}: {figure_label}");
                rows.push(Row { workload, figure, style, label });
            }
        }
        ensure!(!rows.is_empty(), "the grid {title:?} needs a figure and a workload");
        let layout = Layout::Grid {
            workload_labels: workloads.iter().map(|(_, label)| *label).collect(),
            figure_labels: figures.iter().map(|(.., label)| *label).collect(),
        };
        Ok(Table::new(results, title, rows, layout))
    }

    fn new(results: &'a Results, title: &'a str, rows: Vec<Row<'a>>, layout: Layout<'a>) -> Self {
        let has_run = |server: &&Server| {
            rows.iter().any(|row| !results.runs(row.workload, &server.name).is_empty())
        };
        let columns = results.servers.iter().filter(has_run).collect();
        Table { results, title, rows, layout, columns }
    }

    pub(super) fn render(&self) -> String {
        if self.columns.is_empty() {
            return format!("{}: not measured.", self.title);
        }
        let headings = self.headings();
        let rule = format!("|{}", "---|".repeat(headings.len() + 1));
        let mut lines = vec![line(self.title, headings), rule];
        match &self.layout {
            Layout::List => {
                lines.extend(self.rows.iter().map(|row| line(&row.label, self.cells(row))));
            }
            Layout::Grid { workload_labels, figure_labels } => {
                let by_workload = self.rows.chunks(figure_labels.len());
                for (label, rows) in workload_labels.iter().zip(by_workload) {
                    lines.push(line(label, rows.iter().flat_map(|row| self.cells(row))));
                }
            }
        }
        let notes: Vec<_> = self.columns.iter().flat_map(|server| self.notes(server)).collect();
        if !notes.is_empty() {
            lines.push(String::new());
            lines.extend(notes);
        }
        lines.join("\n")
    }

    fn headings(&self) -> Vec<String> {
        let names = || self.columns.iter().map(|server| &server.name);
        match &self.layout {
            Layout::List => names().cloned().collect(),
            Layout::Grid { figure_labels, .. } if self.columns.len() == 1 => {
                figure_labels.iter().map(|label| (*label).to_owned()).collect()
            }
            Layout::Grid { figure_labels, .. } => figure_labels
                .iter()
                .flat_map(|label| names().map(move |name| format!("{name}<br>{label}")))
                .collect(),
        }
    }

    /// The row's result for each server.
    fn cells(&self, row: &Row<'_>) -> Vec<String> {
        let cell = |server| self.cell(row, server).unwrap_or_else(|| "–".to_owned());
        self.columns.iter().copied().map(cell).collect()
    }

    /// List items that name the rows in which another server's results reach Jindou's.
    pub(super) fn not_ahead(&self) -> Vec<String> {
        let Some(subject) = self.columns.iter().find(|server| server.role == Role::Subject) else {
            return Vec::new();
        };
        let mut items = Vec::new();
        for rival in &self.columns {
            for (standing, words) in [(Standing::Behind, "behind"), (Standing::Level, "level with")]
            {
                let rows = self.rows.iter();
                let rows = rows.filter(|row| self.standing(row, subject, rival) == Some(standing));
                let labels: Vec<&str> = rows.map(Row::label_without_unit).collect();
                if !labels.is_empty() {
                    let (title, name, labels) = (self.title, &rival.name, labels.join("; "));
                    items.push(format!("- **{title}, {words} {name}.** {labels}."));
                }
            }
        }
        items
    }

    fn standing(&self, row: &Row<'_>, subject: &Server, rival: &Server) -> Option<Standing> {
        let (own, other) = (self.score(row, subject)?, self.score(row, rival)?);
        match rival.role {
            Role::Peer | Role::Build if own.high < other.low => Some(Standing::Behind),
            Role::Peer if own.low <= other.high => Some(Standing::Level),
            Role::Subject | Role::Build | Role::Peer => None,
        }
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
        let kinds = runs.iter().flat_map(|run| &run.failures).map(|failure| kind_of(failure));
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
            notes.push(format!(
                "- {name}: {send_count} sends were rejected or not acknowledged in {total} runs."
            ));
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
        Ok(Row { workload, figure, style: Style::parse(style)?, label: label.to_owned() })
    }

    fn label_without_unit(&self) -> &str {
        self.label.trim_end_matches(", µs").trim_end_matches(", ms")
    }
}

impl Style {
    fn parse(word: &str) -> anyhow::Result<Style> {
        Ok(match word {
            "median" => Style::Median,
            "range" => Style::Range,
            "context" => Style::Context,
            "ratio" => Style::Ratio,
            "highest" => Style::Highest,
            _ => bail!("unknown style {word}"),
        })
    }
}

/// A failure without its count and its cause, which may quote a server's response. The results keep
/// the whole text.
fn kind_of(failure: &str) -> &str {
    // A run without a report is stored with the generator's last line on stderr.
    if failure.starts_with("jindou") {
        return "aborted by an error";
    }
    let finding = failure.split_once(": ").map_or(failure, |(finding, _)| finding);
    finding.trim_start_matches(|c: char| c.is_ascii_digit() || c == ',' || c == ' ')
}

fn line(label: &str, cells: impl IntoIterator<Item = String>) -> String {
    format!("| {label} | {} |", Vec::from_iter(cells).join(" | "))
}
