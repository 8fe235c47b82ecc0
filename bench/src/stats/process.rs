//! Process resource usage: CPU time, resident memory and bytes written to disk.

use std::{fs, time::Duration};

use nix::{
    time::{ClockId, clock_getcpuclockid},
    unistd::Pid,
};
use serde::{Deserialize, Serialize};

use crate::{args::CommonArgs, stats::scrape::Scrape};

/// Total CPU time of a process, including exited threads. `None` if it does not exist.
pub(crate) fn cpu(pid: u32) -> Option<Duration> {
    let pid = Pid::from_raw(i32::try_from(pid).ok().filter(|pid| *pid > 0)?);
    let clock = clock_getcpuclockid(pid).ok()?;
    Some(clock.now().ok()?.into())
}

/// Resident bytes of a process.
pub(crate) fn resident(pid: u32) -> Option<u64> {
    if let Ok(text) = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")) {
        let line = text.lines().find_map(|line| line.strip_prefix("Rss:"))?;
        let kib: u64 = line.split_whitespace().next()?.parse().ok()?;
        return Some(kib * 1024);
    }
    let text = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib: u64 = line.split_whitespace().next()?.parse().ok()?;
    Some(kib * 1024)
}

/// Bytes written to disk. `None` if the process does not exist or belongs to another user.
fn written(pid: u32) -> Option<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
    text.lines().find_map(|line| line.strip_prefix("write_bytes:"))?.trim().parse().ok()
}

/// A snapshot of server and generator resource usage.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Usage {
    /// CPU time of each process, in `--pid` order.
    pub(crate) cpu: Vec<Option<Duration>>,
    /// Each process's memory.
    pub(crate) resident: Vec<Option<u64>>,
    /// Bytes written by each process.
    pub(crate) written: Vec<Option<u64>>,
    /// Counters from the server's metrics.
    #[serde(skip)]
    pub(crate) scrape: Scrape,
    /// The generator's CPU time.
    pub(crate) own: Duration,
    /// The sampling thread's CPU time, and the time that it has waited for a CPU.
    pub(crate) thread: Duration,
    pub(crate) waited: Duration,
}

impl Usage {
    pub(crate) fn read(common: &CommonArgs) -> Usage {
        let pids = &common.pid;
        Usage {
            cpu: pids.iter().map(|pid| cpu(*pid)).collect(),
            resident: pids.iter().map(|pid| resident(*pid)).collect(),
            written: pids.iter().map(|pid| written(*pid)).collect(),
            scrape: Scrape::new(common),
            ..Usage::of_generator()
        }
    }

    pub(crate) fn of_generator() -> Usage {
        let stats = fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
        let waited = stats.split(' ').nth(1).and_then(|ns| ns.parse().ok());
        Usage {
            own: cpu(std::process::id()).unwrap_or_default(),
            thread: ClockId::CLOCK_THREAD_CPUTIME_ID.now().map(Into::into).unwrap_or_default(),
            waited: Duration::from_nanos(waited.unwrap_or(0)),
            ..Usage::default()
        }
    }

    /// Total bytes written, if known for every process.
    pub(crate) fn written(&self) -> Option<u64> {
        let all = self.written.iter().copied().sum::<Option<u64>>();
        all.filter(|_| !self.written.is_empty())
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn reads_own_cpu_and_memory() {
        let own = std::process::id();
        let before = cpu(own).unwrap();
        let mut sum = 0u64;
        while cpu(own).unwrap() < before + Duration::from_millis(20) {
            sum = std::hint::black_box(sum.wrapping_add(1));
        }
        std::thread::spawn(|| ()).join().unwrap();
        assert!(cpu(own).unwrap() >= before + Duration::from_millis(20));
        assert!(resident(own).unwrap() > 100_000);
        assert_eq!((cpu(u32::MAX), written(u32::MAX)), (None, None));
        assert!(written(own).is_some());
    }
}
