//! Connects the coordinator's threads to their own node.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use flume::RecvTimeoutError;
use futures::executor::block_on;
use jindou_backup::SourceError;
use jindou_cluster::{
    AsyncRuntime as _, Runtime,
    control::{Host as _, message::GroupReport},
};
use jindou_core::{
    model::id::{RaftGroupId, ShardId},
    request::{self, ClusterWrite, Reply, Target},
    shard::METADATA_GROUP,
};

use super::{BackupServer, ShardServer};
use crate::backup::{
    Transport,
    protocol::{Operation, Request},
};

/// How often a waiting thread checks whether the shards have stopped.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Work for the first shard. Each thread waits for its task, which limits the queue.
enum Task {
    Serve(Request, flume::Sender<Bytes>),
    Write(Vec<ClusterWrite>, flume::Sender<Reply>),
}

pub(super) struct LocalTransport {
    pub(super) server: Arc<BackupServer>,
    tasks: flume::Sender<Task>,
    queue: flume::Receiver<Task>,
    /// The last reports of each shard that has stopped.
    stopped: Mutex<Vec<Vec<GroupReport>>>,
}

impl LocalTransport {
    pub(super) fn new(server: Arc<BackupServer>) -> Self {
        let (tasks, queue) = flume::unbounded();
        Self { server, tasks, queue, stopped: Mutex::default() }
    }

    pub(super) fn attach(&self, shard: &ShardServer) {
        if shard.host.shard() != ShardId(0) {
            return;
        }
        let (queue, shard) = (self.queue.clone(), shard.clone());
        drop(Runtime::spawn(async move {
            while let Ok(task) = queue.recv_async().await {
                drop(Runtime::spawn(run(shard.clone(), task)));
            }
        }));
    }

    pub(super) fn on_shard_stopped(&self, reports: Vec<GroupReport>) {
        self.stopped().push(reports);
    }

    /// Writes keys to the metadata group, and returns whether they were committed.
    pub(super) fn write(&self, entries: Vec<ClusterWrite>) -> bool {
        self.on_shard(|reply| Task::Write(entries, reply)) == Some(Reply::Done)
    }

    fn stopped(&self) -> MutexGuard<'_, Vec<Vec<GroupReport>>> {
        self.stopped.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn has_stopped(&self) -> bool {
        self.stopped().len() == usize::from(self.server.cluster.settings.shard_count)
    }

    fn on_shard<R>(&self, task: impl FnOnce(flume::Sender<R>) -> Task) -> Option<R> {
        let (reply, response) = flume::bounded(1);
        self.tasks.send(task(reply)).ok()?;
        while !self.has_stopped() {
            match response.recv_timeout(POLL_INTERVAL) {
                Err(RecvTimeoutError::Timeout) => {}
                result => return result.ok(),
            }
        }
        None
    }

    /// A single node that has stopped acknowledges nothing more, so its positions need no lease.
    fn final_positions(&self, request: Request) -> Option<Bytes> {
        let is_final = self.has_stopped() && self.server.is_single_node();
        (is_final && matches!(request.operation, Operation::Leaders)).then(|| {
            let reports = self.stopped().concat().into_iter();
            self.server.leaders(&reports.map(|report| (RaftGroupId(report.slot), report)).collect())
        })
    }
}

impl Transport for &LocalTransport {
    fn call(&self, request: Request) -> Result<Bytes, SourceError> {
        block_on(self.server.serve(request))
            .or_else(|| self.on_shard(|reply| Task::Serve(request, reply)))
            .or_else(|| self.final_positions(request))
            .ok_or_else(|| SourceError::Unavailable("the node is stopping".to_owned()))
    }
}

async fn run(shard: ShardServer, task: Task) {
    // Sending fails only if the node is stopping.
    match task {
        Task::Serve(request, reply) => drop(reply.send(shard.serve(request).await)),
        Task::Write(entries, reply) => {
            let request = request::Request::WriteClusterKeys { entries };
            let result = shard.control.request(Target::RaftGroup(METADATA_GROUP), request).await;
            drop(reply.send(result));
        }
    }
}
