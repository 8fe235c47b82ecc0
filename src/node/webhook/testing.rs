//! Test helpers: a tracker without shards, sample events and a mock transport.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use jindou_core::{
    id::{ChannelId, SlotId},
    message::Message,
    notice::{Dispatch, WebhookEvent},
};

use super::{
    Desk,
    call::{CallError, Post},
};
use crate::node::health::NodeHealth;

/// A tracker with the given attempt limit.
pub(super) fn desk(tries_max: u32) -> Desk {
    Desk {
        shards: Arc::default(),
        running: Arc::default(),
        health: Arc::new(NodeHealth::new(1, false, 0)),
        receiver: Arc::default(),
        unkept: Arc::default(),
        joint: Arc::default(),
        begun: Instant::now(),
        patience: Duration::from_hours(1),
        tries_max,
    }
}

/// A message with a payload of `size` bytes.
pub(super) fn message_of(seq: u64, size: usize) -> Message {
    Message {
        id: 1,
        seq,
        channel: ChannelId::new("g", 2),
        from: "a".into(),
        client_msg_no: "".into(),
        flags: 0,
        setting: 0,
        expire: 0,
        timestamp: 0,
        topic: "".into(),
        stream_no: "".into(),
        shown: None,
        payload: vec![0; size].into(),
    }
}

/// A stored event of the first Raft group.
pub(super) fn event(number: u64, what: WebhookEvent) -> Dispatch {
    Dispatch { slot: SlotId(0), incarnation: 0, number, what }
}

/// A transport that responds by calling a closure with the body.
pub(super) struct Answers<F>(pub(super) F);

impl<F: FnMut(&Bytes) -> Result<(), CallError>> Post for Answers<F> {
    fn post(&mut self, _: &str, body: &Bytes) -> Result<(), CallError> {
        (self.0)(body)
    }
}
