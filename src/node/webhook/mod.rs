//! Webhook delivery (docs/http-api.md#webhooks, decision 0013): worker threads post the shards'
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

mod batches;
mod call;
mod grpc;
mod http;
mod joint;
mod retry;
mod singles;
#[cfg(test)]
mod testing;
mod unkept;
mod unread;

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
use jindou_api::{Api, WebhookFigures};
use jindou_core::{
    channel_info::kind,
    effect::Event,
    id::{NodeId, ShardId, SlotId},
    notice::{Dispatch, WebhookEvent, tell},
    refusals::Refusals,
};
use jindou_net::Handle;
use ureq::tls::TlsConfig;

use self::{
    batches::{Batches, Wish},
    call::{CallError, Post, Way},
    http::HttpPost,
    joint::Joint,
    singles::Singles,
    unread::Counter,
};
pub(super) use self::{
    http::{signed, with_event},
    retry::Backoff,
    unkept::Unkept,
};
use super::{Running, health::NodeHealth, plugins::Feed};
use crate::config::{
    Config, Outside,
    events::{NOTIFY, OFFLINE, STATUS},
};

/// Threads that post msg.offline, each with one request in flight.
const OFFLINE_THREAD_COUNT: usize = 16;
/// Workers have shallow call stacks.
const STACK_SIZE: usize = 512 << 10;
/// How long shutdown waits for volatile events, which no other node can resend.
const LAST_WORDS_MAX: Duration = Duration::from_secs(1);
/// Acknowledgements passed to a shard per turn.
const TAKEN_PER_TURN_MAX: usize = 4_096;

/// Identifies an event for acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Taken {
    slot: SlotId,
    incarnation: u64,
    number: u64,
}

impl From<&Dispatch> for Taken {
    fn from(dispatch: &Dispatch) -> Self {
        let Dispatch { slot, incarnation, number, .. } = *dispatch;
        Self { slot, incarnation, number }
    }
}

/// The events that the receiver is configured for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Wanted {
    /// Bits of [`tell`].
    pub(super) tells: u8,
    pub(super) status: bool,
}

impl Wanted {
    /// No events without an address; all events without a filter.
    pub(super) fn new(outside: &Outside) -> Self {
        if outside.webhook_http.is_none() && outside.webhook_grpc.is_none() {
            return Self { tells: 0, status: false };
        }
        let focus = &outside.webhook_focus;
        let wants = |event: &str| focus.is_empty() || focus.iter().any(|name| *name == event);
        let bit = |event, bit| if wants(event) { bit } else { 0 };
        let tells = bit(NOTIFY, tell::STORED) | bit(OFFLINE, tell::OFFLINE);
        Self { tells, status: wants(STATUS) }
    }

    /// Whether the receiver subscribes to this event, which may exist only for plugins.
    fn has(self, event: &WebhookEvent) -> bool {
        match event {
            WebhookEvent::Stored(_) => self.tells & tell::STORED != 0,
            WebhookEvent::Offline { .. } => self.tells & tell::OFFLINE != 0,
            WebhookEvent::Status(_) => self.status,
        }
    }
}

/// Delivery counters.
#[derive(Debug, Default)]
pub(super) struct Figures {
    taken: AtomicU64,
    failures: AtomicU64,
    given_up: AtomicU64,
}

impl Figures {
    pub(super) fn read(&self) -> WebhookFigures {
        WebhookFigures {
            taken: self.taken.load(Ordering::Relaxed),
            failures: self.failures.load(Ordering::Relaxed),
            given_up: self.given_up.load(Ordering::Relaxed),
        }
    }
}

/// The shards' handle to the webhook workers. Cheap to clone.
#[derive(Clone)]
pub(super) struct Webhooks {
    queues: Option<Arc<Queues>>,
    wanted: Wanted,
    /// The plugin feed, which consumes the same events.
    feed: Arc<OnceLock<Feed>>,
    desk: Desk,
    /// By shard.
    taken: Arc<[flume::Receiver<Taken>]>,
    /// Set if offline events include unread counts.
    unread: Option<Counter>,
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
struct Receiver {
    /// The number of requests started, which also numbers them.
    calls: AtomicU64,
    /// The highest number of a successful request.
    taken: AtomicU64,
    /// Rate-limits warnings about this receiver.
    told: Mutex<Refusals>,
}

impl Receiver {
    fn last_call(&self) -> u64 {
        self.calls.load(Ordering::Relaxed)
    }

    fn last_taken(&self) -> u64 {
        self.taken.load(Ordering::Relaxed)
    }
}

/// Records delivery results and acknowledges events to the shards. Shared by all workers.
#[derive(Clone)]
struct Desk {
    shards: Arc<[flume::Sender<Taken>]>,
    running: Arc<OnceLock<Running>>,
    health: Arc<NodeHealth>,
    receiver: Arc<Receiver>,
    unkept: Arc<Unkept>,
    joint: Arc<Joint>,
    begun: Instant,
    /// How long an event is retried.
    patience: Duration,
    /// Attempts for a rejected batch before its events are sent individually.
    tries_max: u32,
}

impl Desk {
    /// Counts and acknowledges delivered events.
    fn took(&self, events: impl ExactSizeIterator<Item = Taken>) {
        self.count_taken(events.len());
        self.end(events);
    }

    fn count_taken(&self, count: usize) {
        let count = u64::try_from(count).unwrap_or(0);
        self.health.webhooks.taken.fetch_add(count, Ordering::Relaxed);
    }

    /// Sends a request and records its result.
    fn call(&self, post: &mut dyn Post, event: &str, body: &Bytes) -> Result<(), CallError> {
        let number = self.receiver.calls.fetch_add(1, Ordering::Relaxed) + 1;
        let answer = post.post(event, body);
        match &answer {
            Ok(()) => {
                self.receiver.taken.fetch_max(number, Ordering::Relaxed);
            }
            Err(error) => self.count_failure(event, error),
        }
        answer
    }

    /// Drops events whose retry timeout has expired.
    fn give_up(&self, event: &str, events: impl ExactSizeIterator<Item = Taken>) {
        let (count, patience) = (events.len(), self.patience.as_secs());
        tracing::warn!(event, count, timeout_s = patience, "webhook retry timeout expired; dropping events");
        self.count_given_up(count);
        self.end(events);
    }

    /// Drops events that the receiver rejects.
    fn give_up_refused(&self, event: &str, events: impl ExactSizeIterator<Item = Taken>) {
        self.remind(&format!(
            "dropping {event} events that the receiver rejects; if it does not need them, omit {event} from webhook.focusEvents"
        ));
        self.count_given_up(events.len());
        self.end(events);
    }

    /// Drops a volatile event because the memory limit is reached.
    fn give_up_unkept(&self, event: Taken) {
        self.remind("the in-memory msg.offline queue is full; dropping new events");
        self.count_given_up(1);
        self.end(std::iter::once(event));
    }

    fn count_given_up(&self, count: usize) {
        let count = u64::try_from(count).unwrap_or(0);
        self.health.webhooks.given_up.fetch_add(count, Ordering::Relaxed);
    }

    fn count_failure(&self, event: &str, error: &CallError) {
        self.health.webhooks.failures.fetch_add(1, Ordering::Relaxed);
        self.remind(&format!("{event} request failed and will be retried: {error}"));
    }

    /// Logs a rate-limited warning.
    fn remind(&self, text: &str) {
        let now_ms = u64::try_from(self.begun.elapsed().as_millis()).unwrap_or(u64::MAX);
        if self.receiver.told.lock().is_ok_and(|mut told| told.reminds(text, now_ms)) {
            tracing::warn!(error = text, "webhook delivery failed");
        }
    }

    /// Acknowledges events to their shards once all consumers are done.
    fn end(&self, events: impl Iterator<Item = Taken>) {
        let shard_count = u16::try_from(self.shards.len()).unwrap_or(1).max(1);
        let mut told = vec![false; self.shards.len()];
        for taken in events.filter(|taken| self.joint.ends(taken)) {
            let place = usize::from(ShardId::of(taken.slot, shard_count).0);
            if let (Some(shard), Some(told)) = (self.shards.get(place), told.get_mut(place)) {
                // The shard may have exited.
                *told |= shard.send(taken).is_ok();
            }
        }
        let Some(running) = self.running.get() else { return };
        for (waker, _) in running.wakers.iter().zip(told).filter(|(_, told)| *told) {
            waker.wake();
        }
    }
}

impl Webhooks {
    /// Spawns the workers if a receiver is configured.
    ///
    /// # Errors
    /// A thread cannot be spawned.
    pub(super) fn start(
        config: &Config,
        tls: &TlsConfig,
        shard_count: u16,
        running: &Arc<OnceLock<Running>>,
        health: &Arc<NodeHealth>,
    ) -> anyhow::Result<Self> {
        let outside = &config.outside;
        let (shards, taken): (Vec<_>, Vec<_>) =
            (0..shard_count).map(|_| flume::unbounded()).unzip();
        let desk = Desk {
            shards: shards.into(),
            running: running.clone(),
            health: health.clone(),
            receiver: Arc::default(),
            unkept: Arc::default(),
            joint: Arc::default(),
            begun: Instant::now(),
            patience: outside.webhook_time_max,
            tries_max: outside.webhook_retry_max,
        };
        let wanted = Wanted::new(outside);
        let is_on = wanted.tells != 0 || wanted.status;
        let unread = outside.webhook_unread.then(|| Counter::new(shard_count, running));
        let queues = match is_on.then(|| general(outside, tls)).flatten() {
            Some(way) => Some(Arc::new(start_threads(config, &desk, &way, tls, unread.as_ref())?)),
            None => None,
        };
        Ok(Self { queues, wanted, feed: Arc::default(), desk, taken: taken.into(), unread })
    }

    /// Registers the plugin feed as a second consumer.
    pub(super) fn set_feed(&self, feed: Feed) {
        // Set only once: a node has one plugin host.
        let _ = self.feed.set(feed);
    }

    pub(super) fn feed(&self) -> Option<&Feed> {
        self.feed.get()
    }

    /// Acknowledges events on behalf of the plugin feed.
    pub(super) fn took(&self, events: &[Dispatch]) {
        self.desk.end(events.iter().map(Taken::from));
    }

    /// [`jindou_core::effect::Effect::Dispatch`].
    pub(super) fn dispatch(&self, dispatch: Dispatch) {
        let queues = self.queues.as_ref().filter(|_| self.wanted.has(&dispatch.what));
        let feed = self.feed.get().filter(|feed| feed.wants(&dispatch.what));
        if let Some(feed) = feed {
            if queues.is_some() {
                self.desk.joint.add((&dispatch).into());
            }
            if !feed.push(dispatch.clone()) {
                self.desk.end(std::iter::once((&dispatch).into()));
            }
        }
        let Some(queues) = queues else {
            if feed.is_none() {
                // The event has no subscriber.
                self.desk.end(std::iter::once((&dispatch).into()));
            }
            return;
        };
        let queue = match (&dispatch.what, &queues.agents) {
            (WebhookEvent::Stored(message), Some(agents))
                if message.channel.kind == kind::AGENT =>
            {
                agents
            }
            (WebhookEvent::Stored(_), _) => &queues.notify,
            (WebhookEvent::Offline { .. }, _) => &queues.offline,
            (WebhookEvent::Status(_), _) => &queues.status,
        };
        if !dispatch.has_row() && !self.desk.unkept.add(&dispatch) {
            return self.desk.give_up_unkept((&dispatch).into());
        }
        // The workers live as long as the process.
        let _ = queue.send(dispatch);
    }

    /// Waits briefly for volatile events after the shards have stopped.
    pub(super) fn finish(&self) {
        self.desk.unkept.wait(LAST_WORDS_MAX);
    }

    /// Forwards acknowledgements to a shard's inbox.
    pub(super) fn listen(&self, handle: &Handle, shard: ShardId) {
        let Some(taken) = self.taken.get(usize::from(shard.0)).cloned() else {
            return;
        };
        handle.add_source(move |handle| {
            for Taken { slot, incarnation, number } in taken.try_iter().take(TAKEN_PER_TURN_MAX) {
                handle.push(Event::Dispatched { slot, incarnation, number });
            }
            !taken.is_empty()
        });
    }

    /// Makes a shard serve unread counts, if enabled.
    pub(super) fn count_unread(&self, handle: &Handle, shard: ShardId, api: &Rc<Api>) {
        if let Some(unread) = &self.unread {
            unread.serve(handle, shard, api);
        }
    }
}

/// The endpoint for all events except agent messages. gRPC takes precedence over HTTP.
fn general(outside: &Outside, tls: &TlsConfig) -> Option<Way> {
    if let Some(addr) = &outside.webhook_grpc {
        return Some(Way::Grpc(addr.clone()));
    }
    let url = outside.webhook_http.as_deref()?;
    Some(Way::Http(HttpPost::new(url, outside.webhook_secret.clone(), tls)))
}

fn start_threads(
    config: &Config,
    desk: &Desk,
    way: &Way,
    tls: &TlsConfig,
    unread: Option<&Counter>,
) -> anyhow::Result<Queues> {
    let outside = &config.outside;
    let (notify, notify_queue) = flume::unbounded();
    let (offline, offline_queue) = flume::unbounded();
    let (status, status_queue) = flume::unbounded();
    let node = NodeId(config.cluster.node_id.into());
    for n in 0..OFFLINE_THREAD_COUNT {
        let (queue, way, desk) = (offline_queue.clone(), way.clone(), desk.clone());
        let (compress_above, unread) = (outside.webhook_compress_above, unread.cloned());
        spawn(format!("offline-{n}"), move || {
            let (post, refused) = (way.open(), Vec::new());
            Singles { queue, post, desk, compress_above, node, unread, refused }.run();
        })?;
    }
    let batches = |event, queue, way: Way, desk: Desk, count_max, interval| {
        let wish = Wish::default();
        move || Batches { event, queue, post: way.open(), desk, count_max, interval, wish }.run()
    };
    let interval = outside.webhook_interval;
    let agents = match outside.agent_webhook.as_deref() {
        Some(url) => {
            let (agents, queue) = flume::unbounded();
            // Always HTTP.
            let way = Way::Http(HttpPost::new(url, outside.webhook_secret.clone(), tls));
            let desk = Desk { receiver: Arc::default(), ..desk.clone() };
            let run = batches(NOTIFY, queue, way, desk, outside.agent_batch_max, interval);
            spawn("notify-agents".to_owned(), run)?;
            Some(agents)
        }
        None => None,
    };
    let run =
        batches(STATUS, status_queue, way.clone(), desk.clone(), STATUS_COUNT_MAX, STATUS_INTERVAL);
    spawn("status".to_owned(), run)?;
    let run = batches(
        NOTIFY,
        notify_queue,
        way.clone(),
        desk.clone(),
        outside.webhook_batch_max,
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
    fn only_what_is_in_focus_is_told_and_nothing_without_an_address() {
        let wanted = |file: &str| {
            let Wanted { tells, status } = Wanted::new(&config(file, &[]).outside);
            (tells, status)
        };
        assert_eq!(wanted(""), (0, false));
        assert_eq!(wanted("agent: {webhook: {httpAddr: 'http://a'}}"), (0, false));
        assert_eq!(wanted("webhook: {httpAddr: 'http://a'}"), (tell::ALL, true));
        assert_eq!(wanted("webhook: {grpcAddr: 'a:1'}"), (tell::ALL, true));
        let focus = "webhook: {httpAddr: 'http://a', focusEvents: [msg.offline, no.such]}";
        assert_eq!(wanted(focus), (tell::OFFLINE, false));
        let focus = "webhook: {httpAddr: 'http://a', focusEvents: [no.such]}";
        assert_eq!(wanted(focus), (tell::ALL, true));
    }
}
