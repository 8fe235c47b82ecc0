//! Webhook delivery (docs/develop/webhooks.md, decision 0013): worker threads post the shards'
//! events and acknowledge them once delivered.
//!
//! ```text
//! shard ──event──► queue ──► worker ──POST──► receiver
//!   ◄──ack── queue per shard ◄──┘
//! ```
//! Each Raft group limits its in-flight events, and volatile events have their own limit, which
//! bounds the queues. A slow or unavailable receiver delays only its own events, which wait on
//! disk. After a process exit, the next leader resends the stored events; a stopping node waits
//! briefly for the volatile ones.

mod batch_sender;
mod grpc;
mod http;
mod offline_sender;
mod recipients;
mod retry;
mod settings;
mod shared_acks;
#[cfg(test)]
mod testing;
mod transport;
mod volatile;

use std::{
    rc::Rc,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use jindou_api::{Api, WebhookStats};
use jindou_core::{
    effect::Event,
    model::{
        channel_info::kind,
        id::{NodeId, RaftGroupId, ShardId},
        webhook_event::{Dispatch, WebhookEvent},
    },
    util::rejection_log::RejectionLog,
};
use jindou_net::Handle;
use ureq::tls::TlsConfig;

pub(crate) use self::http::with_event;
use self::{
    batch_sender::{Acceptance, BatchSender},
    http::HttpTransport,
    offline_sender::OfflineSender,
    recipients::Recipients,
    shared_acks::SharedAcks,
    transport::{DeliveryError, Endpoint, WebhookTransport},
};
pub use self::{
    settings::{CHANGED, NOTIFY, OFFLINE, STATUS, Subscriptions, WebhookSettings},
    volatile::VolatileBudget,
};
use crate::{
    StartError,
    shards::{ShardQueues, Shards, pool_of},
    worker::spawn_small,
};

/// Threads per pool that post msg.offline, each with one request in flight.
const OFFLINE_THREAD_COUNT: usize = 16;

/// How long shutdown waits for volatile events, which no other node can resend.
const SHUTDOWN_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// A receiver that has accepted a request this recently fails only on particular events.
const OUTAGE_MIN: Duration = Duration::from_secs(1);
/// Acknowledgements passed to a shard per turn.
const ACKS_PER_TURN_MAX: usize = 4_096;

/// Identifies an event for acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct EventId {
    raft_group: RaftGroupId,
    incarnation: u64,
    number: u64,
    is_offline: bool,
}

impl From<&Dispatch> for EventId {
    fn from(dispatch: &Dispatch) -> Self {
        let Dispatch { raft_group, incarnation, number, .. } = *dispatch;
        Self { raft_group, incarnation, number, is_offline: dispatch.is_offline() }
    }
}

/// A second consumer of webhook events, implemented by the plugin host. Called on shard threads,
/// so it must not block.
pub trait EventFeed: Send + Sync {
    fn is_subscribed(&self, event: &WebhookEvent) -> bool;
    /// Enqueues an event, to be passed to [`Webhooks::acknowledge`] later; `false` if the queue is full.
    fn push(&self, event: Dispatch) -> bool;
}

/// Delivery counters.
#[derive(Debug, Default)]
pub struct WebhookCounters {
    delivered: AtomicU64,
    failures: AtomicU64,
    dropped: AtomicU64,
}

impl WebhookCounters {
    pub fn read(&self) -> WebhookStats {
        WebhookStats {
            delivered: self.delivered.load(Ordering::Relaxed),
            failures: self.failures.load(Ordering::Relaxed),
            dropped: self.dropped.load(Ordering::Relaxed),
        }
    }
}

/// The shards' handle to the webhook workers. Cheap to clone.
#[derive(Clone)]
pub struct Webhooks {
    /// The queues of each worker pool; empty without a receiver. A Raft group uses one pool, which
    /// keeps the events of a channel or user in order.
    pools: Arc<[Queues]>,
    subscriptions: Subscriptions,
    /// The plugin feed, which consumes the same events.
    feed: Arc<OnceLock<Arc<dyn EventFeed>>>,
    tracker: DeliveryTracker,
    recipients: Recipients,
}

struct Queues {
    notify: flume::Sender<Dispatch>,
    /// Messages of agent channels, if they have a receiver of their own.
    agents: Option<flume::Sender<Dispatch>>,
    offline: flume::Sender<Dispatch>,
    status: flume::Sender<Dispatch>,
    /// Present if the receiver subscribes to msg.changed.
    changed: Option<flume::Sender<Dispatch>>,
}

/// The request history of one receiver. All pools share that of the default receiver.
#[derive(Default)]
struct ReceiverState {
    /// The number of requests started, which also numbers them.
    requests: AtomicU64,
    /// The highest number of a successful request other than msg.notify.
    last_success: AtomicU64,
    /// The highest number of a successful msg.notify request.
    last_notify_success: AtomicU64,
    /// The same for msg.changed.
    last_changed_success: AtomicU64,
    /// When the last request succeeded, in ms since [`DeliveryTracker::started`]; 0 if none has.
    last_success_ms: AtomicU64,
    /// Rate-limits warnings about this receiver.
    log_throttle: Mutex<RejectionLog>,
}

impl ReceiverState {
    fn last_request(&self) -> u64 {
        self.requests.load(Ordering::Relaxed)
    }

    /// The latest success of an event type whose rejected events are deferred, or 0.
    fn last_success_of(&self, event: &str) -> u64 {
        match event {
            NOTIFY => self.last_notify_success.load(Ordering::Relaxed),
            CHANGED => self.last_changed_success.load(Ordering::Relaxed),
            _ => 0,
        }
    }

    /// The latest success that suggests that the receiver rejects only this event type.
    fn last_other_success(&self, event: &str) -> u64 {
        let notify = if event == CHANGED { self.last_success_of(NOTIFY) } else { 0 };
        self.last_success.load(Ordering::Relaxed).max(notify)
    }
}

/// Records delivery results and acknowledges events to the shards. Shared by all workers.
#[derive(Clone)]
struct DeliveryTracker {
    acks: ShardQueues<EventId>,
    counters: Arc<WebhookCounters>,
    is_draining: Arc<AtomicBool>,
    receiver: Arc<ReceiverState>,
    volatile: Arc<VolatileBudget>,
    shared_acks: Arc<SharedAcks>,
    started: Instant,
    /// How long an event is retried.
    retry_timeout: Duration,
    /// Attempts for a rejected batch before its events are sent individually.
    attempts_max: u32,
}

impl DeliveryTracker {
    /// Counts and acknowledges delivered events.
    fn on_delivered(&self, events: impl ExactSizeIterator<Item = EventId>) {
        self.count_delivered(events.len());
        self.acknowledge(events);
    }

    fn count_delivered(&self, count: usize) {
        let count = u64::try_from(count).unwrap_or(0);
        self.counters.delivered.fetch_add(count, Ordering::Relaxed);
    }

    /// Sends a request and records its result.
    fn send(
        &self,
        transport: &mut dyn WebhookTransport,
        event: &str,
        body: &Bytes,
    ) -> Result<(), DeliveryError> {
        let number = self.receiver.requests.fetch_add(1, Ordering::Relaxed) + 1;
        let result = transport.post(event, body);
        if result.is_ok() {
            let now_ms = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
            self.receiver.last_success_ms.fetch_max(now_ms.max(1), Ordering::Relaxed);
        }
        match &result {
            Ok(()) if event == NOTIFY => {
                self.receiver.last_notify_success.fetch_max(number, Ordering::Relaxed);
            }
            Ok(()) => {
                self.receiver.last_success.fetch_max(number, Ordering::Relaxed);
                if event == CHANGED {
                    self.receiver.last_changed_success.fetch_max(number, Ordering::Relaxed);
                }
            }
            Err(error) => self.count_failure(event, error),
        }
        result
    }

    /// Whether the receiver has accepted nothing since shortly before an event's first attempt.
    fn is_outage_since(&self, first_attempt: Instant) -> bool {
        let last_ms = self.receiver.last_success_ms.load(Ordering::Relaxed);
        last_ms == 0 || self.started + Duration::from_millis(last_ms) + OUTAGE_MIN < first_attempt
    }

    /// Drops events whose retry timeout has expired.
    fn drop_expired(&self, event: &str, events: impl ExactSizeIterator<Item = EventId>) {
        let (count, timeout) = (events.len(), self.retry_timeout.as_secs());
        tracing::warn!(
            event,
            count,
            timeout_s = timeout,
            "webhook retry timeout expired; dropping events"
        );
        self.count_dropped(count);
        self.acknowledge(events);
    }

    /// Drops events that the receiver rejects.
    fn drop_rejected(&self, event: &str, events: impl ExactSizeIterator<Item = EventId>) {
        self.warn_throttled(&format!(
            "dropping {event} events that the receiver rejects; if it does not need them, omit {event} from webhook.focusEvents"
        ));
        self.count_dropped(events.len());
        self.acknowledge(events);
    }

    /// Records that an event was dropped because a memory limit is reached.
    fn drop_overflow(&self) {
        self.warn_throttled("the in-memory msg.offline queue is full; dropping events");
        self.count_dropped(1);
    }

    fn count_dropped(&self, count: usize) {
        let count = u64::try_from(count).unwrap_or(0);
        self.counters.dropped.fetch_add(count, Ordering::Relaxed);
    }

    fn count_failure(&self, event: &str, error: &DeliveryError) {
        self.counters.failures.fetch_add(1, Ordering::Relaxed);
        self.warn_throttled(&format!("{event} request failed and will be retried: {error}"));
    }

    /// Logs a rate-limited warning.
    fn warn_throttled(&self, text: &str) {
        let now_ms = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        if self
            .receiver
            .log_throttle
            .lock()
            .is_ok_and(|mut throttle| throttle.should_warn(text, now_ms))
        {
            tracing::warn!(error = text, "webhook delivery failed");
        }
    }

    /// Acknowledges events to their shards once all consumers are done.
    fn acknowledge(&self, events: impl Iterator<Item = EventId>) {
        let done = events.filter(|event| self.shared_acks.acknowledge(event));
        self.acks.send_all(done.map(|event| (self.acks.shard_of(event.raft_group), event)));
    }
}

impl Webhooks {
    /// Spawns the workers if a receiver is configured.
    ///
    /// # Errors
    /// A thread cannot be spawned.
    pub fn start(
        settings: &WebhookSettings,
        node: NodeId,
        tls: &TlsConfig,
        shards: &Shards,
        counters: Arc<WebhookCounters>,
    ) -> Result<Self, StartError> {
        let tracker = DeliveryTracker {
            acks: shards.queues(),
            counters,
            is_draining: Arc::default(),
            receiver: Arc::default(),
            volatile: Arc::default(),
            shared_acks: Arc::default(),
            started: Instant::now(),
            retry_timeout: settings.retry_timeout,
            attempts_max: settings.attempts_max,
        };
        let subscriptions = Subscriptions::new(settings.clone());
        let is_on = subscriptions.kinds != 0 || subscriptions.status || subscriptions.changes;
        let recipients = Recipients::new(shards);
        let pools = (0..shards.pool_count())
            .filter_map(|_| is_on.then(|| default_endpoint(settings, tls)).flatten())
            .map(|endpoint| start_threads(settings, node, &tracker, &endpoint, tls, &recipients))
            .collect::<Result<_, _>>()?;
        Ok(Self { pools, subscriptions, feed: Arc::default(), tracker, recipients })
    }

    /// Registers the plugin feed as a second consumer.
    pub fn set_feed(&self, feed: Arc<dyn EventFeed>) {
        // Set only once: a node has one plugin host.
        let _ = self.feed.set(feed);
    }

    /// Stops adding unread totals to events, because the shards are about to exit.
    pub fn set_draining(&self) {
        self.tracker.is_draining.store(true, Ordering::Release);
    }

    /// Acknowledges events on behalf of the plugin feed.
    pub fn acknowledge(&self, events: &[Dispatch]) {
        self.tracker.acknowledge(events.iter().map(EventId::from));
    }

    /// [`jindou_core::effect::Effect::Dispatch`].
    pub fn dispatch(&self, dispatch: Dispatch) {
        let pool = self.pools.get(pool_of(self.tracker.acks.shard_of(dispatch.raft_group)));
        let queues = pool.filter(|_| self.subscriptions.contains(&dispatch.event));
        let feed = self.feed.get().filter(|feed| feed.is_subscribed(&dispatch.event));
        if let Some(feed) = feed {
            if queues.is_some() {
                self.tracker.shared_acks.add((&dispatch).into());
            }
            if !feed.push(dispatch.clone()) {
                self.tracker.acknowledge(std::iter::once((&dispatch).into()));
            }
        }
        let Some(queues) = queues else {
            if feed.is_none() {
                // The event has no subscriber.
                self.tracker.acknowledge(std::iter::once((&dispatch).into()));
            }
            return;
        };
        let queue = match (&dispatch.event, &queues.agents) {
            (WebhookEvent::Stored(message), Some(agents))
                if message.channel.kind == kind::AGENT =>
            {
                agents
            }
            (WebhookEvent::Stored(_), _) => &queues.notify,
            (WebhookEvent::Offline { .. }, _) => &queues.offline,
            (WebhookEvent::Status(_), _) => &queues.status,
            (WebhookEvent::Changed(_), _) => match &queues.changed {
                Some(changed) => changed,
                None => return self.tracker.acknowledge(std::iter::once((&dispatch).into())),
            },
        };
        if !dispatch.is_durable() && !self.tracker.volatile.add(&dispatch) {
            self.tracker.drop_overflow();
            return self.tracker.acknowledge(std::iter::once((&dispatch).into()));
        }
        // The workers live as long as the process.
        let _ = queue.send(dispatch);
    }

    /// Waits briefly for volatile events after the shards have stopped.
    pub fn finish(&self) {
        self.recipients.set_shards_exited();
        self.tracker.volatile.wait(SHUTDOWN_FLUSH_TIMEOUT);
    }

    /// Forwards acknowledgements to a shard's inbox.
    pub fn attach(&self, handle: &Handle, shard: ShardId) {
        let Some(acks) = self.tracker.acks.receiver(shard) else {
            return;
        };
        handle.add_source(move |handle| {
            for EventId { raft_group, incarnation, number, is_offline } in
                acks.try_iter().take(ACKS_PER_TURN_MAX)
            {
                handle.push(Event::Dispatched { raft_group, incarnation, number, is_offline });
            }
            !acks.is_empty()
        });
    }

    /// Makes a shard serve the mutes and unread totals of offline events.
    pub fn attach_recipient_lookups(&self, handle: &Handle, shard: ShardId, api: &Rc<Api>) {
        self.recipients.serve(handle, shard, api);
    }
}

/// The endpoint for all events except agent messages. gRPC takes precedence over HTTP.
fn default_endpoint(settings: &WebhookSettings, tls: &TlsConfig) -> Option<Endpoint> {
    if let Some(addr) = &settings.grpc_addr {
        return Some(Endpoint::Grpc(addr.clone()));
    }
    let url = settings.http_url.as_deref()?;
    Some(Endpoint::Http(HttpTransport::new(url, settings.secret.clone(), tls)))
}

fn start_threads(
    settings: &WebhookSettings,
    node: NodeId,
    tracker: &DeliveryTracker,
    endpoint: &Endpoint,
    tls: &TlsConfig,
    recipients: &Recipients,
) -> Result<Queues, StartError> {
    let (notify, notify_queue) = flume::unbounded();
    let (offline, offline_queue) = flume::unbounded();
    let (status, status_queue) = flume::unbounded();
    for n in 0..OFFLINE_THREAD_COUNT {
        let (queue, endpoint, tracker) = (offline_queue.clone(), endpoint.clone(), tracker.clone());
        let (compress_above, includes_unread) = (settings.compress_above, settings.includes_unread);
        let recipients = recipients.clone();
        spawn_small(format!("offline-{n}"), move || {
            let (transport, rejected) = (endpoint.open(), Vec::new());
            OfflineSender {
                queue,
                transport,
                tracker,
                compress_above,
                node,
                recipients,
                includes_unread,
                rejected,
            }
            .run();
        })?;
    }
    let batches =
        |event, queue, endpoint: Endpoint, tracker: DeliveryTracker, count_max, interval| {
            let acceptance = Acceptance::default();
            move || {
                BatchSender {
                    event,
                    queue,
                    transport: endpoint.open(),
                    tracker,
                    count_max,
                    interval,
                    acceptance,
                }
                .run()
            }
        };
    let interval = settings.interval;
    let agents = match settings.agent_url.as_deref() {
        Some(url) => {
            let (agents, queue) = flume::unbounded();
            // Always HTTP.
            let endpoint = Endpoint::Http(HttpTransport::new(url, settings.secret.clone(), tls));
            let tracker = DeliveryTracker { receiver: Arc::default(), ..tracker.clone() };
            let run = batches(NOTIFY, queue, endpoint, tracker, settings.agent_batch_max, interval);
            spawn_small("notify-agents".to_owned(), run)?;
            Some(agents)
        }
        None => None,
    };
    let run = batches(
        STATUS,
        status_queue,
        endpoint.clone(),
        tracker.clone(),
        STATUS_COUNT_MAX,
        STATUS_INTERVAL,
    );
    spawn_small("status".to_owned(), run)?;
    let run = batches(
        NOTIFY,
        notify_queue,
        endpoint.clone(),
        tracker.clone(),
        settings.batch_max,
        interval,
    );
    spawn_small("notify".to_owned(), run)?;
    let changed = if Subscriptions::new(settings.clone()).changes {
        let (changed, queue) = flume::unbounded();
        let run = batches(
            CHANGED,
            queue,
            endpoint.clone(),
            tracker.clone(),
            settings.batch_max,
            interval,
        );
        spawn_small("changed".to_owned(), run)?;
        Some(changed)
    } else {
        None
    };
    Ok(Queues { notify, agents, offline, status, changed })
}

/// Batch size and batching interval for status events.
const STATUS_COUNT_MAX: usize = 1_000;
const STATUS_INTERVAL: Duration = Duration::from_millis(100);
