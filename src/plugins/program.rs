//! Supervises a plugin process (docs/plugins.md#processes): starts it, restarts it when it exits,
//! and stops it.
//!
//! Each file has one thread, which receives stop requests and exit notifications through one queue.
//! The plugin leads its own process group, which is killed when it exits.

use std::{
    fs, io,
    os::unix::{ffi::OsStrExt as _, process::CommandExt as _},
    path::{Component, Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use flume::{Receiver, RecvTimeoutError, Sender};
use nix::{
    sys::{
        signal::{Signal, killpg},
        wait::{Id, WaitPidFlag, waitid},
    },
    unistd::Pid,
};

use super::{now_ms, output::Output};

/// Minimum and maximum restart backoff.
const REST_MIN: Duration = Duration::from_secs(1);
const REST_MAX: Duration = Duration::from_secs(30);
/// The uptime after which the backoff resets.
const STEADY: Duration = Duration::from_secs(60);
/// Time from the stop request to SIGTERM, and from SIGTERM to SIGKILL.
const STOP_MAX: Duration = Duration::from_secs(3);
const TERM_MAX: Duration = Duration::from_secs(2);
/// How long to wait for remaining output after an exit.
const WORDS_MAX: Duration = Duration::from_secs(1);
/// Retry delay while the executable is open for writing.
const BUSY: Duration = Duration::from_millis(500);

/// The launch parameters of a plugin.
#[derive(Clone, Debug)]
pub(super) struct Place {
    /// The directory of the executable, also its working directory.
    pub folder: PathBuf,
    pub file: String,
    pub socket: PathBuf,
    /// The base directory for plugin data.
    pub sandbox: PathBuf,
}

#[derive(Debug, PartialEq, Eq)]
enum Happened {
    Stop,
    Ended,
}

/// The handle to a supervised plugin.
pub(super) struct Program {
    events: Sender<Happened>,
    shared: Arc<Shared>,
    thread: Option<thread::JoinHandle<()>>,
}

/// Process state shared with other threads.
#[derive(Default)]
pub(super) struct Shared {
    pub output: Output,
    /// The number of restarts.
    pub restarts: AtomicU64,
    /// Start time in Unix ms; 0 if not running.
    pub started_ms: AtomicI64,
    /// The PID, which is also the process group ID. Locked during spawn, because the plugin may
    /// connect immediately.
    leader: Mutex<i32>,
    last_error: Mutex<String>,
    refusal: Mutex<Option<Refusal>>,
}

/// A rejected registration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Refusal {
    pub why: String,
    /// The plugin ID that another file already holds, and the rejected process.
    pub rival: Option<(String, i32)>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Shared {
    /// The reason for the last restart or start failure; empty if none.
    pub(super) fn last_error(&self) -> String {
        lock(&self.last_error).clone()
    }

    pub(super) fn leader(&self) -> i32 {
        *lock(&self.leader)
    }

    pub(super) fn refusal(&self) -> Option<Refusal> {
        lock(&self.refusal).clone()
    }

    /// Records a rejection. Repeated identical rejections are logged once.
    pub(super) fn refuse(&self, file: &str, refusal: Refusal) {
        let before = lock(&self.refusal).replace(refusal.clone());
        if before.is_none_or(|before| before.why != refusal.why) {
            tracing::warn!(plugin = file, reason = %refusal.why, "plugin rejected");
            self.output.push("server", refusal.why);
        }
    }

    pub(super) fn let_in(&self) {
        *lock(&self.refusal) = None;
    }

    pub(super) fn fail(&self, file: &str, why: String) {
        tracing::warn!(plugin = file, error = %why, "plugin failed");
        self.output.push("server", why.clone());
        *lock(&self.last_error) = why;
    }
}

impl Program {
    /// Starts supervising a plugin. `request_stop` sends it a stop request; `name` supplies its
    /// name for the log.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub(super) fn start(
        place: Place,
        ask_to_stop: impl Fn() + Send + 'static,
        name: impl Fn() -> String + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let (events, happened) = flume::unbounded();
        let shared = Arc::new(Shared::default());
        let run = Run {
            place,
            events: events.clone(),
            happened,
            shared: shared.clone(),
            ask_to_stop: Box::new(ask_to_stop),
            name: Arc::new(name),
        };
        let thread = thread::Builder::new().name("plugin".into()).spawn(move || run.keep())?;
        Ok(Self { events, shared, thread: Some(thread) })
    }

    pub(super) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// Requests a stop; [`Self::wait`] blocks until it completes.
    pub(super) fn stop(&self) {
        // The supervisor may have exited.
        let _ = self.events.send(Happened::Stop);
    }

    /// Whether the plugin has exited and will not be restarted.
    pub(super) fn is_over(&self) -> bool {
        self.thread.as_ref().is_none_or(thread::JoinHandle::is_finished)
    }

    pub(super) fn wait(mut self) {
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

struct Run {
    place: Place,
    events: Sender<Happened>,
    happened: Receiver<Happened>,
    shared: Arc<Shared>,
    ask_to_stop: Box<dyn Fn() + Send>,
    name: Arc<dyn Fn() -> String + Send + Sync>,
}

impl Run {
    /// Runs and restarts the plugin until a stop is requested.
    fn keep(self) {
        let mut rest = REST_MIN;
        loop {
            let begun = Instant::now();
            let spawned = {
                let mut leader = lock(&self.shared.leader);
                let spawned = spawn(&self.place);
                *leader = spawned.as_ref().map_or(0, process_of);
                spawned
            };
            match spawned {
                Ok(child) => {
                    let written_before = self.shared.output.count();
                    self.shared.started_ms.store(now_ms(), Ordering::Relaxed);
                    let ended = self.watch(child);
                    self.shared.started_ms.store(0, Ordering::Relaxed);
                    *lock(&self.shared.leader) = 0;
                    let why = match ended {
                        Ok(None) => return,
                        Ok(Some(status)) => match self.shared.output.last_error(written_before) {
                            Some(words) => format!("process exited: {status}; {words}"),
                            None => format!("process exited: {status}"),
                        },
                        Err(error) => format!("failed to monitor process: {error}"),
                    };
                    self.shared.fail(&(self.name)(), why);
                }
                Err(error) if error.kind() == io::ErrorKind::ExecutableFileBusy => {
                    if self.rests(BUSY) {
                        continue;
                    }
                    return;
                }
                Err(error) => {
                    self.shared.fail(&self.place.file, format!("failed to start: {error}"));
                }
            }
            if begun.elapsed() >= STEADY {
                rest = REST_MIN;
            }
            if !self.rests(rest) {
                return;
            }
            rest = (2 * rest).min(REST_MAX);
            self.shared.restarts.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Whether the process exits within this time. Ignores repeated stop requests.
    fn ends_within(&self, time: Duration) -> bool {
        let end = Instant::now() + time;
        loop {
            match self.happened.recv_deadline(end) {
                Ok(Happened::Ended) => return true,
                Ok(Happened::Stop) => {}
                Err(_) => return false,
            }
        }
    }

    /// Sleeps; returns `false` if a stop was requested.
    fn rests(&self, rest: Duration) -> bool {
        self.happened.recv_timeout(rest) == Err(RecvTimeoutError::Timeout)
    }

    /// Waits for the process to exit; `None` if a stop was requested.
    fn watch(&self, mut child: Child) -> io::Result<Option<ExitStatus>> {
        let pid = Pid::from_raw(process_of(&child));
        let followed = self.follow(&mut child, pid);
        // Kill its descendants, and the process itself if monitoring failed.
        let _ = killpg(pid, Signal::SIGKILL);
        let status = child.wait()?;
        let (is_told, read) = followed?;
        // Collect the remaining output first, with a timeout: a process that left the group may
        // still hold a pipe.
        let _ = read.recv_timeout(WORDS_MAX);
        Ok((!is_told).then_some(status))
    }

    /// Returns when the process has exited or must be killed. Yields whether a stop was requested,
    /// and a channel that disconnects once all output is read.
    fn follow(&self, child: &mut Child, pid: Pid) -> io::Result<(bool, Receiver<()>)> {
        // Disconnects when both streams reach EOF.
        let (reading, read) = flume::bounded::<()>(0);
        for (stream, from) in [
            ("stdout", child.stdout.take().map(|out| Box::new(out) as Box<dyn io::Read + Send>)),
            ("stderr", child.stderr.take().map(|out| Box::new(out) as Box<dyn io::Read + Send>)),
        ] {
            let (shared, name, reading) = (self.shared.clone(), self.name.clone(), reading.clone());
            if let Some(from) = from {
                thread::Builder::new().name("plugin-output".into()).spawn(move || {
                    shared.output.follow(stream, from, || name());
                    drop(reading);
                })?;
            }
        }
        drop(reading);
        let events = self.events.clone();
        thread::Builder::new().name("plugin-end".into()).spawn(move || {
            // Leave it a zombie until `watch` reaps it, so that its PID cannot be reused.
            let _ = waitid(Id::Pid(pid), WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT);
            let _ = events.send(Happened::Ended);
        })?;
        let is_told = matches!(self.happened.recv(), Ok(Happened::Stop) | Err(_));
        if is_told {
            (self.ask_to_stop)();
            let mut has_ended = self.ends_within(STOP_MAX);
            if !has_ended {
                // The process may have just exited.
                let _ = killpg(pid, Signal::SIGTERM);
                has_ended = self.ends_within(TERM_MAX);
            }
            if !has_ended {
                tracing::warn!(plugin = (self.name)(), "plugin did not stop; killing it");
            }
        }
        Ok((is_told, read))
    }
}

/// The PID as an `i32`; Linux PIDs do not exceed 2^22.
fn process_of(child: &Child) -> i32 {
    i32::try_from(child.id()).unwrap_or(i32::MAX)
}

/// Kills plugins left running by a killed server, identified by their `--sandbox` argument.
pub(super) fn end_left(sandbox: &Path) {
    let Ok(processes) = fs::read_dir("/proc") else { return };
    for entry in processes.flatten() {
        let pid = entry.file_name().to_str().and_then(|name| name.parse::<i32>().ok());
        let Some(pid) = pid.filter(|pid| *pid > 1) else { continue };
        let command = fs::read(entry.path().join("cmdline")).unwrap_or_default();
        let words: Vec<&[u8]> = command.split(|byte| *byte == 0).collect();
        let place = words.iter().position(|word| *word == b"--sandbox");
        let told = place.and_then(|place| words.get(place + 1));
        if told.is_some_and(|told| *told == sandbox.as_os_str().as_bytes()) {
            // Only processes started by the server are expected to lead their group.
            if killpg(Pid::from_raw(pid), Signal::SIGKILL).is_ok() {
                tracing::warn!(pid, "killed orphaned plugin process");
            }
        }
    }
}

fn spawn(Place { folder, file, socket, sandbox }: &Place) -> io::Result<Child> {
    make_executable(&folder.join(file))?;
    Command::new(folder.join(file))
        .arg0(format!("./{file}"))
        .arg("--socket")
        .arg(found_in_lower_case(socket, folder))
        .arg("--sandbox")
        .arg(sandbox)
        .current_dir(folder)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0)
        .spawn()
}

/// The socket path to pass to a plugin. v2.2.5's SDK lower-cases it, so a relative path is used if
/// that avoids upper-case letters.
fn found_in_lower_case(socket: &Path, folder: &Path) -> PathBuf {
    let has_capitals = |path: &Path| path.to_string_lossy().contains(char::is_uppercase);
    let folder = folder.canonicalize().unwrap_or_else(|_| folder.to_owned());
    let shared = socket.components().zip(folder.components()).take_while(|(a, b)| a == b).count();
    let up = folder.components().skip(shared).map(|_| Component::ParentDir);
    let way: PathBuf = up.chain(socket.components().skip(shared)).collect();
    if has_capitals(socket) && !has_capitals(&way) { way } else { socket.to_owned() }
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
    fn start(script: &str) -> (tempfile::TempDir, Program) {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("a.wkp"), format!("#!/bin/sh\n{script}\n")).unwrap();
        let place = Place {
            folder: folder.path().to_owned(),
            file: "a.wkp".to_owned(),
            socket: "/s".into(),
            sandbox: "/d".into(),
        };
        let program = Program::start(place, || {}, || "a".to_owned()).unwrap();
        (folder, program)
    }

    /// Waits for the first `count` lines of output.
    fn lines(program: &Program, count: usize) -> Vec<String> {
        let end = Instant::now() + Duration::from_secs(30);
        loop {
            let lines = program.shared().output.last(100);
            if lines.len() >= count {
                return lines.into_iter().take(count).map(|line| line.text).collect();
            }
            assert!(Instant::now() < end, "only {lines:?}");
            thread::sleep(Duration::from_millis(10));
        }
    }

    #[test]
    fn a_plugin_is_told_where_it_is_and_started_again_when_it_ends() {
        let (folder, program) = start("echo \"$*\"; pwd; exit 3");
        let folder = fs::canonicalize(folder.path()).unwrap().display().to_string();
        let told = ["--socket /s --sandbox /d", &folder];
        let lines = lines(&program, 5);
        assert_eq!((lines.first(), lines.get(1)), (Some(&told[0].to_owned()), Some(&folder)));
        assert!(lines.get(2).unwrap().contains("exit status: 3"), "{lines:?}");
        assert_eq!(program.shared().restarts.load(Ordering::Relaxed), 1);
        program.stop();
        program.wait();
    }

    #[test]
    fn capitals_hide_the_socket_from_no_plugin() {
        for (socket, folder, told) in [
            ("/home/u/.w/s.sock", "/home/u/w/plugins", "/home/u/.w/s.sock"),
            ("/home/Ann/.w/s.sock", "/home/Ann/w/plugins", "../../.w/s.sock"),
            ("/home/Ann/w/plugins/s.sock", "/home/Ann/w/plugins", "s.sock"),
            ("/srv/Run/s.sock", "/home/u/w/plugins", "/srv/Run/s.sock"),
        ] {
            let found = found_in_lower_case(Path::new(socket), Path::new(folder));
            assert_eq!(found, Path::new(told));
        }
    }

    #[test]
    fn whoever_a_plugin_has_started_ends_with_it() {
        let (_folder, program) = start("sleep 1000 & echo $!; wait");
        let child = lines(&program, 1).pop().unwrap();
        program.stop();
        program.wait();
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
