//! Detects when a plugin is ready. With v2.2.5's SDK, a plugin registers before it initializes; the
//! search plugin crashes on an early request and loses messages. There is no readiness signal, so
//! the host waits for the process to go idle.

use std::{
    fs,
    os::{fd::AsFd as _, unix::net::UnixStream},
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};

/// A plugin is ready once all its threads have been idle for this long.
const IDLE_TIME: Duration = Duration::from_millis(500);
/// A plugin that never goes idle is considered ready after this time.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// A callback to run on readiness.
type ReadyCallback = Box<dyn FnOnce() + Send>;

/// The readiness of one connection.
pub(super) struct Readiness {
    /// The peer process.
    pub(super) pid: i32,
    /// `None` once ready or closed.
    state: Mutex<Option<State>>,
}

#[derive(Default)]
struct State {
    /// The registration time.
    since: Option<Instant>,
    idle_since: Option<Instant>,
    waiting: Vec<ReadyCallback>,
}

impl Readiness {
    pub(super) fn of(socket: &UnixStream) -> Self {
        let pid = getsockopt(&socket.as_fd(), PeerCredentials).map_or(0, |peer| peer.pid());
        Self { pid, state: Mutex::new(Some(State::default())) }
    }

    fn state(&self) -> MutexGuard<'_, Option<State>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts the detection when the plugin registers.
    pub(super) fn start(&self) {
        if let Some(state) = self.state().as_mut() {
            state.since = Some(Instant::now());
            state.idle_since = None;
        }
    }

    pub(super) fn is_ready(&self) -> bool {
        self.state().is_none()
    }

    /// Runs the callback once the plugin is ready.
    pub(super) fn on_ready(&self, next: ReadyCallback) {
        let mut state = self.state();
        if let Some(state) = state.as_mut() {
            return state.waiting.push(next);
        }
        drop(state);
        next();
    }

    /// Samples the process state. Must be called frequently.
    pub(super) fn poll(&self) {
        let is_over = {
            let mut state = self.state();
            let Some(State { since: Some(since), idle_since, .. }) = state.as_mut() else {
                return;
            };
            if is_running(self.pid) {
                *idle_since = None;
            }
            let idle_for = idle_since.get_or_insert_with(Instant::now).elapsed();
            idle_for >= IDLE_TIME || since.elapsed() >= STARTUP_TIMEOUT
        };
        if is_over {
            self.finish();
        }
    }

    /// Runs the callbacks, because the plugin is ready or has disconnected.
    pub(super) fn finish(&self) {
        let state = self.state().take();
        state.into_iter().flat_map(|state| state.waiting).for_each(|next| next());
    }
}

/// Whether any thread of a process is runnable or in disk wait.
fn is_running(pid: i32) -> bool {
    let Ok(tasks) = fs::read_dir(format!("/proc/{pid}/task")) else {
        return false;
    };
    let stats =
        tasks.flatten().filter_map(|task| fs::read_to_string(task.path().join("stat")).ok());
    // The thread name may contain anything.
    let mut states = stats.filter_map(|stat| stat.rsplit_once(") ")?.1.chars().next());
    states.any(|state| matches!(state, 'R' | 'D'))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use std::{process::Command, thread};

    use super::*;

    #[test]
    fn plugin_is_ready_once_idle() {
        let (ours, _theirs) = UnixStream::pair().unwrap();
        let mut busy = Command::new("sh").args(["-c", "while :; do :; done"]).spawn().unwrap();
        let pid = i32::try_from(busy.id()).unwrap();
        let readiness = Readiness { pid, ..Readiness::of(&ours) };
        let (sender, receiver) = flume::unbounded();
        let register = |label: &'static str| {
            let sender = sender.clone();
            readiness.on_ready(Box::new(move || sender.send(label).unwrap()));
        };
        register("first");
        readiness.start();
        let end = Instant::now() + 2 * IDLE_TIME;
        while Instant::now() < end {
            readiness.poll();
            thread::sleep(Duration::from_millis(20));
        }
        assert!(receiver.is_empty() && !readiness.is_ready());
        busy.kill().unwrap();
        busy.wait().unwrap();
        while !readiness.is_ready() {
            readiness.poll();
            thread::sleep(Duration::from_millis(20));
        }
        register("second");
        assert_eq!(receiver.try_iter().collect::<Vec<_>>(), ["first", "second"]);
    }
}
