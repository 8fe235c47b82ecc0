//! `notice`: a Raft group's queue of undelivered webhook events.
//!
//! ```text
//! key    raft group u16 | number u64; 0 is the queue head         oldest first
//! value  head:  version u8 = 1 | first u64 | next u64 | total u64 | removed u64
//!        event: version u8 = 1 | total u64 | time i64, Unix ms | archived event
//! ```
//!
//! Written with the entry that caused the event. The head is read at startup, events in pages. An
//! event is deleted on delivery, expiry or queue overflow.

use bytes::Bytes;
use jindou_core::model::{
    id::RaftGroupId,
    webhook_event::{WebhookQueueHead, WebhookRow},
};

use crate::{
    codec::{Writer, parse_exact},
    error::StorageError,
};

pub(crate) const NAME: &str = "notice";
const VERSION: u8 = 1;

/// The number of the head's key.
pub(crate) const HEAD: u64 = 0;

pub(crate) fn key(raft_group: RaftGroupId, number: u64) -> Vec<u8> {
    Writer::with_capacity(10).raft_group(raft_group).u64(number).finish()
}

pub(crate) fn parse_key(key: &[u8]) -> Result<(RaftGroupId, u64), StorageError> {
    parse_exact(NAME, "key", key, |key| Some((key.raft_group()?, key.u64()?)))
}

pub(crate) fn encode_head(head: &WebhookQueueHead) -> Vec<u8> {
    Writer::with_capacity(33)
        .u8(VERSION)
        .u64(head.first)
        .u64(head.next)
        .u64(head.total)
        .u64(head.removed)
        .finish()
}

pub(crate) fn decode_head(value: &[u8]) -> Result<WebhookQueueHead, StorageError> {
    parse_exact(NAME, "head", value, |value| {
        value.version(VERSION)?;
        let (first, next) = (value.u64()?, value.u64()?);
        Some(WebhookQueueHead { first, next, total: value.u64()?, removed: value.u64()? })
    })
}

pub(crate) fn encode(row: &WebhookRow) -> Vec<u8> {
    Writer::with_capacity(17 + row.record.len())
        .u8(VERSION)
        .u64(row.total)
        .i64(row.time_ms)
        .bytes(&row.record)
        .finish()
}

pub(crate) fn decode(value: &[u8]) -> Result<WebhookRow, StorageError> {
    let corrupt = || StorageError::corrupt(NAME, "value");
    let [VERSION, rest @ ..] = value else {
        return Err(corrupt());
    };
    let (total, rest) = rest.split_first_chunk::<8>().ok_or_else(corrupt)?;
    let (time_ms, event) = rest.split_first_chunk::<8>().ok_or_else(corrupt)?;
    Ok(WebhookRow {
        total: u64::from_be_bytes(*total),
        time_ms: i64::from_be_bytes(*time_ms),
        record: Bytes::copy_from_slice(event),
    })
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn encoding_round_trips(raft_group: u16, number: u64, total: u64, time_ms: i64, event: Vec<u8>) {
            prop_assert_eq!(parse_key(&key(RaftGroupId(raft_group), number)).unwrap(), (RaftGroupId(raft_group), number));
            let row = WebhookRow { total, time_ms, record: event.into() };
            prop_assert_eq!(decode(&encode(&row)).unwrap(), row);
            let head = WebhookQueueHead { first: number, next: total, total: number, removed: total };
            prop_assert_eq!(decode_head(&encode_head(&head)).unwrap(), head);
        }

        #[test]
        fn invalid_input_never_panics(bytes: Vec<u8>) {
            let _ = (parse_key(&bytes), decode(&bytes), decode_head(&bytes));
        }
    }
}
