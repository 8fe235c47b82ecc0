//! Signal handling. Handlers are installed first, because PID 1 in a container receives only the
//! signals that it handles.

use std::{
    fs, process,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use anyhow::Context as _;
use signal_hook::{
    consts::{SIGHUP, SIGINT, SIGTERM},
    iterator, low_level,
};

use crate::logging::{self, FOCUS};

/// The signal handlers of a running node.
pub(super) struct SignalHandlers {
    /// Runs on SIGTERM and SIGINT, and on a terminal's SIGHUP if there is nothing to reload. Only
    /// the first call has an effect.
    pub(super) drain: Box<dyn Fn() + Send + Sync>,
    /// SIGHUP: reloads the certificates.
    pub(super) reload: Option<flume::Sender<()>>,
}

/// The signals of this process.
pub struct Signals {
    /// Set once the node has started.
    handlers: Arc<OnceLock<SignalHandlers>>,
    /// A SIGHUP arrived during startup, before the configuration determined its meaning.
    pending_hangup: Arc<AtomicBool>,
    ignores_hangup: bool,
}

impl Signals {
    /// Starts catching signals. SIGTERM or SIGINT during startup exits at once, since nothing has
    /// been acknowledged yet.
    ///
    /// # Errors
    /// The handlers cannot be installed.
    pub fn catch() -> anyhow::Result<Self> {
        let read = |path| fs::read_to_string(path).unwrap_or_default();
        // `nohup` sets SIGHUP to ignored.
        let ignores_hangup = is_ignored(SIGHUP, &read("/proc/self/status"));
        // Without a terminal, SIGHUP means reload: `systemctl reload`, logrotate.
        let has_terminal = has_terminal(&read("/proc/self/stat"));
        let mut signals = iterator::Signals::new([SIGTERM, SIGINT, SIGHUP])
            .context("failed to install signal handlers")?;
        let handlers = Arc::new(OnceLock::<SignalHandlers>::new());
        let pending_hangup = Arc::new(AtomicBool::new(false));
        let (installed, early) = (handlers.clone(), pending_hangup.clone());
        thread::Builder::new().name("signals".into()).spawn(move || {
            for signal in signals.forever() {
                let handlers = installed.get();
                if signal == SIGHUP {
                    if let Some(reload) = handlers.and_then(|handlers| handlers.reload.as_ref()) {
                        // The reload thread lives as long as this one.
                        let _ = reload.send(());
                        continue;
                    }
                    if ignores_hangup {
                        continue;
                    }
                    if handlers.is_none() {
                        early.store(true, Ordering::Release);
                        continue;
                    }
                    if !has_terminal {
                        tracing::info!(target: FOCUS, signal, "received signal; nothing to reload");
                        continue;
                    }
                }
                let Some(handlers) = handlers else {
                    tracing::info!(target: FOCUS, signal, "received signal during startup; exiting");
                    logging::flush();
                    process::exit(0);
                };
                tracing::info!(target: FOCUS, signal, "received signal; draining");
                (handlers.drain)();
            }
        })?;
        Ok(Self { handlers, pending_hangup, ignores_hangup })
    }

    /// Whether SIGHUP was ignored at process start, as under `nohup`.
    pub(super) fn ignores_hangup(&self) -> bool {
        self.ignores_hangup
    }

    /// Sets the handlers once the node has started, and replays an early SIGHUP.
    pub(super) fn set_handlers(&self, set_handlers: SignalHandlers) {
        // Once per process.
        let _ = self.handlers.set(set_handlers);
        if self.pending_hangup.swap(false, Ordering::AcqRel) {
            // Cannot fail: the signal is valid and handled.
            let _ = low_level::raise(SIGHUP);
        }
    }
}

/// Whether a process with this /proc/PID/status ignores a signal.
fn is_ignored(signal: i32, status: &str) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
    mask >> (signal - 1) & 1 == 1
}

/// Whether a process with this /proc/PID/stat has a terminal.
fn has_terminal(stat: &str) -> bool {
    // The process name may contain anything, so count fields after its closing parenthesis.
    let terminal = stat.rsplit_once(')').and_then(|(_, rest)| rest.split_whitespace().nth(4));
    terminal.is_some_and(|number| number != "0")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_ignored_signal_mask() {
        let status = "Name:\tjindou\nSigIgn:\t0000000000001001\nSigCgt:\t0000000000004002\n";
        let ignored = [1, 2, 13, 15].map(|signal| is_ignored(signal, status));
        assert_eq!(ignored, [true, false, true, false]);
        assert!(!is_ignored(SIGHUP, ""));
    }

    #[test]
    fn detects_controlling_terminal() {
        assert!(has_terminal("7 (a) b)) S 1 7 7 34816 7 4194304"));
        assert!(!has_terminal("7 (jindou) S 1 7 7 0 -1 4194304") && !has_terminal(""));
    }
}
