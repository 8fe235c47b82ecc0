//! Webhook events (docs/http-api.md#webhooks), queued as rows in a Raft group's state.
//!
//! An event is written by the apply that causes it and retained until the endpoint accepts it, so
//! it is as durable as the group (decision 0013). Events are numbered consecutively per group from
//! 1 and removed in that order.

use bytes::Bytes;
use rkyv::{Archive, Deserialize, Serialize, rancor};

use crate::{
    entry::{AsText, AsTexts},
    id::{ChannelId, Name, SlotId},
    message::SharedMessage,
    row::Row,
};

/// Bits that select a message's webhook events. In entries they share a byte with
/// [`crate::message::flag`]. The leader sets them from its configuration when proposing, so that
/// all replicas agree. They are not stored with the message.
pub mod tell {
    /// msg.notify.
    pub const STORED: u8 = 0x40;
    /// msg.offline, for recipients without a master session.
    pub const OFFLINE: u8 = 0x80;
    /// Both.
    pub const ALL: u8 = STORED | OFFLINE;
}

/// The persistent form of a webhook event.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Notice {
    /// A message was stored. Its payload is read from the history.
    Stored {
        channel: ChannelId,
        seq: u64,
        /// Bits of [`webhook_flag`].
        tells: u8,
        /// Explicit recipients; empty means the channel's.
        #[rkyv(with = AsTexts)]
        recipients: Vec<Name>,
    },
    /// A session opened or closed: an item of user.onlinestatus.
    Status {
        /// The item (docs/http-api.md#useronlinestatus).
        #[rkyv(with = AsText)]
        item: Name,
    },
}

/// A malformed webhook record.
#[derive(Debug, thiserror::Error)]
#[error("failed to decode webhook event: {0}")]
pub struct NoticeError(String);

impl Notice {
    /// Encodes the record for its row.
    ///
    /// # Errors
    /// Allocation failed.
    pub fn encode(&self) -> Result<Bytes, NoticeError> {
        let bytes =
            rkyv::to_bytes::<rancor::Error>(self).map_err(|e| NoticeError(e.to_string()))?;
        Ok(Bytes::copy_from_slice(&bytes))
    }

    /// Validates and decodes a record read from disk.
    ///
    /// # Errors
    /// The record is malformed.
    pub fn decode(bytes: &[u8]) -> Result<Self, NoticeError> {
        rkyv::from_bytes::<Self, rancor::Error>(bytes).map_err(|e| NoticeError(e.to_string()))
    }
}

/// A row of the webhook queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NoticeRow {
    /// The cumulative size of the group's events up to and including this one, so that the size of
    /// a range is a subtraction.
    pub total: u64,
    /// Unix ms of its entry.
    pub time_ms: i64,
    /// [`WebhookRecord::encode`].
    pub notice: Bytes,
}

impl NoticeRow {
    /// The accounted bytes per row, in addition to the record.
    pub const OVERHEAD: u64 = 40;
}

/// The bounds of a Raft group's webhook queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoticeHead {
    /// The oldest event's number; equals [`WebhookQueueHead::next`] if the queue is empty.
    pub first: u64,
    /// The next number to assign.
    pub next: u64,
    /// [`WebhookRow::total`] of the last event added.
    pub total: u64,
    /// [`WebhookRow::total`] of the last event removed.
    pub gone: u64,
}

impl Default for NoticeHead {
    fn default() -> Self {
        Self { first: 1, next: 1, total: 0, gone: 0 }
    }
}

impl NoticeHead {
    /// The number of queued events.
    pub fn count(&self) -> u64 {
        self.next.saturating_sub(self.first)
    }

    /// The size of the queue in bytes.
    pub fn size(&self) -> u64 {
        self.total.saturating_sub(self.gone)
    }

    /// Numbers an entry's events and appends their rows. Returns the events for the leader to
    /// dispatch.
    pub(crate) fn add(
        &mut self,
        time_ms: i64,
        new: Vec<NewNotice>,
        rows: &mut Vec<Row>,
    ) -> Vec<StoredNotice> {
        if new.is_empty() {
            return Vec::new();
        }
        let mut added = Vec::with_capacity(new.len());
        for (notice, message) in new {
            // Only allocation can fail here, in which case the process is about to abort.
            let Ok(bytes) = notice.encode() else { continue };
            let size = u64::try_from(bytes.len()).unwrap_or(0);
            self.total += size + NoticeRow::OVERHEAD;
            let (number, total) = (self.next, self.total);
            self.next += 1;
            let row = NoticeRow { total, time_ms, notice: bytes };
            rows.push(Row::Notice { number, row: Some(row) });
            added.push(StoredNotice { number, total, time_ms, notice: Some(notice), message });
        }
        rows.push(Row::NoticeHead(*self));
        added
    }

    /// Removes the events up to and including `up_to`, oldest first.
    pub(crate) fn remove(&mut self, up_to: u64, total: u64, rows: &mut Vec<Row>) {
        let end = up_to.saturating_add(1).min(self.next);
        if end <= self.first {
            return;
        }
        rows.extend((self.first..end).map(|number| Row::Notice { number, row: None }));
        self.first = end;
        self.gone = total.clamp(self.gone, self.total);
        rows.push(Row::NoticeHead(*self));
    }
}

/// An event produced during apply, with its message.
pub(crate) type NewNotice = (Notice, Option<SharedMessage>);

/// An event read from the queue.
#[derive(Clone, Debug)]
pub struct StoredNotice {
    pub number: u64,
    /// [`WebhookRow::total`].
    pub total: u64,
    /// Unix ms of its entry.
    pub time_ms: i64,
    /// `None` if it failed to decode.
    pub notice: Option<Notice>,
    /// The message of a [`WebhookRecord::Stored`], if requested and found.
    pub message: Option<SharedMessage>,
}

/// Events numbered from here on are not persisted, so their delivery is best effort.
pub(crate) const WITHOUT_ROW: u64 = 1 << 63;

/// A webhook event to send, with the identifiers needed to acknowledge it.
#[derive(Clone, Debug)]
pub struct Dispatch {
    pub slot: SlotId,
    /// Identifies this shard's period of leadership. Echoed in
    /// [`crate::effect::Event::Dispatched`].
    pub incarnation: u64,
    /// Also echoed.
    pub number: u64,
    pub what: WebhookEvent,
}

impl Dispatch {
    /// Whether the event is persisted until the endpoint accepts it.
    pub fn has_row(&self) -> bool {
        self.number < WITHOUT_ROW
    }
}

/// A webhook event with all the data for its request body.
#[derive(Clone, Debug)]
pub enum WebhookEvent {
    /// msg.notify.
    Stored(SharedMessage),
    /// msg.offline.
    Offline {
        message: SharedMessage,
        /// The recipients without a master session.
        uids: Vec<Name>,
    },
    /// user.onlinestatus.
    Status(Name),
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn a_notice_comes_back_from_its_bytes() {
        let channel = ChannelId::new("g", 2);
        let recipients = vec!["a".into(), "b".into()];
        let stored = Notice::Stored { channel, seq: 7, tells: tell::ALL, recipients };
        for notice in [stored, Notice::Status { item: "u-0-1-2-1-1".into() }] {
            assert_eq!(Notice::decode(&notice.encode().unwrap()).unwrap(), notice);
        }
        assert!(Notice::decode(b"none").is_err());
    }
}
