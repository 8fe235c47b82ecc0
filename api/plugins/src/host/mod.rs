//! The plugin host (docs/develop/plugins.md). Plugins are separate processes that use v2.2.5's protocol
//! over a Unix socket.
//!
//! ```text
//! directory ─► supervisor: one process per file ─┐ --socket
//!                                                ▼
//!            connection: one per plugin ◄── listener     registry: known plugins and their settings
//!                         ▲
//!            delivery: pending messages, in disk queues
//! ```
//! The host is on the message path only if a plugin moderates messages, and it never runs on a
//! shard thread. Every wait for a plugin has a timeout and a bounded queue.

mod connection;
mod delivery;
mod directory;
mod disk_queue;
mod durable;
mod environment;
mod listener;
mod liveness;
mod moderators;
mod output;
mod readiness;
mod registry;
mod supervisor;
pub(crate) mod upload;
mod watchdog;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::fs::DirBuilderExt as _,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, atomic::Ordering},
    thread,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use serde_json::{Map, Value};

use self::{
    connection::Connection,
    directory::PluginDirectory,
    moderators::ModeratorHistory,
    registry::{Registry, RegistryStore},
    supervisor::{ProcessState, Rejection},
};
pub(crate) use self::{
    connection::{ResponseCallback, RpcError},
    delivery::{PluginDelivery, QueueKind},
    moderators::moderators_without_host,
    output::Line,
    registry::PluginRecord,
};
pub use self::{delivery::PluginCounters, registry::RegistryError};
use crate::{
    PluginError,
    protocol::messages::{PluginInfo, StartResponse},
};

/// Timeout for a plugin to acknowledge a stop request or a configuration update.
const CONTROL_TIMEOUT: Duration = Duration::from_secs(3);
/// A running plugin is expected to register within this time.
const REGISTER_GRACE_MS: i64 = 5_000;

/// Plugin host settings.
#[derive(Clone, Debug)]
pub struct Settings {
    /// This node's ID.
    pub node: u64,
    /// The plugin directory.
    pub dir: PathBuf,
    /// The configured socket path, opened at startup.
    pub socket: Option<PathBuf>,
    /// The default socket path, opened once a plugin is present.
    pub default_socket: Option<PathBuf>,
    /// URLs of plugins to download.
    pub install: Vec<String>,
    /// IDs of plugins that must moderate messages even if they are not installed.
    pub required: Vec<String>,
    /// How long messages wait for a plugin that is starting.
    pub start_timeout: Duration,
    pub metrics: Arc<PluginCounters>,
    /// No plugin is downloaded or started until this is set.
    pub may_start: Arc<OnceLock<()>>,
}

/// A request from a plugin to the server.
pub(crate) struct HostRequest {
    pub caller: Caller,
    pub path: String,
    pub body: Bytes,
    /// Receives the result.
    pub callback: ResponseCallback,
}

/// The plugin connection that sent a request. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Caller {
    /// The plugin ID.
    pub no: String,
    link: Arc<Connection>,
}

impl Caller {
    /// Whether the connection is closed.
    pub(crate) fn is_disconnected(&self) -> bool {
        self.link.is_closed()
    }
}

/// Handles [`HostRequest`]s and plugin changes. Called on the host's threads, so it must not block.
pub(crate) trait Handler: Send + Sync {
    fn serve(&self, call: HostRequest);
    /// Called when a plugin connects, disconnects or changes.
    fn changed(&self);
    /// Called after each scan of the directory. New files and expired grace periods have no event.
    fn scanned(&self);
}

/// The plugins of this node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Plugins(Arc<Host>);

struct Host {
    settings: Settings,
    handler: Box<dyn Handler>,
    directory: PluginDirectory,
    store: RegistryStore,
    /// Serializes configuration updates, so that a plugin receives the newest one last.
    configuring: Mutex<()>,
    moderators: Mutex<ModeratorHistory>,
    /// Never held across a blocking call.
    state: Mutex<State>,
}

struct State {
    registry: Registry,
    /// Open connections by plugin ID.
    connections: BTreeMap<String, Arc<Connection>>,
    /// IDs of the plugins that were started by something other than this node.
    unsupervised: BTreeSet<String>,
}

/// The status of a plugin.
#[derive(Clone, Debug)]
pub(crate) struct PluginStatus {
    pub no: String,
    pub record: PluginRecord,
    pub is_connected: bool,
    pub restarts: u64,
    /// The reason for the last restart or start failure.
    pub last_error: String,
    /// Start time in Unix ms; 0 if not running.
    pub started_ms: i64,
}

impl Plugins {
    /// Starts watching the directory and supervising its plugins.
    ///
    /// # Errors
    /// The directory is unusable, or a thread cannot be spawned.
    pub(crate) fn start(
        settings: Settings,
        handler: Box<dyn Handler>,
    ) -> Result<Self, PluginError> {
        let unusable = |error| PluginError::Directory { path: settings.dir.clone(), error };
        let sandboxes = settings.dir.join("plugindata");
        let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(&sandboxes);
        made.map_err(unusable)?;
        let dir = fs::canonicalize(&settings.dir).map_err(unusable)?;
        let settings = Settings { dir: dir.clone(), ..settings };
        supervisor::kill_orphans(&dir.join("plugindata"));
        let (store, registry) = RegistryStore::open(&dir).map_err(unusable)?;
        let state = State { registry, connections: BTreeMap::new(), unsupervised: BTreeSet::new() };
        let plugins = Self(Arc::new(Host {
            settings,
            handler,
            directory: PluginDirectory::default(),
            store,
            configuring: Mutex::default(),
            moderators: Mutex::default(),
            state: Mutex::new(state),
        }));
        let (watched, fetched) = (plugins.clone(), plugins.clone());
        thread::Builder::new()
            .name("plugins".into())
            .spawn(move || directory::watch(&watched))
            .map_err(PluginError::Spawn)?;
        if !plugins.0.settings.install.is_empty() {
            thread::Builder::new()
                .name("plugins-install".into())
                .spawn(move || directory::install(&fetched.0.settings))
                .map_err(PluginError::Spawn)?;
        }
        Ok(plugins)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes the registry to disk.
    fn save_registry(&self) -> io::Result<()> {
        self.0.store.save(|| self.state().registry.records.clone())
    }

    /// Lists the registered plugins by ID, then the files that fail or run without registering.
    pub(crate) fn list(&self) -> Vec<PluginStatus> {
        let since = |file: &str| fs::metadata(self.0.settings.dir.join(file))?.modified();
        let processes = self.0.directory.all().into_iter();
        let processes: Vec<_> = processes
            .filter_map(|(file, process)| Some((since(&file).ok()?, file, process)))
            .collect();
        let state = self.state();
        let view = |no: &String, known: &PluginRecord, process: Option<Arc<ProcessState>>| {
            let is_connected = state.connections.contains_key(no);
            PluginStatus {
                no: no.clone(),
                record: known.clone(),
                is_connected,
                restarts: process.as_ref().map_or(0, |p| p.restarts.load(Ordering::Relaxed)),
                started_ms: process.as_ref().map_or(0, |p| p.started_ms.load(Ordering::Relaxed)),
                last_error: process.map_or_else(String::new, |it| match is_connected {
                    true => it.last_error(),
                    false => offline_reason(&it, "running but not connected"),
                }),
            }
        };
        let known = &state.registry.records;
        let mut all: Vec<PluginStatus> = known
            .iter()
            .map(|(no, known)| view(no, known, self.0.directory.state_of(&known.name)))
            .collect();
        for (since, file, process) in processes {
            let is_named = known.values().any(|known| known.name == file);
            let last_error = offline_reason(&process, "running but not registered");
            if !is_named && !last_error.is_empty() {
                let (created_ms, updated_ms) = (unix_ms(since), unix_ms(since));
                let known = PluginRecord {
                    name: file.clone(),
                    created_ms,
                    updated_ms,
                    ..PluginRecord::default()
                };
                all.push(PluginStatus { last_error, ..view(&file, &known, Some(process)) });
            }
        }
        all
    }

    /// A plugin's most recent output; `None` for an unknown ID.
    pub(crate) fn lines(&self, no: &str, count: usize) -> Option<Vec<Line>> {
        let name = self.state().registry.records.get(no).map(|known| known.name.clone());
        // An unregistered plugin is identified by its file name.
        let process = self.0.directory.state_of(name.as_deref().unwrap_or(no));
        match process {
            Some(process) => Some(process.output.last(count)),
            None => name.map(|_| Vec::new()),
        }
    }

    /// Updates a plugin's settings and notifies it. Returns whether the plugin is known.
    pub(crate) fn configure(
        &self,
        no: &str,
        config: Map<String, Value>,
    ) -> Result<bool, RegistryError> {
        let _configuring = self.0.configuring.lock().unwrap_or_else(PoisonError::into_inner);
        let mut state = self.state();
        let Some(config) = state.registry.configure(no, config, now_ms())? else {
            return Ok(false);
        };
        let link = state.connections.get(no).cloned();
        drop(state);
        self.save_registry()?;
        if let Some(link) = link {
            let plugin = no.to_owned();
            let callback = move |result: Result<Bytes, RpcError>| {
                if let Err(error) = result {
                    let (error, plugin_output) = error.for_log();
                    tracing::warn!(plugin, %error, plugin_output, "plugin configuration update failed");
                }
            };
            let config = Value::Object(config).to_string().into();
            link.call("/plugin/config_update", config, CONTROL_TIMEOUT, Box::new(callback));
        }
        Ok(true)
    }

    /// A plugin's file name. For an unregistered plugin, that is its ID.
    fn file_of(&self, no: &str) -> String {
        let state = self.state();
        state.registry.records.get(no).map_or(no, |known| known.name.as_str()).to_owned()
    }

    /// Restarts a plugin immediately. Returns whether its file is supervised.
    pub(crate) fn restart(&self, no: &str) -> bool {
        self.0.directory.stop(&self.file_of(no))
    }

    /// Stops a plugin and removes its file and registration, but not its data. Returns whether it
    /// was known.
    pub(crate) fn uninstall(&self, no: &str) -> Result<bool, RegistryError> {
        let known = self.state().registry.records.get(no).cloned();
        let Some(known) = known else {
            // A failing plugin may never have registered.
            let is_installed = self.0.directory.state_of(no).is_some();
            if is_installed {
                self.0.directory.remove(&self.0.settings.dir, no)?;
            }
            return Ok(is_installed);
        };
        self.0.directory.remove(&self.0.settings.dir, &known.name)?;
        let mut state = self.state();
        state.registry.records.remove(no);
        state.unsupervised.remove(no);
        let link = state.connections.remove(no);
        drop(state);
        if let Some(link) = link {
            stop(&link);
        }
        self.0.handler.changed();
        self.save_registry()?;
        Ok(true)
    }

    /// The ID, file and connection of each plugin with this method, by ascending priority value.
    fn implementing(&self, method: &str) -> Vec<(String, String, Option<Arc<Connection>>)> {
        let state = self.state();
        let has_method = |known: &PluginRecord| known.methods.iter().any(|known| known == method);
        let known = state.registry.records.iter().filter(|(_, known)| has_method(known));
        let mut known: Vec<_> = known.collect();
        known.sort_by_key(|(no, known)| (known.priority, *no));
        let known = known.into_iter();
        known
            .map(|(no, it)| (no.clone(), it.name.clone(), state.connections.get(no).cloned()))
            .collect()
    }

    /// The connected or supervised plugins with this method, by ascending priority value.
    pub(crate) fn expected(&self, method: &str) -> Vec<String> {
        let expected = self.implementing(method).into_iter();
        let expected =
            expected.filter(|(no, file, link)| link.is_some() || self.is_supervised(no, file));
        expected.map(|(no, ..)| no).collect()
    }

    /// Whether a plugin's file, or another with the same ID, is supervised.
    fn is_supervised(&self, no: &str, file: &str) -> bool {
        self.is_installed(file) || self.0.directory.has_contender(no)
    }

    /// Whether this plugin file exists, and is therefore supervised. An I/O error is no removal.
    fn is_installed(&self, file: &str) -> bool {
        directory::is_plugin(file) && self.0.settings.dir.join(file).try_exists().unwrap_or(true)
    }

    /// The connection time of a plugin that is ready.
    fn connected_since(&self, no: &str) -> Option<Instant> {
        let state = self.state();
        state.connections.get(no).filter(|link| link.readiness.is_ready()).map(|link| link.since)
    }

    pub(crate) fn metrics(&self) -> &PluginCounters {
        &self.0.settings.metrics
    }

    /// Whether a plugin is connected; `None` for an unknown ID.
    pub(crate) fn is_connected(&self, no: &str) -> Option<bool> {
        let state = self.state();
        let is_connected = || state.connections.get(no).is_some_and(|link| !link.is_closed());
        state.registry.records.contains_key(no).then(is_connected)
    }

    /// Sends a request to a plugin. The callback runs within `timeout`, usually on another thread.
    pub(crate) fn request(
        &self,
        no: &str,
        path: &str,
        body: Bytes,
        timeout: Duration,
        callback: ResponseCallback,
    ) {
        let link = self.state().connections.get(no).cloned();
        match link {
            Some(link) => link.call(path, body, timeout, callback),
            None => callback(Err(RpcError::Disconnected)),
        }
    }

    /// Like [`Self::request`], but the result is `None` if the plugin is not connected or was
    /// stopped before it responded. A crash is an error, because the request may have caused it.
    pub(crate) fn request_if_running(
        &self,
        no: &str,
        path: &str,
        body: Bytes,
        timeout: Duration,
        callback: impl FnOnce(Option<Result<Bytes, RpcError>>) + Send + 'static,
    ) {
        let link = self.state().connections.get(no).cloned();
        let Some(link) = link.filter(|link| link.is_usable()) else {
            return callback(None);
        };
        let called = link.clone();
        let callback = move |result: Result<Bytes, RpcError>| {
            callback((result.is_ok() || !called.is_stopping()).then_some(result));
        };
        link.call(path, body, timeout, Box::new(callback));
    }

    /// Forwards an HTTP request to a plugin once it is ready.
    pub(crate) fn forward_http(
        &self,
        no: &str,
        request: Bytes,
        timeout: Duration,
        callback: ResponseCallback,
    ) {
        let link = self.state().connections.get(no).cloned();
        match link {
            Some(link) => link.call_when_ready("/plugin/route", request, timeout, callback),
            None => callback(Err(RpcError::Disconnected)),
        }
    }

    /// Stops all plugins and waits for them, with a timeout.
    pub(crate) fn close(&self) {
        self.0.directory.close();
    }

    /// Registers a supervised plugin. Fails while another installed file has the same ID.
    fn register_file(
        &self,
        link: &Arc<Connection>,
        info: &PluginInfo,
        process: &ProcessState,
    ) -> Result<StartResponse, RegistryError> {
        let known = self.state().registry.records.get(&info.no).map(|known| known.name.clone());
        if let Some(other) = known.filter(|file| *file != info.name && self.is_installed(file)) {
            return Err(RegistryError::DuplicateId(other));
        }
        let was_rejected = |rejection: Rejection| {
            rejection.conflict == Some((info.no.clone(), link.readiness.pid))
        };
        if process.rejection().is_some_and(was_rejected) {
            // It was rejected earlier and initialized without its sandbox and settings, so restart
            // it.
            if let Some(known) = self.state().registry.records.get_mut(&info.no) {
                known.name.clone_from(&info.name);
            }
            stop(link);
            self.0.directory.stop(&info.name);
            return Err(RegistryError::RestartRequired);
        }
        let started = self.register(link, info)?;
        process.clear_rejection();
        Ok(started)
    }

    /// Registers a plugin. The newest connection for an ID replaces any older one.
    fn register(
        &self,
        link: &Arc<Connection>,
        info: &PluginInfo,
    ) -> Result<StartResponse, RegistryError> {
        let no = info.no.clone();
        let mut state = self.state();
        let config = &state.registry.register(info, now_ms())?.config;
        let config = match config.is_empty() {
            true => Bytes::new(),
            false => Value::Object(config.clone()).to_string().into(),
        };
        drop(state);
        self.save_registry()?;
        let sandbox = self.0.settings.dir.join("plugindata").join(&no);
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&sandbox)?;
        if self.is_installed(&info.name) || self.0.directory.state_of(&info.name).is_some() {
            self.state().unsupervised.remove(&no);
        } else {
            self.state().unsupervised.insert(no.clone());
        }
        // Subscribe first: a supervised plugin must get every message sent after it is listed as running.
        self.0.handler.changed();
        let before = self.state().connections.insert(no.clone(), link.clone());
        if let Some(before) = before.filter(|before| !Arc::ptr_eq(before, link)) {
            tracing::warn!(plugin = no, "plugin connected twice; stopping the older instance");
            stop(&before);
        }
        let (version, methods) = (&info.version, info.methods.join(", "));
        tracing::info!(plugin = no, %version, %methods, "plugin registered");
        self.0.handler.changed();
        let plugins = self.clone();
        link.readiness.on_ready(Box::new(move || plugins.0.handler.changed()));
        link.readiness.start();
        let sandbox = sandbox.display().to_string();
        let node_id = self.0.settings.node;
        Ok(StartResponse { node_id, success: true, error: String::new(), sandbox, config })
    }

    /// Handles `/plugin/start` and builds its response.
    fn handle_start(&self, link: &Arc<Connection>, mut info: PluginInfo) -> StartResponse {
        let pid = link.readiness.pid;
        let process = self.0.directory.find_by_pid(pid);
        let registered = match &process {
            Some((file, process)) => {
                // Use the real file name, not the self-reported one.
                info.name.clone_from(file);
                self.register_file(link, &info, process)
            }
            None => self.register(link, &info),
        };
        registered.unwrap_or_else(|error| {
            let reason = format!("registration rejected: {error}");
            match process {
                Some((file, process)) => {
                    let is_conflict = matches!(error, RegistryError::DuplicateId(_));
                    let conflict = is_conflict.then(|| (info.no.clone(), pid));
                    process.reject(&file, Rejection { reason, conflict });
                }
                None => tracing::warn!(plugin = info.no, reason = %reason, "plugin rejected"),
            }
            StartResponse { error: error.to_string(), ..StartResponse::default() }
        })
    }

    /// The name for logs: the plugin ID if known, otherwise the file name.
    fn name_of(&self, file: &str) -> String {
        let state = self.state();
        let no = state.registry.records.iter().find(|(_, known)| known.name == file);
        no.map_or_else(|| file.to_owned(), |(no, _)| no.clone())
    }

    /// Sends a stop request to the plugin of a file.
    fn stop_file(&self, file: &str) {
        let no = self.name_of(file);
        let link = self.state().connections.get(&no).cloned();
        if let Some(link) = link {
            stop(&link);
        }
    }

    /// Handles a closed connection.
    fn on_disconnect(&self, no: &str, link: &Arc<Connection>) {
        let mut state = self.state();
        if state.connections.get(no).is_some_and(|known| Arc::ptr_eq(known, link)) {
            state.connections.remove(no);
            tracing::info!(plugin = no, "plugin disconnected");
        }
        drop(state);
        // A replaced connection may also have left open streams.
        self.0.handler.changed();
    }
}

/// Explains why a plugin is not connected. `silent` is the message for one that runs without an
/// error.
fn offline_reason(process: &ProcessState, silent: &str) -> String {
    let started_ms = process.started_ms.load(Ordering::Relaxed);
    let is_silent = started_ms > 0 && now_ms() - started_ms >= REGISTER_GRACE_MS;
    match process.rejection() {
        Some(rejection) => rejection.reason,
        None if is_silent => silent.to_owned(),
        None => process.last_error(),
    }
}

/// Sends a stop request, then closes the connection.
fn stop(link: &Arc<Connection>) {
    link.set_stopping();
    let closing = link.clone();
    let callback = move |_| closing.close();
    link.call("/stop", Bytes::new(), CONTROL_TIMEOUT, Box::new(callback));
}

fn now_ms() -> i64 {
    unix_ms(SystemTime::now())
}

fn unix_ms(time: SystemTime) -> i64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}
