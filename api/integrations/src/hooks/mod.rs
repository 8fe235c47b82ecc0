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
pub mod word_filter;

use std::{
    fs,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, RwLock,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use jindou_api::Secret;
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

pub use self::plugin_chain::{
    ModeratingPlugins, ModerationCallback, ModerationError, PluginVerdict,
};
use self::{
    before_send::{HookClient, HookError},
    circuit_breaker::CircuitBreaker,
    plugin_chain::PluginChain,
    word_filter::WordFilter,
};
use crate::{
    StartError,
    file_stamp::FileStamp,
    shards::{ShardQueues, Shards},
    worker::{next_batch, spawn_small},
};

/// Worker threads with a backend, and thus concurrent requests.
const BACKEND_WORKER_COUNT: usize = 16;
/// Worker threads without a backend.
const LOCAL_WORKER_COUNT: usize = 2;
/// Maximum messages per request.
const BATCH_COUNT_MAX: usize = 64;
/// Approximate maximum payload bytes per request.
const BATCH_SIZE_MAX: usize = 1 << 20;

/// Interval between checks for a changed word list.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Hook settings. Hooks are disabled unless a URL or a word list is set.
#[derive(Clone, Debug)]
pub struct HookSettings {
    /// URL of the moderation backend.
    pub before_send: Option<String>,
    /// Key for signing hook requests.
    pub secret: Option<Secret>,
    /// How long a message waits for a verdict.
    pub timeout: Duration,
    /// Channel types that accept a message when no verdict is available.
    pub fail_open: ChannelTypeSet,
    /// Path of the blocked-word list.
    pub words: Option<PathBuf>,
    /// Whether to reject messages with blocked words instead of masking the words.
    pub rejects_words: bool,
    /// Total time for all plugins to moderate a message.
    pub plugin_timeout: Duration,
}

/// The shards' handle to the moderation workers. Cheap to clone.
#[derive(Clone)]
pub struct Hooks {
    jobs: flume::Sender<Job>,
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
    shards: ShardQueues<Event>,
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
    pub fn start(
        hooks: &HookSettings,
        tls: &TlsConfig,
        shards: &Shards,
        failures: &Arc<AtomicU64>,
    ) -> Result<Self, StartError> {
        let (jobs, queue) = flume::unbounded();
        let words = hooks.words.as_deref().map(read_words).transpose()?;
        let url = hooks.before_send.as_deref();
        let backend = url.map(|url| HookClient::new(url, hooks.secret.clone(), tls));
        let count = if backend.is_some() { BACKEND_WORKER_COUNT } else { LOCAL_WORKER_COUNT };
        let pipeline = Arc::new(Pipeline {
            jobs: queue,
            shards: shards.queues(),
            words: words.map(|words| Arc::new(RwLock::new(words))),
            rejects_words: hooks.rejects_words,
            backend,
            breaker: Mutex::default(),
            chain: PluginChain::new(url.is_some() || hooks.words.is_some(), hooks.plugin_timeout),
            failures: failures.clone(),
            log_throttle: Mutex::default(),
            started: Instant::now(),
            timeout: hooks.timeout,
            fail_open: hooks.fail_open,
        });
        for n in 0..count {
            let pipeline = pipeline.clone();
            spawn_small(format!("hook-{n}"), move || pipeline.run())?;
        }
        if let (Some(path), Some(words)) = (hooks.words.clone(), pipeline.words.clone()) {
            spawn_small("hook-words".to_owned(), move || watch(&path, &words))?;
        }
        Ok(Self { jobs, pipeline })
    }

    /// Registers the plugin host, whose plugins may moderate messages.
    pub fn set_plugins(&self, plugins: Box<dyn ModeratingPlugins>) {
        self.pipeline.set_plugins(plugins);
    }

    /// Sends an event to every shard.
    pub fn broadcast(&self, event: impl Fn() -> Event) {
        self.pipeline.shards.broadcast(event);
    }

    /// Updates the chain after a plugin connected, disconnected or changed.
    pub fn plugins_changed(&self) {
        self.pipeline.plugins_changed();
    }

    /// Queues a message for moderation.
    pub fn moderate(&self, shard: ShardId, candidate: ModerationRequest) {
        let ModerationRequest { number, message, session } = candidate;
        let since = Instant::now();
        let (is_changed, is_unmoderated) = (false, false);
        let job = Job { shard, number, message, session, is_changed, is_unmoderated, since };
        // If the workers are gone, the shard's timeout applies.
        let _ = self.jobs.send(job);
    }

    /// Forwards verdicts to a shard's inbox.
    pub fn attach(&self, handle: &Handle, shard: ShardId) {
        let Some(events) = self.pipeline.shards.receiver(shard) else {
            return;
        };
        handle.add_source(move |handle| {
            events.try_iter().for_each(|event| handle.push(event));
            false
        });
    }
}

fn read_words(path: &Path) -> Result<WordFilter, StartError> {
    let setting = "hooks.words";
    let file = fs::read(path).map_err(|error| StartError::unreadable(setting, path, error))?;
    let words =
        WordFilter::parse(&file).map_err(|error| StartError::invalid(setting, path, error))?;
    tracing::info!(count = words.count(), "loaded word list");
    Ok(words)
}

/// Reloads the word list when its file changes. A failed reload is logged and keeps the previous
/// list.
fn watch(path: &Path, words: &RwLock<WordFilter>) {
    let mut seen = FileStamp::of(path);
    loop {
        thread::sleep(POLL_INTERVAL);
        let now = FileStamp::of(path);
        if now != seen {
            seen = now;
            match read_words(path) {
                Ok(new) => *words.write().unwrap_or_else(PoisonError::into_inner) = new,
                Err(error) => {
                    tracing::error!(%error, "word list reload failed; keeping previous list")
                }
            }
        }
    }
}

impl Pipeline {
    /// Moderates messages until the process exits.
    fn run(self: &Arc<Self>) {
        let size_of = |job: &Job| job.message.payload.len();
        while let Some(mut jobs) = next_batch(&self.jobs, BATCH_COUNT_MAX, BATCH_SIZE_MAX, size_of)
        {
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

    /// Masks blocked words. Returns `false` if the message was rejected instead.
    fn filter_words(&self, words: &WordFilter, job: &mut Job) -> bool {
        let Some(masked) = words.mask(&job.message.payload) else {
            return true;
        };
        if self.rejects_words {
            self.shards.send_all([job.finish(Verdict::Reject(Code::NotAllowSend.into()))]);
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
                self.shards.send_all(rejected);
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
        self.shards.send_all(closed.iter().map(|job| job.finish(Verdict::Unknown)));
        open.iter_mut().for_each(|job| job.is_unmoderated = true);
        self.run_plugins(open);
    }

    /// Logs a rate-limited warning.
    fn warn_throttled(&self, text: &str) {
        let now_ms = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        if self.log_throttle.lock().is_ok_and(|mut throttle| throttle.should_warn(text, now_ms)) {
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
