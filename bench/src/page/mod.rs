//! `jindou bench page`: the statistics of docs/benchmarks.md. `bench/page.py` starts the servers and
//! stores each run. Everything here is a function of that file, so a measurement can be resumed and
//! the page rendered again.

mod chart;
mod results;
mod search;
mod table;
mod template;
#[cfg(test)]
mod tests;

use std::{fs, path::Path};

use anyhow::Context;

use crate::{args::PageCommand, print_status};
use results::Results;
use search::{Progress, Search};

pub(crate) fn run(command: &PageCommand) -> anyhow::Result<()> {
    match command {
        PageCommand::NextRate { results, server } => {
            if let Progress::Measure(rate) = Search::new(&load(results)?, server).progress() {
                print_status(&rate.to_string());
            }
            Ok(())
        }
        PageCommand::Render { results, template, page, chart } => {
            let results = load(results)?;
            write(page, &template::render(&read(template)?, &results)?)?;
            write(chart, &chart::render(&results))
        }
    }
}

fn load(path: &Path) -> anyhow::Result<Results> {
    serde_json::from_str(&read(path)?).with_context(|| format!("parse {}", path.display()))
}

fn read(path: &Path) -> anyhow::Result<String> {
    fs::read_to_string(path).with_context(|| format!("read {}", path.display()))
}

fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    fs::write(path, text).with_context(|| format!("write {}", path.display()))
}

/// Three significant digits, and at most two decimals.
fn number(value: f64) -> String {
    if value >= 100.0 {
        let unit = 10f64.powf(value.log10().floor() - 2.0);
        return crate::report::thousands_f((value / unit).round() * unit);
    }
    let decimals = if value >= 10.0 { 1 } else { 2 };
    format!("{value:.decimals$}").trim_end_matches('0').trim_end_matches('.').to_owned()
}
