//! Runs startup work on all partitions at once. It mostly waits for the disk.

use std::{panic::resume_unwind, thread};

use super::Partition;
use crate::error::OpenError;

/// Returns the results in order, or the first error, after all threads have exited.
pub(super) fn map<T: Send>(
    partitions: impl Iterator<Item = Partition>,
    work: impl Fn(Partition) -> Result<T, OpenError> + Sync,
) -> Result<Vec<T>, OpenError> {
    let work = &work;
    thread::scope(|scope| {
        let spawn = |partition: Partition| {
            let builder = thread::Builder::new().name(partition.thread_name("state-open"));
            builder.spawn_scoped(scope, move || work(partition))
        };
        let threads: Vec<_> = partitions.map(spawn).collect();
        let results = threads.into_iter().map(|thread| {
            let thread = thread.map_err(|source| OpenError::Thread { source })?;
            thread.join().unwrap_or_else(|panic| resume_unwind(panic))
        });
        results.collect()
    })
}
