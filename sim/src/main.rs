//! Runs seeds and reports violations: `cargo xtask sim --help`.

use std::{
    collections::BTreeMap,
    io::{IsTerminal as _, Write as _, stderr},
    process::ExitCode,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Instant,
};

use jindou_sim::{
    Case, Outcome, TraceLevel, injected_bugs::InjectedBug, run_case, runner::trace::capture_logs,
    shrink, sweep,
};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const USAGE: &str = "\
Simulates clusters, one per thread, under virtual time and checks client histories against
guarantees G1 to G16.

cargo xtask sim --seed N [--trace | --effects] [--shrink]    run, trace or shrink one seed
cargo xtask sim --seeds COUNT [--from N]                     run many seeds on all cores

--large        generate clusters of four to nine nodes that lose zones, nodes and their quorum
--bug NAME     run the scenario of a bug in sim/src/injected_bugs/mod.rs instead of a random case
--no-inject    run that scenario without its bug";

struct Options {
    seed: Option<u64>,
    count: u64,
    from: u64,
    detail: TraceLevel,
    shrinks: bool,
    is_large: bool,
    bug: Option<InjectedBug>,
    injects: bool,
}

impl Options {
    fn run(&self, seed: u64) -> (Case, Outcome) {
        let Some(bug) = self.bug else {
            let case = if self.is_large { Case::large(seed) } else { Case::from_seed(seed) };
            let case = if self.shrinks { shrink(&case) } else { case };
            let outcome = run_case(&case, self.detail);
            return (case, outcome);
        };
        let mut scenario = bug.scenario(seed);
        scenario.case.injected_bug.take_if(|_| !self.injects);
        let outcome = scenario.run(self.detail);
        (scenario.case, outcome)
    }
}

fn options(mut args: impl Iterator<Item = String>) -> Option<Options> {
    let mut options = Options {
        seed: None,
        count: 0,
        from: 0,
        detail: TraceLevel::None,
        shrinks: false,
        is_large: false,
        bug: None,
        injects: true,
    };
    while let Some(arg) = args.next() {
        let mut number = || args.next()?.replace('_', "").parse().ok();
        match arg.as_str() {
            "--seed" => options.seed = Some(number()?),
            "--seeds" => options.count = number()?,
            "--from" => options.from = number()?,
            "--trace" => options.detail = TraceLevel::Events,
            "--effects" => options.detail = TraceLevel::Effects,
            "--shrink" => options.shrinks = true,
            "--large" => options.is_large = true,
            "--bug" => options.bug = Some(InjectedBug::named(&args.next()?)?),
            "--no-inject" => options.injects = false,
            _ => return None,
        }
    }
    let is_valid = match options.seed {
        Some(_) => !(options.shrinks && options.bug.is_some()),
        None => options.count > 0 && !options.shrinks && options.detail == TraceLevel::None,
    };
    (is_valid && !(options.is_large && options.bug.is_some())).then_some(options)
}

fn main() -> ExitCode {
    let Some(options) = options(std::env::args().skip(1)) else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    let is_success = match options.seed {
        Some(seed) => run_one(seed, &options),
        None => run_many(&options),
    };
    if is_success { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn run_one(seed: u64, options: &Options) -> bool {
    if options.detail == TraceLevel::Effects {
        capture_logs();
    }
    let (case, outcome) = options.run(seed);
    outcome.lines.iter().for_each(|line| println!("{line}"));
    println!("{case:?}");
    println!(
        "{} acknowledged in {:.1} s; {}",
        outcome.history.acked(),
        seconds(outcome.time_ns),
        if outcome.violations.is_empty() { "no violations" } else { "violations:" },
    );
    outcome.violations.iter().for_each(|violation| println!("  {violation}"));
    outcome.violations.is_empty()
}

#[expect(clippy::cast_precision_loss, reason = "display only")]
fn seconds(time_ns: u64) -> f64 {
    time_ns as f64 / 1e9
}

/// Runs seeds on all cores and shows progress.
fn run_many(options: &Options) -> bool {
    let Options { from, count, .. } = *options;
    let (done, time_ns, start) = (AtomicU64::new(0), AtomicU64::new(0), Instant::now());
    let broken: Mutex<BTreeMap<u64, Outcome>> = Mutex::default();
    let lock = || broken.lock().unwrap_or_else(PoisonError::into_inner);
    sweep(from..from + count, |seed| {
        let (_, outcome) = options.run(seed);
        time_ns.fetch_add(outcome.time_ns, Ordering::Relaxed);
        if let Some(first) = outcome.violations.first() {
            println!("seed {seed}: {first}");
            lock().insert(seed, outcome);
        }
        let at = done.fetch_add(1, Ordering::Relaxed) + 1;
        if stderr().is_terminal() {
            eprint!("\r{at} of {count} seeds, {} failed ", lock().len());
            // Progress output is best effort.
            let _ = stderr().flush();
        }
    });
    let broken = lock();
    let (hours, took) = (seconds(time_ns.into_inner()) / 3_600.0, start.elapsed().as_secs_f64());
    println!(
        "\n{count} seeds from {from}: {} failed; {hours:.1} simulated hours in {took:.0} s",
        broken.len()
    );
    let mut rules: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for (seed, outcome) in broken.iter() {
        for violation in &outcome.violations {
            let seeds = rules.entry(violation.rule).or_default();
            if seeds.last() != Some(seed) {
                seeds.push(*seed);
            }
        }
    }
    for (rule, seeds) in rules {
        let first: Vec<&u64> = seeds.iter().take(8).collect();
        println!("  {rule}: {} seeds, first {first:?}", seeds.len());
    }
    if let Some(seed) = broken.keys().next() {
        let bug = options.bug.map(|bug| format!(" --bug {bug:?}")).unwrap_or_default();
        let no_inject = if options.injects { "" } else { " --no-inject" };
        let large = if options.is_large { " --large" } else { "" };
        println!("replay: cargo xtask sim --seed {seed}{large}{bug}{no_inject} --trace");
    }
    broken.is_empty()
}
