//! Exports a Raft group in chunks, or hashes it, on a dedicated thread. That has a lower priority
//! than the state thread and the readers, so that a large group delays neither.

use std::{collections::VecDeque, thread::Builder};

use bytes::Bytes;
use jindou_core::model::id::RaftGroupId;

use super::chunk::ChunkWriter;
use crate::{
    completion::{Done, Outcome},
    error::StorageError,
    state::{
        SnapshotReader,
        hash::StateHash,
        lower_priority,
        open_exports::{OpenExports, Purpose},
        read::{GroupRows, Reader},
    },
};

/// Starts an export. The thread exits when the returned reader is dropped.
pub(in crate::state) fn snapshot(
    exports: &mut OpenExports,
    view: Reader,
    raft_group: RaftGroupId,
) -> Result<SnapshotReader, StorageError> {
    let (applied, membership) = view.alarm().check_read(view.applied(raft_group))?;
    // Raft treats a failure to open a snapshot as fatal, but retries a failed transfer.
    let rows = match exports.open(Purpose::Snapshot, view, raft_group) {
        Ok(rows) => rows,
        Err(error) => {
            let next = Box::new(move |done: Done| done.respond(Err(error.clone())));
            let reader = SnapshotReader::new(raft_group, applied, membership, next);
            return Ok(SnapshotReader { is_refused: true, ..reader });
        }
    };
    let mut chunks =
        Chunks { rows, writer: Some(ChunkWriter::new(raft_group)), ready: VecDeque::new() };
    let (requests, inbox) = flume::unbounded::<Done>();
    spawn("snapshot", move || {
        for done in inbox {
            let chunk = chunks.next();
            let failed = chunk.is_err();
            done.respond(chunk.map(Outcome::Chunk));
            if failed {
                break;
            }
        }
    })?;
    let next = move |done: Done| {
        if let Err(flume::SendError(done)) = requests.send(done) {
            done.respond(Err(StorageError::Closed));
        }
    };
    Ok(SnapshotReader::new(raft_group, applied, membership, Box::new(next)))
}

struct Chunks {
    rows: GroupRows,
    /// `None` after the last row.
    writer: Option<ChunkWriter>,
    /// A chunk may end within a run.
    ready: VecDeque<Bytes>,
}

impl Chunks {
    fn next(&mut self) -> Result<Option<Bytes>, StorageError> {
        while self.ready.is_empty()
            && let Some(writer) = &mut self.writer
        {
            let ready = &mut self.ready;
            if !self
                .rows
                .visit_next(|table, key, value| ready.extend(writer.add(table, key, value)))?
            {
                ready.extend(self.writer.take().map(ChunkWriter::finish));
            }
        }
        Ok(self.ready.pop_front())
    }
}

/// Hashes a Raft group.
pub(in crate::state) fn hash(
    exports: &mut OpenExports,
    view: Reader,
    raft_group: RaftGroupId,
    done: Done,
) {
    let (sender, receiver) = flume::bounded::<Done>(1);
    let started = exports.open(Purpose::BackupOrHash, view, raft_group).and_then(|rows| {
        spawn("hash", move || {
            if let Ok(done) = receiver.recv() {
                done.respond(hash_rows(rows).map(Outcome::Hash));
            }
        })
    });
    match started {
        Ok(()) => drop(sender.send(done)),
        Err(error) => done.respond(Err(error)),
    }
}

fn hash_rows(mut rows: GroupRows) -> Result<u128, StorageError> {
    let mut hash = StateHash::default();
    while rows.visit_next(|table, key, value| hash.add(table, key, value))? {}
    Ok(hash.finish())
}

fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> Result<(), StorageError> {
    let thread = Builder::new().name(name.into()).spawn(move || {
        lower_priority();
        work();
    });
    thread.map(drop).map_err(|e| StorageError::Read(e.to_string().into()))
}
