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

#[path = "../ahead/mod.rs"]
mod ahead;
mod dice;
mod disk;
mod work;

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

use dice::Dice;
use disk::Disk;
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};

const DIR: &str = "JINDOU_TORTURE_DIR";
const SEED: &str = "JINDOU_TORTURE_SEED";
/// The file that lists the child's acknowledged writes.
const TOLD: &str = "told";
/// A child's maximum lifetime, unless three times its time to first response is longer.
const LIFE: Duration = Duration::from_millis(1_500);
/// Enough runs for one to install a snapshot, even on a slow machine.
const LIFE_COUNT_MAX: u32 = 100;

/// The highest reported number for each `<label> <group>`.
type Told = BTreeMap<String, u64>;

#[test]
fn nothing_acknowledged_is_lost_whenever_the_process_dies() {
    let long = std::env::var("JINDOU_TORTURE_SECONDS").ok().map(|text| text.parse().unwrap());
    let seconds = long.unwrap_or(30);
    // The default test uses a fixed seed; a long one uses a random seed.
    let seed = std::env::var(SEED).ok().map(|text| text.parse().unwrap());
    let mut dice = Dice::new(seed.or(long.is_none().then_some(0x9e37_79b9_7f4a_7c15)));
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let begun = Instant::now();
    let (mut told, mut lives, mut life) = (Told::new(), 0, None);
    let is_copied = |told: &Told| told.keys().any(|key| key.starts_with("copied"));
    while life.is_none()
        || begun.elapsed() < Duration::from_secs(seconds)
        || (lives < LIFE_COUNT_MAX && !is_copied(&told))
    {
        lives += 1;
        // No run has been long enough yet.
        if begun.elapsed() >= Duration::from_secs(seconds) {
            life = life.map(|life: Duration| (2 * life).min(Duration::from_secs(60)));
        }
        let seed = dice.next();
        fs::write(dir.path().join(TOLD), lines_of(&told)).unwrap();
        let ended = live(dir.path(), &mut told, seed, life);
        life = life.or_else(|| Some(LIFE.max(3 * begun.elapsed())));
        if let Err(words) = ended {
            let kept = dir.keep();
            panic!("run {lives}, {SEED}={seed}, data in {}: {words}", kept.display());
        }
    }
    let entries: u64 =
        told.iter().filter(|(key, _)| key.starts_with("entry")).map(|(_, n)| n).sum();
    println!("{lives} runs, {entries} entries, none lost");
    assert!(is_copied(&told), "no snapshot was installed");
    for what in ["disk", "memory", "read"] {
        println!("{what}: at most {} MB at startup", told[&format!("{what} 0")] >> 20);
    }
}

fn lines_of(told: &Told) -> String {
    told.iter().map(|(key, number)| format!("{key} {number}\n")).collect()
}

/// Starts a child, kills it and records its reports. The first run has no `lifetime` and uses a
/// healthy disk.
fn live(dir: &Path, told: &mut Told, seed: u64, life: Option<Duration>) -> Result<(), String> {
    let mut dice = Dice::new(Some(seed));
    let (disk, moment) = match life {
        Some(life) => (Disk::choose(&mut dice), Moment::choose(dir, &mut dice, life)),
        None => (Disk::Good, Moment::Response),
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
        moment.await_in(&mut child, &responses);
        let _ = child.kill();
        (lines.join().unwrap(), errors.join().unwrap())
    });
    for line in &lines {
        if let Some((key, number)) = line.rsplit_once(' ')
            && let Ok(number) = number.parse::<u64>()
        {
            let known = told.entry(key.to_owned()).or_default();
            *known = number.max(*known);
        }
    }
    let status = child.wait().unwrap();
    let is_expected =
        status.signal() == Some(9) || (disk.may_fail() && status.code() == Some(work::FATAL));
    if is_expected { Ok(()) } else { Err(format!("{status}\n{}", errors.join("\n"))) }
}

/// When to kill the child.
enum Moment {
    /// On its first response.
    Response,
    After(Duration),
    /// A delay of `then` after `count` events in a directory.
    Event {
        seen: Inotify,
        count: usize,
        then: Duration,
        life: Duration,
    },
}

impl Moment {
    fn choose(dir: &Path, dice: &mut Dice, life: Duration) -> Self {
        let directories = directories(dir);
        if dice.one_in(3) || directories.is_empty() {
            return Self::After(life * u32::try_from(dice.below(1_000)).unwrap() / 1_000);
        }
        let seen = Inotify::init(InitFlags::IN_NONBLOCK).unwrap();
        let place = usize::try_from(dice.below(directories.len() as u64)).unwrap();
        let events =
            AddWatchFlags::IN_CREATE | AddWatchFlags::IN_DELETE | AddWatchFlags::IN_MOVED_TO;
        seen.add_watch(&directories[place], events).unwrap();
        let then = Duration::from_micros(dice.below(1_000) * dice.below(10));
        Self::Event { seen, count: usize::try_from(dice.below(12)).unwrap() + 1, then, life }
    }

    /// Waits for the trigger or the child's exit.
    fn await_in(self, child: &mut Child, responses: &mpsc::Receiver<()>) {
        match self {
            Self::Response => {
                let _ = responses.recv();
            }
            Self::After(time) => thread::sleep(time),
            Self::Event { seen, mut count, then, life } => {
                let end = Instant::now() + life;
                while Instant::now() < end && child.try_wait().unwrap().is_none() {
                    let events = seen.read_events().map_or(0, |events| events.len());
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
        let told = fs::read_to_string(Path::new(&dir).join(TOLD)).unwrap();
        let told = told.lines().filter_map(|line| line.rsplit_once(' '));
        let told = told.map(|(key, number)| (key.to_owned(), number.parse().unwrap())).collect();
        work::run(Path::new(&dir), &told, Dice::new(Some(seed)));
    }
}
