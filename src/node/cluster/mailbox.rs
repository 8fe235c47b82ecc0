//! Control messages between the shards of this node. They are rare, so ordinary channels suffice.

use std::{
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use jindou_cluster::{
    AsyncRuntime as _, Runtime,
    control::{
        Control, Host as _,
        message::{ControlRequest, ControlResponse},
    },
};
use jindou_core::id::ShardId;
use jindou_net::ShardWaker;

use super::{
    NodeHost,
    figures::{ShardFigures, shard_figures},
};

/// A request to another shard.
pub(super) enum Message {
    /// A control request, as also sent by peers.
    ControlRequest(ControlRequest, flume::Sender<ControlResponse>),
    /// A request for the shard's link and Raft group metrics.
    Figures(flume::Sender<ShardFigures>),
}

/// Handles the messages queued for this shard.
pub(super) fn take(control: &Control, host: &NodeHost) {
    while let Some(message) = host.mailboxes.take(host.shard()) {
        // The requester may have timed out.
        match message {
            Message::Figures(answer) => drop(answer.send(shard_figures(control, host))),
            Message::ControlRequest(request, answer) => {
                let control = control.clone();
                drop(Runtime::spawn(async move {
                    let _ = answer.send(control.answer(request).await);
                }));
            }
        }
    }
}

/// The control mailboxes of all shards.
#[derive(Clone)]
pub(in crate::node) struct Mailboxes {
    boxes: Arc<[(flume::Sender<Message>, flume::Receiver<Message>)]>,
    /// Known once the shards run.
    wakers: Arc<OnceLock<Vec<ShardWaker>>>,
}

impl Mailboxes {
    /// Creates empty mailboxes.
    pub(in crate::node) fn new(shard_count: u16) -> Self {
        let boxes = (0..shard_count).map(|_| flume::unbounded()).collect();
        Self { boxes, wakers: Arc::default() }
    }

    /// Registers the wakers once the shards are running.
    pub(in crate::node) fn open(&self, wakers: Vec<ShardWaker>) {
        // Once per process.
        let _ = self.wakers.set(wakers);
        self.wake_all();
    }

    /// Wakes every shard after a change to shared state.
    pub(in crate::node) fn wake_all(&self) {
        for waker in self.wakers.get().into_iter().flatten() {
            waker.wake();
        }
    }

    /// Pops the next message for a shard.
    pub(super) fn take(&self, shard: ShardId) -> Option<Message> {
        self.boxes.get(usize::from(shard.0))?.1.try_recv().ok()
    }

    /// Sends a control request to a local shard.
    pub(super) async fn ask(&self, shard: ShardId, request: ControlRequest) -> ControlResponse {
        let (answer, answered) = flume::bounded(1);
        if !self.put(shard, Message::ControlRequest(request, answer)) {
            return ControlResponse::refuse(format!("there is no shard {}", shard.0));
        }
        answered
            .into_recv_async()
            .await
            .unwrap_or_else(|_| ControlResponse::later("the shard has stopped"))
    }

    /// Requests a shard's metrics. The channel disconnects if the shard does not exist.
    pub(super) fn ask_figures(&self, shard: ShardId) -> flume::Receiver<ShardFigures> {
        let (answer, answered) = flume::bounded(1);
        self.put(shard, Message::Figures(answer));
        answered
    }

    /// Makes every shard transfer its leaderships. Blocks, so it must not run on a shard.
    pub(in crate::node) fn hand_over(&self, time_max: Duration) {
        let end = Instant::now() + time_max;
        let (answer, answered) = flume::unbounded();
        let shards = 0..u16::try_from(self.boxes.len()).unwrap_or(u16::MAX);
        for shard in shards {
            self.put(
                ShardId(shard),
                Message::ControlRequest(ControlRequest::HandOver, answer.clone()),
            );
        }
        drop(answer);
        while answered.recv_deadline(end).is_ok() {}
    }

    fn put(&self, shard: ShardId, message: Message) -> bool {
        let place = usize::from(shard.0);
        let Some((sender, _)) = self.boxes.get(place) else {
            return false;
        };
        // `self` holds the receiver, so sending cannot fail.
        let is_put = sender.send(message).is_ok();
        if let Some(waker) = self.wakers.get().and_then(|wakers| wakers.get(place)) {
            waker.wake();
        }
        is_put
    }
}
