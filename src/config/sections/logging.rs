//! The run mode and logging settings.

use std::path::{Path, PathBuf};

use crate::config::{keys, parsing::reader::Reader};

/// The run mode (docs/operate/configuration.md#run-mode). It selects the default log level, and `release` disables
/// `/docs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Log level debug.
    Debug,
    /// Log level info.
    Release,
    /// Log level info.
    Bench,
    /// Log level info.
    Test,
}

impl Mode {
    pub(in crate::config) fn read(reader: &mut Reader<'_>) -> Mode {
        match reader.choice(&keys::MODE).as_str() {
            "release" => Mode::Release,
            "bench" => Mode::Bench,
            "test" => Mode::Test,
            _ => Mode::Debug,
        }
    }
}

/// Logging settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Logging {
    /// Least severe level that is written.
    pub level: Level,
    /// Line format on stdout.
    pub format: LogFormat,
    /// Whether to include the source file and line number.
    pub line_numbers: bool,
    /// Whether to log each processing step of a message.
    pub trace: bool,
    /// Log directory.
    pub dir: PathBuf,
}

/// Severity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// Everything but per-message detail.
    Debug,
    /// Normal events.
    Info,
    /// Unexpected conditions.
    Warn,
    /// Failures.
    Error,
}

/// The format of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Text on a terminal, else JSON.
    Auto,
    /// One JSON object, as v2.2.5 writes it.
    Json,
    /// Human-readable text.
    Text,
}

impl Logging {
    pub(in crate::config) fn read(reader: &mut Reader<'_>, mode: Mode, root: &Path) -> Logging {
        let words = [("debug", 1), ("info", 2), ("warn", 3), ("warning", 3), ("error", 4)];
        let level = match (reader.number_or_name(&keys::LOGGER_LEVEL, &words), mode) {
            (1, _) | (0, Mode::Debug) => Level::Debug,
            (3, _) => Level::Warn,
            (4, _) => Level::Error,
            _ => Level::Info,
        };
        let format = match reader.choice(&keys::LOGGER_FORMAT).as_str() {
            "json" => LogFormat::Json,
            "text" => LogFormat::Text,
            _ => LogFormat::Auto,
        };
        let dir = root.join(reader.path(&keys::LOGGER_DIR).unwrap_or_default());
        Logging {
            level,
            format,
            line_numbers: reader.flag(&keys::LOGGER_LINE),
            trace: reader.flag(&keys::LOGGER_TRACE),
            dir,
        }
    }
}
