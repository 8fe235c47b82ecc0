//! Verifies client JWTs (docs/security.md#clients-with-a-jwt). A signature check takes up to 100
//! µs, so it runs on worker threads.
//!
//! ```text
//! shard ──effect──► queue ──► worker ── known key ───────┐
//!                               └─► queue ──► refresher ─┤ reloads the keys
//!   ◄──result── queue per shard ◄────────────────────────┘
//! ```
//! Both input queues are bounded. When one is full, the token is reported as unchecked and the
//! client retries.

mod claims;
mod keys;
mod ring;
mod source;

use std::{
    sync::{Arc, OnceLock, PoisonError, RwLock},
    thread,
    time::{SystemTime, UNIX_EPOCH},
};

use anyhow::Context as _;
use flume::RecvTimeoutError;
use jindou_core::{
    effect::Event,
    id::ConnId,
    token::{TokenCheck, TokenFault, TokenGrant},
};
use jindou_net::Handle;
use ureq::tls::TlsConfig;

use self::{
    claims::{Client, grant},
    keys::{Keys, Parties},
    source::Source,
};
use super::Running;
use crate::config::{Claims, ClientJwt};

/// Maximum tokens queued for the workers; a worker clears these well within the authentication
/// timeout.
const WAITING_COUNT_MAX: usize = 4_096;
/// Maximum tokens waiting for a key refresh.
const ASKING_COUNT_MAX: usize = 1_024;
/// One worker verifies tokens about as fast as two shards accept clients.
const SHARDS_PER_THREAD: u16 = 2;

type Outcome = Result<TokenGrant, TokenFault>;

/// The shards' handle to the JWT workers. Cheap to clone.
#[derive(Clone)]
pub(super) struct Jwts {
    waiting: flume::Sender<TokenCheck>,
    desk: Desk,
    /// By shard.
    answers: Arc<[flume::Receiver<(ConnId, Outcome)>]>,
}

/// State shared by the workers.
#[derive(Clone)]
struct Desk {
    /// `None` until the first successful load.
    keys: Arc<RwLock<Option<Arc<Keys>>>>,
    names: Arc<Claims>,
    shards: Arc<[flume::Sender<(ConnId, Outcome)>]>,
    running: Arc<OnceLock<Running>>,
}

impl Desk {
    /// Validates a token against the loaded keys.
    fn judge(&self, check: &TokenCheck) -> Outcome {
        let keys = self.keys.read().unwrap_or_else(PoisonError::into_inner).clone();
        let claims = keys.ok_or(TokenFault::Unchecked)?.claims_of(&check.token)?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let now_ms = i64::try_from(now.as_millis()).unwrap_or(i64::MAX);
        let client = Client { uid: &check.uid, device_flag: check.device_flag };
        grant(&claims, &self.names, client, now_ms)
    }

    fn answer(&self, conn: ConnId, outcome: Outcome) {
        let shard = usize::from(conn.shard().0);
        // The shard may have exited.
        let is_heard = self.shards.get(shard).is_some_and(|to| to.send((conn, outcome)).is_ok());
        if is_heard && let Some(waker) = self.running.get().and_then(|on| on.wakers.get(shard)) {
            waker.wake();
        }
    }

    /// Reloads the keys, keeping the current ones on failure.
    fn renew(&self, source: &mut Source) {
        let was_away = source.is_away;
        match source.read() {
            Ok(None) => {}
            Ok(Some(keys)) => {
                let mut known = self.keys.write().unwrap_or_else(PoisonError::into_inner);
                if known.as_ref().is_none_or(|known| known.count() != keys.count()) || was_away {
                    tracing::info!(count = keys.count(), "loaded clientJwt.keys");
                }
                *known = Some(Arc::new(keys));
            }
            Err(error) if !was_away => {
                tracing::warn!(%error, "failed to load clientJwt.keys; keeping previous keys");
            }
            Err(_) => {}
        }
    }
}

impl Jwts {
    /// Spawns the workers if client JWTs are configured.
    ///
    /// # Errors
    /// The key file is invalid, or a thread cannot be spawned.
    pub(super) fn start(
        settings: Option<&ClientJwt>,
        tls: TlsConfig,
        shard_count: u16,
        running: &Arc<OnceLock<Running>>,
    ) -> anyhow::Result<Option<Self>> {
        let Some(ClientJwt { keys, issuer, audience, claims }) = settings else {
            return Ok(None);
        };
        ring::install();
        let parties = Parties { issuer: issuer.clone(), audience: audience.clone() };
        let mut source = Source::new(keys, parties, tls);
        let first = match source.is_file() {
            true => source.read().context("failed to load clientJwt.keys")?,
            false => None,
        };
        let (shards, answers): (Vec<_>, Vec<_>) =
            (0..shard_count).map(|_| flume::unbounded()).unzip();
        let desk = Desk {
            keys: Arc::new(RwLock::new(first.map(Arc::new))),
            names: Arc::new(claims.clone()),
            shards: shards.into(),
            running: running.clone(),
        };
        let (waiting, shown) = flume::bounded::<TokenCheck>(WAITING_COUNT_MAX);
        let (asking, asked) = flume::bounded(ASKING_COUNT_MAX);
        for _ in 0..shard_count.div_ceil(SHARDS_PER_THREAD) {
            let (desk, shown, asking) = (desk.clone(), shown.clone(), asking.clone());
            let check = move || shown.iter().for_each(|check| desk.check(check, &asking));
            thread::Builder::new().name("jwt".into()).spawn(check).context("failed to spawn JWT worker thread")?;
        }
        let keeper = desk.clone();
        thread::Builder::new()
            .name("jwt-keys".into())
            .spawn(move || keeper.keep(source, &asked))
            .context("failed to spawn JWT key refresh thread")?;
        Ok(Some(Self { waiting, desk, answers: answers.into() }))
    }

    /// [`jindou_core::effect::Effect::CheckToken`].
    pub(super) fn check(&self, check: TokenCheck) {
        if let Err(error) = self.waiting.try_send(check) {
            self.desk.answer(error.into_inner().conn, Err(TokenFault::Unchecked));
        }
    }

    /// Forwards results to a shard's inbox.
    pub(super) fn listen(&self, handle: &Handle, shard: usize) {
        let Some(answers) = self.answers.get(shard).cloned() else {
            return;
        };
        handle.add_source(move |handle| {
            for (conn, outcome) in answers.try_iter() {
                handle.push(Event::TokenChecked { conn, outcome });
            }
            false
        });
    }
}

impl Desk {
    /// Validates a token, or defers it to the refresher if its key is unknown.
    fn check(&self, check: TokenCheck, asking: &flume::Sender<TokenCheck>) {
        let outcome = self.judge(&check);
        if !matches!(outcome, Err(TokenFault::Key | TokenFault::Unchecked)) {
            return self.answer(check.conn, outcome);
        }
        if let Err(error) = asking.try_send(check) {
            self.answer(error.into_inner().conn, Err(TokenFault::Unchecked));
        }
    }

    /// Refreshes the keys periodically and retries tokens with unknown keys.
    fn keep(&self, mut source: Source, asked: &flume::Receiver<TokenCheck>) {
        loop {
            match asked.recv_timeout(source.rest()) {
                Ok(check) => self.ask_for(&check, &mut source),
                Err(RecvTimeoutError::Timeout) => self.renew(&mut source),
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    fn ask_for(&self, check: &TokenCheck, source: &mut Source) {
        let is_unknown =
            |outcome: &Outcome| matches!(outcome, Err(TokenFault::Key | TokenFault::Unchecked));
        let mut outcome = self.judge(check);
        if is_unknown(&outcome) && source.may_ask() {
            self.renew(source);
            outcome = self.judge(check);
        }
        // The key source is unavailable, so the token cannot be declared invalid.
        if is_unknown(&outcome) && source.is_away {
            outcome = Err(TokenFault::Unchecked);
        }
        self.answer(check.conn, outcome);
    }
}
