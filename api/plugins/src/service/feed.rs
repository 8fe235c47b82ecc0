//! Feeds stored messages, and messages for offline users bound to a plugin, to plugins
//! (docs/develop/plugins.md#message-delivery).
//!
//! Both arrive as webhook events, whose rows are deleted once all consumers acknowledge them
//! ([`jindou_integrations::webhook`]). The feed acknowledges an event as soon as it is in the
//! subscribed plugins' disk queues ([`PluginDelivery`]), so a plugin blocks neither a Raft group
//! nor the webhook receiver. Each kind has one thread.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use jindou_core::model::{
    id::SYSTEM_UID,
    message::{SharedMessage, flag},
    webhook_event::{Dispatch, WebhookEvent, webhook_flag},
};
use jindou_integrations::{
    webhook::{EventFeed, VolatileBudget, Webhooks},
    worker::next_batch,
};
use prost::Message as _;

use super::{host_api::batch_of, scheduler::Scheduler};
use crate::{
    host::{PluginDelivery, Plugins, QueueKind},
    protocol::messages::RecvPacket,
};

/// Maximum messages and payload bytes per write.
const BATCH_COUNT_MAX: usize = 1_000;
const BATCH_SIZE_MAX: usize = 4 << 20;
/// Cache lifetime of the user-to-plugin bindings.
const BINDINGS_MAX_AGE: Duration = Duration::from_secs(1);
/// Timeout for fetching the bindings.
const BINDINGS_TIMEOUT: Duration = Duration::from_secs(5);

/// The handle to the feed threads.
pub(crate) struct Feed {
    stored: flume::Sender<Dispatch>,
    offline: flume::Sender<Dispatch>,
    /// Limits the bytes of queued events without a row. Each Raft group's window limits the others.
    unstored: Arc<VolatileBudget>,
    delivery: PluginDelivery,
    plugins: Plugins,
    /// The event kinds that plugins subscribe to, as [`webhook_flag`] bits.
    subscriptions: AtomicU8,
}

impl Feed {
    /// Spawns the threads, which stay idle until a plugin subscribes.
    pub(super) fn start(
        plugins: &Plugins,
        webhooks: &Webhooks,
        scheduler: Scheduler,
    ) -> std::io::Result<Self> {
        // Each Raft group limits its in-flight events.
        let (stored, stored_queue) = flume::unbounded::<Dispatch>();
        let (offline, offline_queue) = flume::unbounded::<Dispatch>();
        let unstored = Arc::<VolatileBudget>::default();
        let queued = unstored.clone();
        let delivery = PluginDelivery::new(plugins);
        let (worker_delivery, worker_plugins, acks) =
            (delivery.clone(), plugins.clone(), webhooks.clone());
        thread::Builder::new().name("plugins-stored".into()).spawn(move || {
            while let Some(events) =
                next_batch(&stored_queue, BATCH_COUNT_MAX, BATCH_SIZE_MAX, payload_size)
            {
                enqueue_stored(&worker_plugins, &worker_delivery, &events);
                acks.acknowledge(&events);
            }
        })?;
        let (worker_delivery, worker_plugins, acks) =
            (delivery.clone(), plugins.clone(), webhooks.clone());
        thread::Builder::new().name("plugins-offline".into()).spawn(move || {
            let mut bindings = Bindings { scheduler, by_uid: HashMap::new(), fetched_at: None };
            while let Ok(event) = offline_queue.recv() {
                if let WebhookEvent::Offline { message, uids } = &event.event
                    && message.flags & flag::SYNC_ONCE == 0
                    && &*message.from != SYSTEM_UID
                {
                    for uid in uids {
                        enqueue_received(
                            &worker_plugins,
                            &worker_delivery,
                            message,
                            (&**uid, bindings.of(uid)),
                        );
                    }
                }
                if !event.is_durable() {
                    queued.remove(&event);
                }
                acks.acknowledge(std::slice::from_ref(&event));
            }
        })?;
        Ok(Self {
            stored,
            offline,
            unstored,
            delivery,
            plugins: plugins.clone(),
            subscriptions: AtomicU8::new(0),
        })
    }

    /// Recomputes and returns the subscriptions after a plugin change.
    pub(super) fn refresh(&self) -> u8 {
        self.delivery.refresh();
        let wants = |kind: QueueKind| !self.plugins.expected(kind.method()).is_empty();
        let bit = |kind, bit| if wants(kind) { bit } else { 0 };
        let subscriptions = bit(QueueKind::Stored, webhook_flag::STORED)
            | bit(QueueKind::Received, webhook_flag::OFFLINE);
        self.subscriptions.store(subscriptions, Ordering::Relaxed);
        subscriptions
    }
}

impl EventFeed for Feed {
    fn is_subscribed(&self, event: &WebhookEvent) -> bool {
        let bit = match event {
            WebhookEvent::Stored(_) => webhook_flag::STORED,
            WebhookEvent::Offline { .. } => webhook_flag::OFFLINE,
            WebhookEvent::Status(_) | WebhookEvent::Changed(_) => 0,
        };
        self.subscriptions.load(Ordering::Relaxed) & bit != 0
    }

    fn push(&self, event: Dispatch) -> bool {
        let queue = if matches!(event.event, WebhookEvent::Stored(_)) {
            &self.stored
        } else {
            &self.offline
        };
        let has_room =
            (event.is_durable() || self.unstored.add(&event)) && queue.send(event).is_ok();
        if !has_room {
            self.plugins.metrics().dropped.fetch_add(1, Ordering::Relaxed);
        }
        has_room
    }
}

fn payload_size(event: &Dispatch) -> usize {
    stored(event).map_or(0, |message| message.payload.len())
}

fn stored(event: &Dispatch) -> Option<&SharedMessage> {
    match &event.event {
        WebhookEvent::Stored(message) => Some(message),
        WebhookEvent::Offline { .. } | WebhookEvent::Status(_) | WebhookEvent::Changed(_) => None,
    }
}

fn enqueue_stored(plugins: &Plugins, delivery: &PluginDelivery, events: &[Dispatch]) {
    let bodies: Vec<Vec<u8>> = events.iter().filter_map(stored).map(batch_of).collect();
    for no in plugins.expected(QueueKind::Stored.method()) {
        delivery.enqueue(QueueKind::Stored, &no, &bodies);
    }
}

/// Enqueues the message for the user's highest-priority plugin.
fn enqueue_received(
    plugins: &Plugins,
    delivery: &PluginDelivery,
    message: &SharedMessage,
    (uid, bound): (&str, &[String]),
) {
    if bound.is_empty() {
        return;
    }
    let expected = plugins.expected(QueueKind::Received.method());
    let Some(no) = expected.iter().rev().find(|no| bound.contains(no)) else {
        return;
    };
    let packet = RecvPacket {
        from_uid: message.from.to_string(),
        to_uid: uid.to_owned(),
        channel_id: message.sender_channel_id().to_owned(),
        channel_type: message.channel.kind.into(),
        payload: message.payload.clone(),
    };
    delivery.enqueue(QueueKind::Received, no, &[packet.encode_to_vec()]);
}

/// A cache of the user-to-plugin bindings in the metadata group.
struct Bindings {
    scheduler: Scheduler,
    by_uid: HashMap<String, Vec<String>>,
    fetched_at: Option<Instant>,
}

impl Bindings {
    /// The plugins of a user.
    fn of(&mut self, uid: &str) -> &[String] {
        if self.fetched_at.is_none_or(|read| read.elapsed() >= BINDINGS_MAX_AGE) {
            let (reply, response_rx) = flume::bounded(1);
            self.scheduler.spawn(move |api| {
                Box::pin(async move {
                    // The receiver below may have timed out.
                    let _ = reply.send(api.plugin_users().await);
                })
            });
            // Keep the cached bindings on failure.
            if let Ok(Ok(all)) = response_rx.recv_timeout(BINDINGS_TIMEOUT) {
                self.by_uid.clear();
                for (uid, no) in all {
                    self.by_uid.entry(uid).or_default().push(no);
                }
            }
            self.fetched_at = Some(Instant::now());
        }
        self.by_uid.get(uid).map(Vec::as_slice).unwrap_or_default()
    }
}
