//! Moderation hooks (docs/develop/hooks.md): a word filter, a backend and plugins check client messages
//! before they are stored.
//!
//! ```text
//! shard ──effect──► queue ──► worker: word filter ──POST──► backend ──► plugins
//!   ◄──verdict── queue per shard ◄──┴──────────────────────────────────────┘
//! ```
//! Each shard limits its in-flight messages, which bounds the queues. A worker takes whatever has
//! queued up, so batches grow with load without a batching delay. Shards enforce their own timeout
//! regardless of the hooks.

mod before_send;
mod circuit_breaker;
mod plugin_chain;
mod word_filter;

use std::{
    fs,
    path::Path,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use anyhow::Context as _;
use jindou_core::{
    effect::Event,
    model::{
        hook::{ChannelTypeSet, ModerationRequest, SenderSession, Verdict},
        id::ShardId,
        message::SharedMessage,
    },
    protocol::reason_code::Code,
    util::rejection_log::RejectionLog,
};
use jindou_net::Handle;
use ureq::tls::TlsConfig;

use self::{
    before_send::{HookClient, HookError},
    circuit_breaker::CircuitBreaker,
    plugin_chain::PluginChain,
    word_filter::WordFilter,
};
use crate::{
    config::Config,
    node::{RunningShards, certificate::stamp},
    plugins::Plugins,
};

/// Worker threads with a backend, and thus concurrent requests.
const BACKEND_WORKER_COUNT: usize = 16;
/// Worker threads without a backend.
const LOCAL_WORKER_COUNT: usize = 2;
/// Maximum messages per request.
const BATCH_COUNT_MAX: usize = 64;
/// Approximate maximum payload bytes per request.
const BATCH_SIZE_MAX: usize = 1 << 20;
/// Workers have shallow call stacks.
const STACK_SIZE: usize = 512 << 10;
/// Interval between checks for a changed word list.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The shards' handle to the moderation workers. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Hooks {
    jobs: flume::Sender<Job>,
    /// Events for each shard.
    events: Arc<[flume::Receiver<Event>]>,
    pipeline: Arc<Pipeline>,
}

/// A SEND being moderated.
struct Job {
    shard: ShardId,
    number: u64,
    /// The message, including modifications so far.
    message: SharedMessage,
    session: SenderSession,
    is_changed: bool,
    /// A hook returned no verdict and the message failed open.
    is_unmoderated: bool,
    since: Instant,
}

/// State shared by the workers.
struct Pipeline {
    jobs: flume::Receiver<Job>,
    shards: Vec<flume::Sender<Event>>,
    running: Arc<OnceLock<RunningShards>>,
    words: Option<Arc<RwLock<WordFilter>>>,
    /// Whether blocked words cause a rejection instead of masking.
    rejects_words: bool,
    backend: Option<HookClient>,
    breaker: Mutex<CircuitBreaker>,
    chain: PluginChain,
    failures: Arc<AtomicU64>,
    log_throttle: Mutex<RejectionLog>,
    started: Instant,
    /// Time allowed for the backend's verdict, including queueing.
    timeout: Duration,
    /// Channel types that accept a message without a verdict.
    fail_open: ChannelTypeSet,
}

impl Hooks {
    /// Spawns the workers.
    ///
    /// # Errors
    /// The word list is invalid, or a thread cannot be spawned.
    pub(crate) fn start(
        config: &Config,
        tls: &TlsConfig,
        shard_count: u16,
        running: &Arc<OnceLock<RunningShards>>,
        failures: &Arc<AtomicU64>,
    ) -> anyhow::Result<Self> {
        let hooks = &config.hooks;
        let (shards, notified): (Vec<_>, Vec<_>) =
            (0..shard_count).map(|_| flume::unbounded()).unzip();
        let (jobs, queue) = flume::unbounded();
        let words = hooks.words.as_deref().map(read_words).transpose()?;
        let url = hooks.before_send.as_deref();
        let backend = url.map(|url| HookClient::new(url, hooks.secret.clone(), tls));
        let count = if backend.is_some() { BACKEND_WORKER_COUNT } else { LOCAL_WORKER_COUNT };
        let pipeline = Arc::new(Pipeline {
            jobs: queue,
            shards,
            running: running.clone(),
            words: words.map(|words| Arc::new(RwLock::new(words))),
            rejects_words: hooks.rejects_words,
            backend,
            breaker: Mutex::default(),
            chain: PluginChain::new(hooks.is_enabled(), config.plugins.timeout),
            failures: failures.clone(),
            log_throttle: Mutex::default(),
            started: Instant::now(),
            timeout: hooks.timeout,
            fail_open: hooks.fail_open,
        });
        for n in 0..count {
            let pipeline = pipeline.clone();
            spawn(format!("hook-{n}"), move || pipeline.run())?;
        }
        if let (Some(path), Some(words)) = (hooks.words.clone(), pipeline.words.clone()) {
            spawn("hook-words".to_owned(), move || watch(&path, &words))?;
        }
        Ok(Self { jobs, events: notified.into(), pipeline })
    }

    /// Registers the plugin host, whose plugins may moderate messages.
    pub(crate) fn set_plugins(&self, plugins: &Plugins) {
        self.pipeline.set_plugins(plugins);
    }

    /// Sends an event to every shard.
    pub(crate) fn broadcast(&self, event: impl Fn() -> Event) {
        let shards = (0..).map(ShardId).take(self.events.len());
        self.pipeline.send_events(shards.map(|shard| (shard, event())));
    }

    /// Updates the chain after a plugin connected, disconnected or changed.
    pub(crate) fn plugins_changed(&self) {
        self.pipeline.plugins_changed();
    }

    /// [`jindou_core::effect::Effect::HookClient`].
    pub(crate) fn moderate(&self, shard: ShardId, candidate: ModerationRequest) {
        let ModerationRequest { number, message, session } = candidate;
        let since = Instant::now();
        let (is_changed, is_unmoderated) = (false, false);
        let job = Job { shard, number, message, session, is_changed, is_unmoderated, since };
        // If the workers are gone, the shard's timeout applies.
        let _ = self.jobs.send(job);
    }

    /// Forwards verdicts to a shard's inbox.
    pub(crate) fn attach(&self, handle: &Handle, shard: ShardId) {
        let Some(notified) = self.events.get(usize::from(shard.0)).cloned() else {
            return;
        };
        handle.add_source(move |handle| {
            notified.try_iter().for_each(|event| handle.push(event));
            false
        });
    }
}

fn spawn(name: String, run: impl FnOnce() + Send + 'static) -> anyhow::Result<()> {
    let thread = thread::Builder::new().name(name).stack_size(STACK_SIZE);
    thread.spawn(run).context("failed to spawn hook thread")?;
    Ok(())
}

fn read_words(path: &Path) -> anyhow::Result<WordFilter> {
    let named = || format!("hooks.words {}", path.display());
    let file = fs::read(path).with_context(|| format!("cannot read {}", named()))?;
    let words = WordFilter::parse(&file).with_context(named)?;
    tracing::info!(count = words.count(), "loaded word list");
    Ok(words)
}

/// Reloads the word list when its file changes. A failed reload is logged and keeps the previous
/// list.
fn watch(path: &Path, words: &RwLock<WordFilter>) {
    let mut seen = stamp(path);
    loop {
        thread::sleep(POLL_INTERVAL);
        let now = stamp(path);
        if now != seen {
            seen = now;
            match read_words(path) {
                Ok(new) => *words.write().unwrap_or_else(PoisonError::into_inner) = new,
                Err(error) => {
                    tracing::error!(error = %format_args!("{error:#}"), "word list reload failed; keeping previous list")
                }
            }
        }
    }
}

impl Pipeline {
    /// Moderates messages until the process exits.
    fn run(self: &Arc<Self>) {
        while let Ok(first) = self.jobs.recv() {
            let mut jobs = self.collect_batch(first);
            if let Some(words) = &self.words {
                let words = words.read().unwrap_or_else(PoisonError::into_inner);
                jobs.retain_mut(|job| self.filter_words(&words, job));
            }
            match &self.backend {
                Some(client) if !jobs.is_empty() => self.call_backend(client, jobs),
                _ => self.run_plugins(jobs),
            }
        }
    }

    fn collect_batch(&self, first: Job) -> Vec<Job> {
        let mut size = first.message.payload.len();
        let mut jobs = vec![first];
        while jobs.len() < BATCH_COUNT_MAX && size < BATCH_SIZE_MAX {
            let Ok(next) = self.jobs.try_recv() else { break };
            size += next.message.payload.len();
            jobs.push(next);
        }
        jobs
    }

    /// Masks blocked words. Returns `false` if the message was rejected instead.
    fn filter_words(&self, words: &WordFilter, job: &mut Job) -> bool {
        let Some(masked) = words.mask(&job.message.payload) else {
            return true;
        };
        if self.rejects_words {
            self.send_events([job.finish(Verdict::Reject(Code::NotAllowSend.into()))]);
            return false;
        }
        job.set_payload(masked.into());
        true
    }

    /// Sends a batch to the backend and applies its verdicts.
    fn call_backend(self: &Arc<Self>, client: &HookClient, jobs: Vec<Job>) {
        let waited = jobs.iter().map(|job| job.since.elapsed()).max().unwrap_or_default();
        let left = self.timeout.saturating_sub(waited);
        if left.is_zero() || !self.breaker().allows_request(Instant::now(), self.timeout) {
            return self.on_no_verdict(jobs);
        }
        let messages: Vec<SharedMessage> = jobs.iter().map(|job| job.message.clone()).collect();
        let started = Instant::now();
        let mut response = client.moderate(&messages, left);
        // Retry once: a pooled connection may have been closed.
        if let Err(HookError::Request(ureq::Error::Io(_))) = &response {
            let left = left.saturating_sub(started.elapsed());
            if !left.is_zero() {
                response = client.moderate(&messages, left);
            }
        }
        let cooldown = self.breaker().record(response.is_ok(), started, Instant::now());
        match response {
            Ok(verdicts) => {
                let (mut passed, mut rejected, mut left) = (Vec::new(), Vec::new(), Vec::new());
                for (mut job, verdict) in jobs.into_iter().zip(verdicts) {
                    match verdict {
                        Verdict::Reject(_) => rejected.push(job.finish(verdict)),
                        Verdict::Rewrite(payload) => {
                            job.set_payload(payload);
                            passed.push(job);
                        }
                        Verdict::Pass => passed.push(job),
                        Verdict::Unknown => left.push(job),
                    }
                }
                self.send_events(rejected);
                self.run_plugins(passed);
                if !left.is_empty() {
                    self.failures.fetch_add(1, Ordering::Relaxed);
                    self.warn_throttled("hooks.beforeSend returned an invalid verdict");
                    self.on_no_verdict(left);
                }
            }
            Err(error) => {
                self.failures.fetch_add(1, Ordering::Relaxed);
                self.warn_throttled(&format!("hooks.beforeSend request failed: {error}"));
                if let Some(cooldown) = cooldown {
                    let cooldown = cooldown.as_secs();
                    self.warn_throttled(&format!(
                        "hooks.beforeSend circuit breaker open for {cooldown} s"
                    ));
                }
                self.on_no_verdict(jobs);
            }
        }
    }

    fn breaker(&self) -> MutexGuard<'_, CircuitBreaker> {
        self.breaker.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Handles a missing backend verdict: fail-open messages continue to the plugins, and the
    /// others fail.
    fn on_no_verdict(self: &Arc<Self>, jobs: Vec<Job>) {
        let fails_open = |job: &Job| self.fail_open.contains(job.message.channel.kind);
        let (mut open, closed): (Vec<Job>, Vec<Job>) = jobs.into_iter().partition(fails_open);
        self.send_events(closed.iter().map(|job| job.finish(Verdict::Unknown)));
        open.iter_mut().for_each(|job| job.is_unmoderated = true);
        self.run_plugins(open);
    }

    /// Sends events to their shards and wakes them.
    fn send_events(&self, events: impl IntoIterator<Item = (ShardId, Event)>) {
        let mut notified = vec![false; self.shards.len()];
        for (shard, event) in events {
            let index = usize::from(shard.0);
            if let (Some(shard), Some(notified)) = (self.shards.get(index), notified.get_mut(index))
            {
                // The shard may have exited.
                *notified |= shard.send(event).is_ok();
            }
        }
        let Some(running) = self.running.get() else { return };
        for (waker, _) in running.wakers.iter().zip(notified).filter(|(_, notified)| *notified) {
            waker.wake();
        }
    }

    /// Logs a rate-limited warning.
    fn warn_throttled(&self, text: &str) {
        let now_ms = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        if self.log_throttle.lock().is_ok_and(|mut notified| notified.should_warn(text, now_ms)) {
            tracing::warn!(error = text, "moderation hook failed");
        }
    }
}

impl Job {
    fn set_payload(&mut self, payload: bytes::Bytes) {
        Arc::make_mut(&mut self.message).payload = payload;
        self.is_changed = true;
    }

    /// Builds the final event for the shard. A pass preserves earlier modifications.
    fn finish(&self, verdict: Verdict) -> (ShardId, Event) {
        let verdict = match verdict {
            Verdict::Pass if self.is_changed => Verdict::Rewrite(self.message.payload.clone()),
            Verdict::Pass if self.is_unmoderated => Verdict::Unknown,
            Verdict::Pass | Verdict::Rewrite(_) | Verdict::Reject(_) | Verdict::Unknown => verdict,
        };
        (self.shard, Event::Moderated { number: self.number, verdict })
    }
}
