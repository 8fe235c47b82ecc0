//! Captures plugin stdout and stderr in the node's log and in a buffer for the API
//! (docs/develop/plugins.md#output).

use std::{
    collections::VecDeque,
    io::{BufRead, BufReader, Read},
    sync::{Mutex, PoisonError},
    time::{Instant, SystemTime, UNIX_EPOCH},
};

/// Lines retained per plugin.
const LINES_MAX: usize = 1_000;
/// Maximum bytes per line; longer lines are split.
const LINE_SIZE_MAX: u64 = 4 << 10;
/// Lines logged per second and stream.
const RATE_MAX: u32 = 100;

/// A line, as `GET /pluginlogs/NO` shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Line {
    /// Counts up from 1.
    pub sequence: u64,
    /// `stdout`, `stderr`, or `server` for the node's messages about the plugin.
    pub stream: &'static str,
    pub unix_ms: i64,
    pub text: String,
}

/// The last lines of a plugin.
#[derive(Debug, Default)]
pub(super) struct Output(Mutex<Lines>);

#[derive(Debug, Default)]
struct Lines {
    last: VecDeque<Line>,
    count: u64,
}

impl Output {
    /// Adds a line.
    pub(super) fn push(&self, stream: &'static str, text: String) {
        let unix_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let unix_ms = i64::try_from(unix_ms).unwrap_or(i64::MAX);
        let mut lines = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        lines.count += 1;
        let sequence = lines.count;
        if lines.last.len() >= LINES_MAX {
            lines.last.pop_front();
        }
        lines.last.push_back(Line { sequence, stream, unix_ms, text });
    }

    /// The last `count` lines, oldest first.
    pub(super) fn last(&self, count: usize) -> Vec<Line> {
        let lines = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        lines.last.iter().skip(lines.last.len().saturating_sub(count)).cloned().collect()
    }

    /// The total number of lines so far.
    pub(super) fn count(&self) -> u64 {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).count
    }

    /// The last stderr line with a sequence number above `after`.
    pub(super) fn last_error(&self, after: u64) -> Option<String> {
        let lines = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut newest = lines.last.iter().rev().take_while(|line| line.sequence > after);
        newest
            .find(|line| line.stream == "stderr" && !line.text.is_empty())
            .map(|it| it.text.clone())
    }

    /// Reads a stream until EOF. `plugin` supplies the name for the log.
    pub(super) fn capture(
        &self,
        stream: &'static str,
        from: impl Read,
        plugin: impl Fn() -> String,
    ) {
        let mut from = BufReader::new(from);
        let (mut second, mut line_count) = (Instant::now(), 0_u32);
        loop {
            let mut line = Vec::new();
            match from.by_ref().take(LINE_SIZE_MAX).read_until(b'\n', &mut line) {
                Ok(0) | Err(_) => return,
                Ok(_) => {}
            }
            let text = String::from_utf8_lossy(&line).trim_end().to_owned();
            if second.elapsed().as_secs() > 0 {
                if line_count > RATE_MAX {
                    let more = line_count - RATE_MAX;
                    tracing::warn!(
                        plugin = plugin(),
                        count = more,
                        "plugin output rate limited; lines not logged"
                    );
                }
                (second, line_count) = (Instant::now(), 0);
            }
            line_count = line_count.saturating_add(1);
            if line_count <= RATE_MAX {
                tracing::info!(plugin = plugin(), line = %text, "plugin output");
            }
            self.push(stream, text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retains_recent_lines_of_arbitrary_output() {
        let output = Output::default();
        let mut text = "a\n".repeat(LINES_MAX).into_bytes();
        text.extend_from_slice(b"\xff\r\n");
        text.extend(vec![b'x'; 5_000]);
        output.capture("stdout", text.as_slice(), String::new);
        let lines = output.last(3);
        let texts: Vec<usize> = lines.iter().map(|line| line.text.len()).collect();
        assert_eq!(texts, ["\u{fffd}".len(), 4_096, 904]);
        assert_eq!(lines.last().map(|line| line.sequence), Some(1_003));
        assert_eq!((output.last(9_999).len(), output.last(0).len()), (LINES_MAX, 0));
    }
}
