//! Lists the messages whose webhook events are still pending, for diagnostics.

use super::{Feed, Webhook};
use crate::{
    model::{
        id::{ChannelId, RaftGroupId},
        webhook_event::{QueuedWebhook, WebhookRecord},
    },
    request::Reply,
};

impl Webhook {
    /// The messages among these events that the receiver has not acknowledged.
    pub(crate) fn pending_messages(
        &self,
        raft_group_count: u16,
        stored: Vec<QueuedWebhook>,
    ) -> Reply {
        let next = stored.last().map(|last| last.number + 1);
        let waits = |raft_group: RaftGroupId, number| {
            self.0.get(&raft_group).is_none_or(|feed| feed.is_pending(number))
        };
        let message = |stored: QueuedWebhook| -> Option<(ChannelId, u64)> {
            let Some(WebhookRecord::Stored { channel, seq, .. }) = stored.record else {
                return None;
            };
            waits(channel.raft_group(raft_group_count), stored.number).then_some((channel, seq))
        };
        Reply::PendingWebhooks { messages: stored.into_iter().filter_map(message).collect(), next }
    }
}

impl Feed {
    /// Whether an event is unacknowledged. An acknowledged event's row is deleted slightly later.
    pub(super) fn is_pending(&self, number: u64) -> bool {
        let first = self.window.front().map_or(self.next, |front| front.number);
        let index = self.window.binary_search_by_key(&number, |in_flight| in_flight.number);
        let in_flight = index.ok().and_then(|index| self.window.get(index));
        number >= first && in_flight.is_none_or(|in_flight| in_flight.left > 0)
    }
}
