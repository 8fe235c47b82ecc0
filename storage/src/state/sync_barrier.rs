//! Combines the results of one sync request from all partitions.

use std::{
    mem,
    sync::{Arc, Mutex},
};

use jindou_core::model::id::{LogId, RaftGroupId};

use crate::{
    completion::{Done, Outcome},
    error::StorageError,
    mutex::lock,
};

/// Responds when every partition has synced, or as soon as one has failed.
#[derive(Clone)]
pub(super) struct SyncBarrier(Arc<Mutex<Waiting>>);

struct Waiting {
    remaining: usize,
    synced: Vec<(RaftGroupId, LogId)>,
    done: Option<Done>,
}

impl SyncBarrier {
    pub(super) fn new(partition_count: usize, done: Done) -> Self {
        let waiting = Waiting { remaining: partition_count, synced: Vec::new(), done: Some(done) };
        Self(Arc::new(Mutex::new(waiting)))
    }

    /// Reports one partition's result.
    pub(super) fn arrive(self, result: Result<Vec<(RaftGroupId, LogId)>, StorageError>) {
        let mut waiting = lock(&self.0);
        waiting.remaining -= 1;
        let result = result.map(|synced| waiting.synced.extend(synced));
        if (waiting.remaining == 0 || result.is_err())
            && let Some(done) = waiting.done.take()
        {
            waiting.synced.sort_unstable();
            done.respond(result.map(|()| Outcome::Synced(mem::take(&mut waiting.synced))));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wait;

    #[test]
    fn failure_of_any_partition_fails_the_sync() {
        for failing in 0..3 {
            let result = wait(|done| {
                let barrier = SyncBarrier::new(3, done);
                for index in 0..3 {
                    barrier
                        .clone()
                        .arrive((index != failing).then(Vec::new).ok_or(StorageError::Closed));
                }
            });
            assert!(result.is_err(), "{result:?}");
        }
    }
}
