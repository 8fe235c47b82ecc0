//! Node lifecycle: wires the components from the configuration, runs them and shuts them down.
//!
//! Threads, file descriptors and /proc are here. A decision belongs in the crate that it concerns,
//! where the simulator can link it.

mod certificate;
pub(crate) mod cluster;
mod conversion;
mod cpu_starvation;
pub(crate) mod disk_space;
mod disk_watchdog;
mod executor;
mod fd_budget;
pub(crate) mod health;
mod http_api;
mod integration_settings;
pub(crate) mod layout;
mod listeners;
pub(crate) mod pauses;
mod process_metrics;
pub(crate) mod random;
mod restart;
mod settings;
mod shard;
mod shutdown;
mod shutdown_watchdog;
mod signals;
mod startup;
pub(crate) mod volatile_storage;

use std::sync::Arc;

use jindou_net::{Counters, ShardWaker, Stop};

pub(crate) use self::{
    cluster::token_from, integration_settings::plugin_dir, startup::partitioning,
};
pub use self::{
    conversion::{check as check_conversion, warnings as conversion_warnings},
    layout::group_count_advice,
    pauses::is_drill,
    restart::Exit,
    signals::Signals,
};
use crate::config::Config;

/// Why a node without stdout refuses to start.
pub const TOKEN_NEEDS_STDOUT: &str = "profile: closed generates a manager token on first start and prints it once to stdout: set managerToken, or start once without -d and --noStdout";

/// Runs a node until it is stopped or must restart, and returns after a clean drain. Calls
/// `serving` once all shards accept clients.
///
/// # Errors
/// Startup failed, or a fatal error stopped the node. No acknowledged write is lost.
pub fn run(
    config: &Config,
    signals: &Signals,
    serving: Box<dyn FnOnce() + Send>,
) -> anyhow::Result<Exit> {
    let node = startup::start(config, serving)?;
    node.install_signal_handlers(signals, config);
    node.wait(signals)
}

/// Handles to the running shards, for components that start before them.
struct RunningShards {
    wakers: Vec<ShardWaker>,
    stop: Stop,
    /// By shard.
    counters: Vec<Arc<Counters>>,
}

impl RunningShards {
    fn wake(&self) {
        for waker in &self.wakers {
            waker.wake();
        }
    }
}
