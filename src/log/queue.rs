//! A non-blocking queue from loggers to the writer thread, limited in lines and bytes. When it is
//! full, lines are dropped and counted.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Instant;

use serde_json::Value;

use super::DROPPED;
use super::files::Place;
use super::json::{now, rfc3339};
use crate::zone;

/// Maximum queued lines.
const LINES_MAX: usize = 8192;
/// Maximum queued bytes.
const SIZE_MAX: usize = 8 << 20;
/// Bytes per write.
const WRITE_SIZE: usize = 64 << 10;

/// The last write error, until a queue has reported it.
static FAULT: Mutex<Option<String>> = Mutex::new(None);

/// The output of a queue.
pub(super) trait Sink: Send + 'static {
    /// Writes complete lines. Failed writes are not retried.
    fn write(&mut self, place: Place, lines: &[u8]) -> io::Result<()>;
}

/// A queue and its thread. Cheap to clone.
#[derive(Clone)]
pub(super) struct Queue {
    sender: flume::Sender<Item>,
    size: Arc<AtomicUsize>,
}

enum Item {
    /// A line with all its destinations, so that the order is the same in every file.
    Line(&'static [Place], Vec<u8>),
    /// Acknowledged once all earlier lines are written.
    Flush(flume::Sender<()>),
}

impl Queue {
    /// Spawns the thread that writes to `sink` until the process exits.
    pub(super) fn start(name: &str, sink: impl Sink) -> io::Result<Self> {
        let (sender, items) = flume::bounded(LINES_MAX);
        let size = Arc::new(AtomicUsize::new(0));
        let writer = Writer { sink, size: size.clone(), lines: Vec::new(), count: 0, told: 0 };
        thread::Builder::new().name(name.into()).spawn(move || writer.run(&items))?;
        Ok(Self { sender, size })
    }

    /// Adds a line with its newline, or drops it.
    pub(super) fn push(&self, places: &'static [Place], line: Vec<u8>) {
        let size = line.len();
        let before = self.size.fetch_add(size, Ordering::Relaxed);
        if before + size > SIZE_MAX || self.sender.try_send(Item::Line(places, line)).is_err() {
            self.size.fetch_sub(size, Ordering::Relaxed);
            DROPPED.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Waits until queued lines are written or the deadline passes.
    pub(super) fn flush(&self, end: Instant) {
        let (done, waits) = flume::bounded(1);
        if self.sender.send_deadline(Item::Flush(done), end).is_ok() {
            // On timeout, the process exits without the remaining lines.
            let _ = waits.recv_deadline(end);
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
    told: u64,
}

impl<S: Sink> Writer<S> {
    fn run(mut self, items: &flume::Receiver<Item>) {
        let mut last = Place::Info;
        while let Ok(item) = items.recv() {
            for item in std::iter::once(item).chain(items.try_iter()) {
                match item {
                    Item::Line(places, line) => {
                        self.size.fetch_sub(line.len(), Ordering::Relaxed);
                        for &place in places {
                            if place != last || self.lines.len() + line.len() > WRITE_SIZE {
                                self.write(last);
                            }
                            last = place;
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
            self.tell_dropped();
        }
    }

    fn write(&mut self, place: Place) {
        if !self.lines.is_empty()
            && let Err(error) = self.sink.write(place, &self.lines)
        {
            DROPPED.fetch_add(self.count, Ordering::Relaxed);
            *FAULT.lock().unwrap_or_else(PoisonError::into_inner) = Some(error.to_string());
        }
        self.lines.clear();
        self.lines.shrink_to(WRITE_SIZE);
        self.count = 0;
    }

    fn tell_dropped(&mut self) {
        let dropped = super::dropped();
        if dropped > self.told {
            let mut fault = FAULT.lock().unwrap_or_else(PoisonError::into_inner);
            let why = fault.as_deref().unwrap_or("writing is too slow");
            let count = dropped - self.told;
            let line = format!("{{\"level\":\"warn\",\"time\":\"{}\",\"msg\":\"【log】log lines were dropped\",\"count\":{count},\"reason\":{}}}\n", rfc3339(&zone::local(now())), Value::from(why));
            if self.sink.write(Place::Warn, line.as_bytes()).is_ok() {
                self.told = dropped;
                *fault = None;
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
    struct Held {
        waits: flume::Sender<()>,
        go: flume::Receiver<()>,
        written: flume::Sender<(Place, String)>,
    }

    impl Sink for Held {
        fn write(&mut self, place: Place, lines: &[u8]) -> io::Result<()> {
            self.waits.send(()).map_err(io::Error::other)?;
            self.go.recv().map_err(io::Error::other)?;
            let text = String::from_utf8(lines.to_vec()).unwrap();
            self.written.send((place, text)).map_err(io::Error::other)
        }
    }

    #[test]
    fn a_full_queue_drops_lines_counts_them_and_says_so() {
        let (let_go, go) = flume::unbounded();
        let (written, told) = flume::unbounded();
        let (waits, waiting) = flume::unbounded();
        let queue = Queue::start("test", Held { waits, go, written }).unwrap();
        let before = super::super::dropped();
        queue.push(&[Place::Info], b"first\n".to_vec());
        // While the writer is blocked, the queue must stay within its limit.
        waiting.recv().unwrap();
        for _ in 0..4 * LINES_MAX {
            queue.push(&[Place::Info], b"x\n".to_vec());
        }
        assert!(super::super::dropped() - before >= LINES_MAX as u64);
        drop((0..100_000).map(|_| let_go.send(())).collect::<Vec<_>>());
        queue.flush(Instant::now() + Duration::from_secs(20));
        let texts: Vec<_> = told.try_iter().collect();
        assert!(texts.first().unwrap().1.starts_with("first\n"));
        let lines: usize = texts.iter().map(|(_, text)| text.lines().count()).sum();
        assert!((LINES_MAX..=2 * LINES_MAX + 2).contains(&lines), "{lines}");
        let tells = |(place, text): &(Place, String)| {
            *place == Place::Warn && text.contains("lines were dropped")
        };
        assert!(
            texts.iter().any(tells) || tells(&told.recv_timeout(Duration::from_secs(20)).unwrap()),
        );
    }

    #[test]
    fn bytes_are_bounded_too_and_what_is_flushed_is_written() {
        let (let_go, go) = flume::unbounded();
        let (written, told) = flume::unbounded();
        let (waits, _waiting) = flume::unbounded();
        let queue = Queue::start("test", Held { waits, go, written }).unwrap();
        queue.push(&[Place::Error], vec![b'e'; SIZE_MAX + 1]);
        queue.push(&[Place::Warn, Place::Error], b"line\n".to_vec());
        queue.push(&[Place::Error], b"line\n".to_vec());
        drop((0..100).map(|_| let_go.send(())).collect::<Vec<_>>());
        queue.flush(Instant::now() + Duration::from_secs(20));
        let all: Vec<_> = told.try_iter().filter(|(_, text)| !text.contains("dropped")).collect();
        assert_eq!(all.first().unwrap(), &(Place::Warn, "line\n".to_owned()));
        let errors: String = all
            .iter()
            .filter(|(place, _)| *place == Place::Error)
            .map(|(_, t)| t.as_str())
            .collect();
        assert_eq!(errors, "line\nline\n");
    }
}
