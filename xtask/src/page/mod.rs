//! `cargo xtask page`: the statistics of docs/benchmarks.md. `bench/page.py` starts the servers and
//! stores each run. Everything here is a function of that file, so a measurement can be resumed and
//! the page rendered again.

mod chart;
mod results;
mod search;
mod table;
mod template;
#[cfg(test)]
mod tests;

use std::{fs, path::Path, process::ExitCode};

use anyhow::{Context, bail};
use jindou_bench_common::thousands_f;

use results::Results;
use search::{Progress, Search};

const TEMPLATE: &str = "bench/benchmarks.md.in";
/// The directory of the published page.
const PUBLISHED: &str = "docs";
const RESULTS: &str = "benchmarks.json";
const USAGE: &str = "\
usage: cargo xtask page render [DIR]          write the page and chart from DIR/benchmarks.json (default: docs)
       cargo xtask page next-rate DIR SERVER  print the rate that a server's search needs next, if any";

/// A generated file, which belongs beside the results.
struct Output {
    name: &'static str,
    text: String,
}

pub(crate) fn run(root: &Path, args: impl Iterator<Item = String>) -> anyhow::Result<ExitCode> {
    let args: Vec<String> = args.collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    match args[..] {
        ["render"] => write_outputs(root, &root.join(PUBLISHED))?,
        ["render", dir] => write_outputs(root, Path::new(dir))?,
        ["next-rate", dir, server] => {
            let results = load(Path::new(dir))?;
            if let Progress::Measure(rate) = Search::new(&results, server).progress() {
                println!("{rate}");
            }
        }
        _ => bail!("invalid arguments\n{USAGE}"),
    }
    Ok(ExitCode::SUCCESS)
}

fn outputs(root: &Path, dir: &Path) -> anyhow::Result<[Output; 2]> {
    let results = load(dir)?;
    let page = template::render(&read(&root.join(TEMPLATE))?, &results)?;
    Ok([
        Output { name: "benchmarks.md", text: page },
        Output { name: "benchmarks.svg", text: chart::render(&results) },
    ])
}

fn write_outputs(root: &Path, dir: &Path) -> anyhow::Result<()> {
    for Output { name, text } in outputs(root, dir)? {
        let path = dir.join(name);
        fs::write(&path, text).with_context(|| format!("write {}", path.display()))?;
    }
    Ok(())
}

fn load(dir: &Path) -> anyhow::Result<Results> {
    let path = dir.join(RESULTS);
    serde_json::from_str(&read(&path)?).with_context(|| format!("parse {}", path.display()))
}

fn read(path: &Path) -> anyhow::Result<String> {
    fs::read_to_string(path).with_context(|| format!("read {}", path.display()))
}

/// Three significant digits, and at most two decimals.
fn number(value: f64) -> String {
    if value >= 100.0 {
        let unit = 10f64.powf(value.log10().floor() - 2.0);
        return thousands_f((value / unit).round() * unit);
    }
    let decimals = if value >= 10.0 { 1 } else { 2 };
    format!("{value:.decimals$}").trim_end_matches('0').trim_end_matches('.').to_owned()
}
