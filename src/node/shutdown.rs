//! Node shutdown: drains on a signal, then closes the components in order.

use std::sync::Arc;

use anyhow::bail;
use jindou_integrations::webhook::Webhooks;
use jindou_plugins::PluginService;
use jindou_storage::Storage;

use super::{
    Exit, Signals,
    cluster::Mailboxes,
    health::NodeHealth,
    restart::RestartHandle,
    shutdown_watchdog::{ShutdownCause, ShutdownTimeouts, ShutdownWatchdog},
    signals::SignalHandlers,
};
use crate::{backup::node::BackupService, config::Config, logging::FOCUS, systemd};

/// The components of a started node that signals and shutdown act on.
pub(super) struct RunningNode {
    pub(super) shards: jindou_net::Shards,
    pub(super) health: Arc<NodeHealth>,
    pub(super) watchdog: ShutdownWatchdog,
    pub(super) restart: RestartHandle,
    pub(super) mailboxes: Mailboxes,
    /// Requests a certificate reload.
    pub(super) reload: Option<flume::Sender<()>>,
    pub(super) plugins: PluginService,
    pub(super) storage: Arc<Storage>,
    pub(super) backups: BackupService,
    pub(super) webhooks: Webhooks,
}

impl RunningNode {
    /// Installs the signal handlers for draining and certificate reload.
    pub(super) fn install_signal_handlers(&self, signals: &Signals, config: &Config) {
        let reload = self.reload.clone();
        let transfer_timeout = ShutdownTimeouts::within(config.limits.drain_time_max).transfer;
        let (restart, watchdog) = (self.restart.clone(), self.watchdog.clone());
        let (health, webhooks) = (self.health.clone(), self.webhooks.clone());
        let (mailboxes, stop) = (self.mailboxes.clone(), self.shards.stop());
        let drain = move || {
            restart.request_stop();
            watchdog.arm(ShutdownCause::Requested);
            systemd::notify("STOPPING=1", "draining");
            health.set_draining();
            webhooks.set_draining();
            mailboxes.transfer_leadership(transfer_timeout);
            stop.drain();
        };
        signals.set_handlers(SignalHandlers { drain: Box::new(drain), reload });
    }

    /// Waits for the shards to exit, then stops the plugins, closes storage and flushes webhooks.
    pub(super) fn wait(self, signals: &Signals) -> anyhow::Result<Exit> {
        let Self { shards, health, watchdog, restart, plugins, storage, webhooks, .. } = self;
        let result = shards.wait();
        if result.is_err() {
            watchdog.arm(ShutdownCause::FatalError);
        }
        self.backups.finish();
        plugins.close();
        storage.close();
        webhooks.finish();
        if let Some(error) = health.fatal_error() {
            bail!("{error}");
        }
        result?;
        tracing::info!(target: FOCUS, "stopped");
        match restart.requested() {
            Some(layout) => {
                if let Some(layout) = layout {
                    storage.dir().reset_layout(layout)?;
                }
                Ok(Exit::Restart { ignores_hangup: signals.ignores_hangup() })
            }
            None => Ok(Exit::Stopped),
        }
    }
}
