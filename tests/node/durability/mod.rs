//! Crash recovery, disk failures, repair and upgrades.

mod crash_recovery;
mod disk_faults;
mod disk_space;
mod fsync;
mod partitions;
mod released_data;
mod repair;
mod restart;
mod workload;
