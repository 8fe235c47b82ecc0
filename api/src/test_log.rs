//! Captures the log of each test thread. The subscriber is global, because `tracing` caches across
//! threads whether a call site is enabled.

use std::{cell::RefCell, io, sync::Once};

thread_local! {
    static LOG: RefCell<String> = const { RefCell::new(String::new()) };
}

struct Writer;

impl io::Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        LOG.with_borrow_mut(|log| log.push_str(&String::from_utf8_lossy(bytes)));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Starts capturing, and discards this thread's earlier lines.
pub(crate) fn start() {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| {
        let format = tracing_subscriber::fmt().without_time().with_target(false).with_ansi(false);
        format.with_writer(|| Writer).init();
    });
    LOG.with_borrow_mut(String::clear);
}

/// This thread's lines at `level`, such as `WARN`.
pub(crate) fn lines(level: &str) -> Vec<String> {
    let message = |line: &str| Some(line.trim().strip_prefix(level)?.trim().to_owned());
    LOG.with_borrow(|log| log.lines().filter_map(message).collect())
}
