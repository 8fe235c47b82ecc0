//! The plugin host (docs/plugins.md). Plugins are separate processes that use v2.2.5's protocol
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

mod begin;
mod door;
mod folder;
pub mod frame;
mod link;
mod mailbox;
pub mod messages;
mod output;
mod post;
mod program;
mod registry;
pub mod upload;

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::DirBuilderExt as _,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::Ordering},
    thread,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use anyhow::Context as _;
use bytes::Bytes;
use serde_json::{Map, Value};

use self::{
    folder::Folder,
    link::Link,
    messages::{PluginInfo, Started},
    program::{Refusal, Shared},
    registry::{Keeper, Registry},
};
pub use self::{
    link::{Answer, AskError},
    output::Line,
    post::{Figures, Kind, Post},
    registry::{Known, RegistryError},
};

/// Timeout for a plugin to acknowledge a stop request or a configuration update.
const TELL_MAX: Duration = Duration::from_secs(3);
/// A running plugin is expected to register within this time.
const SILENT_MAX_MS: i64 = 5_000;

/// Plugin host settings.
#[derive(Clone, Debug)]
pub struct Settings {
    /// This node's ID.
    pub node: u64,
    /// The plugin directory.
    pub folder: PathBuf,
    /// The configured socket path, opened at startup.
    pub socket: Option<PathBuf>,
    /// The default socket path, opened once a plugin is present.
    pub default_socket: Option<PathBuf>,
    /// URLs of plugins to download.
    pub install: Vec<String>,
    pub figures: Arc<Figures>,
}

/// A request from a plugin to the server.
pub struct Call {
    pub caller: Caller,
    pub path: String,
    pub body: Bytes,
    /// Receives the result.
    pub answer: Answer,
}

/// The plugin connection that sent a request. Cheap to clone.
#[derive(Clone)]
pub struct Caller {
    /// The plugin ID.
    pub no: String,
    link: Arc<Link>,
}

impl Caller {
    /// Whether the connection is closed.
    pub fn is_gone(&self) -> bool {
        self.link.is_over()
    }
}

/// Handles [`HostRequest`]s and plugin changes. Called on the host's threads, so it must not block.
pub trait Server: Send + Sync {
    fn serve(&self, call: Call);
    /// Called when a plugin connects, disconnects or changes.
    fn changed(&self);
}

/// The plugins of this node. Cheap to clone.
#[derive(Clone)]
pub struct Plugins(Arc<Host>);

struct Host {
    settings: Settings,
    server: Box<dyn Server>,
    folder: Folder,
    keeper: Keeper,
    /// Serializes configuration updates, so that a plugin receives the newest one last.
    configuring: Mutex<()>,
    /// Never held across a blocking call.
    state: Mutex<State>,
}

struct State {
    registry: Registry,
    /// Open connections by plugin ID.
    links: BTreeMap<String, Arc<Link>>,
}

/// The status of a plugin.
#[derive(Clone, Debug)]
pub struct View {
    pub no: String,
    pub known: Known,
    pub is_there: bool,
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
    pub fn start(settings: Settings, server: Box<dyn Server>) -> anyhow::Result<Self> {
        let named = || format!("plugin directory {}", settings.folder.display());
        let sandboxes = settings.folder.join("plugindata");
        let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(&sandboxes);
        made.with_context(named)?;
        let folder = fs::canonicalize(&settings.folder).with_context(named)?;
        let settings = Settings { folder: folder.clone(), ..settings };
        program::end_left(&folder.join("plugindata"));
        let (keeper, registry) = Keeper::open(&folder).with_context(named)?;
        let state = Mutex::new(State { registry, links: BTreeMap::new() });
        let folder = Folder::default();
        let configuring = Mutex::default();
        let plugins = Self(Arc::new(Host { settings, server, folder, keeper, configuring, state }));
        let (watched, fetched) = (plugins.clone(), plugins.clone());
        thread::Builder::new().name("plugins".into()).spawn(move || folder::watch(&watched))?;
        if !plugins.0.settings.install.is_empty() {
            thread::Builder::new()
                .name("plugins-install".into())
                .spawn(move || folder::install(&fetched.0.settings))?;
        }
        Ok(plugins)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes the registry to disk.
    fn keep(&self) -> io::Result<()> {
        self.0.keeper.keep(|| self.state().registry.known.clone())
    }

    /// Lists the registered plugins by ID, then the files that fail or run without registering.
    pub fn list(&self) -> Vec<View> {
        let since = |file: &str| fs::metadata(self.0.settings.folder.join(file))?.modified();
        let programs = self.0.folder.all().into_iter();
        let programs: Vec<_> = programs
            .filter_map(|(file, program)| Some((since(&file).ok()?, file, program)))
            .collect();
        let state = self.state();
        let view = |no: &String, known: &Known, program: Option<Arc<Shared>>| {
            let is_there = state.links.contains_key(no);
            View {
                no: no.clone(),
                known: known.clone(),
                is_there,
                restarts: program.as_ref().map_or(0, |p| p.restarts.load(Ordering::Relaxed)),
                started_ms: program.as_ref().map_or(0, |p| p.started_ms.load(Ordering::Relaxed)),
                last_error: program.map_or_else(String::new, |it| match is_there {
                    true => it.last_error(),
                    false => trouble(&it, "running but not connected"),
                }),
            }
        };
        let known = &state.registry.known;
        let mut all: Vec<View> = known
            .iter()
            .map(|(no, known)| view(no, known, self.0.folder.shared_of(&known.name)))
            .collect();
        for (since, file, program) in programs {
            let is_named = known.values().any(|known| known.name == file);
            let last_error = trouble(&program, "running but not registered");
            if !is_named && !last_error.is_empty() {
                let (created_ms, updated_ms) = (unix_ms(since), unix_ms(since));
                let known =
                    Known { name: file.clone(), created_ms, updated_ms, ..Known::default() };
                all.push(View { last_error, ..view(&file, &known, Some(program)) });
            }
        }
        all
    }

    /// A plugin's most recent output; `None` for an unknown ID.
    pub fn lines(&self, no: &str, count: usize) -> Option<Vec<Line>> {
        let name = self.state().registry.known.get(no).map(|known| known.name.clone());
        // An unregistered plugin is identified by its file name.
        let program = self.0.folder.shared_of(name.as_deref().unwrap_or(no));
        match program {
            Some(program) => Some(program.output.last(count)),
            None => name.map(|_| Vec::new()),
        }
    }

    /// Updates a plugin's settings and notifies it. Returns whether the plugin is known.
    pub fn configure(&self, no: &str, config: Map<String, Value>) -> Result<bool, RegistryError> {
        let _configuring = self.0.configuring.lock().unwrap_or_else(PoisonError::into_inner);
        let mut state = self.state();
        let Some(config) = state.registry.configure(no, config, now_ms())? else {
            return Ok(false);
        };
        let link = state.links.get(no).cloned();
        drop(state);
        self.keep()?;
        if let Some(link) = link {
            let plugin = no.to_owned();
            let answer = move |said: Result<Bytes, AskError>| {
                if let Err(error) = said {
                    tracing::warn!(plugin, %error, "plugin configuration update failed");
                }
            };
            let config = Value::Object(config).to_string().into();
            link.ask("/plugin/config_update", config, TELL_MAX, Box::new(answer));
        }
        Ok(true)
    }

    /// A plugin's file name. For an unregistered plugin, that is its ID.
    fn file_of(&self, no: &str) -> String {
        let state = self.state();
        state.registry.known.get(no).map_or(no, |known| known.name.as_str()).to_owned()
    }

    /// Restarts a plugin immediately. Returns whether its file is supervised.
    pub fn restart(&self, no: &str) -> bool {
        self.0.folder.stop(&self.file_of(no))
    }

    /// Stops a plugin and removes its file and registration, but not its data. Returns whether it
    /// was known.
    pub fn uninstall(&self, no: &str) -> Result<bool, RegistryError> {
        let known = self.state().registry.known.get(no).cloned();
        let Some(known) = known else {
            // A failing plugin may never have registered.
            let is_kept = self.0.folder.shared_of(no).is_some();
            if is_kept {
                self.0.folder.remove(&self.0.settings.folder, no)?;
            }
            return Ok(is_kept);
        };
        self.0.folder.remove(&self.0.settings.folder, &known.name)?;
        let mut state = self.state();
        state.registry.known.remove(no);
        let link = state.links.remove(no);
        drop(state);
        if let Some(link) = link {
            stop(&link);
        }
        self.0.server.changed();
        self.keep()?;
        Ok(true)
    }

    /// The ID, file and connection of each plugin with this method, by ascending priority value.
    fn with(&self, method: &str) -> Vec<(String, String, Option<Arc<Link>>)> {
        let state = self.state();
        let has_method = |known: &Known| known.methods.iter().any(|known| known == method);
        let known = state.registry.known.iter().filter(|(_, known)| has_method(known));
        let mut known: Vec<_> = known.collect();
        known.sort_by_key(|(no, known)| (known.priority, *no));
        let known = known.into_iter();
        known.map(|(no, it)| (no.clone(), it.name.clone(), state.links.get(no).cloned())).collect()
    }

    /// The connected plugins with this method, by ascending priority value.
    pub fn with_method(&self, method: &str) -> Vec<String> {
        let there = self.with(method).into_iter().filter(|(_, _, link)| link.is_some());
        there.map(|(no, ..)| no).collect()
    }

    /// Like [`Self::with_method`], but includes plugins expected to reconnect: their file, or
    /// another with the same ID, is supervised.
    pub fn expected(&self, method: &str) -> Vec<String> {
        let expected = self.with(method).into_iter();
        let expected = expected.filter(|(no, file, link)| {
            link.is_some() || self.is_kept(file) || self.0.folder.is_wanted(no)
        });
        expected.map(|(no, ..)| no).collect()
    }

    /// Whether this plugin file exists, and is therefore supervised.
    fn is_kept(&self, file: &str) -> bool {
        folder::is_plugin(file) && self.0.settings.folder.join(file).exists()
    }

    /// The connection time of a plugin that is ready.
    fn there_since(&self, no: &str) -> Option<Instant> {
        let state = self.state();
        state.links.get(no).filter(|link| link.beginning.is_over()).map(|link| link.since)
    }

    pub fn figures(&self) -> &Figures {
        &self.0.settings.figures
    }

    /// Whether a plugin is connected; `None` for an unknown ID.
    pub fn is_there(&self, no: &str) -> Option<bool> {
        let state = self.state();
        let is_there = || state.links.get(no).is_some_and(|link| !link.is_over());
        state.registry.known.contains_key(no).then(is_there)
    }

    /// Sends a request to a plugin. The callback runs within `timeout`, usually on another thread.
    pub fn ask(&self, no: &str, path: &str, body: Bytes, patience: Duration, answer: Answer) {
        let link = self.state().links.get(no).cloned();
        match link {
            Some(link) => link.ask(path, body, patience, answer),
            None => answer(Err(AskError::Gone)),
        }
    }

    /// Forwards an HTTP request to a plugin once it is ready.
    pub fn call(&self, no: &str, request: Bytes, patience: Duration, answer: Answer) {
        let link = self.state().links.get(no).cloned();
        match link {
            Some(link) => link.ask_begun("/plugin/route", request, (patience, answer)),
            None => answer(Err(AskError::Gone)),
        }
    }

    /// Stops all plugins and waits for them, with a timeout.
    pub fn close(&self) {
        self.0.folder.close();
    }

    /// Registers a supervised plugin. Fails while another installed file has the same ID.
    fn register_file(
        &self,
        link: &Arc<Link>,
        info: &PluginInfo,
        program: &Shared,
    ) -> Result<Started, RegistryError> {
        let known = self.state().registry.known.get(&info.no).map(|known| known.name.clone());
        if let Some(other) = known.filter(|file| *file != info.name && self.is_kept(file)) {
            return Err(RegistryError::Taken(other));
        }
        let was_refused =
            |refusal: Refusal| refusal.rival == Some((info.no.clone(), link.beginning.pid));
        if program.refusal().is_some_and(was_refused) {
            // It was rejected earlier and initialized without its sandbox and settings, so restart
            // it.
            if let Some(known) = self.state().registry.known.get_mut(&info.no) {
                known.name.clone_from(&info.name);
            }
            stop(link);
            self.0.folder.stop(&info.name);
            return Err(RegistryError::Late);
        }
        let started = self.register(link, info)?;
        program.let_in();
        Ok(started)
    }

    /// Registers a plugin. The newest connection for an ID replaces any older one.
    fn register(&self, link: &Arc<Link>, info: &PluginInfo) -> Result<Started, RegistryError> {
        let no = info.no.clone();
        let mut state = self.state();
        let config = &state.registry.register(info, now_ms())?.config;
        let config = match config.is_empty() {
            true => Bytes::new(),
            false => Value::Object(config.clone()).to_string().into(),
        };
        drop(state);
        self.keep()?;
        let sandbox = self.0.settings.folder.join("plugindata").join(&no);
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&sandbox)?;
        let before = self.state().links.insert(no.clone(), link.clone());
        if let Some(before) = before.filter(|before| !Arc::ptr_eq(before, link)) {
            tracing::warn!(plugin = no, "plugin connected twice; stopping the older instance");
            stop(&before);
        }
        let (version, methods) = (&info.version, info.methods.join(", "));
        tracing::info!(plugin = no, %version, %methods, "plugin registered");
        self.0.server.changed();
        let plugins = self.clone();
        link.beginning.then(Box::new(move || plugins.0.server.changed()));
        link.beginning.start();
        let sandbox = sandbox.display().to_string();
        let node_id = self.0.settings.node;
        Ok(Started { node_id, success: true, error: String::new(), sandbox, config })
    }

    /// Handles `/plugin/start` and builds its response.
    fn greet(&self, link: &Arc<Link>, mut info: PluginInfo) -> Started {
        let pid = link.beginning.pid;
        let program = self.0.folder.program_of(pid);
        let greeted = match &program {
            Some((file, program)) => {
                // Use the real file name, not the self-reported one.
                info.name.clone_from(file);
                self.register_file(link, &info, program)
            }
            None => self.register(link, &info),
        };
        greeted.unwrap_or_else(|error| {
            let why = format!("registration rejected: {error}");
            match program {
                Some((file, program)) => {
                    let is_rival = matches!(error, RegistryError::Taken(_));
                    let rival = is_rival.then(|| (info.no.clone(), pid));
                    program.refuse(&file, Refusal { why, rival });
                }
                None => tracing::warn!(plugin = info.no, reason = %why, "plugin rejected"),
            }
            Started { error: error.to_string(), ..Started::default() }
        })
    }

    /// The name for logs: the plugin ID if known, otherwise the file name.
    fn name_of(&self, file: &str) -> String {
        let state = self.state();
        let no = state.registry.known.iter().find(|(_, known)| known.name == file);
        no.map_or_else(|| file.to_owned(), |(no, _)| no.clone())
    }

    /// Sends a stop request to the plugin of a file.
    fn stop_file(&self, file: &str) {
        let no = self.name_of(file);
        let link = self.state().links.get(&no).cloned();
        if let Some(link) = link {
            stop(&link);
        }
    }

    /// Handles a closed connection.
    fn leave(&self, no: &str, link: &Arc<Link>) {
        let mut state = self.state();
        if state.links.get(no).is_some_and(|known| Arc::ptr_eq(known, link)) {
            state.links.remove(no);
            tracing::info!(plugin = no, "plugin disconnected");
        }
        drop(state);
        // A replaced connection may also have left open streams.
        self.0.server.changed();
    }
}

/// Explains why a plugin is not connected. `silent` is the message for one that runs without an
/// error.
fn trouble(program: &Shared, silent: &str) -> String {
    let started_ms = program.started_ms.load(Ordering::Relaxed);
    let is_silent = started_ms > 0 && now_ms() - started_ms >= SILENT_MAX_MS;
    match program.refusal() {
        Some(refusal) => refusal.why,
        None if is_silent => silent.to_owned(),
        None => program.last_error(),
    }
}

/// Sends a stop request, then closes the connection.
fn stop(link: &Arc<Link>) {
    let told = link.clone();
    let answer = move |_| told.close();
    link.ask("/stop", Bytes::new(), TELL_MAX, Box::new(answer));
}

fn now_ms() -> i64 {
    unix_ms(SystemTime::now())
}

fn unix_ms(time: SystemTime) -> i64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}
