//! Crash torture test. A child writes log and state and installs snapshots as a node does. It is
//! killed repeatedly: at random times, on file system events and during startup, sometimes with a
//! slow or full disk. Each restart checks that acknowledged data survived, and that disk usage,
//! memory and recovery reads are bounded.
//!
//! To run it for 15 minutes:
//! `JINDOU_TORTURE_SECONDS=900 cargo test --release -p jindou-storage --test torture --
//! --nocapture`

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::wildcard_enum_match_arm,
    reason = "tests"
)]

mod channel_index;
mod disk;
mod history;
mod kill;
mod purge;
mod repartition;
mod rng;
mod wal_writer;
mod workload;

use std::{
    collections::BTreeMap,
    fs,
    io::{BufRead as _, BufReader},
    os::unix::process::ExitStatusExt as _,
    path::{Path, PathBuf},
    process::{Child, Stdio},
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use disk::Disk;
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use rng::Rng;

const DIR: &str = "JINDOU_TORTURE_DIR";
const SEED: &str = "JINDOU_TORTURE_SEED";
/// The file that lists the child's acknowledged writes.
const REPORTS_FILE: &str = "told";
/// A child's maximum lifetime, unless three times its time to first response is longer.
const LIFETIME: Duration = Duration::from_millis(1_500);
/// Enough runs for one to install a snapshot, even on a slow machine.
const RUN_COUNT_MAX: u32 = 100;

/// The highest reported number for each `<label> <group>`.
type Reports = BTreeMap<String, u64>;

#[test]
fn acknowledged_writes_survive_a_few_crashes() {
    crash_repeatedly(5, None);
}

#[test]
fn acknowledged_writes_survive_any_crash() {
    let long = std::env::var("JINDOU_TORTURE_SECONDS").ok().map(|text| text.parse().unwrap());
    crash_repeatedly(30, long);
}

fn crash_repeatedly(default_seconds: u64, long: Option<u64>) {
    let seconds = long.unwrap_or(default_seconds);
    // The default test uses a fixed seed; a long one uses a random seed.
    let seed = std::env::var(SEED).ok().map(|text| text.parse().unwrap());
    let mut rng = Rng::new(seed.or(long.is_none().then_some(0x9e37_79b9_7f4a_7c15)));
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let started = Instant::now();
    let (mut reported, mut runs, mut lifetime) = (Reports::new(), 0, None);
    let has_installed = |reported: &Reports| reported.keys().any(|key| key.starts_with("copied"));
    while lifetime.is_none()
        || started.elapsed() < Duration::from_secs(seconds)
        || (runs < RUN_COUNT_MAX && !has_installed(&reported))
    {
        runs += 1;
        // No run has been long enough yet.
        if started.elapsed() >= Duration::from_secs(seconds) {
            lifetime =
                lifetime.map(|lifetime: Duration| (2 * lifetime).min(Duration::from_secs(60)));
        }
        let seed = rng.next();
        fs::write(dir.path().join(REPORTS_FILE), lines_of(&reported)).unwrap();
        let ended = run_child(dir.path(), &mut reported, seed, lifetime);
        lifetime = lifetime.or_else(|| Some(LIFETIME.max(3 * started.elapsed())));
        if let Err(error) = ended {
            let retained_dir = dir.keep();
            panic!("run {runs}, {SEED}={seed}, data in {}: {error}", retained_dir.display());
        }
    }
    let entries: u64 =
        reported.iter().filter(|(key, _)| key.starts_with("entry")).map(|(_, n)| n).sum();
    println!("{runs} runs, {entries} entries, none lost");
    assert!(has_installed(&reported), "no snapshot was installed");
    for what in ["disk", "memory", "read"] {
        println!("{what}: at most {} MB at startup", reported[&format!("{what} 0")] >> 20);
    }
}

fn lines_of(reported: &Reports) -> String {
    reported.iter().map(|(key, number)| format!("{key} {number}\n")).collect()
}

/// Starts a child, kills it and records its reports. The first run has no `lifetime` and uses a
/// healthy disk.
fn run_child(
    dir: &Path,
    reported: &mut Reports,
    seed: u64,
    lifetime: Option<Duration>,
) -> Result<(), String> {
    let mut rng = Rng::new(Some(seed));
    let (disk, trigger) = match lifetime {
        Some(lifetime) => (Disk::choose(&mut rng), KillTrigger::choose(dir, &mut rng, lifetime)),
        None => (Disk::Healthy, KillTrigger::Response),
    };
    let mut child = disk
        .command(&std::env::current_exe().unwrap())
        .args(["--exact", "child", "--nocapture"])
        .env(DIR, dir)
        .env(SEED, seed.to_string())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let output = BufReader::new(child.stdout.take().unwrap());
    let errors = BufReader::new(child.stderr.take().unwrap());
    let (response, responses) = mpsc::channel();
    let (lines, errors) = thread::scope(|scope| {
        let errors = scope.spawn(|| errors.lines().map_while(Result::ok).collect::<Vec<_>>());
        let lines = scope.spawn(move || {
            let lines = output.lines().map_while(Result::ok).inspect(|line| {
                if line.starts_with("entry") {
                    let _ = response.send(());
                }
            });
            lines.collect::<Vec<_>>()
        });
        trigger.wait(&mut child, &responses);
        let _ = child.kill();
        (lines.join().unwrap(), errors.join().unwrap())
    });
    for line in &lines {
        if let Some((key, number)) = line.rsplit_once(' ')
            && let Ok(number) = number.parse::<u64>()
        {
            let known = reported.entry(key.to_owned()).or_default();
            *known = number.max(*known);
        }
    }
    let status = child.wait().unwrap();
    let is_expected =
        status.signal() == Some(9) || (disk.may_fail() && status.code() == Some(workload::FATAL));
    if is_expected { Ok(()) } else { Err(format!("{status}\n{}", errors.join("\n"))) }
}

/// When to kill the child.
enum KillTrigger {
    /// On its first response.
    Response,
    After(Duration),
    /// A delay of `then` after `count` events in a directory.
    Event {
        inotify: Inotify,
        count: usize,
        then: Duration,
        lifetime: Duration,
    },
}

impl KillTrigger {
    fn choose(dir: &Path, rng: &mut Rng, lifetime: Duration) -> Self {
        let directories = directories(dir);
        if rng.one_in(3) || directories.is_empty() {
            return Self::After(lifetime * u32::try_from(rng.below(1_000)).unwrap() / 1_000);
        }
        let inotify = Inotify::init(InitFlags::IN_NONBLOCK).unwrap();
        let index = usize::try_from(rng.below(directories.len() as u64)).unwrap();
        let events =
            AddWatchFlags::IN_CREATE | AddWatchFlags::IN_DELETE | AddWatchFlags::IN_MOVED_TO;
        inotify.add_watch(&directories[index], events).unwrap();
        let then = Duration::from_micros(rng.below(1_000) * rng.below(10));
        Self::Event { inotify, count: usize::try_from(rng.below(12)).unwrap() + 1, then, lifetime }
    }

    /// Waits for the trigger or the child's exit.
    fn wait(self, child: &mut Child, responses: &mpsc::Receiver<()>) {
        match self {
            Self::Response => {
                let _ = responses.recv();
            }
            Self::After(time) => thread::sleep(time),
            Self::Event { inotify, mut count, then, lifetime } => {
                let end = Instant::now() + lifetime;
                while Instant::now() < end && child.try_wait().unwrap().is_none() {
                    let events = inotify.read_events().map_or(0, |events| events.len());
                    if events >= count {
                        thread::sleep(then);
                        return;
                    }
                    count -= events;
                    thread::sleep(Duration::from_micros(50));
                }
            }
        }
    }
}

/// All storage directories, recursively.
fn directories(dir: &Path) -> Vec<PathBuf> {
    let (mut found, mut next) = (Vec::new(), 0);
    found.extend(
        ["log", "state", "install"]
            .map(|name| dir.join(name))
            .into_iter()
            .filter(|path| path.exists()),
    );
    while let Some(path) = found.get(next) {
        let entries = fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
        let below: Vec<_> = entries.filter(|path| path.is_dir()).collect();
        found.extend(below);
        next += 1;
    }
    found
}

/// The child process.
#[test]
fn child() {
    if let Ok(dir) = std::env::var(DIR) {
        let seed = std::env::var(SEED).unwrap().parse().unwrap();
        let reported = fs::read_to_string(Path::new(&dir).join(REPORTS_FILE)).unwrap();
        let reported = reported.lines().filter_map(|line| line.rsplit_once(' '));
        let reported =
            reported.map(|(key, number)| (key.to_owned(), number.parse().unwrap())).collect();
        workload::run(Path::new(&dir), &reported, Rng::new(Some(seed)));
    }
}
