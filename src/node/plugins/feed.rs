//! Feeds stored messages, and messages for offline users bound to a plugin, to plugins
//! (docs/plugins.md#hearing).
//!
//! Both arrive as webhook events, whose rows are deleted once all consumers acknowledge them
//! ([`crate::integrations::webhook`]). The feed acknowledges an event as soon as it is in the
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

use jindou_core::{
    id::SYSTEM_UID,
    message::{SharedMessage, flag},
    notice::{Dispatch, WebhookEvent, tell},
};
use prost::Message as _;

use super::{calls::batch_of, errands::Errands};
use crate::{
    node::webhook::{Unkept, Webhooks},
    plugins::{Kind, Plugins, Post, messages::RecvPacket},
};

/// Maximum messages and payload bytes per write.
const BATCH_COUNT_MAX: usize = 1_000;
const BATCH_SIZE_MAX: usize = 4 << 20;
/// Cache lifetime of the user-to-plugin bindings.
const BINDINGS_MAX_AGE: Duration = Duration::from_secs(1);
/// Timeout for fetching the bindings.
const BINDINGS_MAX: Duration = Duration::from_secs(5);

/// The handle to the feed threads.
pub(in crate::node) struct Feed {
    stored: flume::Sender<Dispatch>,
    away: flume::Sender<Dispatch>,
    /// Limits the bytes of queued events without a row. Each Raft group's window limits the others.
    unstored: Arc<Unkept>,
    post: Post,
    plugins: Plugins,
    /// The event kinds that plugins subscribe to, as [`tell`] bits.
    tells: AtomicU8,
}

impl Feed {
    /// Spawns the threads, which stay idle until a plugin subscribes.
    pub(super) fn start(
        plugins: &Plugins,
        webhooks: &Webhooks,
        errands: Errands,
    ) -> std::io::Result<Self> {
        // Each Raft group limits its in-flight events.
        let (stored, stored_queue) = flume::unbounded::<Dispatch>();
        let (away, away_queue) = flume::unbounded::<Dispatch>();
        let unstored = Arc::<Unkept>::default();
        let queued = unstored.clone();
        let post = Post::new(plugins);
        let (kept, followed, told) = (post.clone(), plugins.clone(), webhooks.clone());
        thread::Builder::new().name("plugins-stored".into()).spawn(move || {
            while let Ok(first) = stored_queue.recv() {
                let events = gather(first, &stored_queue);
                keep_stored(&followed, &kept, &events);
                told.took(&events);
            }
        })?;
        let (kept, followed, told) = (post.clone(), plugins.clone(), webhooks.clone());
        thread::Builder::new().name("plugins-away".into()).spawn(move || {
            let mut bindings = Bindings { errands, by_uid: HashMap::new(), read: None };
            while let Ok(event) = away_queue.recv() {
                if let WebhookEvent::Offline { message, uids } = &event.what
                    && message.flags & flag::SYNC_ONCE == 0
                    && &*message.from != SYSTEM_UID
                {
                    for uid in uids {
                        keep_received(&followed, &kept, message, (&**uid, bindings.of(uid)));
                    }
                }
                if !event.has_row() {
                    queued.remove(&event);
                }
                told.took(std::slice::from_ref(&event));
            }
        })?;
        Ok(Self { stored, away, unstored, post, plugins: plugins.clone(), tells: AtomicU8::new(0) })
    }

    /// Recomputes and returns the subscriptions after a plugin change.
    pub(super) fn follow(&self) -> u8 {
        self.post.follow();
        let wants = |kind: Kind| !self.plugins.expected(kind.method()).is_empty();
        let bit = |kind, bit| if wants(kind) { bit } else { 0 };
        let tells = bit(Kind::Stored, tell::STORED) | bit(Kind::Received, tell::OFFLINE);
        self.tells.store(tells, Ordering::Relaxed);
        tells
    }

    /// Whether any plugin subscribes to this event.
    pub(in crate::node) fn wants(&self, event: &WebhookEvent) -> bool {
        let bit = match event {
            WebhookEvent::Stored(_) => tell::STORED,
            WebhookEvent::Offline { .. } => tell::OFFLINE,
            WebhookEvent::Status(_) => 0,
        };
        self.tells.load(Ordering::Relaxed) & bit != 0
    }

    /// Enqueues an event; `false` if the queue is full.
    pub(in crate::node) fn push(&self, event: Dispatch) -> bool {
        let queue =
            if matches!(event.what, WebhookEvent::Stored(_)) { &self.stored } else { &self.away };
        let has_room = (event.has_row() || self.unstored.add(&event)) && queue.send(event).is_ok();
        if !has_room {
            self.plugins.figures().missed.fetch_add(1, Ordering::Relaxed);
        }
        has_room
    }
}

/// Batches `first` with the events already queued.
fn gather(first: Dispatch, queue: &flume::Receiver<Dispatch>) -> Vec<Dispatch> {
    let size_of = |event: &Dispatch| stored(event).map_or(0, |message| message.payload.len());
    let mut size = size_of(&first);
    let mut events = vec![first];
    while events.len() < BATCH_COUNT_MAX && size < BATCH_SIZE_MAX {
        let Ok(next) = queue.try_recv() else { break };
        size += size_of(&next);
        events.push(next);
    }
    events
}

fn stored(event: &Dispatch) -> Option<&SharedMessage> {
    match &event.what {
        WebhookEvent::Stored(message) => Some(message),
        WebhookEvent::Offline { .. } | WebhookEvent::Status(_) => None,
    }
}

fn keep_stored(plugins: &Plugins, post: &Post, events: &[Dispatch]) {
    let bodies: Vec<Vec<u8>> = events.iter().filter_map(stored).map(batch_of).collect();
    for no in plugins.expected(Kind::Stored.method()) {
        post.keep(Kind::Stored, &no, &bodies);
    }
}

/// Enqueues the message for the user's highest-priority plugin.
fn keep_received(
    plugins: &Plugins,
    post: &Post,
    message: &SharedMessage,
    (uid, bound): (&str, &[String]),
) {
    if bound.is_empty() {
        return;
    }
    let expected = plugins.expected(Kind::Received.method());
    let Some(no) = expected.iter().rev().find(|no| bound.contains(no)) else {
        return;
    };
    let packet = RecvPacket {
        from_uid: message.from.to_string(),
        to_uid: uid.to_owned(),
        channel_id: message.addressed().to_owned(),
        channel_type: message.channel.kind.into(),
        payload: message.payload.clone(),
    };
    post.keep(Kind::Received, no, &[packet.encode_to_vec()]);
}

/// A cache of the user-to-plugin bindings in the metadata group.
struct Bindings {
    errands: Errands,
    by_uid: HashMap<String, Vec<String>>,
    read: Option<Instant>,
}

impl Bindings {
    /// The plugins of a user.
    fn of(&mut self, uid: &str) -> &[String] {
        if self.read.is_none_or(|read| read.elapsed() >= BINDINGS_MAX_AGE) {
            let (answer, answered) = flume::bounded(1);
            self.errands.send(move |api| {
                Box::pin(async move {
                    // The receiver below may have timed out.
                    let _ = answer.send(api.plugin_users().await);
                })
            });
            // Keep the cached bindings on failure.
            if let Ok(Ok(all)) = answered.recv_timeout(BINDINGS_MAX) {
                self.by_uid.clear();
                for (uid, no) in all {
                    self.by_uid.entry(uid).or_default().push(no);
                }
            }
            self.read = Some(Instant::now());
        }
        self.by_uid.get(uid).map(Vec::as_slice).unwrap_or_default()
    }
}
