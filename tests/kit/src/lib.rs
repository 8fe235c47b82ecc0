//! Shared support for the black-box tests: a node in a child process, and blocking clients that use
//! only its public protocols.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::cast_possible_truncation,
    clippy::wildcard_enum_match_arm,
    reason = "tests panic on unexpected results"
)]

pub mod api;
pub mod cached_client;
pub mod chat_pairs;
pub mod client;
pub mod cluster;
pub mod external_clients;
pub mod file_search;
pub mod grpc_receiver;
pub mod http;
pub mod http_receiver;
mod listener;
pub mod node;
pub mod ports;
mod purge_load;
pub mod room;
pub mod server;
pub mod shim;
pub mod socket;
pub mod volume;

use std::{
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant, SystemTime},
};

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
pub use server::server_binary;

/// How long a test waits for an expected event. Long enough for a node on a loaded two-core
/// machine.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for a cluster to balance its replicas and leaders.
pub const REBALANCE_TIMEOUT: Duration = Duration::from_secs(90);

/// A seeded RNG that prints a replay command if the test fails.
pub struct SeededRng {
    seed: u64,
    /// The test's path, for the replay command.
    test: Option<&'static str>,
    rng: ChaCha8Rng,
}

impl SeededRng {
    /// Creates an RNG for the test with this path, seeded by [`seed`].
    pub fn new(test: &'static str) -> Self {
        let (seed, test) = (seed(), Some(test));
        Self { seed, test, rng: ChaCha8Rng::seed_from_u64(seed) }
    }

    /// Creates an RNG seeded from the clock.
    pub fn from_clock() -> Self {
        Self::seeded(clock())
    }

    /// Creates an RNG from a seed that the caller reports.
    pub fn seeded(seed: u64) -> Self {
        Self { seed, test: None, rng: ChaCha8Rng::seed_from_u64(seed) }
    }

    /// The seed.
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// A number in `low..high`.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.rng.next_u64() % (high - low)
    }

    /// `size` bytes.
    pub fn bytes(&mut self, size: usize) -> Vec<u8> {
        let mut out = vec![0; size];
        self.rng.fill_bytes(&mut out);
        out
    }

    /// Derives an RNG for another thread.
    pub fn fork(&mut self) -> ChaCha8Rng {
        ChaCha8Rng::seed_from_u64(self.rng.next_u64())
    }
}

/// The test seed: `JINDOU_SEED`, or a fixed default.
pub fn seed() -> u64 {
    env_number("JINDOU_SEED").unwrap_or(1)
}

fn clock() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_micros() as u64 % 1_000_000_007
}

impl Drop for SeededRng {
    fn drop(&mut self) {
        if let Some(test) = self.test.filter(|_| std::thread::panicking()) {
            let seed = self.seed;
            let target = test_target();
            eprintln!(
                "replay: JINDOU_SEED={seed} cargo test --workspace --test {target} {test} -- --exact"
            );
        }
    }
}

/// A number from the environment.
pub fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// The directory of the running test's build profile, such as `target/debug`.
fn profile_dir() -> PathBuf {
    // The test is `build/PACKAGE/HASH/out/NAME` in it.
    std::env::current_exe().unwrap().ancestors().nth(5).unwrap().to_owned()
}

/// Cargo's scratch directory for tests, `target/tmp`.
fn scratch_dir() -> PathBuf {
    profile_dir().with_file_name("tmp")
}

/// The name of the running test target, such as `node`.
fn test_target() -> String {
    let path = std::env::current_exe().unwrap();
    path.file_name().unwrap().to_string_lossy().split('-').next().unwrap().to_owned()
}

/// Copies a directory recursively, replacing the destination.
pub fn copy_dir(from: &Path, to: &Path) {
    let _ = std::fs::remove_dir_all(to);
    let mut copy = Command::new("cp");
    assert!(copy.arg("-a").arg(from).arg(to).status().unwrap().success());
}

/// Polls until `probe` returns a value, for at most [`TEST_TIMEOUT`].
pub fn eventually<T>(what: &str, probe: impl FnMut() -> Option<T>) -> T {
    eventually_within(TEST_TIMEOUT, what, probe)
}

/// Like [`eventually`], with a custom timeout.
pub fn eventually_within<T>(
    timeout: Duration,
    what: &str,
    mut probe: impl FnMut() -> Option<T>,
) -> T {
    let end = Instant::now() + timeout;
    loop {
        let start = Instant::now();
        if let Some(found) = probe() {
            return found;
        }
        assert!(Instant::now() < end, "timed out after {timeout:?} waiting for: {what}");
        // An expensive probe must leave CPU time for the work that it awaits.
        let delay = 4 * start.elapsed();
        std::thread::sleep(delay.clamp(Duration::from_millis(10), Duration::from_millis(100)));
    }
}

/// Raises the open file limit to `count` for this process and the nodes that it starts.
pub fn raise_file_limit(count: u64) {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    if soft < count {
        setrlimit(Resource::RLIMIT_NOFILE, count, hard.max(count))
            .unwrap_or_else(|e| panic!("this test needs {count} open files (ulimit -n): {e}"));
    }
}
