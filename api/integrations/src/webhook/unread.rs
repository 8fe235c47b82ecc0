//! Unread totals in msg.offline, for app icon badges (`webhook.unreadOn`). Workers cannot read
//! conversations, so they query the message's shard, which counts like the API.

use std::{rc::Rc, time::Duration};

use futures::{StreamExt as _, stream};
use jindou_api::Api;
use jindou_cluster::{AsyncRuntime as _, Runtime};
use jindou_core::model::{
    id::{Name, RaftGroupId, ShardId},
    message::SharedMessage,
};
use jindou_net::Handle;

use crate::shards::{ShardQueues, Shards};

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
    shards: ShardQueues<CountRequest>,
}

impl UnreadCounter {
    pub(super) fn new(shards: &Shards) -> Self {
        Self { shards: shards.queues() }
    }

    /// Blocks for the totals of a message's recipients; empty if unavailable.
    pub(super) fn totals(
        &self,
        raft_group: RaftGroupId,
        message: &SharedMessage,
        uids: &[Name],
    ) -> Totals {
        if uids.len() > UID_COUNT_MAX {
            return Totals::new();
        }
        let (reply, response_rx) = flume::bounded(1);
        let request = CountRequest { message: message.clone(), uids: uids.to_vec(), reply };
        self.shards.send(self.shards.shard_of(raft_group), request);
        response_rx.recv_timeout(TIMEOUT).unwrap_or_default()
    }

    /// Makes a shard serve count requests.
    pub(super) fn serve(&self, handle: &Handle, shard: ShardId, api: &Rc<Api>) {
        let Some(queue) = self.shards.receiver(shard) else {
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
    // Once the requester has timed out, further reads would only add to an overload.
    if let Ok(totals) = Runtime::timeout(TIMEOUT, totals.collect()).await {
        let _ = reply.send(totals);
    }
}
