//! Measures how long the node was denied a CPU. That time also counts towards every latency,
//! including that of fsyncs. Unreadable values are 0.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
};

/// The scheduler statistics of each shard. Other threads are left out: some end, which would
/// lower the total, and some have a low priority.
static SCHEDSTAT_FILES: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

/// The CPU controller's files in one version of cgroups.
struct Controller {
    mount: &'static str,
    /// Starts with a positive number if there is a limit.
    quota_file: &'static str,
    /// The field of `cpu.stat`.
    throttled_field: &'static str,
    units_per_us: u64,
}

const V1: Controller = Controller {
    mount: "/sys/fs/cgroup/cpu",
    quota_file: "cpu.cfs_quota_us",
    throttled_field: "throttled_time ",
    units_per_us: 1_000,
};
const V2: Controller = Controller {
    mount: "/sys/fs/cgroup",
    quota_file: "cpu.max",
    throttled_field: "throttled_usec ",
    units_per_us: 1,
};

/// Includes the calling thread in [`wait_us`].
pub(super) fn watch_this_thread() {
    if let Ok(thread) = fs::read_link("/proc/thread-self") {
        let file = Path::new("/proc").join(thread).join("schedstat");
        SCHEDSTAT_FILES.lock().unwrap_or_else(PoisonError::into_inner).push(file);
    }
}

/// The mean time that the shards have spent on a run queue.
pub(super) fn wait_us() -> u64 {
    let files = SCHEDSTAT_FILES.lock().unwrap_or_else(PoisonError::into_inner).clone();
    mean_wait_us(&files, read_file)
}

/// The time for which a cgroup's CPU limit has throttled the process.
pub(super) fn throttled_us() -> u64 {
    most_throttled_us(read_file)
}

fn read_file(path: &Path) -> Option<String> {
    fs::read_to_string(path).ok()
}

fn mean_wait_us(files: &[PathBuf], read: impl Fn(&Path) -> Option<String>) -> u64 {
    let waits_ns =
        files.iter().filter_map(|file| read(file)?.split_whitespace().nth(1)?.parse::<u64>().ok());
    let total_us: u64 = waits_ns.map(|wait_ns| wait_ns / 1_000).sum();
    total_us.checked_div(files.len() as u64).unwrap_or(0)
}

/// Limits of ancestors apply too, and a container without a cgroup namespace finds its own at the
/// root of the mount.
fn most_throttled_us(read: impl Fn(&Path) -> Option<String>) -> u64 {
    let cgroups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    let of_hierarchy = |line: &str| {
        let (names, path) = line.split_once(':')?.1.split_once(':')?;
        let controller = match names {
            "" => V2,
            _ if names.split(',').any(|name| name == "cpu") => V1,
            _ => return None,
        };
        let groups = Path::new(path.trim_start_matches('/')).ancestors();
        groups.filter_map(|group| controller.throttled_us(group, &read)).max()
    };
    cgroups.lines().filter_map(of_hierarchy).max().unwrap_or(0)
}

impl Controller {
    /// `None` for a group without a limit, whose `cpu.stat` may be slow to read.
    fn throttled_us(&self, group: &Path, read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
        let dir = Path::new(self.mount).join(group);
        read(&dir.join(self.quota_file))?.split_whitespace().next()?.parse::<u64>().ok()?;
        let stat = read(&dir.join("cpu.stat"))?;
        let value = stat.lines().find_map(|line| line.strip_prefix(self.throttled_field))?;
        value.parse::<u64>().ok()?.checked_div(self.units_per_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reader(files: &[(&str, &str)]) -> impl Fn(&Path) -> Option<String> {
        move |path: &Path| {
            let found = files.iter().find(|(name, _)| Path::new(name) == path);
            found.map(|(_, text)| (*text).to_owned())
        }
    }

    #[test]
    fn wait_is_the_mean_of_the_shards() {
        let files = [("a", "9 1000000 3\n"), ("b", "9 3000000 3\n")];
        assert_eq!(mean_wait_us(&["a".into(), "b".into()], reader(&files)), 2_000);
        assert_eq!(mean_wait_us(&[], reader(&files)), 0);
    }

    #[test]
    fn throttling_is_read_from_the_cgroup_with_the_limit() {
        let v2 = [
            ("/proc/self/cgroup", "0::/pod/app\n"),
            ("/sys/fs/cgroup/pod/app/cpu.max", "max 100000\n"),
            ("/sys/fs/cgroup/pod/app/cpu.stat", "throttled_usec 0\n"),
            ("/sys/fs/cgroup/pod/cpu.max", "50000 100000\n"),
            ("/sys/fs/cgroup/pod/cpu.stat", "nr_throttled 2\nthrottled_usec 700\n"),
        ];
        assert_eq!(most_throttled_us(reader(&v2)), 700);
        let v1 = [
            ("/proc/self/cgroup", "3:cpuset:/\n2:cpu,cpuacct:/docker/1\n"),
            ("/sys/fs/cgroup/cpu/cpu.cfs_quota_us", "50000\n"),
            ("/sys/fs/cgroup/cpu/cpu.stat", "throttled_time 9000\n"),
        ];
        assert_eq!(most_throttled_us(reader(&v1)), 9);
        assert_eq!(most_throttled_us(reader(&[])), 0);
    }
}
