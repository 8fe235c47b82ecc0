//! Logging: v2.2.5-style JSON in files under `logger.dir` and on stdout, or text on a terminal
//! (docs/operate/configuration.md#logging).
//!
//! Logging never blocks on a disk or pipe: lines go through a bounded queue to a writer thread. If
//! the queue is full, lines are dropped, counted ([`dropped`]) and reported once writing resumes.
//!
//! Never log tokens, keys or payloads (G19): keep them in types with a redacting `Debug`
//! ([`crate::config::Secret`]), and log IDs and sizes. Use `trace` for per-message events and
//! `debug` for per-connection or per-request events; disabled levels are not formatted. Key
//! operational events such as startup and shutdown use the target [`FOCUS`].

mod json;
mod queue;
mod recent_warnings;
mod rotation;

use std::{
    backtrace::Backtrace,
    fmt,
    io::{self, IsTerminal, Write},
    panic::PanicHookInfo,
    sync::{
        OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::Context as _;
use tracing::Metadata;
use tracing_subscriber::{
    EnvFilter, Layer, Registry,
    filter::{FilterExt as _, LevelFilter, dynamic_filter_fn},
    fmt::{MakeWriter, format::Writer, time::FormatTime},
    layer::{Filter, SubscriberExt as _},
};

use crate::{
    config::{Level, LogFormat, Logging},
    systemd, time_zone,
};
use json::Json;
use queue::{Queue, Sink};
pub use recent_warnings::recent;
pub(crate) use rotation::FILE_NAMES;
use rotation::{Destination, Files};

/// Events with this target are also written to focus.log.
pub const FOCUS: &str = "jindou::focus";
/// Message traces use this target and go to trace.log instead of info.log.
pub const TRACE: &str = "jindou::trace";

/// How long process exit waits for queued lines.
pub const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// The queues of this process.
static QUEUES: OnceLock<Vec<Queue>> = OnceLock::new();
/// See [`has_stdout`].
static HAS_STDOUT: AtomicBool = AtomicBool::new(false);
/// See [`mute_openraft`].
static IS_OPENRAFT_MUTE: AtomicBool = AtomicBool::new(false);
/// Lines that were not written.
static DROPPED: AtomicU64 = AtomicU64::new(0);

/// Initializes logging to files and, optionally, stdout. `RUST_LOG` overrides the level. If the
/// files cannot be opened, warns and logs only to stdout.
///
/// # Errors
/// Logging is already initialized, `RUST_LOG` is invalid, a thread cannot be spawned, or no output
/// is available.
pub fn start(logging: &Logging, stdout: bool) -> anyhow::Result<()> {
    let mut layers: Vec<Box<dyn Layer<Registry> + Send + Sync>> = Vec::new();
    let mut queues = Vec::new();
    if stdout {
        let queue = Queue::start("log-stdout", Stdout)?;
        layers.push(stdout_layer(logging, queue.clone())?);
        queues.push(queue);
    }
    let mut no_files = None;
    match Files::open(&logging.dir) {
        Ok(files) => {
            let queue = Queue::start("log-files", files)?;
            layers.push(files_layer(logging, queue.clone())?);
            log_panics(queue.clone());
            queues.push(queue);
        }
        Err(error) => {
            let (dir, user) = (logging.dir.display(), crate::config::current_user());
            let text = format!("cannot write log files to {dir} as user {user}: {error}");
            anyhow::ensure!(stdout, text);
            no_files = Some(text);
        }
    }
    layers.push(recent_warnings::Recent.with_filter(filter(Level::Warn)?).boxed());
    // Not `try_init`: that may claim the `log` facade, which the storage needs.
    tracing::subscriber::set_global_default(tracing_subscriber::registry().with(layers))
        .context("failed to initialize logging")?;
    QUEUES.get_or_init(|| queues);
    HAS_STDOUT.store(stdout, Ordering::Relaxed);
    if let Some(text) = no_files {
        tracing::warn!(error = %text, "log files unavailable; logging to stdout only");
    }
    Ok(())
}

/// Whether the node writes to stdout, which `-d` and `--noStdout` prevent.
pub(crate) fn has_stdout() -> bool {
    HAS_STDOUT.load(Ordering::Relaxed)
}

/// Formats an error chain, skipping causes that a message already includes.
pub fn format_error(error: &anyhow::Error) -> String {
    let mut text = error.to_string();
    for cause in error.chain().skip(1).map(ToString::to_string) {
        if !text.ends_with(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

/// Prints a fatal error to stderr.
pub fn print_fatal(error: &anyhow::Error) {
    let prefix = if systemd::is_journal(2) { systemd::priority(tracing::Level::ERROR) } else { "" };
    // stderr may be closed.
    let _ = writeln!(io::stderr(), "{prefix}jindou: {}", format_error(error));
}

/// Waits up to [`FLUSH_TIMEOUT`] for queued lines to be written.
pub fn flush() {
    let end = Instant::now() + FLUSH_TIMEOUT;
    for queue in QUEUES.get().into_iter().flatten() {
        queue.flush(end);
    }
}

/// Silences openraft during shutdown, when it logs an error for each task that exits before
/// another. The node reports storage failures itself.
pub(crate) fn mute_openraft() {
    IS_OPENRAFT_MUTE.store(true, Ordering::Relaxed);
}

/// How many lines were dropped since the start, because a disk or a pipe was too slow or failed.
pub fn dropped() -> u64 {
    DROPPED.load(Ordering::Relaxed)
}

fn stdout_layer(
    logging: &Logging,
    queue: Queue,
) -> anyhow::Result<Box<dyn Layer<Registry> + Send + Sync>> {
    let terminal = io::stdout().is_terminal();
    let json = match logging.format {
        LogFormat::Json => true,
        LogFormat::Text => false,
        LogFormat::Auto => !terminal,
    };
    let line_numbers = logging.line_numbers;
    let layer = tracing_subscriber::fmt::layer()
        .with_writer(StdoutWriter { queue, is_journal: systemd::is_journal(1) })
        .with_ansi(terminal)
        .with_timer(LocalTime);
    let filter = filter(logging.level)?;
    Ok(if json {
        layer.event_format(Json { line_numbers }).with_filter(filter).boxed()
    } else {
        layer.with_file(line_numbers).with_line_number(line_numbers).with_filter(filter).boxed()
    })
}

/// Formats timestamps in local time.
struct LocalTime;

impl FormatTime for LocalTime {
    fn format_time(&self, writer: &mut Writer<'_>) -> fmt::Result {
        writer.write_str(&json::rfc3339(&time_zone::local(json::now())))
    }
}

/// Warnings and errors are written to their files at any level.
fn files_layer(
    logging: &Logging,
    queue: Queue,
) -> anyhow::Result<Box<dyn Layer<Registry> + Send + Sync>> {
    let level = if logging.level == Level::Error { Level::Warn } else { logging.level };
    let layer = tracing_subscriber::fmt::layer()
        .with_writer(FileWriter(queue))
        .with_ansi(false)
        .event_format(Json { line_numbers: logging.line_numbers })
        .with_filter(filter(level)?);
    Ok(layer.boxed())
}

fn filter(level: Level) -> anyhow::Result<impl Filter<Registry>> {
    let directives = match std::env::var("RUST_LOG") {
        Ok(directives) if !directives.is_empty() => directives,
        _ => directives(level),
    };
    let not_muted = dynamic_filter_fn::<Registry, _>(|metadata, _| {
        !(metadata.target().starts_with("openraft") && IS_OPENRAFT_MUTE.load(Ordering::Relaxed))
    });
    let env_filter = EnvFilter::try_new(directives).context("RUST_LOG")?;
    Ok(env_filter.and(not_muted.with_max_level_hint(LevelFilter::TRACE)))
}

/// Enables Jindou's crates at `level` and dependencies at `warn`, since they log debug lines per
/// I/O. openraft is limited to errors: it warns on every frame to an unreachable node, which the
/// link layer reports once.
fn directives(level: Level) -> String {
    let (ours, theirs) = match level {
        Level::Debug => ("debug", "warn"),
        Level::Info => ("info", "warn"),
        Level::Warn => ("warn", "warn"),
        Level::Error => ("error", "error"),
    };
    format!("{theirs},openraft=error,{FOCUS}=info,jindou={ours}")
}

/// Writes panics to panic.log after running the existing hook.
fn log_panics(queue: Queue) {
    let before = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        before(info);
        let place = info.location().map(ToString::to_string).unwrap_or_default();
        let stack = Backtrace::force_capture().to_string();
        queue.push(&[Destination::Panic], json::panic_line(message(info), &place, &stack));
    }));
}

fn message<'a>(info: &'a PanicHookInfo<'_>) -> &'a str {
    let payload = info.payload();
    let text = payload.downcast_ref::<&str>().copied();
    text.or_else(|| payload.downcast_ref::<String>().map(String::as_str)).unwrap_or_default()
}

/// Enqueues each line for stdout.
struct StdoutWriter {
    queue: Queue,
    /// Whether to prefix lines with their journald priority.
    is_journal: bool,
}

/// Enqueues each line for the log files.
struct FileWriter(Queue);

/// The writer for a single line.
struct LineWriter {
    queue: Queue,
    destinations: &'static [Destination],
    prefix: &'static str,
}

impl Write for LineWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.queue.push(self.destinations, [self.prefix.as_bytes(), line].concat());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for StdoutWriter {
    type Writer = LineWriter;

    fn make_writer(&'a self) -> LineWriter {
        LineWriter { queue: self.queue.clone(), destinations: &[Destination::Info], prefix: "" }
    }

    fn make_writer_for(&'a self, event: &Metadata<'_>) -> LineWriter {
        let prefix = if self.is_journal { systemd::priority(*event.level()) } else { "" };
        LineWriter { prefix, ..self.make_writer() }
    }
}

impl<'a> MakeWriter<'a> for FileWriter {
    type Writer = LineWriter;

    fn make_writer(&'a self) -> LineWriter {
        LineWriter { queue: self.0.clone(), destinations: &[Destination::Info], prefix: "" }
    }

    fn make_writer_for(&'a self, event: &Metadata<'_>) -> LineWriter {
        let destinations: &[Destination] = match *event.level() {
            tracing::Level::ERROR => &[Destination::Error],
            tracing::Level::WARN => &[Destination::Warn],
            _ if event.target() == FOCUS => &[Destination::Info, Destination::Focus],
            _ if event.target() == TRACE => &[Destination::Trace],
            _ => &[Destination::Info],
        };
        LineWriter { queue: self.0.clone(), destinations, prefix: "" }
    }
}

struct Stdout;

impl Sink for Stdout {
    fn write(&mut self, _: Destination, lines: &[u8]) -> io::Result<()> {
        let mut stdout = io::stdout().lock();
        stdout.write_all(lines)?;
        stdout.flush()
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn openraft_is_muted_during_shutdown() {
        let (lines, logged) = flume::unbounded();
        let writer = move || Lines(lines.clone());
        let layer = tracing_subscriber::fmt::layer().with_ansi(false).with_writer(writer);
        let layer = layer.with_filter(filter(Level::Info).unwrap());
        tracing::subscriber::with_default(Registry::default().with(layer), || {
            let emit = |text: &str| {
                tracing::error!(target: "openraft::core", "theirs {text}");
                tracing::error!("ours {text}");
            };
            emit("before");
            mute_openraft();
            emit("after");
        });
        let logged: Vec<String> = logged.drain().collect();
        let contains = |text: &str| logged.iter().any(|line| line.contains(text));
        assert!(
            contains("theirs before") && contains("ours before") && contains("ours after"),
            "{logged:?}"
        );
        assert!(!contains("theirs after"), "{logged:?}");
    }

    struct Lines(flume::Sender<String>);

    impl Write for Lines {
        fn write(&mut self, line: &[u8]) -> io::Result<usize> {
            self.0.send(String::from_utf8_lossy(line).into_owned()).unwrap();
            Ok(line.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn error_cause_is_not_repeated() {
        #[derive(Debug, thiserror::Error)]
        #[error("FORMAT: {source}")]
        struct TestError {
            source: io::Error,
        }
        let refused = TestError { source: io::Error::other("not yours") };
        let error = anyhow::Error::new(refused).context("no start");
        assert_eq!(format_error(&error), "no start: FORMAT: not yours");
    }
}
