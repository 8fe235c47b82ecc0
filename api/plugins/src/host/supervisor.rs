//! Supervises a plugin process (docs/develop/plugins.md#processes): starts it, restarts it when it exits,
//! and stops it.
//!
//! Each file has one thread, which receives stop requests and exit notifications through one queue.
//! The plugin leads its own process group, which is killed when it exits.

use std::{
    fs, io,
    os::unix::{ffi::OsStrExt as _, process::CommandExt as _},
    path::{Component, Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use flume::{Receiver, RecvTimeoutError, Sender};
use jindou_integrations::backoff::Backoff;
use nix::{
    sys::{
        signal::{Signal, killpg},
        wait::{Id, WaitPidFlag, waitid},
    },
    unistd::Pid,
};

use super::{environment, now_ms, output::Output};

/// Minimum and maximum restart backoff.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// The uptime after which the backoff resets.
const STABLE_UPTIME: Duration = Duration::from_secs(60);
/// Time from the stop request to SIGTERM, and from SIGTERM to SIGKILL.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
const TERM_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for remaining output after an exit.
const OUTPUT_DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// Retry delay while the executable is open for writing.
const BUSY_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The launch parameters of a plugin.
#[derive(Clone, Debug)]
pub(super) struct LaunchSpec {
    /// The directory of the executable, also its working directory.
    pub dir: PathBuf,
    pub file: String,
    pub socket: PathBuf,
    /// The base directory for plugin data.
    pub sandbox: PathBuf,
}

#[derive(Debug, PartialEq, Eq)]
enum SupervisorEvent {
    Stop,
    Hung,
    Exited,
}

/// The handle to a supervised plugin.
pub(super) struct Supervisor {
    events: Sender<SupervisorEvent>,
    shared: Arc<ProcessState>,
    thread: Option<thread::JoinHandle<()>>,
}

/// Process state shared with other threads.
#[derive(Default)]
pub(super) struct ProcessState {
    pub output: Output,
    /// The number of restarts.
    pub restarts: AtomicU64,
    /// Start time in Unix ms; 0 if not running.
    pub started_ms: AtomicI64,
    /// The PID, which is also the process group ID. Locked during spawn, because the plugin may
    /// connect immediately.
    leader: Mutex<i32>,
    last_error: Mutex<String>,
    rejection: Mutex<Option<Rejection>>,
}

/// A rejected registration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Rejection {
    pub reason: String,
    /// The plugin ID that another file already holds, and the rejected process.
    pub conflict: Option<(String, i32)>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl ProcessState {
    /// The reason for the last restart or start failure; empty if none.
    pub(super) fn last_error(&self) -> String {
        lock(&self.last_error).clone()
    }

    pub(super) fn leader(&self) -> i32 {
        *lock(&self.leader)
    }

    pub(super) fn rejection(&self) -> Option<Rejection> {
        lock(&self.rejection).clone()
    }

    /// Records a rejection. Repeated identical rejections are logged once.
    pub(super) fn reject(&self, file: &str, rejection: Rejection) {
        let before = lock(&self.rejection).replace(rejection.clone());
        if before.is_none_or(|before| before.reason != rejection.reason) {
            tracing::warn!(plugin = file, reason = %rejection.reason, "plugin rejected");
            self.output.push("server", rejection.reason);
        }
    }

    pub(super) fn clear_rejection(&self) {
        *lock(&self.rejection) = None;
    }

    /// Records a failure, with the plugin's last line on stderr.
    fn fail(&self, file: &str, error: String, output: Option<&str>) {
        tracing::warn!(plugin = file, %error, plugin_output = output, "plugin failed");
        let reason = match output {
            Some(output) => format!("{error}; {output}"),
            None => error,
        };
        self.output.push("server", reason.clone());
        *lock(&self.last_error) = reason;
    }
}

impl Supervisor {
    /// Starts supervising a plugin. `request_stop` sends it a stop request; `name` supplies its
    /// name for the log.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub(super) fn start(
        spec: LaunchSpec,
        request_stop: impl Fn() + Send + 'static,
        name: impl Fn() -> String + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let (events, event_rx) = flume::unbounded();
        let shared = Arc::new(ProcessState::default());
        let run = SupervisorThread {
            spec,
            events: events.clone(),
            event_rx,
            shared: shared.clone(),
            request_stop: Box::new(request_stop),
            name: Arc::new(name),
        };
        let thread = thread::Builder::new().name("plugin".into()).spawn(move || run.supervise())?;
        Ok(Self { events, shared, thread: Some(thread) })
    }

    pub(super) fn shared(&self) -> &Arc<ProcessState> {
        &self.shared
    }

    /// Requests a stop; [`Self::wait`] blocks until it completes.
    pub(super) fn stop(&self) {
        // The supervisor may have exited.
        let _ = self.events.send(SupervisorEvent::Stop);
    }

    /// Kills the process, which is then restarted as after a crash.
    pub(super) fn kill_hung(&self) {
        // The supervisor may have exited.
        let _ = self.events.send(SupervisorEvent::Hung);
    }

    /// Whether the plugin has exited and will not be restarted.
    pub(super) fn is_finished(&self) -> bool {
        self.thread.as_ref().is_none_or(thread::JoinHandle::is_finished)
    }

    pub(super) fn wait(mut self) {
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

struct SupervisorThread {
    spec: LaunchSpec,
    events: Sender<SupervisorEvent>,
    event_rx: Receiver<SupervisorEvent>,
    shared: Arc<ProcessState>,
    request_stop: Box<dyn Fn() + Send>,
    name: Arc<dyn Fn() -> String + Send + Sync>,
}

impl SupervisorThread {
    /// Runs and restarts the plugin until a stop is requested.
    fn supervise(self) {
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        loop {
            let started = Instant::now();
            let spawned = {
                let mut leader = lock(&self.shared.leader);
                let spawned = spawn(&self.spec);
                *leader = spawned.as_ref().map_or(0, pid_of);
                spawned
            };
            match spawned {
                Ok(child) => {
                    let written_before = self.shared.output.count();
                    self.shared.started_ms.store(now_ms(), Ordering::Relaxed);
                    let exit = self.watch(child);
                    self.shared.started_ms.store(0, Ordering::Relaxed);
                    *lock(&self.shared.leader) = 0;
                    let (error, output) = match exit {
                        Ok(None) => return,
                        Ok(Some(reason)) => (reason, self.shared.output.last_error(written_before)),
                        Err(error) => (format!("failed to monitor process: {error}"), None),
                    };
                    self.shared.fail(&(self.name)(), error, output.as_deref());
                }
                Err(error) if error.kind() == io::ErrorKind::ExecutableFileBusy => {
                    if self.sleep(BUSY_RETRY_INTERVAL) {
                        continue;
                    }
                    return;
                }
                Err(error) => {
                    self.shared.fail(&self.spec.file, format!("failed to start: {error}"), None);
                }
            }
            if started.elapsed() >= STABLE_UPTIME {
                backoff.reset();
            }
            if !self.sleep(backoff.next_delay()) {
                return;
            }
            self.shared.restarts.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Whether the process exits within this time. Ignores repeated stop requests.
    fn exits_within(&self, time: Duration) -> bool {
        let end = Instant::now() + time;
        loop {
            match self.event_rx.recv_deadline(end) {
                Ok(SupervisorEvent::Exited) => return true,
                Ok(SupervisorEvent::Stop | SupervisorEvent::Hung) => {}
                Err(_) => return false,
            }
        }
    }

    /// Sleeps; returns `false` if a stop was requested.
    fn sleep(&self, backoff: Duration) -> bool {
        let event = self.event_rx.recv_timeout(backoff);
        matches!(event, Err(RecvTimeoutError::Timeout) | Ok(SupervisorEvent::Hung))
    }

    /// Waits for the process to exit, and returns the reason; `None` if a stop was requested.
    fn watch(&self, mut child: Child) -> io::Result<Option<String>> {
        let pid = Pid::from_raw(pid_of(&child));
        let followed = self.monitor(&mut child, pid);
        // Kill its descendants, and the process itself if monitoring failed.
        let _ = killpg(pid, Signal::SIGKILL);
        let status = child.wait()?;
        let (cause, read) = followed?;
        // Collect the remaining output first, with a timeout: a process that left the group may
        // still hold a pipe.
        let _ = read.recv_timeout(OUTPUT_DRAIN_TIMEOUT);
        Ok(match cause {
            SupervisorEvent::Stop => None,
            SupervisorEvent::Hung => Some("process hung and was killed".to_owned()),
            SupervisorEvent::Exited => Some(format!("process exited: {status}")),
        })
    }

    /// Returns when the process has exited or must be killed. Yields the event that caused that,
    /// and a channel that disconnects once all output is read.
    fn monitor(&self, child: &mut Child, pid: Pid) -> io::Result<(SupervisorEvent, Receiver<()>)> {
        // Disconnects when both streams reach EOF.
        let (reading, read) = flume::bounded::<()>(0);
        for (stream, from) in [
            ("stdout", child.stdout.take().map(|out| Box::new(out) as Box<dyn io::Read + Send>)),
            ("stderr", child.stderr.take().map(|out| Box::new(out) as Box<dyn io::Read + Send>)),
        ] {
            let (shared, name, reading) = (self.shared.clone(), self.name.clone(), reading.clone());
            if let Some(from) = from {
                thread::Builder::new().name("plugin-output".into()).spawn(move || {
                    shared.output.capture(stream, from, || name());
                    drop(reading);
                })?;
            }
        }
        drop(reading);
        let events = self.events.clone();
        thread::Builder::new().name("plugin-end".into()).spawn(move || {
            // Leave it a zombie until `watch` reaps it, so that its PID cannot be reused.
            let _ = waitid(Id::Pid(pid), WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT);
            let _ = events.send(SupervisorEvent::Exited);
        })?;
        let mut cause = self.event_rx.recv().unwrap_or(SupervisorEvent::Stop);
        if cause == SupervisorEvent::Hung {
            // The process may have just exited.
            let _ = killpg(pid, Signal::SIGKILL);
            let mut until_exit =
                self.event_rx.iter().take_while(|it| *it != SupervisorEvent::Exited);
            cause = until_exit.find(|it| *it == SupervisorEvent::Stop).unwrap_or(cause);
        } else if cause == SupervisorEvent::Stop {
            (self.request_stop)();
            let mut has_exited = self.exits_within(STOP_TIMEOUT);
            if !has_exited {
                // The process may have just exited.
                let _ = killpg(pid, Signal::SIGTERM);
                has_exited = self.exits_within(TERM_TIMEOUT);
            }
            if !has_exited {
                tracing::warn!(plugin = (self.name)(), "plugin did not stop; killing it");
            }
        }
        Ok((cause, read))
    }
}

/// The PID as an `i32`; Linux PIDs do not exceed 2^22.
fn pid_of(child: &Child) -> i32 {
    i32::try_from(child.id()).unwrap_or(i32::MAX)
}

/// Kills plugins left running by a killed server, identified by their `--sandbox` argument.
pub(super) fn kill_orphans(sandbox: &Path) {
    let Ok(processes) = fs::read_dir("/proc") else { return };
    for entry in processes.flatten() {
        let pid = entry.file_name().to_str().and_then(|name| name.parse::<i32>().ok());
        let Some(pid) = pid.filter(|pid| *pid > 1) else { continue };
        let command = fs::read(entry.path().join("cmdline")).unwrap_or_default();
        let parts: Vec<&[u8]> = command.split(|byte| *byte == 0).collect();
        let spec = parts.iter().position(|part| *part == b"--sandbox");
        let arg = spec.and_then(|spec| parts.get(spec + 1));
        if arg.is_some_and(|arg| *arg == sandbox.as_os_str().as_bytes()) {
            // Only processes started by the server are expected to lead their group.
            if killpg(Pid::from_raw(pid), Signal::SIGKILL).is_ok() {
                tracing::warn!(pid, "killed orphaned plugin process");
            }
        }
    }
}

fn spawn(LaunchSpec { dir, file, socket, sandbox }: &LaunchSpec) -> io::Result<Child> {
    make_executable(&dir.join(file))?;
    Command::new(dir.join(file))
        .arg0(format!("./{file}"))
        .arg("--socket")
        .arg(lowercase_safe_path(socket, dir))
        .arg("--sandbox")
        .arg(sandbox)
        .current_dir(dir)
        .env_clear()
        .envs(environment::inherited())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0)
        .spawn()
}

/// The socket path to pass to a plugin. v2.2.5's SDK lower-cases it, so a relative path is used if
/// that avoids upper-case letters.
fn lowercase_safe_path(socket: &Path, dir: &Path) -> PathBuf {
    let has_capitals = |path: &Path| path.to_string_lossy().contains(char::is_uppercase);
    let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    let shared = socket.components().zip(dir.components()).take_while(|(a, b)| a == b).count();
    let up = dir.components().skip(shared).map(|_| Component::ParentDir);
    let relative: PathBuf = up.chain(socket.components().skip(shared)).collect();
    if has_capitals(socket) && !has_capitals(&relative) { relative } else { socket.to_owned() }
}

/// A copied or downloaded file may lack the execute bit.
fn make_executable(path: &Path) -> io::Result<()> {
    use std::os::unix::fs::PermissionsExt as _;
    let mut permissions = fs::metadata(path)?.permissions();
    if permissions.mode() & 0o100 == 0 {
        permissions.set_mode(permissions.mode() | 0o100);
        fs::set_permissions(path, permissions)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    /// Starts a shell script as a plugin in a temporary directory.
    fn start(script: &str) -> (tempfile::TempDir, Supervisor) {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("a.wkp"), format!("#!/bin/sh\n{script}\n")).unwrap();
        let spec = LaunchSpec {
            dir: dir.path().to_owned(),
            file: "a.wkp".to_owned(),
            socket: "/s".into(),
            sandbox: "/d".into(),
        };
        let supervisor = Supervisor::start(spec, || {}, || "a".to_owned()).unwrap();
        (dir, supervisor)
    }

    /// Waits for the first `count` lines of output.
    fn lines(supervisor: &Supervisor, count: usize) -> Vec<String> {
        let end = Instant::now() + Duration::from_secs(30);
        loop {
            let lines = supervisor.shared().output.last(100);
            if lines.len() >= count {
                return lines.into_iter().take(count).map(|line| line.text).collect();
            }
            assert!(Instant::now() < end, "only {lines:?}");
            thread::sleep(Duration::from_millis(10));
        }
    }

    #[test]
    fn plugin_gets_arguments_and_restarts() {
        let (dir, supervisor) = start("echo \"$*\"; pwd; exit 3");
        let dir = fs::canonicalize(dir.path()).unwrap().display().to_string();
        let arg = ["--socket /s --sandbox /d", &dir];
        let lines = lines(&supervisor, 5);
        assert_eq!((lines.first(), lines.get(1)), (Some(&arg[0].to_owned()), Some(&dir)));
        assert!(lines.get(2).unwrap().contains("exit status: 3"), "{lines:?}");
        assert_eq!(supervisor.shared().restarts.load(Ordering::Relaxed), 1);
        supervisor.stop();
        supervisor.wait();
    }

    #[test]
    fn socket_path_avoids_uppercase() {
        for (socket, dir, arg) in [
            ("/home/u/.w/s.sock", "/home/u/w/plugins", "/home/u/.w/s.sock"),
            ("/home/Ann/.w/s.sock", "/home/Ann/w/plugins", "../../.w/s.sock"),
            ("/home/Ann/w/plugins/s.sock", "/home/Ann/w/plugins", "s.sock"),
            ("/srv/Run/s.sock", "/home/u/w/plugins", "/srv/Run/s.sock"),
        ] {
            let found = lowercase_safe_path(Path::new(socket), Path::new(dir));
            assert_eq!(found, Path::new(arg));
        }
    }

    #[test]
    fn child_processes_are_killed_with_plugin() {
        let (_dir, supervisor) = start("sleep 1000 & echo $!; wait");
        let child = lines(&supervisor, 1).pop().unwrap();
        supervisor.stop();
        supervisor.wait();
        let end = Instant::now() + Duration::from_secs(30);
        loop {
            let stat = fs::read_to_string(format!("/proc/{child}/stat")).unwrap_or_default();
            // The orphan may stay a zombie until its new parent reaps it.
            if stat.is_empty() || stat.contains(") Z ") {
                break;
            }
            assert!(Instant::now() < end, "{stat}");
            thread::sleep(Duration::from_millis(10));
        }
    }
}
