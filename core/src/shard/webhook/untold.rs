//! Lists the messages whose webhook events are still pending, for diagnostics.

use super::{Feed, Webhook};
use crate::{
    id::{ChannelId, SlotId},
    notice::{Notice, StoredNotice},
    request::Reply,
};

impl Webhook {
    /// The messages among these events that the receiver has not acknowledged.
    pub(crate) fn untold(&self, slot_count: u16, stored: Vec<StoredNotice>) -> Reply {
        let next = stored.last().map(|last| last.number + 1);
        let waits = |slot: SlotId, number| self.0.get(&slot).is_none_or(|feed| feed.waits(number));
        let message = |stored: StoredNotice| -> Option<(ChannelId, u64)> {
            let Some(Notice::Stored { channel, seq, .. }) = stored.notice else { return None };
            waits(channel.slot(slot_count), stored.number).then_some((channel, seq))
        };
        Reply::Untold { messages: stored.into_iter().filter_map(message).collect(), next }
    }
}

impl Feed {
    /// Whether an event is unacknowledged. An acknowledged event's row is deleted slightly later.
    fn waits(&self, number: u64) -> bool {
        let first = self.window.front().map_or(self.next, |front| front.number);
        let place = self.window.binary_search_by_key(&number, |under_way| under_way.number);
        let under_way = place.ok().and_then(|place| self.window.get(place));
        number >= first && under_way.is_none_or(|under_way| under_way.left > 0)
    }
}
