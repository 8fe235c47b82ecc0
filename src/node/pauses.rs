//! Keeps a restore's [`Pause`]s in the data directory, where they are known before any component
//! starts. A drill is enforced by ignoring settings, so entering or leaving one takes a restart.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

use anyhow::Context as _;
use jindou_api::{Pause, Pauses};
use jindou_cluster::control::{ControlShared, HostError};
use jindou_core::effect::Event;
use jindou_net::Handle;

use super::restart::RestartHandle;
use crate::{config::Config, logging::FOCUS};

/// One name per line.
const FILE: &str = "paused";
const TEMP_FILE: &str = "paused.new";

fn read(dir: &Path) -> anyhow::Result<Vec<Pause>> {
    let path = dir.join(FILE);
    let text = match fs::read_to_string(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        text => text.with_context(|| format!("failed to read {}", path.display()))?,
    };
    let parse =
        |name| Pause::from_name(name).with_context(|| format!("{} is corrupt", path.display()));
    text.lines().map(parse).collect()
}

/// Replaces the pauses of a data directory, atomically and durably.
pub(crate) fn write(dir: &Path, pauses: &[Pause]) -> io::Result<()> {
    let mut file = File::create(dir.join(TEMP_FILE))?;
    let mut stored = pauses.iter().filter(|pause| pause.is_stored_locally());
    stored.try_for_each(|pause| writeln!(file, "{}", pause.name()))?;
    file.sync_all()?;
    fs::rename(dir.join(TEMP_FILE), dir.join(FILE))?;
    File::open(dir)?.sync_all()
}

/// Whether a data directory belongs to a drill.
///
/// # Errors
/// Its list of pauses is unreadable.
pub fn is_drill(dir: &Path) -> anyhow::Result<bool> {
    Ok(read(dir)?.contains(&Pause::Integrations))
}

/// Changes the node's pauses, on the first shard. That happens at most once per pause and join, so
/// it waits for the disk.
#[derive(Clone)]
pub(super) struct PauseStore {
    pub(super) active: Arc<Pauses>,
    /// Set once the node knows that it is not joining a drill with production's settings.
    pub(super) may_call_out: Arc<OnceLock<()>>,
    /// Reports each `jindou cluster unpause conversion`.
    pub(super) acceptances: (flume::Sender<()>, flume::Receiver<()>),
    dir: PathBuf,
    started_as_drill: bool,
    restart: RestartHandle,
}

impl PauseStore {
    pub(super) fn open(
        config: &Config,
        active: Arc<Pauses>,
        restart: RestartHandle,
    ) -> anyhow::Result<Self> {
        let may_join = config.cluster.seed.is_some() || !config.cluster.init_nodes.is_empty();
        let may_call_out = Arc::new(if may_join { OnceLock::new() } else { ().into() });
        let (dir, started_as_drill) = (config.data_dir.clone(), config.is_drill);
        let acceptances = flume::bounded(1);
        let store = Self { active, may_call_out, acceptances, dir, started_as_drill, restart };
        store.activate(&read(&store.dir)?);
        Ok(store)
    }

    /// Tells a shard whenever writes or logins are paused or resumed. Logins count as paused until the node has loaded
    /// its record, because an unfinished forced recovery pauses them only then.
    pub(super) fn attach(&self, handle: &Handle, cluster: Arc<ControlShared>) {
        let (active, mut told) = (self.active.clone(), (false, false));
        handle.add_source(move |handle| {
            // In this order, so that a pause that loading has just begun is seen.
            let logins = !cluster.is_loaded() || active.contains(Pause::Logins);
            let paused = (active.contains(Pause::Writes), logins);
            if paused != told {
                told = paused;
                handle.push(Event::WritesPaused(paused.0));
                handle.push(Event::LoginsPaused(paused.1));
            }
            false
        });
    }

    pub(super) fn set_logins_paused(&self, is_paused: bool) {
        if !self.active.set(Pause::Logins, is_paused) {
            return;
        }
        match is_paused {
            true => tracing::warn!(detail = Pause::Logins.advice(), "logins are paused"),
            false => tracing::info!(target: FOCUS, what = Pause::Logins.name(), "pause ended"),
        }
        self.restart.wake_shards();
    }

    /// A key of the metadata group has a new value, which `cluster` already has.
    pub(super) fn on_cluster_key(&self, key: &str, value: &[u8], cluster: &ControlShared) {
        match Pause::from_key(key, value) {
            // Until a forced recovery has stored its cluster ID, the value is the old cluster's.
            Some((Pause::Logins, paused)) => {
                self.set_logins_paused(paused || cluster.metadata.read(|all| all.pinned_id != 0));
            }
            Some((Pause::Writes, paused)) if self.active.set(Pause::Writes, paused) => {
                tracing::info!(target: FOCUS, paused, "an import has paused or resumed writes");
                self.restart.wake_shards();
            }
            Some((Pause::Conversion, _)) => _ = self.acceptances.0.try_send(()),
            Some((pause, _)) if self.restored().contains(&pause) => self.end(pause),
            _ => {}
        }
    }

    /// The active pauses of a restore.
    fn restored(&self) -> Vec<Pause> {
        self.active.list().into_iter().filter(|pause| pause.is_stored_locally()).collect()
    }

    fn end(&self, ended: Pause) {
        let mut rest = self.restored();
        rest.retain(|pause| *pause != ended);
        if let Err(error) = write(&self.dir, &rest) {
            tracing::error!(what = ended.name(), %error, "failed to store the end of a pause");
            if ended == Pause::Integrations {
                // A restart would come back as a drill. The next start reads the key again.
                return;
            }
        }
        tracing::info!(target: FOCUS, what = ended.name(), "pause ended");
        self.active.set(ended, false);
        self.restart_if_needed();
    }

    /// See [`jindou_cluster::control::Host::adopt_pauses`].
    pub(super) fn adopt(&self, names: &[String]) -> Result<(), HostError> {
        if names.iter().any(|name| name == Pause::Conversion.name()) {
            let reason = "its node is still converting WuKongIM's data; join when it is ready";
            return Err(HostError::Pauses(io::Error::other(reason)));
        }
        // The node may serve before it has copied the metadata group.
        if names.iter().any(|name| name == Pause::Logins.name()) {
            self.set_logins_paused(true);
        }
        let mut pauses = Pause::ALL.to_vec();
        pauses.retain(|pause| {
            pause.is_stored_locally() && names.iter().any(|name| name == pause.name())
        });
        if pauses != self.restored() {
            write(&self.dir, &pauses).map_err(HostError::Pauses)?;
            self.activate(&pauses);
        }
        if self.restart_if_needed() { Err(HostError::DrillRestart) } else { Ok(()) }
    }

    /// Returns whether the node runs with the wrong settings. A restart needs running shards, so
    /// startup calls this again.
    pub(super) fn restart_if_needed(&self) -> bool {
        let is_needed = self.active.contains(Pause::Integrations) != self.started_as_drill;
        if is_needed {
            self.restart.request(None);
        }
        is_needed
    }

    fn activate(&self, pauses: &[Pause]) {
        for pause in Pause::ALL.into_iter().filter(|pause| pause.is_stored_locally()) {
            self.active.set(pause, pauses.contains(&pause));
        }
        for pause in pauses {
            tracing::warn!(what = pause.name(), detail = pause.advice(), "paused by a restore");
        }
    }
}
