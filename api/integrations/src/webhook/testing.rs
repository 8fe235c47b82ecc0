//! Test helpers: a tracker without shards, sample events and a mock transport.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use jindou_core::model::{
    id::{ChannelId, RaftGroupId},
    message::Message,
    webhook_event::{Dispatch, WebhookEvent},
};

use super::{
    DeliveryTracker,
    transport::{DeliveryError, WebhookTransport},
};
use crate::shards::Shards;

/// A tracker with the given attempt limit.
pub(super) fn tracker(attempts_max: u32) -> DeliveryTracker {
    DeliveryTracker {
        acks: Shards::new(1).queues(),
        counters: Arc::default(),
        is_draining: Arc::default(),
        receiver: Arc::default(),
        volatile: Arc::default(),
        shared_acks: Arc::default(),
        started: Instant::now(),
        retry_timeout: Duration::from_hours(1),
        attempts_max,
    }
}

/// A message with a payload of `size` bytes.
pub(super) fn message_of(seq: u64, size: usize) -> Message {
    Message {
        id: 1,
        seq,
        payload: vec![0; size].into(),
        ..Message::new(ChannelId::new("g", 2), "a", "")
    }
}

/// A stored event of the first Raft group.
pub(super) fn event(number: u64, event: WebhookEvent) -> Dispatch {
    Dispatch { raft_group: RaftGroupId(0), incarnation: 0, number, event }
}

/// A transport that responds by calling a closure with the body.
pub(super) struct MockTransport<F>(pub(super) F);

impl<F: FnMut(&Bytes) -> Result<(), DeliveryError>> WebhookTransport for MockTransport<F> {
    fn post(&mut self, _: &str, body: &Bytes) -> Result<(), DeliveryError> {
        (self.0)(body)
    }
}
