//! Spawning and batching for worker threads.

use std::thread;

use crate::StartError;

/// Webhook and hook workers are numerous and have shallow call stacks.
const SMALL_STACK_SIZE: usize = 512 << 10;

/// Spawns a detached thread.
pub(crate) fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> Result<(), StartError> {
    spawn_with(thread::Builder::new(), name.to_owned(), run)
}

/// Like [`spawn`], with a small stack.
pub(crate) fn spawn_small(
    name: String,
    run: impl FnOnce() + Send + 'static,
) -> Result<(), StartError> {
    spawn_with(thread::Builder::new().stack_size(SMALL_STACK_SIZE), name, run)
}

fn spawn_with(
    builder: thread::Builder,
    name: String,
    run: impl FnOnce() + Send + 'static,
) -> Result<(), StartError> {
    builder
        .name(name.clone())
        .spawn(run)
        .map(drop)
        .map_err(|error| StartError::Spawn { name, error })
}

/// Waits for an item and batches it with those already queued, until either limit is reached.
/// Returns `None` once all senders are gone.
pub fn next_batch<T>(
    queue: &flume::Receiver<T>,
    count_max: usize,
    size_max: usize,
    size_of: impl Fn(&T) -> usize,
) -> Option<Vec<T>> {
    let first = queue.recv().ok()?;
    let mut size = size_of(&first);
    let mut batch = vec![first];
    while batch.len() < count_max && size < size_max {
        let Ok(next) = queue.try_recv() else { break };
        size += size_of(&next);
        batch.push(next);
    }
    Some(batch)
}
