//! Webhook events (docs/develop/webhooks.md), queued as rows in a Raft group's state.
//!
//! An event is written by the apply that causes it and retained until the endpoint accepts it, so
//! it is as durable as the group (decision 0013). Events are numbered consecutively per group from
//! 1 and removed in that order.

use bytes::Bytes;
use rkyv::{Archive, Deserialize, Serialize, rancor};

use crate::{
    entry::{AsStr, AsStrList},
    model::{
        change::{ChangeEvent, ChangeKind},
        id::{ChannelId, Name, RaftGroupId},
        message::SharedMessage,
        row::Row,
    },
};

/// Bits that select a message's webhook events. In entries they share a byte with
/// [`crate::model::message::flag`]. The leader sets them from its configuration when proposing, so that
/// all replicas agree. They are not stored with the message.
pub mod webhook_flag {
    /// msg.notify.
    pub const STORED: u8 = 0x40;
    /// msg.offline, for recipients without a master session.
    pub const OFFLINE: u8 = 0x80;
    /// Both.
    pub const ALL: u8 = STORED | OFFLINE;
}

/// The persistent form of a webhook event.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum WebhookRecord {
    /// A message was stored. Its payload is read from the history.
    Stored {
        channel: ChannelId,
        seq: u64,
        /// Bits of [`webhook_flag`].
        webhook_flags: u8,
        /// Explicit recipients; empty means the channel's.
        #[rkyv(with = AsStrList)]
        recipients: Vec<Name>,
    },
    /// A session opened or closed: an item of user.onlinestatus.
    Status {
        /// The item (docs/develop/webhooks.md#useronlinestatus).
        #[rkyv(with = AsStr)]
        item: Name,
    },
    Changed(Box<ChangeRecord>),
}

/// An item of msg.changed.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ChangeRecord {
    pub channel: ChannelId,
    pub event: ChangeEvent,
}

impl ChangeRecord {
    /// Its `kind`, or `None` if the webhook does not report such changes.
    pub fn kind(&self) -> Option<&'static str> {
        match self.event.kind {
            ChangeKind::Edit => Some("edit"),
            ChangeKind::Revoke => Some("revoke"),
            ChangeKind::Delete => Some("delete"),
            ChangeKind::Reaction => Some("reaction"),
            ChangeKind::Pin => Some("pin"),
            ChangeKind::DeleteForUser
            | ChangeKind::Receipt
            | ChangeKind::ClearForUser
            | ChangeKind::Trim
            | ChangeKind::Settings => None,
        }
    }
}

/// A malformed webhook record.
#[derive(Debug, thiserror::Error)]
#[error("failed to decode webhook event: {0}")]
pub struct WebhookRecordError(String);

impl WebhookRecord {
    /// Encodes the record for its row.
    ///
    /// # Errors
    /// Allocation failed.
    pub fn encode(&self) -> Result<Bytes, WebhookRecordError> {
        let bytes =
            rkyv::to_bytes::<rancor::Error>(self).map_err(|e| WebhookRecordError(e.to_string()))?;
        Ok(Bytes::copy_from_slice(&bytes))
    }

    /// Validates and decodes a record read from disk.
    ///
    /// # Errors
    /// The record is malformed.
    pub fn decode(bytes: &[u8]) -> Result<Self, WebhookRecordError> {
        rkyv::from_bytes::<Self, rancor::Error>(bytes)
            .map_err(|e| WebhookRecordError(e.to_string()))
    }
}

/// A row of the webhook queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WebhookRow {
    /// The cumulative size of the group's events up to and including this one, so that the size of
    /// a range is a subtraction.
    pub total: u64,
    /// Unix ms of its entry.
    pub time_ms: i64,
    /// [`WebhookRecord::encode`].
    pub record: Bytes,
}

impl WebhookRow {
    /// The accounted bytes per row, in addition to the record.
    pub const OVERHEAD: u64 = 40;
}

/// The bounds of a Raft group's webhook queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WebhookQueueHead {
    /// The oldest event's number; equals [`WebhookQueueHead::next`] if the queue is empty.
    pub first: u64,
    /// The next number to assign.
    pub next: u64,
    /// [`WebhookRow::total`] of the last event added.
    pub total: u64,
    /// [`WebhookRow::total`] of the last event removed.
    pub removed: u64,
}

impl Default for WebhookQueueHead {
    fn default() -> Self {
        Self { first: 1, next: 1, total: 0, removed: 0 }
    }
}

impl WebhookQueueHead {
    /// The number of queued events.
    pub fn count(&self) -> u64 {
        self.next.saturating_sub(self.first)
    }

    /// The size of the queue in bytes.
    pub fn size(&self) -> u64 {
        self.total.saturating_sub(self.removed)
    }

    /// Numbers an entry's events and appends their rows. Returns the events for the leader to
    /// dispatch.
    pub(crate) fn add(
        &mut self,
        time_ms: i64,
        new: Vec<NewWebhook>,
        rows: &mut Vec<Row>,
    ) -> Vec<QueuedWebhook> {
        if new.is_empty() {
            return Vec::new();
        }
        let mut added = Vec::with_capacity(new.len());
        for (record, message) in new {
            // Only allocation can fail here, in which case the process is about to abort.
            let Ok(bytes) = record.encode() else { continue };
            let size = u64::try_from(bytes.len()).unwrap_or(0);
            self.total += size + WebhookRow::OVERHEAD;
            let (number, total) = (self.next, self.total);
            self.next += 1;
            let row = WebhookRow { total, time_ms, record: bytes };
            rows.push(Row::Webhook { number, row: Some(row) });
            let (record, is_trimmed) = (Some(record), false);
            added.push(QueuedWebhook { number, total, time_ms, record, message, is_trimmed });
        }
        rows.push(Row::WebhookQueueHead(*self));
        added
    }

    /// Removes the events up to and including `up_to`, oldest first.
    pub(crate) fn remove(&mut self, up_to: u64, total: u64, rows: &mut Vec<Row>) {
        let end = up_to.saturating_add(1).min(self.next);
        if end <= self.first {
            return;
        }
        rows.extend((self.first..end).map(|number| Row::Webhook { number, row: None }));
        self.first = end;
        self.removed = total.clamp(self.removed, self.total);
        rows.push(Row::WebhookQueueHead(*self));
    }
}

/// An event produced during apply, with its message.
pub(crate) type NewWebhook = (WebhookRecord, Option<SharedMessage>);

/// An event read from the queue.
#[derive(Clone, Debug)]
pub struct QueuedWebhook {
    pub number: u64,
    /// [`WebhookRow::total`].
    pub total: u64,
    /// Unix ms of its entry.
    pub time_ms: i64,
    /// `None` if it failed to decode.
    pub record: Option<WebhookRecord>,
    /// The message of a [`WebhookRecord::Stored`], if requested and found.
    pub message: Option<SharedMessage>,
    /// Whether that message is at or below its channel's floor.
    pub is_trimmed: bool,
}

/// Events numbered from here on are not persisted, so their delivery is best effort.
pub(crate) const TRANSIENT_BASE: u64 = 1 << 63;

/// A webhook event to send, with the identifiers needed to acknowledge it.
#[derive(Clone, Debug)]
pub struct Dispatch {
    pub raft_group: RaftGroupId,
    /// Identifies this shard's period of leadership. Echoed in
    /// [`crate::effect::Event::Dispatched`].
    pub incarnation: u64,
    /// Also echoed.
    pub number: u64,
    pub event: WebhookEvent,
}

impl Dispatch {
    /// Whether the event is a msg.offline.
    pub const fn is_offline(&self) -> bool {
        matches!(self.event, WebhookEvent::Offline { .. })
    }

    /// Whether the event is persisted until the endpoint accepts it.
    pub fn is_durable(&self) -> bool {
        self.number < TRANSIENT_BASE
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
    /// msg.changed.
    Changed(Box<ChangeRecord>),
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn record_round_trips() {
        let channel = ChannelId::new("g", 2);
        let recipients = vec!["a".into(), "b".into()];
        let stored =
            WebhookRecord::Stored { channel, seq: 7, webhook_flags: webhook_flag::ALL, recipients };
        for record in [stored, WebhookRecord::Status { item: "u-0-1-2-1-1".into() }] {
            assert_eq!(WebhookRecord::decode(&record.encode().unwrap()).unwrap(), record);
        }
        assert!(WebhookRecord::decode(b"none").is_err());
    }
}
