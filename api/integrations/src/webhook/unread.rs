//! Unread totals in msg.offline, for app icon badges (`webhook.unreadOn`). Workers cannot read
//! conversations, so they query the message's shard, which counts like the API.

use std::{
    rc::Rc,
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures::{StreamExt as _, stream};
use jindou_api::Api;
use jindou_cluster::{AsyncRuntime as _, Runtime};
use jindou_core::model::{
    id::{Name, RaftGroupId, ShardId},
    message::SharedMessage,
};
use jindou_net::Handle;

use crate::node::RunningShards;

/// With more recipients, totals are omitted because counting would delay the event too long.
pub(super) const UID_COUNT_MAX: usize = 1_000;
/// Recipients counted concurrently.
const CONCURRENCY: usize = 16;
/// After this timeout, the event is sent without totals.
const TIMEOUT: Duration = Duration::from_secs(10);

/// One total per recipient; `None` if unavailable.
pub(super) type Totals = Vec<Option<u64>>;

struct CountRequest {
    message: SharedMessage,
    uids: Vec<Name>,
    reply: flume::Sender<Totals>,
}

/// Requests unread totals from the shards. Cheap to clone.
#[derive(Clone)]
pub(super) struct UnreadCounter {
    shards: Arc<[(flume::Sender<CountRequest>, flume::Receiver<CountRequest>)]>,
    running: Arc<OnceLock<RunningShards>>,
}

impl UnreadCounter {
    pub(super) fn new(shard_count: u16, running: &Arc<OnceLock<RunningShards>>) -> Self {
        let shards = (0..shard_count).map(|_| flume::unbounded()).collect();
        Self { shards, running: running.clone() }
    }

    /// Blocks for the totals of a message's recipients; empty if unavailable.
    pub(super) fn totals(
        &self,
        raft_group: RaftGroupId,
        message: &SharedMessage,
        uids: &[Name],
    ) -> Totals {
        let shard_count = u16::try_from(self.shards.len()).unwrap_or(1).max(1);
        let index = usize::from(ShardId::of(raft_group, shard_count).0);
        let (Some((queue, _)), Some(running)) = (self.shards.get(index), self.running.get()) else {
            return Totals::new();
        };
        if uids.len() > UID_COUNT_MAX {
            return Totals::new();
        }
        let (reply, response_rx) = flume::bounded(1);
        // `self` holds the receiver, so sending cannot fail.
        let _ = queue.send(CountRequest { message: message.clone(), uids: uids.to_vec(), reply });
        if let Some(waker) = running.wakers.get(index) {
            waker.wake();
        }
        response_rx.recv_timeout(TIMEOUT).unwrap_or_default()
    }

    /// Makes a shard serve count requests.
    pub(super) fn serve(&self, handle: &Handle, shard: ShardId, api: &Rc<Api>) {
        let Some((_, queue)) = self.shards.get(usize::from(shard.0)).cloned() else {
            return;
        };
        let api = api.clone();
        handle.add_source(move |_| {
            for request in queue.try_iter() {
                drop(Runtime::spawn(count(api.clone(), request)));
            }
            false
        });
    }
}

async fn count(api: Rc<Api>, request: CountRequest) {
    let CountRequest { message, uids, reply } = request;
    let totals =
        stream::iter(&uids).map(|uid| api.unread_total(uid, &message)).buffered(CONCURRENCY);
    // The requester may have timed out.
    let _ = reply.send(totals.collect().await);
}
