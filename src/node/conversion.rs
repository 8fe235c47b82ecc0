//! Converts the directory of a single WuKongIM node before this node serves
//! (docs/migrate/import.md#one-node). The importer runs on its own threads and calls the shards'
//! APIs directly, so it needs no port, certificate or token.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    rc::Rc,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU16, Ordering},
    },
    thread,
    time::Duration,
};

use anyhow::{Context as _, anyhow, ensure};
use bytes::Bytes;
use http::Method;
use jindou_api::{Api, ApiSettings, HttpResponse, Pause};
use jindou_cluster::{AsyncRuntime as _, Runtime};
use jindou_core::model::id::ShardId;
use jindou_import::conversion::{Conversion, Outcome};
use jindou_integrations::shards::{ShardQueues, Shards};

use super::{RunningShards, disk_space, health::NodeHealth, pauses::PauseStore};
use crate::{config::Config, logging::FOCUS};

/// Another process deletes the old files.
const OLD_FILES_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Checks a data directory with WuKongIM's files, without writing.
///
/// # Errors
/// They must not be converted, need more space, or have changed since their conversion.
pub fn check(config: &Config) -> anyhow::Result<()> {
    let Some(conversion) = Conversion::of(&config.data_dir) else { return Ok(()) };
    let cluster = &config.cluster;
    conversion
        .check(cluster.init_nodes.iter().chain(&cluster.seed).any(|it| it.id != cluster.node_id))?;
    if conversion.is_pending() {
        let dir = if config.data_dir.exists() { &config.data_dir } else { &conversion.old };
        let (needed, usable) =
            (conversion.space_needed(), disk_space::usable(dir, config.storage.disk_reserve)?);
        ensure!(
            usable >= needed,
            "converting WuKongIM's data needs {} MiB in {}, but only {} MiB are free above the disk reserve; free some space, or import into another disk with `jindou import --from-dir`",
            needed.div_ceil(1 << 20),
            dir.display(),
            usable >> 20
        );
    }
    Ok(())
}

/// The settings that mean something else than they did to the WuKongIM whose data is to be converted.
pub fn warnings(config: &Config) -> Vec<&'static str> {
    let is_pending = Conversion::of(&config.data_dir).is_some_and(|it| it.is_pending());
    let warning = "tokenAuthOn is not set: WuKongIM accepted any token, but Jindou requires the one registered with /user/token under the client's device flag; register tokens, or set tokenAuthOn: false";
    Vec::from_iter((is_pending && !config.is_token_auth_set()).then_some(warning))
}

/// Returns whether the node must convert before it serves.
pub(super) fn begin(config: &Config) -> anyhow::Result<bool> {
    let pending = Conversion::of(&config.data_dir).filter(Conversion::is_pending);
    let begun = pending.map(|conversion| conversion.begin()).transpose();
    Ok(begun.with_context(|| format!("cannot prepare {}", config.data_dir.display()))?.is_some())
}

/// Passes the importer's requests to the shards.
#[derive(Clone)]
pub(super) struct Converter {
    calls: ShardQueues<(Method, String, Bytes, flume::Sender<HttpResponse>)>,
    call_count: Arc<AtomicU16>,
    warnings: Vec<&'static str>,
    token_auth_on: bool,
    visitors_on: bool,
}

impl Converter {
    /// Starts the thread that converts, and then reports the old files until they are deleted.
    pub(super) fn start(
        config: &Config,
        shards: &Shards,
        health: &Arc<NodeHealth>,
        pauses: &PauseStore,
        running: &Arc<OnceLock<RunningShards>>,
        api: &ApiSettings,
    ) -> anyhow::Result<Option<Self>> {
        let Some(conversion) = Conversion::of(&config.data_dir) else { return Ok(None) };
        let converter = conversion.is_pending().then(|| Self {
            calls: shards.queues(),
            call_count: Arc::default(),
            warnings: warnings(config),
            token_auth_on: config.admission.token_auth,
            visitors_on: config.admission.visitors_suffix.is_some(),
        });
        let (this, health, running) = (converter.clone(), health.clone(), running.clone());
        let (acceptances, has_files) =
            (pauses.acceptances.1.clone(), api.has_wukongim_files.clone());
        thread::Builder::new().name("conversion".into()).spawn(move || {
            let running = running.wait();
            let convert = || this.map_or(Ok(()), |this| this.convert(&conversion, &health, &acceptances));
            match catch_unwind(AssertUnwindSafe(convert)).unwrap_or_else(|_| Err(anyhow!("panic"))) {
                Ok(()) => running.wake(),
                Err(_) if health.is_draining() => return,
                Err(error) => {
                    health.set_fatal_error(format!("the conversion failed, and resumes at the next start: {error:#}"));
                    return running.stop.drain();
                }
            }
            while !conversion.old_dirs().is_empty() {
                if !has_files.swap(true, Ordering::Relaxed) {
                    tracing::warn!(path = %conversion.old.display(), "WuKongIM's files still hold messages, which no erasure reaches; once you will not go back to WuKongIM, delete them by running `jindou data delete-wukongim --yes` with this node's --config and variables");
                }
                thread::sleep(OLD_FILES_POLL_INTERVAL);
            }
            has_files.store(false, Ordering::Relaxed);
        })?;
        Ok(converter)
    }

    fn convert(
        self,
        conversion: &Conversion,
        health: &NodeHealth,
        acceptances: &flume::Receiver<()>,
    ) -> anyhow::Result<()> {
        tracing::info!(target: FOCUS, path = %conversion.old.display(), "converting WuKongIM's data");
        let log = |stage: &str, progress: &str| tracing::info!(target: FOCUS, stage, progress, "converting");
        let Self { warnings, token_auth_on, visitors_on, .. } = self.clone();
        let Outcome { is_complete, rejections } = conversion.run(
            Arc::new(move |method, path, body| self.call(method, path, body)),
            &warnings,
            log,
        )?;
        let rejections = Vec::from_iter(rejections.under(token_auth_on, visitors_on).lines());
        for detail in warnings.into_iter().chain(rejections.iter().map(String::as_str)) {
            tracing::warn!(detail, "the default settings reject clients that WuKongIM accepted");
        }
        let report = conversion.report().display().to_string();
        if !is_complete {
            // Nobody can accept a report before it exists.
            acceptances.drain();
            health.set_waiting(Some(format!("the conversion is incomplete: read {report}; if it lists errors or differences, restart to retry; to serve without the data that it names, run `jindou cluster unpause conversion`")));
            acceptances.recv()?;
            health.set_waiting(None);
        }
        conversion.finish()?;
        tracing::info!(target: FOCUS, report, is_complete, "converted WuKongIM's data");
        health.pauses.set(Pause::Conversion, false);
        Ok(())
    }

    fn call(&self, method: &str, path: &str, body: &str) -> Option<(u16, String)> {
        let shard = self.call_count.fetch_add(1, Ordering::Relaxed) % self.calls.shard_count();
        let (sender, receiver) = flume::bounded(1);
        self.calls.send(
            ShardId(shard),
            (method.parse().ok()?, path.to_owned(), body.to_owned().into(), sender),
        );
        let response = receiver.recv().ok()?;
        Some((response.status.as_u16(), String::from_utf8(response.body.into()).ok()?))
    }

    pub(super) fn attach(&self, shard: ShardId, api: &Rc<Api>) {
        let (Some(calls), api) = (self.calls.receiver(shard), api.clone()) else { return };
        drop(Runtime::spawn(async move {
            while let Ok((method, path, body, sender)) = calls.recv_async().await {
                let api = api.clone();
                drop(Runtime::spawn(async move {
                    // The importer waits for this unless the process is exiting.
                    let _ = sender.send(api.handle_trusted(method, &path, body).await);
                }));
            }
        }));
    }
}
