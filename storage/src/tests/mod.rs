//! Contract tests for [`LogStorage`](crate::LogStorage) and [`StateStorage`](crate::StateStorage).
//! The in-memory implementations are the model, and the on-disk ones must respond identically.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::wildcard_enum_match_arm,
    reason = "tests"
)]

mod disk_usage;
mod log;
mod log_purge;
mod records;
mod scan;
mod state;
mod wal;

use std::{cell::Cell, collections::BTreeMap, fs, path::Path, sync::Arc};

use jindou_core::model::id::ShardId;

use crate::{
    Completion, CompletionSender, Done, LogState, OnFatal, OpenedRaftGroup, Outcome,
    SnapshotReader, StorageError, completions,
};

/// A mock shard that submits requests and collects their responses.
struct Client {
    sender: CompletionSender,
    receiver: flume::Receiver<Completion>,
    next_token: Cell<u64>,
    in_flight: Cell<usize>,
    persisted: Cell<usize>,
}

type Responses = BTreeMap<u64, Result<Outcome, StorageError>>;

impl Client {
    fn new() -> Self {
        let (sender, receiver) = completions(ShardId(0), Arc::new(|| {}));
        Self {
            sender,
            receiver,
            next_token: Cell::new(0),
            in_flight: Cell::new(0),
            persisted: Cell::new(0),
        }
    }

    /// A response handle for the next request.
    fn done(&self) -> Done {
        let token = self.next_token.replace(self.next_token.get() + 1);
        self.in_flight.set(self.in_flight.get() + 1);
        self.sender.done(token)
    }

    /// Waits for all requests in flight.
    fn wait_all(&self) -> Responses {
        let mut responses = Responses::new();
        while self.in_flight.get() > 0 {
            match self.receiver.recv().unwrap() {
                Completion::Response { token, result } => {
                    self.in_flight.set(self.in_flight.get() - 1);
                    assert!(responses.insert(token, result).is_none(), "duplicate response");
                }
                Completion::Persisted { size } => self.persisted.set(self.persisted.get() + size),
            }
        }
        responses
    }

    /// Waits for all requests and returns the last response. The others must succeed.
    fn last(&self) -> Result<Outcome, StorageError> {
        let mut responses = self.wait_all();
        let (_, last) = responses.pop_last().unwrap();
        for (token, response) in responses {
            assert!(response.is_ok(), "request {token}: {response:?}");
        }
        last
    }
}

/// A directory for small data, on tmpfs if available, because creating a database takes hundreds of
/// fsyncs.
pub(crate) fn small_dir() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

/// A directory for hundreds of megabytes, next to the test binary because /tmp may be a tmpfs.
pub(crate) fn large_dir() -> tempfile::TempDir {
    let binary = std::env::current_exe().unwrap();
    tempfile::tempdir_in(binary.parent().unwrap()).unwrap()
}

/// A directory for padded journals, on tmpfs if there is room.
fn purge_dir() -> tempfile::TempDir {
    let has_room =
        crate::Volume::of(Path::new("/dev/shm")).is_ok_and(|volume| volume.free > 4 << 30);
    if has_room { small_dir() } else { large_dir() }
}

/// The files below a path that contain these bytes. LZ4 keeps a first occurrence as it is.
fn files_with(path: &Path, text: &[u8]) -> Vec<String> {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.flatten().flat_map(|entry| files_with(&entry.path(), text)).collect();
    }
    let bytes = fs::read(path).unwrap_or_default();
    // Skips the filler of journals and WALs.
    let used = bytes.chunks(512).filter(|chunk| chunk.len() < 512 || chunk[1..] != chunk[..511]);
    let is_found = used.collect::<Vec<_>>().concat().windows(text.len()).any(|part| part == text);
    is_found.then(|| path.display().to_string()).into_iter().collect()
}

/// The deleted files below a directory that this process has open.
pub(crate) fn deleted_open_files(path: &Path) -> Vec<String> {
    let (root, links) = (path.canonicalize().unwrap(), fs::read_dir("/proc/self/fd").unwrap());
    let files = links.flatten().flat_map(|link| fs::read_link(link.path()));
    let deleted = files.filter(|file| file.starts_with(&root) && !file.exists());
    deleted.map(|file| file.display().to_string()).collect()
}

pub(crate) fn no_failure() -> OnFatal {
    Arc::new(|e| panic!("{e}"))
}

fn log_state(outcome: Outcome) -> LogState {
    match outcome {
        Outcome::Log(state) => *state,
        other => panic!("{other:?}"),
    }
}

fn opened(outcome: Outcome) -> OpenedRaftGroup {
    match outcome {
        Outcome::RaftGroup(opened) => *opened,
        other => panic!("{other:?}"),
    }
}

fn snapshot(outcome: Outcome) -> SnapshotReader {
    match outcome {
        Outcome::Snapshot(reader) => reader,
        other => panic!("{other:?}"),
    }
}
