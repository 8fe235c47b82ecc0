//! Verifies client JWTs (docs/develop/authentication.md#jwt). A signature check takes up to 100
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
mod key_loader;
mod keys;
mod settings;

use std::{
    sync::{Arc, PoisonError, RwLock},
    time::{SystemTime, UNIX_EPOCH},
};

use flume::RecvTimeoutError;
use jindou_core::{
    effect::Event,
    model::{
        id::{ConnId, ShardId},
        jwt::{TokenCheck, TokenError, TokenGrant},
    },
};
use jindou_net::Handle;
use ureq::tls::TlsConfig;

pub use self::settings::{ClaimNames, JwtSettings, KeySource};
use self::{
    claims::{Client, grant},
    key_loader::KeyLoader,
    keys::{ExpectedClaims, KeySet},
};
use crate::{
    StartError,
    shards::{ShardQueues, Shards},
    worker::spawn,
};

/// Maximum tokens queued for the workers; a worker clears these well within the authentication
/// timeout.
const QUEUE_LEN_MAX: usize = 4_096;
/// Maximum tokens waiting for a key refresh.
const RETRY_QUEUE_LEN_MAX: usize = 1_024;
/// One worker verifies tokens about as fast as two shards accept clients.
const SHARDS_PER_THREAD: u16 = 2;

type Outcome = Result<TokenGrant, TokenError>;

/// The shards' handle to the JWT workers. Cheap to clone.
#[derive(Clone)]
pub struct JwtService {
    queue: flume::Sender<TokenCheck>,
    verifier: TokenVerifier,
}

/// State shared by the workers.
#[derive(Clone)]
struct TokenVerifier {
    /// `None` until the first successful load.
    keys: Arc<RwLock<Option<Arc<KeySet>>>>,
    names: Arc<ClaimNames>,
    results: ShardQueues<(ConnId, Outcome)>,
}

impl TokenVerifier {
    /// Validates a token against the loaded keys.
    fn validate(&self, check: &TokenCheck) -> Outcome {
        let keys = self.keys.read().unwrap_or_else(PoisonError::into_inner).clone();
        let claims = keys.ok_or(TokenError::Unchecked)?.verify(&check.token)?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let now_ms = i64::try_from(now.as_millis()).unwrap_or(i64::MAX);
        let client = Client { uid: &check.uid, device_flag: check.device_flag };
        grant(&claims, &self.names, client, now_ms)
    }

    fn respond(&self, conn: ConnId, outcome: Outcome) {
        self.results.send(conn.shard(), (conn, outcome));
    }

    /// Reloads the keys, keeping the current ones on failure.
    fn reload_keys(&self, source: &mut KeyLoader) {
        let was_unavailable = source.is_unavailable;
        match source.read() {
            Ok(None) => {}
            Ok(Some(keys)) => {
                let mut known = self.keys.write().unwrap_or_else(PoisonError::into_inner);
                if known.as_ref().is_none_or(|known| known.count() != keys.count())
                    || was_unavailable
                {
                    tracing::info!(count = keys.count(), "loaded clientJwt.keys");
                }
                *known = Some(Arc::new(keys));
            }
            Err(error) if !was_unavailable => {
                tracing::warn!(%error, "failed to load clientJwt.keys; keeping previous keys");
            }
            Err(_) => {}
        }
    }
}

impl JwtService {
    /// Spawns the workers if client JWTs are configured.
    ///
    /// # Errors
    /// The key file is invalid, or a thread cannot be spawned.
    pub fn start(
        settings: Option<&JwtSettings>,
        tls: TlsConfig,
        shards: &Shards,
    ) -> Result<Option<Self>, StartError> {
        let Some(JwtSettings { keys, issuer, audience, claims }) = settings else {
            return Ok(None);
        };
        jindou_api::install_jwt_provider();
        let expected_claims = ExpectedClaims { issuer: issuer.clone(), audience: audience.clone() };
        let mut source = KeyLoader::new(keys, expected_claims, tls);
        let first = match source.is_file() {
            true => source.read().map_err(|error| StartError::JwtKeys(error.into()))?,
            false => None,
        };
        let verifier = TokenVerifier {
            keys: Arc::new(RwLock::new(first.map(Arc::new))),
            names: Arc::new(claims.clone()),
            results: shards.queues(),
        };
        let (queue, tokens) = flume::bounded::<TokenCheck>(QUEUE_LEN_MAX);
        let (retry_queue, retries) = flume::bounded(RETRY_QUEUE_LEN_MAX);
        for _ in 0..verifier.results.shard_count().div_ceil(SHARDS_PER_THREAD) {
            let (verifier, tokens, retry_queue) =
                (verifier.clone(), tokens.clone(), retry_queue.clone());
            let check = move || tokens.iter().for_each(|check| verifier.check(check, &retry_queue));
            spawn("jwt", check)?;
        }
        let refresher = verifier.clone();
        spawn("jwt-keys", move || refresher.run_refresher(source, &retries))?;
        Ok(Some(Self { queue, verifier }))
    }

    /// [`jindou_core::effect::Effect::CheckToken`].
    pub fn check(&self, check: TokenCheck) {
        if let Err(error) = self.queue.try_send(check) {
            self.verifier.respond(error.into_inner().conn, Err(TokenError::Unchecked));
        }
    }

    /// Forwards results to a shard's inbox.
    pub fn attach(&self, handle: &Handle, shard: ShardId) {
        let Some(results) = self.verifier.results.receiver(shard) else {
            return;
        };
        handle.add_source(move |handle| {
            for (conn, outcome) in results.try_iter() {
                handle.push(Event::TokenChecked { conn, outcome });
            }
            false
        });
    }
}

impl TokenVerifier {
    /// Validates a token, or defers it to the refresher if its key is unknown.
    fn check(&self, check: TokenCheck, retry_queue: &flume::Sender<TokenCheck>) {
        let outcome = self.validate(&check);
        if !matches!(outcome, Err(TokenError::Key | TokenError::Unchecked)) {
            return self.respond(check.conn, outcome);
        }
        if let Err(error) = retry_queue.try_send(check) {
            self.respond(error.into_inner().conn, Err(TokenError::Unchecked));
        }
    }

    /// Refreshes the keys periodically and retries tokens with unknown keys.
    fn run_refresher(&self, mut source: KeyLoader, retries: &flume::Receiver<TokenCheck>) {
        loop {
            match retries.recv_timeout(source.time_until_due()) {
                Ok(check) => self.retry_with_reload(&check, &mut source),
                Err(RecvTimeoutError::Timeout) => self.reload_keys(&mut source),
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    fn retry_with_reload(&self, check: &TokenCheck, source: &mut KeyLoader) {
        let is_unknown =
            |outcome: &Outcome| matches!(outcome, Err(TokenError::Key | TokenError::Unchecked));
        let mut outcome = self.validate(check);
        if is_unknown(&outcome) && source.may_force_reload() {
            self.reload_keys(source);
            outcome = self.validate(check);
        }
        // The key source is unavailable, so the token cannot be declared invalid.
        if is_unknown(&outcome) && source.is_unavailable {
            outcome = Err(TokenError::Unchecked);
        }
        self.respond(check.conn, outcome);
    }
}
