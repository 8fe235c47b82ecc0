//! Exports a Raft group in chunks on a dedicated thread, so that a large group blocks neither the
//! state thread nor other reads.

use std::thread::Builder;

use bytes::Bytes;
use jindou_core::model::id::RaftGroupId;

use super::chunk::ChunkWriter;
use crate::{
    completion::{Done, Outcome},
    error::StorageError,
    state::{SnapshotReader, hash::StateHash, read::Reader},
};

/// Starts an export. The thread exits when the returned reader is dropped.
pub(in crate::state) fn snapshot(
    reader: Reader,
    raft_group: RaftGroupId,
) -> Result<SnapshotReader, StorageError> {
    let (applied, membership) = reader.alarm().check_read(reader.applied(raft_group))?;
    let (requests, inbox) = flume::unbounded::<Done>();
    Builder::new()
        .name("snapshot".into())
        .spawn(move || export(&reader, raft_group, &inbox))
        .map_err(|e| StorageError::Read(e.to_string().into()))?;
    let next = move |done: Done| {
        if let Err(flume::SendError(done)) = requests.send(done) {
            done.respond(Err(StorageError::Closed));
        }
    };
    Ok(SnapshotReader::new(raft_group, applied, membership, Box::new(next)))
}

fn export(reader: &Reader, raft_group: RaftGroupId, requests: &flume::Receiver<Done>) {
    let mut chunks =
        Chunks { rows: reader.rows_of(raft_group), writer: Some(ChunkWriter::new(raft_group)) };
    for done in requests {
        let chunk = reader.alarm().check_read(chunks.next());
        let failed = chunk.is_err();
        done.respond(chunk.map(Outcome::Chunk));
        if failed {
            break;
        }
    }
}

struct Chunks<I> {
    rows: I,
    /// `None` after the last chunk.
    writer: Option<ChunkWriter>,
}

impl<I, K, V> Chunks<I>
where
    I: Iterator<Item = Result<(crate::keyspace::Table, K, V), StorageError>>,
    K: AsRef<[u8]>,
    V: AsRef<[u8]>,
{
    fn next(&mut self) -> Result<Option<Bytes>, StorageError> {
        let Some(writer) = &mut self.writer else {
            return Ok(None);
        };
        for row in &mut self.rows {
            let (table, key, value) = row?;
            if let Some(chunk) = writer.add(table, key.as_ref(), value.as_ref()) {
                return Ok(Some(chunk));
            }
        }
        Ok(self.writer.take().map(ChunkWriter::finish))
    }
}

/// Hashes a Raft group on a dedicated thread.
pub(in crate::state) fn hash(reader: Reader, raft_group: RaftGroupId, done: Done) {
    let thread = Builder::new().name("hash".into());
    let mut done = Some(done);
    let (sender, receiver) = flume::bounded(1);
    let started = thread.spawn(move || {
        let result = reader.alarm().check_read(hash_rows(&reader, raft_group)).map(Outcome::Hash);
        if let Ok(done) = receiver.recv() {
            Done::respond(done, result);
        }
    });
    match (started, done.take()) {
        (Ok(_), Some(done)) => {
            let _ = sender.send(done);
        }
        (Err(e), Some(done)) => done.respond(Err(StorageError::Read(e.to_string().into()))),
        (_, None) => {}
    }
}

fn hash_rows(reader: &Reader, raft_group: RaftGroupId) -> Result<u128, StorageError> {
    let mut hash = StateHash::default();
    for row in reader.rows_of(raft_group) {
        let (table, key, value) = row?;
        hash.add(table, &key, &value);
    }
    Ok(hash.finish())
}
