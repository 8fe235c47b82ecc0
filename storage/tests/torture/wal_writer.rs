//! A thread that writes the WAL, as a shard does.

use std::{iter, os::unix::fs::FileExt as _, sync::Arc, thread};

use bytes::Bytes;
use jindou_storage::{DiskLog, Done, LogStorage as _, Outcome, wait};

/// A group, its entries and the response handle.
pub(crate) type Append = (u16, Vec<(u64, Bytes)>, Done);

/// Starts the thread if the log has an unclaimed WAL. With `shared`, the first append of every third
/// write bypasses it, as when shards start and stop sharing commits.
pub(crate) fn start(log: &DiskLog, shared: Option<Arc<DiskLog>>) -> Option<flume::Sender<Append>> {
    let (mut wal, file) = log.take_wal()?;
    let (sender, inbox) = flume::unbounded::<Append>();
    thread::spawn(move || {
        for (number, first) in inbox.iter().enumerate() {
            if let Some(log) = shared.as_ref().filter(|_| number % 4 == 3) {
                let (group, entries, done) = first;
                done.respond(wait(|done| log.append(group, entries, done).unwrap()));
                continue;
            }
            let appends = iter::once(first).chain(inbox.drain());
            let waiting: Vec<_> =
                appends.map(|(group, entries, done)| (wal.append(group, entries), done)).collect();
            let mut durable = 0;
            while !wal.is_empty() {
                let Some(write) = wal.next_write().unwrap() else {
                    thread::yield_now();
                    continue;
                };
                let written = file.write_at(&write.buffer[write.range.clone()], write.offset);
                durable = wal.complete_write(write, written).unwrap();
            }
            for (number, done) in waiting {
                assert!(number <= durable);
                done.respond(Ok(Outcome::Done));
            }
        }
    });
    Some(sender)
}
