//! Writes the shard's write-ahead log through its own `io_uring`, one write at a time.

use std::{
    cell::{Cell, RefCell},
    collections::VecDeque,
    io, mem,
    rc::Rc,
    time::Duration,
};

use bytes::Bytes;
use jindou_storage::{Outcome, StorageError, Wal, WalWrite, stall::InFlight};
use monoio::{buf::IoBufMut as _, fs::File};
use openraft::AsyncRuntime as _;

use crate::{Runtime, lanes::Waiting, runtime::spawn, types::GroupId};

/// Polling interval while the log is full; the log thread does not signal free space.
const ROOM_PAUSE: Duration = Duration::from_millis(1);

/// The writer of a shard's write-ahead log.
pub(crate) struct WalWriter {
    wal: RefCell<Wal>,
    file: File,
    /// Waiters by append number.
    waiting: RefCell<VecDeque<(u64, Waiting)>>,
    last: Cell<u64>,
    is_writing: Cell<bool>,
}

impl WalWriter {
    /// Must be called on a shard thread that uses `io_uring`.
    pub(crate) fn new((wal, file): (Wal, std::fs::File)) -> io::Result<Rc<Self>> {
        Ok(Rc::new(Self {
            wal: RefCell::new(wal),
            file: File::from_std(file)?,
            waiting: RefCell::default(),
            last: Cell::new(0),
            is_writing: Cell::new(false),
        }))
    }

    /// Appends to a group's log and completes the waiter once durable. Returns immediately unless
    /// the buffer is full.
    pub(crate) async fn append(
        self: &Rc<Self>,
        group: GroupId,
        entries: Vec<(u64, Bytes)>,
        waiting: Waiting,
    ) {
        while self.wal.borrow().is_full() {
            Runtime::sleep(ROOM_PAUSE).await;
        }
        self.last.set(self.wal.borrow_mut().append(group.0, entries));
        self.waiting.borrow_mut().push_back((self.last.get(), waiting));
        if !self.is_writing.replace(true) {
            // Deferred, so that all appends of this turn share one write.
            spawn(self.clone().write_all());
        }
    }

    /// Completes the waiter once all earlier appends are durable.
    pub(crate) fn on_written(&self, waiting: Waiting) {
        if self.is_writing.get() {
            self.waiting.borrow_mut().push_back((self.last.get(), waiting));
        } else {
            waiting.answer(Ok(Outcome::Done));
        }
    }

    /// Writes until no waiter remains.
    async fn write_all(self: Rc<Self>) {
        while !self.waiting.borrow().is_empty() {
            let next = self.wal.borrow_mut().next_write();
            match next {
                Ok(Some(write)) => {
                    let _in_flight = InFlight::begin();
                    let written = self.write(write).await;
                    self.answer(&written);
                }
                Ok(None) => Runtime::sleep(ROOM_PAUSE).await,
                Err(failure) => self.answer(&Err(failure)),
            }
        }
        self.is_writing.set(false);
    }

    async fn write(&self, mut write: WalWrite) -> Result<u64, StorageError> {
        loop {
            let part = mem::take(&mut write.buffer).slice_mut(write.range.clone());
            let (result, part) = self.file.write_at(part, write.place).await;
            write.buffer = part.into_inner();
            if !write.should_retry(&result) {
                return self.wal.borrow_mut().written(write, result);
            }
        }
    }

    /// Completes the waiters whose appends are durable, or all of them after a failure.
    fn answer(&self, written: &Result<u64, StorageError>) {
        let durable = written.as_ref().copied().unwrap_or(u64::MAX);
        let next = || self.waiting.borrow_mut().pop_front_if(|(number, _)| *number <= durable);
        while let Some((_, waiting)) = next() {
            waiting.answer(written.clone().map(|_| Outcome::Done));
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use std::{fs::OpenOptions, sync::Arc};

    use futures::{FutureExt as _, channel::oneshot};
    use jindou_core::id::SlotId;
    use jindou_storage::{LogLane, LogOptions, LogStorage as _, OnFatal};

    use super::*;

    type Answer = oneshot::Receiver<Result<Outcome, StorageError>>;

    async fn append(writer: &Rc<WalWriter>, index: u64) -> Answer {
        let (sender, answer) = oneshot::channel();
        let entries = vec![(index, Bytes::from_static(b"entry"))];
        writer.append(GroupId::of(SlotId(1)), entries, Waiting::Task(sender)).await;
        answer
    }

    fn open(dir: &tempfile::TempDir, on_fatal: OnFatal) -> LogLane {
        let options = LogOptions { wal_count: 1, ..LogOptions::new(dir.path().join("log")) };
        LogLane::open(&options, on_fatal).unwrap()
    }

    #[test]
    fn who_asks_for_what_was_appended_before_is_answered_after_it() {
        let dir = tempfile::tempdir().unwrap();
        let log = open(&dir, Arc::new(|error| panic!("{error}")));
        Runtime::new(1).block_on(async {
            let writer = WalWriter::new(log.take_wal().unwrap()).unwrap();
            let mut answers = Vec::new();
            for index in 1..=20 {
                answers.push(append(&writer, index).await);
                let (sender, settled) = oneshot::channel();
                writer.on_written(Waiting::Task(sender));
                if index % 3 == 0 {
                    settled.await.unwrap().unwrap();
                    for answer in answers.drain(..) {
                        assert!(matches!(answer.now_or_never(), Some(Ok(Ok(Outcome::Done)))));
                    }
                }
            }
        });
    }

    #[test]
    fn the_appends_of_one_turn_share_a_write() {
        let dir = tempfile::tempdir().unwrap();
        let log = open(&dir, Arc::new(|error| panic!("{error}")));
        Runtime::new(1).block_on(async {
            let writer = WalWriter::new(log.take_wal().unwrap()).unwrap();
            let before = log.written();
            let answers =
                [append(&writer, 1).await, append(&writer, 2).await, append(&writer, 3).await];
            for answer in answers {
                assert!(matches!(answer.await.unwrap(), Ok(Outcome::Done)));
            }
            assert_eq!(log.written() - before, 1);
        });
    }

    #[test]
    fn after_a_failed_write_nothing_is_durable_any_more() {
        let dir = tempfile::tempdir().unwrap();
        let (told, failures) = std::sync::mpsc::channel();
        let log = open(&dir, Arc::new(move |error| told.send(error.to_string()).unwrap()));
        Runtime::new(1).block_on(async {
            let (wal, _) = log.take_wal().unwrap();
            let full = OpenOptions::new().write(true).open("/dev/full").unwrap();
            let writer = WalWriter::new((wal, full)).unwrap();
            let answers = [append(&writer, 1).await, append(&writer, 2).await];
            for answer in answers.into_iter().chain([append(&writer, 3).await]) {
                assert!(matches!(answer.await.unwrap(), Err(StorageError::Poisoned { .. })));
            }
        });
        let failures: Vec<_> = failures.try_iter().collect();
        assert!(matches!(&*failures, [failure] if failure.contains("No space left")));
    }
}
