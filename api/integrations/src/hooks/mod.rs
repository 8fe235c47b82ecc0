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

use jindou_api::{Secret, WordList};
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
    ModeratingPlugins, ModerationCallback, ModerationError, Moderator, PluginVerdict,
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
    shards::{ShardQueues, Shards, pool_of},
    worker::{next_batch, spawn_small},
};

/// Worker threads per pool with a backend, and thus concurrent requests.
const BACKEND_WORKER_COUNT: usize = 16;
/// Worker threads per pool without a backend.
const LOCAL_WORKER_COUNT: usize = 2;
/// Maximum messages per request.
const BATCH_COUNT_MAX: usize = 64;
/// Approximate maximum payload bytes per request.
const BATCH_SIZE_MAX: usize = 1 << 20;

/// Interval between checks for a changed word list.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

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
    /// How long messages wait for a plugin that is starting.
    pub plugin_start_timeout: Duration,
}

/// The shards' handle to the moderation workers. Cheap to clone.
#[derive(Clone)]
pub struct Hooks {
    /// One queue per worker pool.
    jobs: Arc<[flume::Sender<Job>]>,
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
    shards: ShardQueues<Event>,
    words: Option<Arc<RwLock<WordFilter>>>,
    /// Whether blocked words cause a rejection instead of masking.
    rejects_words: bool,
    breaker: Mutex<CircuitBreaker>,
    chain: PluginChain,
    failures: Arc<AtomicU64>,
    log_throttle: Mutex<RejectionLog>,
    started: Instant,
    /// Time allowed for the backend's verdict, including queueing.
    timeout: Duration,
    /// The sum of the timeouts of all stages.
    queue_timeout: Duration,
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
        let stamp = hooks.words.as_deref().and_then(FileStamp::of);
        let words = hooks.words.as_deref().map(read_words).transpose()?;
        let url = hooks.before_send.as_deref();
        let count = if url.is_some() { BACKEND_WORKER_COUNT } else { LOCAL_WORKER_COUNT };
        let pipeline = Arc::new(Pipeline {
            shards: shards.queues(),
            words: words.map(|words| Arc::new(RwLock::new(words))),
            rejects_words: hooks.rejects_words,
            breaker: Mutex::default(),
            chain: PluginChain::new(hooks),
            failures: failures.clone(),
            log_throttle: Mutex::default(),
            started: Instant::now(),
            timeout: hooks.timeout,
            queue_timeout: url.map_or(Duration::ZERO, |_| hooks.timeout)
                + hooks.plugin_timeout
                + hooks.plugin_start_timeout,
            fail_open: hooks.fail_open,
        });
        let mut jobs = Vec::new();
        for _ in 0..shards.pool_count() {
            let (sender, queue) = flume::unbounded();
            jobs.push(sender);
            let backend = url.map(|url| HookClient::new(url, hooks.secret.clone(), tls));
            for n in 0..count {
                let (pipeline, queue, backend) = (pipeline.clone(), queue.clone(), backend.clone());
                spawn_small(format!("hook-{n}"), move || pipeline.run(&queue, backend.as_ref()))?;
            }
        }
        if let (Some(path), Some(words)) = (hooks.words.clone(), pipeline.words.clone()) {
            spawn_small("hook-words".to_owned(), move || watch(&path, stamp, &words))?;
        }
        let releasing = pipeline.clone();
        spawn_small("hook-hold".to_owned(), move || releasing.release_held())?;
        Ok(Self { jobs: jobs.into(), pipeline })
    }

    /// Registers the plugin host, whose plugins may moderate messages.
    pub fn set_plugins(&self, plugins: Box<dyn ModeratingPlugins>) {
        self.pipeline.set_plugins(plugins);
    }

    /// The word list, which follows reloads; `None` if there is none.
    pub fn word_list(&self) -> Option<Arc<dyn WordList>> {
        Some(Arc::new(SharedWords(self.pipeline.words.clone()?)))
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
        // If the workers are gone, the shard's timeout applies.
        if let Some(jobs) = self.jobs.get(pool_of(shard)) {
            let _ = jobs.send(Job::new(shard, candidate));
        }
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

#[derive(Debug)]
struct SharedWords(Arc<RwLock<WordFilter>>);

impl WordList for SharedWords {
    fn matches(&self, text: &str) -> bool {
        self.0.read().unwrap_or_else(PoisonError::into_inner).matches(text)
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

/// Reloads the word list once its file has changed and is no longer being written. A failed reload
/// keeps the previous list and is retried, since fixing permissions does not change the stamp.
fn watch(path: &Path, mut loaded: Option<FileStamp>, words: &RwLock<WordFilter>) {
    let (mut previous, mut reported) = (loaded, loaded);
    loop {
        thread::sleep(POLL_INTERVAL);
        let stamp = FileStamp::of(path);
        if stamp == previous && stamp != loaded {
            match read_words(path) {
                Ok(new) => {
                    *words.write().unwrap_or_else(PoisonError::into_inner) = new;
                    loaded = stamp;
                }
                Err(error) if stamp != reported => {
                    tracing::error!(%error, "word list reload failed; keeping previous list");
                }
                Err(_) => {}
            }
            reported = stamp;
        }
        previous = stamp;
    }
}

impl Pipeline {
    /// Moderates messages until the process exits.
    fn run(self: &Arc<Self>, queue: &flume::Receiver<Job>, backend: Option<&HookClient>) {
        let size_of = |job: &Job| job.message.payload.len();
        while let Some(mut jobs) = next_batch(queue, BATCH_COUNT_MAX, BATCH_SIZE_MAX, size_of) {
            // Shed messages that the shards are about to time out, so that the queue stays bounded.
            let stale = jobs.extract_if(.., |job| job.since.elapsed() >= self.queue_timeout);
            self.shards.send_all(stale.map(|job| job.finish(Verdict::Unknown)));
            if let Some(words) = &self.words {
                let words = words.read().unwrap_or_else(PoisonError::into_inner);
                jobs.retain_mut(|job| self.filter_words(&words, job));
            }
            match backend {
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
        if left.is_zero() {
            self.warn_throttled("hooks.beforeSend is too slow; messages timed out in the queue");
            return self.on_no_verdict(jobs);
        }
        if !self.breaker().allows_request(Instant::now(), self.timeout) {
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
                        Verdict::Unknown | Verdict::Partial(_) => left.push(job),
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
    fn on_no_verdict(self: &Arc<Self>, mut jobs: Vec<Job>) {
        jobs.retain_mut(|job| self.apply_failure_policy(job));
        self.run_plugins(jobs);
    }

    /// Handles a stage's failure. Returns `true` if the message fails open and continues with the
    /// next stage. Either way, its shard counts and logs the outcome.
    fn apply_failure_policy(&self, job: &mut Job) -> bool {
        job.is_unmoderated = true;
        let fails_open = self.fail_open.contains(job.message.channel.kind);
        if !fails_open {
            self.shards.send_all([job.finish(Verdict::Unknown)]);
        }
        fails_open
    }

    /// Logs a rate-limited warning.
    fn warn_throttled(&self, text: &str) {
        self.warn_with_output(text, None);
    }

    fn warn_with_output(&self, text: &str, plugin_output: Option<&str>) {
        let now_ms = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        if self.log_throttle.lock().is_ok_and(|mut throttle| throttle.should_warn(text, now_ms)) {
            tracing::warn!(error = text, plugin_output, "moderation hook failed");
        }
    }
}

impl Job {
    fn new(
        shard: ShardId,
        ModerationRequest { number, message, session }: ModerationRequest,
    ) -> Self {
        let (is_changed, is_unmoderated, since) = (false, false, Instant::now());
        Self { shard, number, message, session, is_changed, is_unmoderated, since }
    }

    fn set_payload(&mut self, payload: bytes::Bytes) {
        Arc::make_mut(&mut self.message).payload = payload;
        self.is_changed = true;
    }

    /// Builds the final event for the shard. A pass preserves earlier modifications.
    fn finish(&self, verdict: Verdict) -> (ShardId, Event) {
        let payload = self.is_changed.then(|| self.message.payload.clone());
        let verdict = match (verdict, self.is_unmoderated) {
            (Verdict::Pass, false) => payload.map_or(Verdict::Pass, Verdict::Rewrite),
            (Verdict::Pass, true) => payload.map_or(Verdict::Unknown, Verdict::Partial),
            (verdict, _) => verdict,
        };
        (self.shard, Event::Moderated { number: self.number, verdict })
    }
}
