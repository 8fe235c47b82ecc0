//! A thread that writes the WAL, as a shard does.

use std::{iter, os::unix::fs::FileExt as _, thread};

use bytes::Bytes;
use jindou_storage::{DiskLog, Done, Outcome};

/// A group, its entries and the response handle.
pub(crate) type Append = (u16, Vec<(u64, Bytes)>, Done);

/// Starts the thread if the log has an unclaimed WAL.
pub(crate) fn start(log: &DiskLog) -> Option<flume::Sender<Append>> {
    let (mut wal, file) = log.take_wal()?;
    let (sender, inbox) = flume::unbounded::<Append>();
    thread::spawn(move || {
        while let Ok(first) = inbox.recv() {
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
