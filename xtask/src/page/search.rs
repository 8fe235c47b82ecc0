//! The highest rate at which a server stays within the latency limit. Unlike `--knee`, this search
//! advances one stored run at a time, tolerates no failed send, and has a lowest rate.

use jindou_bench_common::next_rate;

use super::results::{Results, Run, SearchSettings};

/// The larger p99 of SENDACK and RECV.
pub(super) const P99: &str = "slower_p99_ms";

/// The runs of one server.
pub(super) struct Search<'a> {
    settings: &'a SearchSettings,
    /// By ascending rate.
    pub(super) steps: Vec<Step<'a>>,
}

/// The runs at one rate.
pub(super) struct Step<'a> {
    pub(super) rate: f64,
    pub(super) runs: Vec<&'a Run>,
    pub(super) verdict: Verdict,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// In most runs so far.
    Sustained,
    /// In a majority of all rounds.
    Missed,
    Undecided,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Progress {
    /// A run at this rate is needed.
    Measure(f64),
    Highest(f64),
    /// Even this rate, the lowest, was missed.
    Never(f64),
}

impl<'a> Search<'a> {
    pub(super) fn new(results: &'a Results, server: &str) -> Search<'a> {
        let settings = &results.search;
        let rate = |run: &Run| run.figure("rate").unwrap_or(0.0);
        let mut runs = results.runs(&settings.workload, server);
        runs.sort_by(|a, b| rate(a).total_cmp(&rate(b)));
        let steps = runs.chunk_by(|a, b| rate(a) == rate(b)).filter_map(|runs| {
            let verdict = verdict(runs, settings);
            Some(Step { rate: rate(runs.first()?), runs: runs.to_vec(), verdict })
        });
        Search { settings, steps: steps.collect() }
    }

    pub(super) fn progress(&self) -> Progress {
        let SearchSettings { first_rate, lowest_rate, precision, rounds, runs_max, .. } =
            *self.settings;
        if let Some(step) = self.steps.iter().find(|step| step.verdict == Verdict::Undecided) {
            return Progress::Measure(step.rate);
        }
        let (sustained, missed) = self.bracket();
        let [low, high] = [sustained, missed].map(|step| step.map(|step| step.rate));
        let next = next_rate(low, high, precision).map(|rate| (rate / 10.0).round() * 10.0);
        let next = next.filter(|rate| self.steps.iter().all(|step| step.rate != *rate));
        let run_count: usize = self.steps.iter().map(|step| step.runs.len()).sum();
        match (sustained, missed, next) {
            (None, None, _) => Progress::Measure(first_rate),
            (None, Some(_), Some(rate)) if rate >= lowest_rate => Progress::Measure(rate),
            (None, Some(missed), _) => Progress::Never(missed.rate),
            (Some(_), _, Some(rate)) if run_count < runs_max => Progress::Measure(rate),
            (Some(step), ..) if step.runs.len() < rounds => Progress::Measure(step.rate),
            (Some(step), ..) => Progress::Highest(step.rate),
        }
    }

    /// The highest sustained step, and the next one above it.
    pub(super) fn bracket(&self) -> (Option<&Step<'a>>, Option<&Step<'a>>) {
        match self.steps.iter().rposition(|step| step.verdict == Verdict::Sustained) {
            Some(index) => (self.steps.get(index), self.steps.get(index + 1)),
            None => (None, self.steps.first()),
        }
    }

    /// The runs at the final rate. Empty while the search is unfinished.
    pub(super) fn final_runs(&self) -> Vec<&'a Run> {
        let step = match self.progress() {
            Progress::Measure(_) => None,
            Progress::Highest(_) => self.bracket().0,
            Progress::Never(_) => self.bracket().1,
        };
        step.map(|step| step.runs.clone()).unwrap_or_default()
    }
}

fn verdict(runs: &[&Run], settings: &SearchSettings) -> Verdict {
    let passed = runs.iter().filter(|run| passes(run, settings.limit_ms)).count();
    let missed = runs.len() - passed;
    if missed > settings.rounds / 2 {
        Verdict::Missed
    } else if passed > missed {
        Verdict::Sustained
    } else {
        Verdict::Undecided
    }
}

fn passes(run: &Run, limit_ms: f64) -> bool {
    run.failures.is_empty()
        && run.figure("failed") == Some(0.0)
        && run.figure(P99).is_some_and(|p99| p99 < limit_ms)
}
