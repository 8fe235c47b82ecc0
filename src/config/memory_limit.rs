//! Detects how much memory the process may use: the smallest of RAM and its cgroup limits (v1 or v2).

use std::path::Path;

/// In bytes; `None`: unknown. `read` returns the content of a file.
pub(super) fn detect(read: impl Fn(&Path) -> Option<String>) -> Option<usize> {
    let ram = read(Path::new("/proc/meminfo")).and_then(|text| total_ram(&text));
    let cgroups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    cgroups.lines().filter_map(|line| cgroup_limit(line, &read)).chain(ram).min()
}

fn total_ram(meminfo: &str) -> Option<usize> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    line.split_whitespace().next()?.parse::<usize>().ok()?.checked_mul(1024)
}

/// The limit for one line of `/proc/self/cgroup`. Limits of ancestors apply too, and a container without a cgroup
/// namespace finds its own at the root of the mount.
fn cgroup_limit(line: &str, read: impl Fn(&Path) -> Option<String>) -> Option<usize> {
    let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
    let (mount, files): (&str, &[&str]) = if controllers.is_empty() {
        ("/sys/fs/cgroup", &["memory.max", "memory.high"])
    } else if controllers.split(',').any(|controller| controller == "memory") {
        ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
    } else {
        return None;
    };
    Path::new(path.trim_start_matches('/'))
        .ancestors()
        .flat_map(|group| files.iter().map(move |file| Path::new(mount).join(group).join(file)))
        .filter_map(|file| read(&file)?.trim().parse().ok())
        .min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn detected(cgroups: &str, files: &[(&str, &str)]) -> Option<usize> {
        let proc = [("/proc/meminfo", "MemTotal:  8 kB\n"), ("/proc/self/cgroup", cgroups)];
        detect(|path| {
            let file = proc.iter().chain(files).find(|(name, _)| Path::new(name) == path);
            file.map(|(_, text)| (*text).to_owned())
        })
    }

    #[test]
    fn the_smallest_limit_applies() {
        assert_eq!(detect(|_| None), None);
        let unlimited = ("/sys/fs/cgroup/a/b/memory.max", "max\n");
        assert_eq!(detected("0::/a/b\n", &[unlimited]), Some(8_192));
        let parent = ("/sys/fs/cgroup/a/memory.max", "4096\n");
        assert_eq!(detected("0::/a/b\n", &[unlimited, parent]), Some(4_096));
        assert_eq!(detected("0::/\n", &[("/sys/fs/cgroup/memory.high", "512\n")]), Some(512));
        let v1 = "/sys/fs/cgroup/memory/memory.limit_in_bytes";
        assert_eq!(detected("5:cpu:/x\n4:memory:/docker/1\n", &[(v1, "1024\n")]), Some(1_024));
        assert_eq!(detected("4:memory:/\n", &[(v1, "9223372036854771712\n")]), Some(8_192));
    }
}
