//! Routes the engine's reads to replicas. The engine retries, so each replica is tried only once.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use bytes::Bytes;
use jindou_backup::{ClusterInfo, Snapshot, Source, SourceError, Time, Trust, now_ms};
use jindou_cluster::GroupId;

use super::protocol::{self, Description, Leader, Operation, Read, Request, from_json};

/// How long a reading of the cluster's time is carried forward before the next is requested.
const READING_AGE_MAX: Duration = Duration::from_secs(1);

/// A blocking connection to the contact node.
pub trait Transport: Sync {
    /// Returns the encoded response.
    ///
    /// # Errors
    /// No node responded.
    fn call(&self, request: Request) -> Result<Bytes, SourceError>;
}

/// A running cluster. It stays bound to the cluster ID that it sees first.
pub struct ClusterSource<T> {
    pub(super) transport: T,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    cluster_id: u64,
    /// By group; may be stale.
    leaders: Vec<Option<Leader>>,
    reading: Option<Reading>,
}

/// The cluster's time at some point during a request.
#[derive(Clone, Copy)]
struct Reading {
    time: Time,
    sent: Instant,
    received: Instant,
}

impl Reading {
    /// The local clock, corrected by any difference that the round trip cannot explain.
    fn now(&self) -> Time {
        let since = |instant: Instant| {
            self.time.ms.saturating_add(instant.elapsed().as_millis().try_into().unwrap_or(0))
        };
        let (earliest_ms, local_ms, latest_ms) = (since(self.received), now_ms(), since(self.sent));
        // Both terms of the sum were rounded down.
        Time { ms: local_ms.min(latest_ms.saturating_add(1)).max(earliest_ms), ..self.time }
    }
}

impl<T: Transport> ClusterSource<T> {
    pub(crate) fn new(transport: T) -> Self {
        Self { transport, known: Mutex::default() }
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn call(&self, operation: Operation) -> Result<(usize, Bytes), SourceError> {
        let cluster_id = self.known().cluster_id;
        protocol::decode(self.transport.call(Request { cluster_id, operation })?)
    }

    pub(super) fn describe(&self) -> Result<Description, SourceError> {
        let sent = Instant::now();
        let description: Description = from_json(&self.call(Operation::Describe)?.1)?;
        let mut known = self.known();
        if known.cluster_id == 0 {
            known.cluster_id = description.cluster_id;
        }
        let time = Time { ms: description.unix_ms, trust: description.trust };
        known.reading = Some(Reading { time, sent, received: Instant::now() });
        Ok(description)
    }

    fn find_leaders(&self) -> Result<Vec<Option<Leader>>, SourceError> {
        let leaders: Vec<Option<Leader>> = from_json(&self.call(Operation::Leaders)?.1)?;
        self.known().leaders.clone_from(&leaders);
        Ok(leaders)
    }

    fn find_leader(&self, group: u16) -> Result<Leader, SourceError> {
        self.find_leaders()?.into_iter().nth(group.into()).flatten().ok_or_else(|| no_leader(group))
    }

    /// Reads from a node's storage, and joins the chunks of the result.
    fn read(&self, node: u64, read: Read) -> Result<Bytes, SourceError> {
        let chunk_at = |offset| self.call(Operation::Read { node, read, offset });
        let (size, first) = chunk_at(0)?;
        if first.len() == size {
            return Ok(first);
        }
        let mut body = first.to_vec();
        while body.len() < size {
            let (_, chunk) = chunk_at(body.len())?;
            if chunk.is_empty() {
                return Err(protocol::malformed());
            }
            body.extend_from_slice(&chunk);
        }
        // A feed page may have grown meanwhile.
        body.truncate(size);
        Ok(body.into())
    }
}

impl<T: Transport> Source for ClusterSource<T> {
    fn cluster(&self) -> Result<ClusterInfo, SourceError> {
        Ok(self.describe()?.info)
    }

    fn renew_lease(&self) -> Result<(), SourceError> {
        for member in self.describe()?.members {
            // An offline node has no feed to keep. If it leads later, its gap is detected.
            if let Err(SourceError::Rejected(reason)) = self.read(member.node, Read::RenewLease) {
                return Err(SourceError::Rejected(format!("node {}: {reason}", member.node)));
            }
        }
        Ok(())
    }

    fn positions(&self) -> Result<Vec<u64>, SourceError> {
        let leaders = self.find_leaders()?.into_iter().zip(0..=u16::MAX);
        leaders.map(|(leader, group)| Ok(leader.ok_or_else(|| no_leader(group))?.applied)).collect()
    }

    /// Reads the leader's replica: a follower can be ahead of the positions that are read next.
    fn snapshot(&self, group: u16) -> Result<Box<dyn Snapshot + '_>, SourceError> {
        let node = self.find_leader(group)?.node;
        let (id, index) = from_json(&self.read(node, Read::OpenSnapshot { group })?)?;
        Ok(Box::new(ReplicaSnapshot { source: self, node, id, index, number: 0 }))
    }

    fn feed(&self, group: u16, after: u64) -> Result<Bytes, SourceError> {
        let known = self.known().leaders.get(usize::from(group)).cloned().flatten();
        let leader = known.map_or_else(|| self.find_leader(group), Ok)?;
        let read = |node| self.read(node, Read::Feed { group, after });
        read(leader.node).or_else(|error| {
            // Only the leader's gap counts, because a follower may be offline or stuck for good.
            let followers = leader.replicas.iter().filter(|node| **node != leader.node);
            let page = followers.filter_map(|node| read(*node).ok()).find(|page| !page.is_empty());
            if page.is_none() {
                self.known().leaders.clear();
            }
            page.ok_or(error)
        })
    }

    fn time(&self) -> Time {
        if self.known().reading.is_none_or(|reading| reading.received.elapsed() > READING_AGE_MAX) {
            // After a failure, the previous reading is carried further.
            drop(self.describe());
        }
        let unknown = || Time { ms: now_ms(), trust: Trust::Disputed };
        self.known().reading.as_ref().map_or_else(unknown, Reading::now)
    }
}

fn no_leader(group: u16) -> SourceError {
    SourceError::Unavailable(format!("{} has no leader", GroupId(group)))
}

/// A snapshot that is pinned on one node.
struct ReplicaSnapshot<'a, T: Transport> {
    source: &'a ClusterSource<T>,
    node: u64,
    id: u64,
    index: u64,
    /// The next page.
    number: u64,
}

impl<T: Transport> Snapshot for ReplicaSnapshot<'_, T> {
    fn index(&self) -> u64 {
        self.index
    }

    fn next_page(&mut self) -> Result<Bytes, SourceError> {
        let read = Read::Page { snapshot: self.id, number: self.number };
        let page = self.source.read(self.node, read)?;
        self.number += 1;
        Ok(page)
    }
}

impl<T: Transport> Drop for ReplicaSnapshot<'_, T> {
    fn drop(&mut self) {
        // On failure the pin expires.
        let _ = self.source.read(self.node, Read::CloseSnapshot { snapshot: self.id });
    }
}
