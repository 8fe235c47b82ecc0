//! A node in a child process with its own data directory. It listens on free loopback ports, or on
//! the default ports of a dedicated host.

use std::{
    collections::BTreeMap,
    fmt,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::json;
use tempfile::TempDir;

use super::{api::Api, eventually, http, ports::Ports};

/// Timeout for a node to start serving.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts a process on a host.
pub type Spawn = Arc<dyn Fn(Command) -> io::Result<Child> + Send + Sync>;

/// A node's network location.
pub enum Location {
    /// On loopback, on a block of ports.
    Loopback(Ports),
    /// On a dedicated host, with its own way of spawning processes.
    Host { address: String, spawn: Spawn },
}

/// The default ports of the eight listeners.
const DEFAULT_PORTS: [u16; 8] = [5100, 5200, 5001, 5300, 5172, 11110, 5210, 5002];

impl Location {
    fn host(&self) -> &str {
        match self {
            Self::Loopback(_) => "127.0.0.1",
            Self::Host { address, .. } => address,
        }
    }

    fn address(&self, listener: u16) -> String {
        match self {
            Self::Loopback(ports) => ports.address(listener),
            Self::Host { address, .. } => {
                format!("{address}:{}", DEFAULT_PORTS[usize::from(listener)])
            }
        }
    }

    fn spawn(&self, mut command: Command) -> io::Result<Child> {
        match self {
            Self::Loopback(_) => command.spawn(),
            Self::Host { spawn, .. } => spawn(command),
        }
    }
}

impl fmt::Debug for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.host())
    }
}

/// A node's ID and client addresses.
#[derive(Clone, Debug)]
pub struct Endpoint {
    pub node: u16,
    pub tcp: String,
    pub ws: String,
    pub http: String,
}

/// A node. Dropping it kills the process and removes its data, unless a test is failing.
pub struct Node {
    location: Location,
    dir: Option<TempDir>,
    binary: PathBuf,
    environment: BTreeMap<String, String>,
    child: Option<Child>,
    keep_data: bool,
    /// The session of [`Self::manager_api`].
    login_token: Mutex<String>,
    /// Stops the load of `JINDOU_PURGE` when dropped.
    purge_load: Option<std::sync::mpsc::Sender<()>>,
}

impl Node {
    /// Starts a node that clients can log in to without a token, and waits until it serves.
    pub fn start() -> Self {
        Self::start_with(&[])
    }

    /// Starts a node with these environment variables and waits until it serves.
    pub fn start_with(environment: &[(&str, &str)]) -> Self {
        let mut node = Self::prepare(environment);
        node.launch();
        node.wait_ready();
        node
    }

    /// Like [`Self::start_with`], but clients need tokens, as they do by default.
    pub fn start_with_defaults(environment: &[(&str, &str)]) -> Self {
        let mut node = Self::prepare(&[]);
        node.use_default_auth();
        environment.iter().for_each(|(name, value)| node.set(name, value));
        node.restart();
        node
    }

    /// Leaves `tokenAuthOn` unset, from the next start. The kit otherwise sets it to false.
    pub fn use_default_auth(&mut self) {
        self.environment.remove("WK_TOKENAUTHON");
    }

    /// A node that has not been started.
    pub fn prepare(environment: &[(&str, &str)]) -> Self {
        Self::prepare_at(Location::Loopback(Ports::reserve()), "node", environment)
    }

    /// Prepares a node at a location without starting it. `name` is the prefix of its directory.
    pub fn prepare_at(location: Location, name: &str, environment: &[(&str, &str)]) -> Self {
        let dir = tempfile::Builder::new()
            .prefix(&format!("{name}-"))
            .tempdir_in(crate::scratch_dir())
            .unwrap();
        let mut node = Self {
            location,
            dir: Some(dir),
            binary: super::server_binary(),
            environment: BTreeMap::new(),
            child: None,
            keep_data: false,
            login_token: Mutex::default(),
            purge_load: None,
        };
        let data = node.data().to_str().unwrap().to_owned();
        node.set("WK_MODE", "release");
        node.set("WK_ROOTDIR", &data);
        node.set_addresses();
        // Tests with either of these are about authentication.
        if environment.iter().all(|(name, _)| !matches!(*name, "WK_PROFILE" | "WK_CLIENTJWT_KEYS"))
        {
            node.set("WK_TOKENAUTHON", "false");
        }
        // The whole suite runs on either I/O driver.
        if let Ok(driver) = std::env::var("JINDOU_TEST_DRIVER") {
            node.set("WK_DRIVER", &driver);
        }
        if let Ok(time) = std::env::var("JINDOU_PURGE") {
            node.set("WK_RETENTION_PURGETIME", &time);
            node.purge_load = Some(crate::purge_load::start(node.api()));
        }
        for (name, value) in environment {
            node.set(name, value);
        }
        node
    }

    fn set_addresses(&mut self) {
        let addresses = [
            ("WK_EXTERNAL_IP", self.location.host().to_owned()),
            ("WK_ADDR", format!("tcp://{}", self.tcp())),
            ("WK_WSADDR", format!("ws://{}", self.ws())),
            ("WK_HTTPADDR", self.api_address()),
            ("WK_MANAGER_ADDR", self.manager()),
            ("WK_DEMO_ADDR", self.demo()),
            ("WK_CLUSTER_ADDR", format!("tcp://{}", self.cluster())),
        ];
        for (name, value) in addresses {
            self.set(name, &value);
        }
    }

    /// Assigns new addresses to a stopped node, as if its data had moved to another machine.
    pub fn change_addresses(&mut self) {
        assert!(self.child.is_none(), "the node is running");
        self.location = Location::Loopback(Ports::reserve());
        self.set_addresses();
        self.set_reachable();
    }

    /// Advertises a cluster address, so that other nodes can join.
    pub fn set_reachable(&mut self) {
        self.set("WK_CLUSTER_SERVERADDR", &self.cluster());
    }

    /// Sets the server binary for the next start.
    pub fn set_binary(&mut self, binary: &Path) {
        binary.clone_into(&mut self.binary);
    }

    /// Changes a variable, for the next start.
    pub fn set(&mut self, name: &str, value: &str) {
        self.environment.insert(name.to_owned(), value.to_owned());
    }

    /// The TCP client address.
    pub fn tcp(&self) -> String {
        self.location.address(0)
    }

    /// The WebSocket client address.
    pub fn ws(&self) -> String {
        self.location.address(1)
    }

    /// The HTTP API address.
    pub fn api_address(&self) -> String {
        self.location.address(2)
    }

    /// The manager and metrics address.
    pub fn manager(&self) -> String {
        self.location.address(3)
    }

    /// The demo address.
    pub fn demo(&self) -> String {
        self.location.address(4)
    }

    /// The address for peer links.
    pub fn cluster(&self) -> String {
        self.location.address(5)
    }

    /// The TLS WebSocket address, if enabled.
    pub fn wss(&self) -> String {
        self.location.address(6)
    }

    /// The client API address, if enabled.
    pub fn client_api(&self) -> String {
        self.location.address(7)
    }

    /// Enables token authentication and the client API for these device flags, from the next start.
    pub fn enable_client_api(&mut self, device_flags: &str) {
        self.set("WK_TOKENAUTHON", "true");
        self.set("WK_CLIENTAPI_ADDR", &format!("http://{}", self.client_api()));
        self.set("WK_CLIENTAPI_DEVICEFLAGS", device_flags);
    }

    /// The client API, with a user's credentials.
    pub fn user_api(&self, uid: &str, token: &str, device_flag: u8) -> Api {
        Api::new(self.client_api()).with_user(uid, token, device_flag)
    }

    /// The client addresses, labelled with the node ID.
    pub fn endpoint(&self, id: u16) -> Endpoint {
        Endpoint { node: id, tcp: self.tcp(), ws: self.ws(), http: self.api_address() }
    }

    /// The HTTP API.
    pub fn api(&self) -> Api {
        Api::new(self.api_address())
    }

    /// The manager port, with the session that a link of `jindou manager login` opens. The node must
    /// have no manager token.
    pub fn manager_api(&self) -> Api {
        let with = |token: &str| Api::new(self.manager()).with_header("Authorization", token);
        let mut token = self.login_token.lock().unwrap();
        eventually("an administrator's session", || {
            // Each link is audited, so the session is reused until the node rejects it.
            if with(&token).request("GET", "/varz/setting", b"").ok()?.status == 401 {
                let link = self.api().try_post_json("/manager/link", &json!({})).ok()?;
                let (_, link) = link["url"].as_str()?.split_once("#login=")?;
                let login =
                    with("").try_post_json("/manager/login", &json!({"link": link})).ok()?;
                login["token"].as_str()?.clone_into(&mut token);
            }
            Some(with(&token))
        })
    }

    /// Ends the pause that follows a restore or a forced recovery.
    pub fn unpause_logins(&self) {
        let series = r#"jindou_paused{what="logins"} 0"#;
        eventually("logins to be unpaused", || {
            self.command().args(["cluster", "unpause", "logins"]).output().unwrap();
            let page = http::request(&self.manager(), "GET", "/metrics", b"").ok()?.text();
            page.contains(series).then_some(())
        });
    }

    /// The value of an integer metric, summed over all labels.
    pub fn metric(&self, name: &str) -> u64 {
        let page = http::request(&self.manager(), "GET", "/metrics", b"").unwrap().text();
        let series = page.lines().filter(|line| line.split(['{', ' ']).next() == Some(name));
        let values = series.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap());
        values.reduce(|sum, value| sum + value).unwrap_or_else(|| panic!("no metric {name}"))
    }

    /// `WK_ROOTDIR`.
    pub fn data(&self) -> PathBuf {
        self.dir().join("data")
    }

    /// The log's active journal file.
    pub fn log_journal(&self) -> PathBuf {
        let files = fs::read_dir(self.data().join("data/log")).unwrap();
        let files = files.map(|entry| entry.unwrap().path());
        let number = |path: &PathBuf| path.file_stem()?.to_str()?.parse::<u64>().ok();
        let journals = files.filter(|path| path.extension().is_some_and(|end| end == "jnl"));
        journals.max_by_key(number).unwrap()
    }

    /// The node's temporary directory, which also holds test files.
    pub fn dir(&self) -> &Path {
        self.dir.as_ref().unwrap().path()
    }

    /// The process ID.
    pub fn pid(&self) -> u32 {
        self.child.as_ref().unwrap().id()
    }

    /// The node's stdout and stderr, across all restarts.
    pub fn log(&self) -> String {
        fs::read_to_string(self.dir().join("out.log")).unwrap_or_default()
    }

    /// Starts the process.
    pub fn launch(&mut self) {
        self.launch_with(|_| ());
    }

    /// Starts the process with a modified command.
    pub fn launch_with(&mut self, change: impl FnOnce(&mut Command)) {
        assert!(self.child.is_none(), "the node is already running");
        let mut command = self.command();
        change(&mut command);
        self.child = Some(self.location.spawn(command).unwrap());
    }

    /// Starts the process through a wrapper that execs it.
    pub fn launch_via(&mut self, mut command: Command) {
        self.configure(&mut command);
        self.launch_with(|own| *own = command);
    }

    /// The command that starts the process.
    pub fn command(&self) -> Command {
        let mut command = Command::new(&self.binary);
        self.configure(&mut command);
        command
    }

    fn configure(&self, command: &mut Command) {
        let out =
            File::options().create(true).append(true).open(self.dir().join("out.log")).unwrap();
        for (name, _) in std::env::vars_os() {
            if name.to_str().is_some_and(|name| name.starts_with("WK_")) {
                command.env_remove(name);
            }
        }
        command
            .envs(&self.environment)
            .current_dir(self.dir())
            .stdin(Stdio::null())
            .stdout(out.try_clone().unwrap())
            .stderr(out);
    }

    /// Whether `/health` returns 200 within a short timeout.
    pub fn is_healthy(&self) -> bool {
        let timeout = Duration::from_millis(500);
        http::request_within(timeout, &self.api_address(), "GET", "/health", b"")
            .is_ok_and(|reply| reply.status == 200)
    }

    /// Keeps the data and log after the test, and returns their directory.
    pub fn keep(&mut self) -> &Path {
        self.keep_data = true;
        self.dir()
    }

    /// Sends a signal to the process.
    pub fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.pid().cast_signed()), signal).unwrap();
    }

    /// Deletes a stopped node's data directory.
    pub fn wipe(&mut self) {
        assert!(self.child.is_none(), "the node is running");
        fs::remove_dir_all(self.data()).unwrap();
    }

    /// Replaces the data as a power failure or a block-level snapshot does. The log directory keeps
    /// its birth time, so the node does not take it for a copy.
    pub fn roll_back_to(&self, snapshot: &Path) {
        let (log, original) = (self.data().join("data/log"), self.dir().join("original"));
        fs::rename(&log, &original).unwrap();
        crate::copy_dir(snapshot, &self.data());
        let discarded = tempfile::tempdir_in(self.dir()).unwrap();
        for (from, to) in [(&original, discarded.path()), (&log, original.as_path())] {
            for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
                fs::rename(entry.path(), to.join(entry.file_name())).unwrap();
            }
        }
        fs::rename(&original, &log).unwrap();
    }

    /// Waits until `/health` returns 200, and returns the time taken.
    pub fn wait_ready(&mut self) -> Duration {
        let start = Instant::now();
        loop {
            let health = http::request(&self.api_address(), "GET", "/health", b"");
            if health.is_ok_and(|reply| reply.status == 200) {
                return start.elapsed();
            }
            if let Some(status) = self.child.as_mut().unwrap().try_wait().unwrap() {
                panic!("the node exited with {status} during startup");
            }
            assert!(start.elapsed() < START_TIMEOUT, "not serving after {START_TIMEOUT:?}");
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Whether the process runs.
    pub fn is_alive(&mut self) -> bool {
        self.child.as_mut().is_some_and(|child| child.try_wait().unwrap().is_none())
    }

    /// SIGKILL.
    pub fn kill(&mut self) {
        let mut child = self.child.take().unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
    }

    /// Waits for the process to exit.
    pub fn wait_exit(&mut self) -> ExitStatus {
        // After a timeout, `drop` must still find the process.
        let child = self.child.as_mut().unwrap();
        let status = eventually("process exit", || child.try_wait().unwrap());
        self.child = None;
        status
    }

    /// Sends SIGTERM and waits. Returns the exit status and the time taken.
    pub fn terminate(&mut self) -> (ExitStatus, Duration) {
        let mut child = self.child.take().unwrap();
        let pid = Pid::from_raw(child.id().cast_signed());
        let start = Instant::now();
        kill(pid, Signal::SIGTERM).unwrap();
        loop {
            if let Some(status) = child.try_wait().unwrap() {
                return (status, start.elapsed());
            }
            if start.elapsed() > START_TIMEOUT {
                child.kill().unwrap();
                child.wait().unwrap();
                panic!("the node was still running {START_TIMEOUT:?} after SIGTERM");
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Restarts a stopped node on its data, and returns the time until it served.
    pub fn restart(&mut self) -> Duration {
        self.launch();
        self.wait_ready()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
        if std::thread::panicking() {
            let log = self.log();
            // openraft's output would drown out the node's own.
            let lines: Vec<_> = log.lines().filter(|line| !line.contains("【openraft")).collect();
            let last = lines.get(lines.len().saturating_sub(20)..).unwrap_or_default();
            eprintln!(
                "last log lines of the node at {:?}:\n  {}",
                self.location,
                last.join("\n  ")
            );
            self.keep_data = true;
        }
        if let Some(dir) = self.dir.take().filter(|_| self.keep_data) {
            eprintln!("kept {}", dir.keep().display());
        }
    }
}
