//! CPU pinning and scheduling priorities.

use std::io;

use crate::sys;

/// The CPUs on which this process may run, ascending (`taskset` and cpusets are respected).
pub fn allowed_cpus() -> io::Result<Vec<usize>> {
    sys::affinity()
}

/// The default shard count. From four CPUs, one is left for storage threads and interrupts, and
/// above 16, up to a quarter. The counts are rounded so that Raft groups divide evenly among them.
pub fn shard_count_default(cpu_count: usize) -> u16 {
    let three_quarters = cpu_count - cpu_count / 4;
    let count = match cpu_count {
        0..=3 => cpu_count.max(1),
        4..=16 => cpu_count - 1,
        17..=26 => three_quarters.next_multiple_of(4),
        _ => three_quarters.next_multiple_of(8),
    };
    u16::try_from(count).unwrap_or(u16::MAX).min(1 << 10)
}

/// Whether the shard count suggests a dedicated machine: from the default up to the CPU count.
/// With fewer shards the CPUs are probably shared, and a pinned shard could wait while other CPUs
/// are idle.
pub fn uses_all_cpus(shard_count: u16, cpu_count: usize) -> bool {
    shard_count >= shard_count_default(cpu_count) && usize::from(shard_count) <= cpu_count
}

/// Assigns CPUs to shards round-robin. Returns an empty list, meaning no pinning, if `cpus` is
/// empty.
pub(crate) fn assign_cpus(cpus: &[usize], shard_count: u16) -> Vec<usize> {
    cpus.iter()
        .copied()
        .cycle()
        .take(if cpus.is_empty() { 0 } else { usize::from(shard_count) })
        .collect()
}

/// Binds the calling thread to a CPU. Call it before allocating: the kernel's default policy then
/// takes new pages from that CPU's NUMA node, while it has any.
pub(crate) fn pin(cpu: usize) -> io::Result<()> {
    sys::set_affinity(&[cpu])?;
    // `numactl --interleave` suits only the threads that move. Unlike MPOL_LOCAL, the default lets
    // NUMA balancing migrate the pages that the allocator reuses from other threads.
    if memory_is_interleaved() {
        sys::set_memory_policy(libc::MPOL_DEFAULT, 0)?;
    }
    Ok(())
}

/// Containers may deny the query, and then also deny setting a policy.
fn memory_is_interleaved() -> bool {
    sys::memory_policy().is_ok_and(|mode| mode == libc::MPOL_INTERLEAVE)
}

/// The shortest scheduler time slice that Linux accepts.
const TIME_SLICE_NS: u64 = 100_000;

/// Requests short time slices for this thread and those it spawns, because a send passes through
/// several threads that may share a CPU. Ignored before Linux 6.12.
pub fn use_short_time_slices() {
    // Best effort; this affects only latency.
    let _ = sys::set_time_slice(TIME_SLICE_NS);
}

/// The nice increment for background threads.
const NICENESS: i32 = 5;

/// Unpins a thread spawned by a shard, so that it can run on any of `cpus`, and lowers its
/// priority.
pub fn make_background_thread(cpus: &[usize]) {
    // Best effort.
    let _ = sys::set_affinity(cpus);
    sys::lower_priority(NICENESS);
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn shards_share_when_there_are_too_few_cpus() {
        assert_eq!(assign_cpus(&[2, 5], 4), [2, 5, 2, 5]);
        assert_eq!(assign_cpus(&[7], 2), [7, 7]);
        assert!(assign_cpus(&[], 2).is_empty());
    }

    #[test]
    fn default_reserves_storage_cpu_from_four_cpus() {
        assert_eq!([0, 1, 2, 3, 4, 16].map(shard_count_default), [1, 1, 2, 3, 3, 15]);
    }

    #[test]
    fn partial_cpu_share_is_detected() {
        assert!(
            uses_all_cpus(1, 1)
                && uses_all_cpus(2, 2)
                && uses_all_cpus(3, 4)
                && uses_all_cpus(4, 4)
                && uses_all_cpus(15, 16)
                && uses_all_cpus(24, 32)
                && uses_all_cpus(31, 32)
        );
        assert!(
            !uses_all_cpus(1, 2)
                && !uses_all_cpus(2, 4)
                && !uses_all_cpus(2, 16)
                && !uses_all_cpus(8, 4)
        );
    }

    #[test]
    fn a_pinned_thread_sees_one_cpu() {
        std::thread::spawn(|| {
            let cpu = allowed_cpus().unwrap().into_iter().next().unwrap();
            pin(cpu).unwrap();
            assert_eq!(allowed_cpus().unwrap(), [cpu]);
        })
        .join()
        .unwrap();
    }

    #[test]
    fn pinning_ends_interleaving_but_keeps_a_binding() {
        let cpu = allowed_cpus().unwrap().into_iter().next().unwrap();
        for (inherited, expected) in
            [(libc::MPOL_INTERLEAVE, libc::MPOL_DEFAULT), (libc::MPOL_BIND, libc::MPOL_BIND)]
        {
            let shard = std::thread::spawn(move || {
                let is_supported = sys::set_memory_policy(inherited, u64::MAX).is_ok();
                pin(cpu).unwrap();
                assert_eq!(sys::memory_policy().ok(), is_supported.then_some(expected));
            });
            shard.join().unwrap();
        }
    }

    fn niceness() -> i32 {
        let stat = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
        let after_name = stat.rsplit(')').next().unwrap();
        after_name.split_whitespace().nth(16).unwrap().parse().unwrap()
    }

    #[test]
    fn time_slice_change_preserves_priority() {
        std::thread::spawn(|| {
            // The test process may already be niced.
            let before = niceness();
            sys::lower_priority(NICENESS);
            sys::set_time_slice(TIME_SLICE_NS).unwrap();
            assert_eq!(niceness(), (before + NICENESS).min(19));
        })
        .join()
        .unwrap();
    }

    #[test]
    fn background_thread_is_unpinned() {
        let all = allowed_cpus().unwrap();
        std::thread::spawn(move || {
            pin(*all.first().unwrap()).unwrap();
            let beside = std::thread::spawn(move || {
                make_background_thread(&all);
                assert_eq!(allowed_cpus().unwrap(), all);
            });
            beside.join().unwrap();
        })
        .join()
        .unwrap();
    }
}
