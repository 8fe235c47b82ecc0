//! Watches the plugin directory (docs/develop/plugins.md#plugin-directory) and supervises each `.wkp` file. It is
//! scanned twice a second, and a file starts only once it has stopped changing, so a partial copy
//! never runs.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Read as _},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use jindou_integrations::{file_stamp::FileStamp, http_client, trust_roots};
use nix::unistd::{Pid, getpgid};

use super::{
    Plugins, Settings, durable, listener,
    supervisor::{LaunchSpec, ProcessState, Supervisor},
    watchdog::Watchdog,
};

const SCAN_INTERVAL: Duration = Duration::from_millis(500);
/// Delay before retrying to open the socket.
const BIND_RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// Size limit and timeout for a plugin download.
const FETCH_SIZE_MAX: u64 = 1 << 30;
const FETCH_TIMEOUT: Duration = Duration::from_secs(600);
/// Short, because messages wait for the first attempt.
const FETCH_CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// Download attempts and the delay between them.
const FETCH_ATTEMPTS: u32 = 5;
const FETCH_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// A failed download. Never includes the URL, which may contain a password.
#[derive(Debug, thiserror::Error)]
enum DownloadError {
    #[error("{}", http_client::redact_error(.0))]
    Request(#[from] ureq::Error),
    #[error("status {0}")]
    Status(u16),
    #[error("the file exceeds {FETCH_SIZE_MAX} bytes")]
    TooLarge,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// The supervisors, by file name.
#[derive(Default)]
pub(super) struct PluginDirectory {
    supervisors: Mutex<BTreeMap<String, (FileStamp, Supervisor)>>,
    is_closed: AtomicBool,
}

impl PluginDirectory {
    fn supervisors(&self) -> MutexGuard<'_, BTreeMap<String, (FileStamp, Supervisor)>> {
        self.supervisors.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The process state of a file.
    pub(super) fn state_of(&self, file: &str) -> Option<Arc<ProcessState>> {
        self.supervisors().get(file).map(|(_, process)| process.shared().clone())
    }

    /// The process states of all files.
    pub(super) fn all(&self) -> Vec<(String, Arc<ProcessState>)> {
        let processes = self.supervisors();
        processes.iter().map(|(file, (_, it))| (file.clone(), it.shared().clone())).collect()
    }

    /// The file and state of the plugin whose process group contains `pid`.
    pub(super) fn find_by_pid(&self, pid: i32) -> Option<(String, Arc<ProcessState>)> {
        let leader = getpgid(Some(Pid::from_raw(pid))).ok()?.as_raw();
        self.all().into_iter().find(|(_, process)| process.leader() == leader)
    }

    /// Whether a file was rejected because another one holds this plugin ID.
    pub(super) fn has_contender(&self, no: &str) -> bool {
        let mut rejections = self.all().into_iter().filter_map(|(_, process)| process.rejection());
        rejections.any(|rejection| rejection.conflict.is_some_and(|(id, _)| id == no))
    }

    /// Stops a plugin process. It is started again if its file still exists.
    pub(super) fn stop(&self, file: &str) -> bool {
        self.supervisors().get(file).inspect(|(_, process)| process.stop()).is_some()
    }

    pub(super) fn kill_hung(&self, file: &str) {
        self.supervisors().get(file).inspect(|(_, process)| process.kill_hung());
    }

    /// Stops a plugin and removes its file. A missing file is not an error.
    pub(super) fn remove(&self, dir: &Path, file: &str) -> io::Result<()> {
        // The name may come from the plugin, so prevent path traversal.
        if !is_plugin(file) {
            return Ok(());
        }
        let removed = fs::remove_file(dir.join(file));
        if let Some((_, process)) = self.supervisors().get(file) {
            process.stop();
        }
        match removed {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Stops all plugins concurrently.
    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        let processes = std::mem::take(&mut *self.supervisors());
        processes.values().for_each(|(_, process)| process.stop());
        processes.into_values().for_each(|(_, process)| process.wait());
    }
}

/// Whether this is a valid plugin file name.
pub(super) fn is_plugin(file: &str) -> bool {
    file.ends_with(".wkp") && !file.starts_with('.') && !file.contains('/')
}

/// Lists the plugin files.
pub(super) fn scan(dir: &Path) -> io::Result<BTreeMap<String, FileStamp>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let Some(name) =
            entry.file_name().to_str().filter(|name| is_plugin(name)).map(str::to_owned)
        else {
            continue;
        };
        // The file may have just been removed.
        if let Ok(meta) = fs::metadata(entry.path())
            && meta.is_file()
        {
            files.insert(name, meta.into());
        }
    }
    Ok(files)
}

/// Keeps the processes in sync with the files until shutdown.
pub(super) fn watch(plugins: &Plugins) {
    let (settings, own) = (&plugins.0.settings, &plugins.0.directory);
    settings.may_start.wait();
    let mut socket = settings.socket.as_ref().and_then(|path| open(plugins, path));
    let mut next_try = Instant::now();
    let (mut before, mut last_error) = (BTreeMap::new(), String::new());
    let mut watchdog = Watchdog::default();
    while !own.is_closed.load(Ordering::Relaxed) {
        match scan(&settings.dir) {
            Ok(files) => {
                if !files.is_empty() && socket.is_none() && next_try <= Instant::now() {
                    next_try = Instant::now() + BIND_RETRY_INTERVAL;
                    socket = open_any(plugins);
                }
                if let Some(socket) = &socket {
                    reconcile(plugins, socket, &files, &before);
                }
                before = files;
            }
            Err(error) if error.to_string() != last_error => {
                last_error = error.to_string();
                tracing::error!(%error, "failed to read plugin directory");
            }
            Err(_) => {}
        }
        watchdog.on_scan(plugins);
        plugins.0.handler.scanned();
        thread::sleep(SCAN_INTERVAL);
    }
}

/// Stops plugins whose files were removed or changed, and starts those whose files are stable.
fn reconcile(
    plugins: &Plugins,
    socket: &Path,
    files: &BTreeMap<String, FileStamp>,
    before: &BTreeMap<String, FileStamp>,
) {
    let mut processes = plugins.0.directory.supervisors();
    for (file, (stamp, process)) in processes.iter() {
        if files.get(file) != Some(stamp) {
            process.stop();
        }
    }
    let before_count = processes.len();
    processes.retain(|_, (_, process)| !process.is_finished());
    let has_gone = processes.len() < before_count;
    for (file, stamp) in files {
        // `close` sets the flag before taking this lock, so no process can be missed.
        let may_start =
            !processes.contains_key(file) && !plugins.0.directory.is_closed.load(Ordering::Relaxed);
        if !may_start || before.get(file) != Some(stamp) {
            continue;
        }
        let spec = LaunchSpec {
            dir: plugins.0.settings.dir.clone(),
            file: file.clone(),
            socket: socket.to_owned(),
            sandbox: plugins.0.settings.dir.join("plugindata"),
        };
        let (stopped, named) = ((plugins.clone(), file.clone()), (plugins.clone(), file.clone()));
        let request_stop = move || stopped.0.stop_file(&stopped.1);
        let name = move || named.0.name_of(&named.1);
        match Supervisor::start(spec, request_stop, name) {
            Ok(process) => {
                tracing::info!(plugin = file, "plugin started");
                processes.insert(file.clone(), (*stamp, process));
            }
            Err(error) => {
                tracing::error!(plugin = file, %error, "failed to spawn plugin supervisor thread")
            }
        }
    }
    drop(processes);
    if has_gone {
        plugins.0.handler.changed();
    }
}

/// Opens the default socket or, if another server has it, one in the plugin directory.
fn open_any(plugins: &Plugins) -> Option<PathBuf> {
    let settings = &plugins.0.settings;
    let default = settings.default_socket.as_ref();
    default
        .and_then(|path| open(plugins, path))
        .or_else(|| open(plugins, &settings.dir.join("server.sock")))
}

fn open(plugins: &Plugins, path: &Path) -> Option<PathBuf> {
    let opened = listener::open(path).and_then(|listener| {
        let plugins = plugins.clone();
        thread::Builder::new()
            .name("plugins-accept".into())
            .spawn(move || listener::accept(&listener, &plugins))
    });
    match opened {
        Ok(_) => {
            tracing::info!(path = %path.display(), "listening for plugins");
            // Plugins run in another working directory.
            Some(fs::canonicalize(path).unwrap_or_else(|_| path.to_owned()))
        }
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "failed to open plugin socket");
            None
        }
    }
}

/// Downloads the configured plugins that are missing.
pub(super) fn install(settings: &Settings) {
    settings.may_start.wait();
    let mut missing = Vec::new();
    for url in &settings.install {
        let (os, arch) = (std::env::consts::OS, go_arch(std::env::consts::ARCH));
        let url = url.replace("${os}", os).replace("${arch}", arch);
        let path = url.split(['?', '#']).next().unwrap_or_default();
        let Some(file) = path.rsplit('/').next().filter(|file| is_plugin(file)) else {
            tracing::warn!("skipping plugin.install URL whose file name does not end in .wkp");
            continue;
        };
        if !settings.dir.join(file).exists() {
            missing.push((file.to_owned(), url));
        }
    }
    for attempt in 1..=FETCH_ATTEMPTS {
        missing.retain(|(file, url)| {
            let Err(error) = fetch(url, &settings.dir, file) else {
                tracing::info!(plugin = file, "plugin installed");
                return false;
            };
            // The temporary file may not exist.
            let _ = fs::remove_file(temp_path_of(&settings.dir, file));
            tracing::warn!(plugin = file, attempt, %error, "plugin download failed");
            true
        });
        if missing.is_empty() || attempt == FETCH_ATTEMPTS {
            return;
        }
        thread::sleep(FETCH_RETRY_INTERVAL);
    }
}

/// Go's name for a CPU architecture.
fn go_arch(arch: &str) -> &str {
    match arch {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        arch => arch,
    }
}

/// The temporary path of a download.
fn temp_path_of(dir: &Path, file: &str) -> PathBuf {
    dir.join(format!(".{file}"))
}

/// Downloads a file and renames it into place when complete.
fn fetch(url: &str, dir: &Path, file: &str) -> Result<(), DownloadError> {
    let config = http_client::config(trust_roots::system())
        .timeout_connect(Some(FETCH_CONNECT_TIMEOUT))
        .timeout_global(Some(FETCH_TIMEOUT));
    let mut response = http_client::agent_with(config).get(url).call()?;
    if response.status() != 200 {
        return Err(DownloadError::Status(response.status().as_u16()));
    }
    let temp_path = temp_path_of(dir, file);
    let mut out = fs::File::create(&temp_path)?;
    let mut from = response.body_mut().as_reader().take(FETCH_SIZE_MAX + 1);
    let size = io::copy(&mut from, &mut out)?;
    if size > FETCH_SIZE_MAX {
        return Err(DownloadError::TooLarge);
    }
    Ok(durable::rename(out, &temp_path, &dir.join(file))?)
}
