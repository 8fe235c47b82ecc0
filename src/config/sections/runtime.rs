//! Shard count, CPU pinning and the I/O driver.

use jindou_net::shard_count_default;

use super::memory;
use crate::config::{keys, machine::Machine, parsing::reader::Reader};

/// Shard thread settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Runtime {
    /// The network I/O driver.
    pub driver: Driver,
    /// Number of shards, at least 1; "one per core" is already resolved.
    pub shards: usize,
    /// Whether shards are bound to CPUs.
    pub pinning: Pinning,
}

/// The network I/O driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Driver {
    /// io_uring where a probe succeeds, else epoll.
    Auto,
    /// io_uring; startup fails if it is unavailable.
    IoUring,
    Epoll,
}

/// Whether each shard is bound to one CPU.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pinning {
    /// When the shards fill the CPUs that the process may use.
    Auto,
    Always,
    Never,
}

impl Runtime {
    pub(in crate::config) fn read(reader: &mut Reader<'_>, machine: &Machine) -> Runtime {
        let driver = match reader.choice(&keys::DRIVER).as_str() {
            "io_uring" => Driver::IoUring,
            "epoll" => Driver::Epoll,
            _ => Driver::Auto,
        };
        let shards = match reader.count(&keys::SHARDS) {
            0 => {
                let shards = usize::from(shard_count_default(machine.cores))
                    .min(memory::shard_count_max(machine));
                reader.derive(&keys::SHARDS, shards.to_string());
                shards
            }
            shards => shards,
        };
        let pinning = match reader.choice(&keys::PINNING).as_str() {
            "always" => Pinning::Always,
            "never" => Pinning::Never,
            _ => Pinning::Auto,
        };
        Runtime { driver, shards, pinning }
    }
}
