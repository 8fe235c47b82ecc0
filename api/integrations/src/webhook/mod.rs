//! Webhook delivery (docs/reference/http-api.md#webhooks, decision 0013): worker threads post the shards'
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
mod retry;
mod shared_acks;
#[cfg(test)]
mod testing;
mod transport;
mod unread;
mod volatile;

use std::{
    rc::Rc,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use anyhow::Context as _;
use bytes::Bytes;
use jindou_api::{Api, WebhookStats};
use jindou_core::{
    effect::Event,
    model::{
        channel_info::kind,
        id::{NodeId, RaftGroupId, ShardId},
        webhook_event::{Dispatch, WebhookEvent, webhook_flag},
    },
    util::rejection_log::RejectionLog,
};
use jindou_net::Handle;
use ureq::tls::TlsConfig;

use self::{
    batch_sender::{Acceptance, BatchSender},
    http::HttpTransport,
    offline_sender::OfflineSender,
    shared_acks::SharedAcks,
    transport::{DeliveryError, Endpoint, WebhookTransport},
    unread::UnreadCounter,
};
pub(crate) use self::{
    http::{signed, with_event},
    retry::Backoff,
    volatile::VolatileBudget,
};
use crate::{
    config::{
        Config, Integrations,
        sections::webhook_events::{NOTIFY, OFFLINE, STATUS},
    },
    node::{RunningShards, health::NodeHealth, plugins::Feed},
};

/// Threads that post msg.offline, each with one request in flight.
const OFFLINE_THREAD_COUNT: usize = 16;
/// Workers have shallow call stacks.
const STACK_SIZE: usize = 512 << 10;
/// How long shutdown waits for volatile events, which no other node can resend.
const SHUTDOWN_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// Acknowledgements passed to a shard per turn.
const ACKS_PER_TURN_MAX: usize = 4_096;

/// Identifies an event for acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct EventId {
    raft_group: RaftGroupId,
    incarnation: u64,
    number: u64,
}

impl From<&Dispatch> for EventId {
    fn from(dispatch: &Dispatch) -> Self {
        let Dispatch { raft_group, incarnation, number, .. } = *dispatch;
        Self { raft_group, incarnation, number }
    }
}

/// The events that the receiver is configured for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Subscriptions {
    /// Bits of [`webhook_flag`].
    pub(crate) kinds: u8,
    pub(crate) status: bool,
}

impl Subscriptions {
    /// No events without an address; all events without a filter.
    pub(crate) fn new(integrations: &Integrations) -> Self {
        if integrations.webhook_http.is_none() && integrations.webhook_grpc.is_none() {
            return Self { kinds: 0, status: false };
        }
        let focus = &integrations.webhook_focus;
        let wants = |event: &str| focus.is_empty() || focus.iter().any(|name| *name == event);
        let bit = |event, bit| if wants(event) { bit } else { 0 };
        let kinds = bit(NOTIFY, webhook_flag::STORED) | bit(OFFLINE, webhook_flag::OFFLINE);
        Self { kinds, status: wants(STATUS) }
    }

    /// Whether the receiver subscribes to this event, which may exist only for plugins.
    fn contains(self, event: &WebhookEvent) -> bool {
        match event {
            WebhookEvent::Stored(_) => self.kinds & webhook_flag::STORED != 0,
            WebhookEvent::Offline { .. } => self.kinds & webhook_flag::OFFLINE != 0,
            WebhookEvent::Status(_) => self.status,
        }
    }
}

/// Delivery counters.
#[derive(Debug, Default)]
pub(crate) struct WebhookCounters {
    delivered: AtomicU64,
    failures: AtomicU64,
    dropped: AtomicU64,
}

impl WebhookCounters {
    pub(crate) fn read(&self) -> WebhookStats {
        WebhookStats {
            delivered: self.delivered.load(Ordering::Relaxed),
            failures: self.failures.load(Ordering::Relaxed),
            dropped: self.dropped.load(Ordering::Relaxed),
        }
    }
}

/// The shards' handle to the webhook workers. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Webhooks {
    queues: Option<Arc<Queues>>,
    subscriptions: Subscriptions,
    /// The plugin feed, which consumes the same events.
    feed: Arc<OnceLock<Feed>>,
    tracker: DeliveryTracker,
    /// By shard.
    acks: Arc<[flume::Receiver<EventId>]>,
    /// Set if offline events include unread counts.
    unread: Option<UnreadCounter>,
}

struct Queues {
    notify: flume::Sender<Dispatch>,
    /// Messages of agent channels, if they have a receiver of their own.
    agents: Option<flume::Sender<Dispatch>>,
    offline: flume::Sender<Dispatch>,
    status: flume::Sender<Dispatch>,
}

/// The request history of one receiver.
#[derive(Default)]
struct ReceiverState {
    /// The number of requests started, which also numbers them.
    requests: AtomicU64,
    /// The highest number of a successful request.
    last_success: AtomicU64,
    /// Rate-limits warnings about this receiver.
    log_throttle: Mutex<RejectionLog>,
}

impl ReceiverState {
    fn last_request(&self) -> u64 {
        self.requests.load(Ordering::Relaxed)
    }

    fn last_success(&self) -> u64 {
        self.last_success.load(Ordering::Relaxed)
    }
}

/// Records delivery results and acknowledges events to the shards. Shared by all workers.
#[derive(Clone)]
struct DeliveryTracker {
    shards: Arc<[flume::Sender<EventId>]>,
    running: Arc<OnceLock<RunningShards>>,
    health: Arc<NodeHealth>,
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
        self.health.webhooks.delivered.fetch_add(count, Ordering::Relaxed);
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
        match &result {
            Ok(()) => {
                self.receiver.last_success.fetch_max(number, Ordering::Relaxed);
            }
            Err(error) => self.count_failure(event, error),
        }
        result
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

    /// Drops a volatile event because the memory limit is reached.
    fn drop_overflow(&self, event: EventId) {
        self.warn_throttled("the in-memory msg.offline queue is full; dropping new events");
        self.count_dropped(1);
        self.acknowledge(std::iter::once(event));
    }

    fn count_dropped(&self, count: usize) {
        let count = u64::try_from(count).unwrap_or(0);
        self.health.webhooks.dropped.fetch_add(count, Ordering::Relaxed);
    }

    fn count_failure(&self, event: &str, error: &DeliveryError) {
        self.health.webhooks.failures.fetch_add(1, Ordering::Relaxed);
        self.warn_throttled(&format!("{event} request failed and will be retried: {error}"));
    }

    /// Logs a rate-limited warning.
    fn warn_throttled(&self, text: &str) {
        let now_ms = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        if self
            .receiver
            .log_throttle
            .lock()
            .is_ok_and(|mut notified| notified.should_warn(text, now_ms))
        {
            tracing::warn!(error = text, "webhook delivery failed");
        }
    }

    /// Acknowledges events to their shards once all consumers are done.
    fn acknowledge(&self, events: impl Iterator<Item = EventId>) {
        let shard_count = u16::try_from(self.shards.len()).unwrap_or(1).max(1);
        let mut notified = vec![false; self.shards.len()];
        for acks in events.filter(|acks| self.shared_acks.acknowledge(acks)) {
            let index = usize::from(ShardId::of(acks.raft_group, shard_count).0);
            if let (Some(shard), Some(notified)) = (self.shards.get(index), notified.get_mut(index))
            {
                // The shard may have exited.
                *notified |= shard.send(acks).is_ok();
            }
        }
        let Some(running) = self.running.get() else { return };
        for (waker, _) in running.wakers.iter().zip(notified).filter(|(_, notified)| *notified) {
            waker.wake();
        }
    }
}

impl Webhooks {
    /// Spawns the workers if a receiver is configured.
    ///
    /// # Errors
    /// A thread cannot be spawned.
    pub(crate) fn start(
        config: &Config,
        tls: &TlsConfig,
        shard_count: u16,
        running: &Arc<OnceLock<RunningShards>>,
        health: &Arc<NodeHealth>,
    ) -> anyhow::Result<Self> {
        let integrations = &config.integrations;
        let (shards, acks): (Vec<_>, Vec<_>) = (0..shard_count).map(|_| flume::unbounded()).unzip();
        let tracker = DeliveryTracker {
            shards: shards.into(),
            running: running.clone(),
            health: health.clone(),
            receiver: Arc::default(),
            volatile: Arc::default(),
            shared_acks: Arc::default(),
            started: Instant::now(),
            retry_timeout: integrations.webhook_time_max,
            attempts_max: integrations.webhook_retry_max,
        };
        let subscriptions = Subscriptions::new(integrations);
        let is_on = subscriptions.kinds != 0 || subscriptions.status;
        let unread = integrations.webhook_unread.then(|| UnreadCounter::new(shard_count, running));
        let queues = match is_on.then(|| default_endpoint(integrations, tls)).flatten() {
            Some(endpoint) => {
                Some(Arc::new(start_threads(config, &tracker, &endpoint, tls, unread.as_ref())?))
            }
            None => None,
        };
        Ok(Self { queues, subscriptions, feed: Arc::default(), tracker, acks: acks.into(), unread })
    }

    /// Registers the plugin feed as a second consumer.
    pub(crate) fn set_feed(&self, feed: Feed) {
        // Set only once: a node has one plugin host.
        let _ = self.feed.set(feed);
    }

    pub(crate) fn feed(&self) -> Option<&Feed> {
        self.feed.get()
    }

    /// Acknowledges events on behalf of the plugin feed.
    pub(crate) fn acknowledge(&self, events: &[Dispatch]) {
        self.tracker.acknowledge(events.iter().map(EventId::from));
    }

    /// [`jindou_core::effect::Effect::Dispatch`].
    pub(crate) fn dispatch(&self, dispatch: Dispatch) {
        let queues = self.queues.as_ref().filter(|_| self.subscriptions.contains(&dispatch.event));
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
        };
        if !dispatch.is_durable() && !self.tracker.volatile.add(&dispatch) {
            return self.tracker.drop_overflow((&dispatch).into());
        }
        // The workers live as long as the process.
        let _ = queue.send(dispatch);
    }

    /// Waits briefly for volatile events after the shards have stopped.
    pub(crate) fn finish(&self) {
        self.tracker.volatile.wait(SHUTDOWN_FLUSH_TIMEOUT);
    }

    /// Forwards acknowledgements to a shard's inbox.
    pub(crate) fn attach(&self, handle: &Handle, shard: ShardId) {
        let Some(acks) = self.acks.get(usize::from(shard.0)).cloned() else {
            return;
        };
        handle.add_source(move |handle| {
            for EventId { raft_group, incarnation, number } in
                acks.try_iter().take(ACKS_PER_TURN_MAX)
            {
                handle.push(Event::Dispatched { raft_group, incarnation, number });
            }
            !acks.is_empty()
        });
    }

    /// Makes a shard serve unread counts, if enabled.
    pub(crate) fn attach_unread_counter(&self, handle: &Handle, shard: ShardId, api: &Rc<Api>) {
        if let Some(unread) = &self.unread {
            unread.serve(handle, shard, api);
        }
    }
}

/// The endpoint for all events except agent messages. gRPC takes precedence over HTTP.
fn default_endpoint(integrations: &Integrations, tls: &TlsConfig) -> Option<Endpoint> {
    if let Some(addr) = &integrations.webhook_grpc {
        return Some(Endpoint::Grpc(addr.clone()));
    }
    let url = integrations.webhook_http.as_deref()?;
    Some(Endpoint::Http(HttpTransport::new(url, integrations.webhook_secret.clone(), tls)))
}

fn start_threads(
    config: &Config,
    tracker: &DeliveryTracker,
    endpoint: &Endpoint,
    tls: &TlsConfig,
    unread: Option<&UnreadCounter>,
) -> anyhow::Result<Queues> {
    let integrations = &config.integrations;
    let (notify, notify_queue) = flume::unbounded();
    let (offline, offline_queue) = flume::unbounded();
    let (status, status_queue) = flume::unbounded();
    let node = NodeId(config.cluster.node_id.into());
    for n in 0..OFFLINE_THREAD_COUNT {
        let (queue, endpoint, tracker) = (offline_queue.clone(), endpoint.clone(), tracker.clone());
        let (compress_above, unread) = (integrations.webhook_compress_above, unread.cloned());
        spawn(format!("offline-{n}"), move || {
            let (transport, rejected) = (endpoint.open(), Vec::new());
            OfflineSender { queue, transport, tracker, compress_above, node, unread, rejected }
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
    let interval = integrations.webhook_interval;
    let agents = match integrations.agent_webhook.as_deref() {
        Some(url) => {
            let (agents, queue) = flume::unbounded();
            // Always HTTP.
            let endpoint =
                Endpoint::Http(HttpTransport::new(url, integrations.webhook_secret.clone(), tls));
            let tracker = DeliveryTracker { receiver: Arc::default(), ..tracker.clone() };
            let run =
                batches(NOTIFY, queue, endpoint, tracker, integrations.agent_batch_max, interval);
            spawn("notify-agents".to_owned(), run)?;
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
    spawn("status".to_owned(), run)?;
    let run = batches(
        NOTIFY,
        notify_queue,
        endpoint.clone(),
        tracker.clone(),
        integrations.webhook_batch_max,
        interval,
    );
    spawn("notify".to_owned(), run)?;
    Ok(Queues { notify, agents, offline, status })
}

/// Batch size and batching interval for status events.
const STATUS_COUNT_MAX: usize = 1_000;
const STATUS_INTERVAL: Duration = Duration::from_millis(100);

fn spawn(name: String, run: impl FnOnce() + Send + 'static) -> anyhow::Result<()> {
    let thread = thread::Builder::new().name(name).stack_size(STACK_SIZE);
    thread.spawn(run).context("failed to spawn webhook thread")?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::config;

    #[test]
    fn subscriptions_follow_address_and_filter() {
        let subscriptions = |file: &str| {
            let Subscriptions { kinds, status } =
                Subscriptions::new(&config(file, &[]).integrations);
            (kinds, status)
        };
        assert_eq!(subscriptions(""), (0, false));
        assert_eq!(subscriptions("agent: {webhook: {httpAddr: 'http://a'}}"), (0, false));
        assert_eq!(subscriptions("webhook: {httpAddr: 'http://a'}"), (webhook_flag::ALL, true));
        assert_eq!(subscriptions("webhook: {grpcAddr: 'a:1'}"), (webhook_flag::ALL, true));
        let focus = "webhook: {httpAddr: 'http://a', focusEvents: [msg.offline, no.such]}";
        assert_eq!(subscriptions(focus), (webhook_flag::OFFLINE, false));
        let focus = "webhook: {httpAddr: 'http://a', focusEvents: [no.such]}";
        assert_eq!(subscriptions(focus), (webhook_flag::ALL, true));
    }
}
