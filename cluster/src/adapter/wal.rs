//! Writes the shard's write-ahead log through its own `io_uring`, one write at a time.

use std::{
    cell::{Cell, Ref, RefCell},
    collections::VecDeque,
    io, mem,
    rc::Rc,
    time::Duration,
};

use bytes::Bytes;
use futures::channel::oneshot;
use jindou_storage::{Outcome, Sharing, StorageError, Wal, WalWrite, disk::stall::InFlight};
use monoio::{buf::IoBufMut as _, fs::File};
use openraft::{alias::WatchSenderOf, type_config::TypeConfigExt as _};
use openraft_rt::{AsyncRuntime as _, WatchReceiver as _, WatchSender as _};

use crate::{
    Runtime,
    adapter::{runtime::spawn, storage_client::Waiter},
    types::{GroupId, TypeConfig},
};

/// Polling interval while the log is full; the log thread does not signal free space.
const FULL_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The pause between the writes that overwrite old records.
const WIPE_STEP_INTERVAL: Duration = Duration::from_millis(5);

/// The writer of a shard's write-ahead log.
pub(crate) struct WalWriter {
    wal: RefCell<Wal>,
    file: File,
    /// Waiters by append number.
    waiting: RefCell<VecDeque<(u64, Waiter)>>,
    last: Cell<u64>,
    /// Wakes the writing task, which ends when this is dropped.
    start: WatchSenderOf<TypeConfig, ()>,
    is_writing: Cell<bool>,
    is_wiping: Cell<bool>,
}

impl WalWriter {
    /// Must be called on a shard thread that uses `io_uring`.
    pub(crate) fn new(wal: Wal, file: std::fs::File) -> io::Result<Rc<Self>> {
        let (start, mut started) = TypeConfig::watch_channel(());
        let writer = Rc::new(Self {
            wal: RefCell::new(wal),
            file: File::from_std(file)?,
            waiting: RefCell::default(),
            last: Cell::new(0),
            start,
            is_writing: Cell::new(false),
            is_wiping: Cell::new(false),
        });
        let weak = Rc::downgrade(&writer);
        spawn(async move {
            while started.changed().await.is_ok()
                && let Some(writer) = weak.upgrade()
            {
                writer.write_all().await;
            }
        });
        Ok(writer)
    }

    /// Appends to a group's log and completes the waiter once durable. Returns immediately unless
    /// the buffer is full.
    pub(crate) async fn append(&self, group: GroupId, entries: Vec<(u64, Bytes)>, waiter: Waiter) {
        while self.wal.borrow().is_full() {
            Runtime::sleep(FULL_POLL_INTERVAL).await;
        }
        self.last.set(self.wal.borrow_mut().append(group.0, entries));
        self.waiting.borrow_mut().push_back((self.last.get(), waiter));
        self.start_writing();
    }

    pub(crate) fn sharing(&self) -> Ref<'_, Sharing> {
        Ref::map(self.wal.borrow(), Wal::sharing)
    }

    /// Starts overwriting the old records if a purge has requested it.
    pub(crate) fn poll_wipe(self: &Rc<Self>) {
        if self.wal.borrow().needs_wipe() && !self.is_wiping.replace(true) {
            let writer = self.clone();
            spawn(async move {
                while writer.wal.borrow().needs_wipe() {
                    writer.wal.borrow_mut().allow_wipe_step();
                    writer.start_writing();
                    // On a slow disk, the next step would otherwise overtake the pending appends.
                    let (sender, written) = oneshot::channel();
                    writer.on_written(Waiter::Task(sender));
                    let _ = written.await;
                    Runtime::sleep(WIPE_STEP_INTERVAL).await;
                }
                writer.is_wiping.set(false);
            });
        }
    }

    fn start_writing(&self) {
        if !self.is_writing.replace(true) {
            // Deferred, so that all appends of this turn share one write.
            self.start.send_if_modified(|()| true);
        }
    }

    /// Completes the waiter once all earlier appends are durable.
    pub(crate) fn on_written(&self, waiter: Waiter) {
        if self.is_writing.get() {
            self.waiting.borrow_mut().push_back((self.last.get(), waiter));
        } else {
            waiter.complete(Ok(Outcome::Done));
        }
    }

    /// Writes until no waiter remains.
    async fn write_all(&self) {
        while !self.waiting.borrow().is_empty() || self.wal.borrow().has_wipe_step() {
            let next = self.wal.borrow_mut().next_write();
            match next {
                Ok(Some(write)) => {
                    let _in_flight = InFlight::begin();
                    let written = self.write(write).await;
                    self.complete_waiters(&written);
                }
                // A step of a wipe was not ready, and all appends are durable.
                Ok(None) if self.wal.borrow().is_empty() => {
                    self.complete_waiters(&Ok(self.last.get()));
                }
                Ok(None) => Runtime::sleep(FULL_POLL_INTERVAL).await,
                Err(failure) => self.complete_waiters(&Err(failure)),
            }
        }
        self.is_writing.set(false);
    }

    async fn write(&self, mut write: WalWrite) -> Result<u64, StorageError> {
        loop {
            let part = mem::take(&mut write.buffer).slice_mut(write.range.clone());
            let (result, part) = self.file.write_at(part, write.offset).await;
            write.buffer = part.into_inner();
            if !write.should_retry(&result) {
                return self.wal.borrow_mut().complete_write(write, result);
            }
        }
    }

    /// Completes the waiters whose appends are durable, or all of them after a failure.
    fn complete_waiters(&self, written: &Result<u64, StorageError>) {
        let durable = written.as_ref().copied().unwrap_or(u64::MAX);
        let next = || self.waiting.borrow_mut().pop_front_if(|(number, _)| *number <= durable);
        while let Some((_, waiter)) = next() {
            waiter.complete(written.clone().map(|_| Outcome::Done));
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use std::{fs::OpenOptions, pin::pin, sync::Arc, time::Instant};

    use futures::FutureExt as _;
    use jindou_core::model::id::{RaftGroupId, ShardId};
    use jindou_storage::{
        Completion, DiskLog, LogOptions, LogStorage as _, MemoryState, OnFatal, completions,
    };

    use super::*;
    use crate::adapter::storage_client::StorageClient;

    type PendingAppend = oneshot::Receiver<Result<Outcome, StorageError>>;

    async fn append(writer: &Rc<WalWriter>, index: u64) -> PendingAppend {
        let (sender, response) = oneshot::channel();
        let entries = vec![(index, Bytes::from_static(b"entry"))];
        writer.append(GroupId::of(RaftGroupId(1)), entries, Waiter::Task(sender)).await;
        response
    }

    fn open(dir: &tempfile::TempDir, on_fatal: OnFatal) -> DiskLog {
        let options = LogOptions { wal_count: 1, ..LogOptions::new(dir.path().join("log")) };
        DiskLog::open(&options, on_fatal).unwrap()
    }

    #[test]
    fn flush_completes_after_earlier_appends() {
        let dir = tempfile::tempdir().unwrap();
        let log = open(&dir, Arc::new(|error| panic!("{error}")));
        Runtime::new(1).block_on(async {
            let (wal, file) = log.take_wal().unwrap();
            let writer = WalWriter::new(wal, file).unwrap();
            let mut responses = Vec::new();
            for index in 1..=20 {
                responses.push(append(&writer, index).await);
                let (sender, settled) = oneshot::channel();
                writer.on_written(Waiter::Task(sender));
                if index % 3 == 0 {
                    settled.await.unwrap().unwrap();
                    for response in responses.drain(..) {
                        assert!(matches!(response.now_or_never(), Some(Ok(Ok(Outcome::Done)))));
                    }
                }
            }
        });
    }

    #[test]
    fn appends_of_one_turn_share_a_write() {
        let dir = tempfile::tempdir().unwrap();
        let log = open(&dir, Arc::new(|error| panic!("{error}")));
        Runtime::new(1).block_on(async {
            let (wal, file) = log.take_wal().unwrap();
            let writer = WalWriter::new(wal, file).unwrap();
            let before = log.write_count();
            let responses =
                [append(&writer, 1).await, append(&writer, 2).await, append(&writer, 3).await];
            for response in responses {
                assert!(matches!(response.await.unwrap(), Ok(Outcome::Done)));
            }
            assert_eq!(log.write_count() - before, 1);
        });
    }

    #[test]
    fn failed_write_poisons_the_log() {
        let dir = tempfile::tempdir().unwrap();
        let (failure_sender, failures) = std::sync::mpsc::channel();
        let log =
            open(&dir, Arc::new(move |error| failure_sender.send(error.to_string()).unwrap()));
        Runtime::new(1).block_on(async {
            let (wal, _) = log.take_wal().unwrap();
            let full = OpenOptions::new().write(true).open("/dev/full").unwrap();
            let writer = WalWriter::new(wal, full).unwrap();
            let responses = [append(&writer, 1).await, append(&writer, 2).await];
            for response in responses.into_iter().chain([append(&writer, 3).await]) {
                assert!(matches!(response.await.unwrap(), Err(StorageError::Poisoned { .. })));
            }
        });
        let failures: Vec<_> = failures.try_iter().collect();
        assert!(matches!(&*failures, [failure] if failure.contains("No space left")));
    }

    /// Otherwise a crash could leave a gap in the group's log.
    #[test]
    fn no_append_overtakes_another_across_a_switch() {
        let dir = tempfile::tempdir().unwrap();
        let options = LogOptions { wal_count: 5, ..LogOptions::new(dir.path().join("log")) };
        let log = Arc::new(DiskLog::open(&options, Arc::new(|error| panic!("{error}"))).unwrap());
        Runtime::new(1).block_on(async {
            let (wal, file) = log.take_wal().unwrap();
            let writer = WalWriter::new(wal, file).unwrap();
            let (sender, queue) = completions(ShardId(0), Arc::new(|| {}));
            let state = Arc::new(MemoryState::new());
            let client = StorageClient::new(1, log.clone(), state, sender, Some(writer.clone()));
            #[expect(clippy::async_yields_async, reason = "an append is queued, and later durable")]
            let append = async |group, index| {
                let (sender, response) = oneshot::channel();
                let entries = vec![(index, Bytes::from_static(b"entry"))];
                client.append(GroupId(group), entries, None, Waiter::Task(sender)).await;
                response
            };
            let is_durable =
                |append: PendingAppend| matches!(append.now_or_never(), Some(Ok(Ok(_))));

            let own = append(1, 1).await;
            // The sharing expires with its first timed append.
            writer.sharing().on_queueing(Duration::ZERO, Instant::now());
            let shared = [append(1, 2).await, append(1, 3).await];
            assert!(is_durable(own));

            let mut later = pin!(append(1, 4));
            for (response, is_last) in shared.into_iter().zip([false, true]) {
                let Completion::Response { token, result } = queue.recv().unwrap() else {
                    panic!()
                };
                client.on_completion(token, result);
                assert!(is_durable(response) && !writer.sharing().is_active());
                assert_eq!(later.as_mut().now_or_never().is_some(), is_last);
                // Other groups do not wait.
                append(2, is_last.into()).await.await.unwrap().unwrap();
            }
            assert_eq!(log.shared_append_count(), 2);
        });
    }
}
