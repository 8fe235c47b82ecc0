//! CPU and memory statistics of the tester's host.

use std::{
    fs,
    sync::{Mutex, PoisonError},
};

use serde::Serialize;

/// Retains the previous CPU sample to compute utilization.
#[derive(Default)]
pub(super) struct Machine {
    /// Total and idle ticks of all CPUs.
    last: Mutex<(u64, u64)>,
}

/// Uses WuKongIM's field names. Sizes are in bytes.
#[derive(Debug, Serialize)]
pub(super) struct HostStats {
    cpu_percent: f64,
    cpu_percent_desc: String,
    cpu_core: usize,
    memory_total: u64,
    memory_total_desc: String,
    memory_free: u64,
    memory_free_desc: String,
    memory_used: u64,
    memory_used_desc: String,
    memory_percent: f64,
    memory_percent_desc: String,
}

impl Machine {
    pub(super) fn read(&self) -> HostStats {
        let now = ticks(&fs::read_to_string("/proc/stat").unwrap_or_default());
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let before = std::mem::replace(&mut *last, now);
        let (all, idle) = (now.0.saturating_sub(before.0), now.1.saturating_sub(before.1));
        let cpu_percent = 100.0 * all.saturating_sub(idle) as f64 / all.max(1) as f64;
        let (total, free) = memory(&fs::read_to_string("/proc/meminfo").unwrap_or_default());
        let used = total.saturating_sub(free);
        let memory_percent = 100.0 * used as f64 / total.max(1) as f64;
        HostStats {
            cpu_percent,
            cpu_percent_desc: format!("{cpu_percent:.0}%"),
            cpu_core: cores(),
            memory_total: total,
            memory_total_desc: gigabytes(total),
            memory_free: free,
            memory_free_desc: gigabytes(free),
            memory_used: used,
            memory_used_desc: gigabytes(used),
            memory_percent,
            memory_percent_desc: format!("{memory_percent:.0}%"),
        }
    }
}

/// A short hardware description.
pub(super) fn describe() -> String {
    let (total, _) = memory(&fs::read_to_string("/proc/meminfo").unwrap_or_default());
    format!("{} CPU, {}", cores(), gigabytes(total))
}

pub(super) fn hostname() -> String {
    let name = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    Some(name.trim()).filter(|name| !name.is_empty()).unwrap_or("tester").to_owned()
}

fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

fn gigabytes(size: u64) -> String {
    format!("{:.1} GB", size as f64 / 1e9)
}

/// Total ticks and idle plus iowait ticks from the first line of `/proc/stat`.
fn ticks(stat: &str) -> (u64, u64) {
    let line = stat.lines().next().unwrap_or_default();
    let numbers: Vec<u64> =
        line.split_whitespace().skip(1).take(8).filter_map(|n| n.parse().ok()).collect();
    (numbers.iter().sum(), numbers.iter().skip(3).take(2).sum())
}

/// Total and available memory in bytes.
fn memory(info: &str) -> (u64, u64) {
    let of = |name: &str| {
        let line = info.lines().find_map(|line| line.strip_prefix(name));
        let kib = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
        kib.unwrap_or(0) * 1024
    };
    (of("MemTotal:"), of("MemAvailable:"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_proc_stat_and_meminfo() {
        assert_eq!(ticks("cpu  10 1 9 70 10 0 0 0 5 0\ncpu0 1 1 1 1 1 1 1 1"), (100, 80));
        let info = "MemTotal:       2000 kB\nMemFree:  1 kB\nMemAvailable:    500 kB\n";
        assert_eq!(memory(info), (2_048_000, 512_000));
        assert_eq!((ticks(""), memory("")), ((0, 0), (0, 0)));
        let stats = Machine::default().read();
        assert!(stats.memory_total > 0 && stats.cpu_percent <= 100.0, "{stats:?}");
    }
}
