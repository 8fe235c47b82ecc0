//! A thread pool with a bounded queue, for blocking work that shards await.

use std::thread;

use anyhow::Context as _;

/// The shards' handle to a pool that answers requests `Q` with responses `R`.
#[derive(Clone)]
pub(crate) struct RequestPool<Q, R>(flume::Sender<(Q, flume::Sender<R>)>);

pub(crate) enum PoolError {
    Full,
    Stopped,
}

impl<Q: Send + 'static, R: Send + 'static> RequestPool<Q, R> {
    /// Spawns the threads, which skip cancelled requests.
    pub(crate) fn start(
        name: &str,
        thread_count: usize,
        queue_len_max: usize,
        handle: impl Fn(Q) -> R + Clone + Send + 'static,
    ) -> anyhow::Result<Self> {
        let (requests, queue) = flume::bounded::<(Q, flume::Sender<R>)>(queue_len_max);
        for _ in 0..thread_count {
            let (queue, handle) = (queue.clone(), handle.clone());
            let work = move || {
                for (request, reply) in queue.iter().filter(|(_, reply)| !reply.is_disconnected()) {
                    let _ = reply.send(handle(request));
                }
            };
            thread::Builder::new()
                .name(name.into())
                .spawn(work)
                .with_context(|| format!("failed to spawn thread {name}"))?;
        }
        Ok(Self(requests))
    }

    pub(crate) async fn call(&self, request: Q) -> Result<R, PoolError> {
        let (reply, response) = flume::bounded(1);
        self.0.try_send((request, reply)).map_err(|_| PoolError::Full)?;
        response.into_recv_async().await.map_err(|_| PoolError::Stopped)
    }
}
