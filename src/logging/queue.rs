//! A non-blocking queue from loggers to the writer thread, limited in lines and bytes. When it is
//! full, lines are dropped and counted.

use std::{
    io,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::Instant,
};

use serde_json::Value;

use super::{
    DROPPED,
    json::{now, rfc3339},
    rotation::Destination,
};
use crate::time_zone;

/// Maximum queued lines.
const LINES_MAX: usize = 8192;
/// Maximum queued bytes.
const SIZE_MAX: usize = 8 << 20;
/// Bytes per write.
const WRITE_SIZE: usize = 64 << 10;

/// The last write error, until a queue has reported it.
static LAST_ERROR: Mutex<Option<String>> = Mutex::new(None);

/// The output of a queue.
pub(super) trait Sink: Send + 'static {
    /// Writes complete lines. Failed writes are not retried.
    fn write(&mut self, destination: Destination, lines: &[u8]) -> io::Result<()>;
}

/// A queue and its thread. Cheap to clone.
#[derive(Clone)]
pub(super) struct Queue {
    sender: flume::Sender<Item>,
    size: Arc<AtomicUsize>,
}

enum Item {
    /// A line with all its destinations, so that the order is the same in every file.
    Line(&'static [Destination], Vec<u8>),
    /// Acknowledged once all earlier lines are written.
    Flush(flume::Sender<()>),
}

impl Queue {
    /// Spawns the thread that writes to `sink` until the process exits.
    pub(super) fn start(name: &str, sink: impl Sink) -> io::Result<Self> {
        let (sender, items) = flume::bounded(LINES_MAX);
        let size = Arc::new(AtomicUsize::new(0));
        let writer = Writer { sink, size: size.clone(), lines: Vec::new(), count: 0, reported: 0 };
        thread::Builder::new().name(name.into()).spawn(move || writer.run(&items))?;
        Ok(Self { sender, size })
    }

    /// Adds a line with its newline, or drops it.
    pub(super) fn push(&self, destinations: &'static [Destination], line: Vec<u8>) {
        let size = line.len();
        let before = self.size.fetch_add(size, Ordering::Relaxed);
        if before + size > SIZE_MAX || self.sender.try_send(Item::Line(destinations, line)).is_err()
        {
            self.size.fetch_sub(size, Ordering::Relaxed);
            DROPPED.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Waits until queued lines are written or the deadline passes.
    pub(super) fn flush(&self, deadline: Instant) {
        let (done, waits) = flume::bounded(1);
        if self.sender.send_deadline(Item::Flush(done), deadline).is_ok() {
            // On timeout, the process exits without the remaining lines.
            let _ = waits.recv_deadline(deadline);
        }
    }
}

struct Writer<S> {
    sink: S,
    size: Arc<AtomicUsize>,
    /// Buffered lines for one destination.
    lines: Vec<u8>,
    /// The number of buffered lines.
    count: u64,
    /// The number of dropped lines already reported.
    reported: u64,
}

impl<S: Sink> Writer<S> {
    fn run(mut self, items: &flume::Receiver<Item>) {
        let mut last = Destination::Info;
        while let Ok(item) = items.recv() {
            for item in std::iter::once(item).chain(items.try_iter()) {
                match item {
                    Item::Line(destinations, line) => {
                        self.size.fetch_sub(line.len(), Ordering::Relaxed);
                        for &destination in destinations {
                            if destination != last || self.lines.len() + line.len() > WRITE_SIZE {
                                self.write(last);
                            }
                            last = destination;
                            self.lines.extend_from_slice(&line);
                            self.count += 1;
                        }
                    }
                    Item::Flush(done) => {
                        self.write(last);
                        // The caller may have timed out.
                        let _ = done.send(());
                    }
                }
            }
            self.write(last);
            self.report_dropped();
        }
    }

    fn write(&mut self, destination: Destination) {
        if !self.lines.is_empty()
            && let Err(error) = self.sink.write(destination, &self.lines)
        {
            DROPPED.fetch_add(self.count, Ordering::Relaxed);
            *LAST_ERROR.lock().unwrap_or_else(PoisonError::into_inner) = Some(error.to_string());
        }
        self.lines.clear();
        self.lines.shrink_to(WRITE_SIZE);
        self.count = 0;
    }

    fn report_dropped(&mut self) {
        let dropped = super::dropped();
        if dropped > self.reported {
            let mut last_error = LAST_ERROR.lock().unwrap_or_else(PoisonError::into_inner);
            let reason = last_error.as_deref().unwrap_or("writing is too slow");
            let count = dropped - self.reported;
            let line = format!(
                "{{\"level\":\"warn\",\"time\":\"{}\",\"msg\":\"【log】log lines were dropped\",\"count\":{count},\"reason\":{}}}\n",
                rfc3339(&time_zone::local(now())),
                Value::from(reason)
            );
            if self.sink.write(Destination::Warn, line.as_bytes()).is_ok() {
                self.reported = dropped;
                *last_error = None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use std::time::Duration;

    use super::*;

    /// A sink that blocks until released and reports its writes.
    struct BlockingSink {
        waits: flume::Sender<()>,
        go: flume::Receiver<()>,
        written: flume::Sender<(Destination, String)>,
    }

    impl Sink for BlockingSink {
        fn write(&mut self, destination: Destination, lines: &[u8]) -> io::Result<()> {
            self.waits.send(()).map_err(io::Error::other)?;
            self.go.recv().map_err(io::Error::other)?;
            let text = String::from_utf8(lines.to_vec()).unwrap();
            self.written.send((destination, text)).map_err(io::Error::other)
        }
    }

    #[test]
    fn full_queue_drops_and_reports_lines() {
        let (release, go) = flume::unbounded();
        let (written, output) = flume::unbounded();
        let (waits, waiting) = flume::unbounded();
        let queue = Queue::start("test", BlockingSink { waits, go, written }).unwrap();
        let before = super::super::dropped();
        queue.push(&[Destination::Info], b"first\n".to_vec());
        // While the writer is blocked, the queue must stay within its limit.
        waiting.recv().unwrap();
        for _ in 0..4 * LINES_MAX {
            queue.push(&[Destination::Info], b"x\n".to_vec());
        }
        assert!(super::super::dropped() - before >= LINES_MAX as u64);
        drop((0..100_000).map(|_| release.send(())).collect::<Vec<_>>());
        queue.flush(Instant::now() + Duration::from_secs(20));
        let texts: Vec<_> = output.try_iter().collect();
        assert!(texts.first().unwrap().1.starts_with("first\n"));
        let lines: usize = texts.iter().map(|(_, text)| text.lines().count()).sum();
        assert!((LINES_MAX..=2 * LINES_MAX + 2).contains(&lines), "{lines}");
        let is_drop_warning = |(destination, text): &(Destination, String)| {
            *destination == Destination::Warn && text.contains("lines were dropped")
        };
        assert!(
            texts.iter().any(is_drop_warning)
                || is_drop_warning(&output.recv_timeout(Duration::from_secs(20)).unwrap()),
        );
    }

    #[test]
    fn enforces_byte_limit_and_flushes() {
        let (release, go) = flume::unbounded();
        let (written, output) = flume::unbounded();
        let (waits, _waiting) = flume::unbounded();
        let queue = Queue::start("test", BlockingSink { waits, go, written }).unwrap();
        queue.push(&[Destination::Error], vec![b'e'; SIZE_MAX + 1]);
        queue.push(&[Destination::Warn, Destination::Error], b"line\n".to_vec());
        queue.push(&[Destination::Error], b"line\n".to_vec());
        drop((0..100).map(|_| release.send(())).collect::<Vec<_>>());
        queue.flush(Instant::now() + Duration::from_secs(20));
        let all: Vec<_> = output.try_iter().filter(|(_, text)| !text.contains("dropped")).collect();
        assert_eq!(all.first().unwrap(), &(Destination::Warn, "line\n".to_owned()));
        let errors: String = all
            .iter()
            .filter(|(destination, _)| *destination == Destination::Error)
            .map(|(_, t)| t.as_str())
            .collect();
        assert_eq!(errors, "line\nline\n");
    }
}
