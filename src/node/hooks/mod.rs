//! Moderation hooks (docs/hooks.md): a word filter, a backend and plugins check client messages
//! before they are stored.
//!
//! ```text
//! shard ──effect──► queue ──► worker: word filter ──POST──► backend ──► plugins
//!   ◄──verdict── queue per shard ◄──┴──────────────────────────────────────┘
//! ```
//! Each shard limits its in-flight messages, which bounds the queues. A worker takes whatever has
//! queued up, so batches grow with load without a batching delay. Shards enforce their own timeout
//! regardless of the hooks.

mod breaker;
mod call;
mod chain;
mod words;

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
    code::Code,
    effect::Event,
    hook::{Candidate, Kinds, SenderSession, Verdict},
    id::ShardId,
    message::SharedMessage,
    refusals::Refusals,
};
use jindou_net::Handle;
use ureq::tls::TlsConfig;

use self::{
    breaker::Breaker,
    call::{CallError, Judge},
    chain::Chain,
    words::Words,
};
use super::{Running, certificate::stamp};
use crate::{config::Config, plugins::Plugins};

/// Worker threads with a backend, and thus concurrent requests.
const CALL_COUNT: usize = 16;
/// Worker threads without a backend.
const OTHER_COUNT: usize = 2;
/// Maximum messages per request.
const BATCH_COUNT_MAX: usize = 64;
/// Approximate maximum payload bytes per request.
const BATCH_SIZE_MAX: usize = 1 << 20;
/// Workers have shallow call stacks.
const STACK_SIZE: usize = 512 << 10;
/// Interval between checks for a changed word list.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);

/// The shards' handle to the moderation workers. Cheap to clone.
#[derive(Clone)]
pub(super) struct Hooks {
    cases: flume::Sender<Case>,
    /// Events for each shard.
    told: Arc<[flume::Receiver<Event>]>,
    desk: Arc<Desk>,
}

/// A SEND being moderated.
struct Case {
    shard: ShardId,
    number: u64,
    /// The message, including modifications so far.
    message: SharedMessage,
    session: SenderSession,
    is_changed: bool,
    /// A hook returned no verdict and the message failed open.
    is_unjudged: bool,
    since: Instant,
}

/// State shared by the workers.
struct Desk {
    cases: flume::Receiver<Case>,
    shards: Vec<flume::Sender<Event>>,
    running: Arc<OnceLock<Running>>,
    words: Option<Arc<RwLock<Words>>>,
    /// Whether blocked words cause a rejection instead of masking.
    refuses_words: bool,
    judge: Option<Judge>,
    breaker: Mutex<Breaker>,
    chain: Chain,
    failures: Arc<AtomicU64>,
    told: Mutex<Refusals>,
    begun: Instant,
    /// Time allowed for the backend's verdict, including queueing.
    patience: Duration,
    /// Channel types that accept a message without a verdict.
    open: Kinds,
}

impl Hooks {
    /// Spawns the workers.
    ///
    /// # Errors
    /// The word list is invalid, or a thread cannot be spawned.
    pub(super) fn start(
        config: &Config,
        tls: &TlsConfig,
        shard_count: u16,
        running: &Arc<OnceLock<Running>>,
        failures: &Arc<AtomicU64>,
    ) -> anyhow::Result<Self> {
        let hooks = &config.hooks;
        let (shards, told): (Vec<_>, Vec<_>) = (0..shard_count).map(|_| flume::unbounded()).unzip();
        let (cases, queue) = flume::unbounded();
        let words = hooks.words.as_deref().map(read_words).transpose()?;
        let url = hooks.before_send.as_deref();
        let judge = url.map(|url| Judge::new(url, hooks.secret.clone(), tls));
        let count = if judge.is_some() { CALL_COUNT } else { OTHER_COUNT };
        let desk = Arc::new(Desk {
            cases: queue,
            shards,
            running: running.clone(),
            words: words.map(|words| Arc::new(RwLock::new(words))),
            refuses_words: hooks.refuses_words,
            judge,
            breaker: Mutex::default(),
            chain: Chain::new(hooks.are_on(), config.plugins.timeout),
            failures: failures.clone(),
            told: Mutex::default(),
            begun: Instant::now(),
            patience: hooks.timeout,
            open: hooks.open,
        });
        for n in 0..count {
            let desk = desk.clone();
            spawn(format!("hook-{n}"), move || desk.run())?;
        }
        if let (Some(path), Some(words)) = (hooks.words.clone(), desk.words.clone()) {
            spawn("hook-words".to_owned(), move || watch(&path, &words))?;
        }
        Ok(Self { cases, told: told.into(), desk })
    }

    /// Registers the plugin host, whose plugins may moderate messages.
    pub(super) fn set_plugins(&self, plugins: &Plugins) {
        self.desk.set_plugins(plugins);
    }

    /// Sends an event to every shard.
    pub(super) fn tell_shards(&self, event: impl Fn() -> Event) {
        let shards = (0..).map(ShardId).take(self.told.len());
        self.desk.answer(shards.map(|shard| (shard, event())));
    }

    /// Updates the chain after a plugin connected, disconnected or changed.
    pub(super) fn plugins_changed(&self) {
        self.desk.plugins_changed();
    }

    /// [`jindou_core::effect::Effect::Judge`].
    pub(super) fn judge(&self, shard: ShardId, candidate: Candidate) {
        let Candidate { number, message, session } = candidate;
        let since = Instant::now();
        let (is_changed, is_unjudged) = (false, false);
        let case = Case { shard, number, message, session, is_changed, is_unjudged, since };
        // If the workers are gone, the shard's timeout applies.
        let _ = self.cases.send(case);
    }

    /// Forwards verdicts to a shard's inbox.
    pub(super) fn listen(&self, handle: &Handle, shard: ShardId) {
        let Some(told) = self.told.get(usize::from(shard.0)).cloned() else {
            return;
        };
        handle.add_source(move |handle| {
            told.try_iter().for_each(|event| handle.push(event));
            false
        });
    }
}

fn spawn(name: String, run: impl FnOnce() + Send + 'static) -> anyhow::Result<()> {
    let thread = thread::Builder::new().name(name).stack_size(STACK_SIZE);
    thread.spawn(run).context("failed to spawn hook thread")?;
    Ok(())
}

fn read_words(path: &Path) -> anyhow::Result<Words> {
    let named = || format!("hooks.words {}", path.display());
    let file = fs::read(path).with_context(|| format!("cannot read {}", named()))?;
    let words = Words::read(&file).with_context(named)?;
    tracing::info!(count = words.count(), "loaded word list");
    Ok(words)
}

/// Reloads the word list when its file changes. A failed reload is logged and keeps the previous
/// list.
fn watch(path: &Path, words: &RwLock<Words>) {
    let mut seen = stamp(path);
    loop {
        thread::sleep(LOOK_INTERVAL);
        let now = stamp(path);
        if now != seen {
            seen = now;
            match read_words(path) {
                Ok(new) => *words.write().unwrap_or_else(PoisonError::into_inner) = new,
                Err(error) => tracing::error!(error = %format_args!("{error:#}"), "word list reload failed; keeping previous list"),
            }
        }
    }
}

impl Desk {
    /// Moderates messages until the process exits.
    fn run(self: &Arc<Self>) {
        while let Ok(first) = self.cases.recv() {
            let mut cases = self.gather(first);
            if let Some(words) = &self.words {
                let words = words.read().unwrap_or_else(PoisonError::into_inner);
                cases.retain_mut(|case| self.look_for_words(&words, case));
            }
            match &self.judge {
                Some(judge) if !cases.is_empty() => self.ask(judge, cases),
                _ => self.show(cases),
            }
        }
    }

    fn gather(&self, first: Case) -> Vec<Case> {
        let mut size = first.message.payload.len();
        let mut cases = vec![first];
        while cases.len() < BATCH_COUNT_MAX && size < BATCH_SIZE_MAX {
            let Ok(next) = self.cases.try_recv() else { break };
            size += next.message.payload.len();
            cases.push(next);
        }
        cases
    }

    /// Masks blocked words. Returns `false` if the message was rejected instead.
    fn look_for_words(&self, words: &Words, case: &mut Case) -> bool {
        let Some(masked) = words.mask(&case.message.payload) else {
            return true;
        };
        if self.refuses_words {
            self.answer([case.end(Verdict::Refuse(Code::NotAllowSend.into()))]);
            return false;
        }
        case.change(masked.into());
        true
    }

    /// Sends a batch to the backend and applies its verdicts.
    fn ask(self: &Arc<Self>, judge: &Judge, cases: Vec<Case>) {
        let waited = cases.iter().map(|case| case.since.elapsed()).max().unwrap_or_default();
        let left = self.patience.saturating_sub(waited);
        if left.is_zero() || !self.breaker().lets_call(Instant::now(), self.patience) {
            return self.go_without(cases);
        }
        let messages: Vec<SharedMessage> = cases.iter().map(|case| case.message.clone()).collect();
        let begun = Instant::now();
        let mut answer = judge.ask(&messages, left);
        // Retry once: a pooled connection may have been closed.
        if let Err(CallError::Call(ureq::Error::Io(_))) = &answer {
            let left = left.saturating_sub(begun.elapsed());
            if !left.is_zero() {
                answer = judge.ask(&messages, left);
            }
        }
        let rest = self.breaker().note(answer.is_ok(), begun, Instant::now());
        match answer {
            Ok(verdicts) => {
                let (mut passed, mut refused, mut left) = (Vec::new(), Vec::new(), Vec::new());
                for (mut case, verdict) in cases.into_iter().zip(verdicts) {
                    match verdict {
                        Verdict::Refuse(_) => refused.push(case.end(verdict)),
                        Verdict::Change(payload) => {
                            case.change(payload);
                            passed.push(case);
                        }
                        Verdict::Pass => passed.push(case),
                        Verdict::Unknown => left.push(case),
                    }
                }
                self.answer(refused);
                self.show(passed);
                if !left.is_empty() {
                    self.failures.fetch_add(1, Ordering::Relaxed);
                    self.remind("hooks.beforeSend returned an invalid verdict");
                    self.go_without(left);
                }
            }
            Err(error) => {
                self.failures.fetch_add(1, Ordering::Relaxed);
                self.remind(&format!("hooks.beforeSend request failed: {error}"));
                if let Some(rest) = rest {
                    let rest = rest.as_secs();
                    self.remind(&format!("hooks.beforeSend circuit breaker open for {rest} s"));
                }
                self.go_without(cases);
            }
        }
    }

    fn breaker(&self) -> MutexGuard<'_, Breaker> {
        self.breaker.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Handles a missing backend verdict: fail-open messages continue to the plugins, and the
    /// others fail.
    fn go_without(self: &Arc<Self>, cases: Vec<Case>) {
        let may_go_on = |case: &Case| self.open.contains(case.message.channel.kind);
        let (mut open, shut): (Vec<Case>, Vec<Case>) = cases.into_iter().partition(may_go_on);
        self.answer(shut.iter().map(|case| case.end(Verdict::Unknown)));
        open.iter_mut().for_each(|case| case.is_unjudged = true);
        self.show(open);
    }

    /// Sends events to their shards and wakes them.
    fn answer(&self, events: impl IntoIterator<Item = (ShardId, Event)>) {
        let mut told = vec![false; self.shards.len()];
        for (shard, event) in events {
            let place = usize::from(shard.0);
            if let (Some(shard), Some(told)) = (self.shards.get(place), told.get_mut(place)) {
                // The shard may have exited.
                *told |= shard.send(event).is_ok();
            }
        }
        let Some(running) = self.running.get() else { return };
        for (waker, _) in running.wakers.iter().zip(told).filter(|(_, told)| *told) {
            waker.wake();
        }
    }

    /// Logs a rate-limited warning.
    fn remind(&self, text: &str) {
        let now_ms = u64::try_from(self.begun.elapsed().as_millis()).unwrap_or(u64::MAX);
        if self.told.lock().is_ok_and(|mut told| told.reminds(text, now_ms)) {
            tracing::warn!(error = text, "moderation hook failed");
        }
    }
}

impl Case {
    fn change(&mut self, payload: bytes::Bytes) {
        Arc::make_mut(&mut self.message).payload = payload;
        self.is_changed = true;
    }

    /// Builds the final event for the shard. A pass preserves earlier modifications.
    fn end(&self, verdict: Verdict) -> (ShardId, Event) {
        let verdict = match verdict {
            Verdict::Pass if self.is_changed => Verdict::Change(self.message.payload.clone()),
            Verdict::Pass if self.is_unjudged => Verdict::Unknown,
            Verdict::Pass | Verdict::Change(_) | Verdict::Refuse(_) | Verdict::Unknown => verdict,
        };
        (self.shard, Event::Judged { number: self.number, verdict })
    }
}
