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
use jindou_core::{
    effect::{Event, ProbeResult},
    model::id::ShardId,
};
use jindou_net::ShardWaker;

use super::{
    NodeHost,
    metrics::{ShardClusterMetrics, shard_metrics},
};

/// A request to another shard.
pub(super) enum Message {
    /// A control request, as also sent by peers.
    ControlRequest(ControlRequest, flume::Sender<ControlResponse>),
    /// A request for the shard's link and Raft group metrics.
    Metrics(flume::Sender<ShardClusterMetrics>),
    /// Becomes [`Event::Probed`].
    Probed(Box<ProbeResult>),
}

/// Handles the messages queued for this shard.
pub(super) fn process_messages(control: &Control, host: &NodeHost) {
    while let Some(message) = host.mailboxes.try_recv(host.shard()) {
        // The requester may have timed out.
        match message {
            Message::Metrics(reply) => drop(reply.send(shard_metrics(control, host))),
            Message::Probed(result) => {
                host.handle.push(Event::Probed(result));
            }
            Message::ControlRequest(request, reply) => {
                let control = control.clone();
                drop(Runtime::spawn(async move {
                    let _ = reply.send(control.handle(request).await);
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
    pub(super) fn try_recv(&self, shard: ShardId) -> Option<Message> {
        self.boxes.get(usize::from(shard.0))?.1.try_recv().ok()
    }

    /// Sends a control request to a local shard.
    pub(super) async fn request(&self, shard: ShardId, request: ControlRequest) -> ControlResponse {
        let (reply, response_rx) = flume::bounded(1);
        if !self.send(shard, Message::ControlRequest(request, reply)) {
            return ControlResponse::reject(format!("there is no shard {}", shard.0));
        }
        response_rx
            .into_recv_async()
            .await
            .unwrap_or_else(|_| ControlResponse::retryable("the shard has stopped"))
    }

    /// Requests a shard's metrics. The channel disconnects if the shard does not exist.
    pub(super) fn request_metrics(&self, shard: ShardId) -> flume::Receiver<ShardClusterMetrics> {
        let (reply, response_rx) = flume::bounded(1);
        self.send(shard, Message::Metrics(reply));
        response_rx
    }

    pub(super) fn broadcast_probe_result(&self, result: &ProbeResult) {
        for shard in (0..u16::try_from(self.boxes.len()).unwrap_or(u16::MAX)).map(ShardId) {
            self.send(shard, Message::Probed(Box::new(result.clone())));
        }
    }

    /// Makes every shard transfer its leaderships. Blocks, so it must not run on a shard.
    pub(in crate::node) fn transfer_leadership(&self, timeout: Duration) {
        let deadline = Instant::now() + timeout;
        let (reply, response_rx) = flume::unbounded();
        let shards = 0..u16::try_from(self.boxes.len()).unwrap_or(u16::MAX);
        for shard in shards {
            self.send(
                ShardId(shard),
                Message::ControlRequest(ControlRequest::HandOver, reply.clone()),
            );
        }
        drop(reply);
        while response_rx.recv_deadline(deadline).is_ok() {}
    }

    fn send(&self, shard: ShardId, message: Message) -> bool {
        let index = usize::from(shard.0);
        let Some((sender, _)) = self.boxes.get(index) else {
            return false;
        };
        // `self` holds the receiver, so sending cannot fail.
        let is_put = sender.send(message).is_ok();
        if let Some(waker) = self.wakers.get().and_then(|wakers| wakers.get(index)) {
            waker.wake();
        }
        is_put
    }
}
