//! Verifies client JWTs (docs/develop/authentication.md#jwt). A signature check takes up to
//! 1 ms, so it runs on worker threads.
//!
//! ```text
//! shard ──effect──► queue ──► worker ── known key ───────┐
//!                               └─► queue ──► refresher ─┤ reloads the keys
//!   ◄──result── queue per shard ◄────────────────────────┘
//! ```
//! Both input queues are bounded. When one is full, the token is reported as unchecked and the
//! client retries. SDKs treat a rejection as final, so a token is rejected for an unknown key only
//! after a load that started after the token arrived.

mod claims;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod key_loader;
mod keys;
mod settings;
mod token;

use std::{
    sync::{Arc, PoisonError, RwLock},
    thread,
    time::{SystemTime, UNIX_EPOCH},
};

use flume::RecvTimeoutError;
use jindou_core::{
    effect::Event,
    model::{
        id::ShardId,
        jwt::{TokenCheck, TokenError, TokenGrant},
    },
};
use jindou_net::Handle;
use jsonwebtoken::AlgorithmFamily;
use serde_json::{Map, Value};
use ureq::tls::TlsConfig;

pub use self::settings::{ClaimNames, JwtSettings, KeySource};
use self::{
    claims::{Client, grant},
    key_loader::KeyLoader,
    keys::KeySet,
    token::Token,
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
/// Maximum size of a token in bytes.
const TOKEN_SIZE_MAX: usize = 32 << 10;
/// Maximum skipped keys logged per load.
const SKIPPED_LOG_MAX: usize = 20;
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
    state: Arc<RwLock<KeyState>>,
    settings: Arc<JwtSettings>,
    results: ShardQueues<(TokenCheck, Outcome)>,
}

#[derive(Clone, Default)]
struct KeyState {
    keys: Arc<KeySet>,
    /// Whether the last load failed.
    is_stale: bool,
}

impl TokenVerifier {
    fn state(&self) -> KeyState {
        self.state.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn validate(&self, keys: &KeySet, check: &TokenCheck) -> Outcome {
        self.validate_claims(&keys.verify(&check.token)?, check)
    }

    fn validate_claims(&self, claims: &Map<String, Value>, check: &TokenCheck) -> Outcome {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let now_ms = i64::try_from(now.as_millis()).unwrap_or(i64::MAX);
        let TokenCheck { ref uid, device_flag, requires_flag_claim, .. } = *check;
        let client = Client { uid, device_flag, requires_flag_claim };
        grant(claims, &self.settings, client, now_ms)
    }

    fn respond(&self, check: TokenCheck, outcome: Outcome) {
        self.results.send(check.origin.shard(), (check, outcome));
    }

    /// Reloads the keys, keeping the current ones on failure.
    fn reload_keys(&self, source: &mut KeyLoader) {
        match source.read() {
            Ok(None) => {}
            Ok(Some(keys)) => self.install(keys),
            Err(error) => {
                if !self.state().is_stale {
                    tracing::warn!(%error, "failed to load clientJwt.keys; keeping previous keys");
                }
                self.state.write().unwrap_or_else(PoisonError::into_inner).is_stale = true;
            }
        }
    }

    fn install(&self, keys: KeySet) {
        for key in keys.skipped.iter().take(SKIPPED_LOG_MAX) {
            tracing::info!(kid = key.kid, reason = key.reason, "skipped a key in clientJwt.keys");
        }
        match keys.count() {
            0 => tracing::warn!("clientJwt.keys has no usable key; rejecting all JWTs"),
            count => tracing::info!(count, "loaded clientJwt.keys"),
        }
        let state = KeyState { keys: Arc::new(keys), is_stale: false };
        *self.state.write().unwrap_or_else(PoisonError::into_inner) = state;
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
        let Some(settings) = settings else {
            return Ok(None);
        };
        jindou_api::install_jwt_provider();
        let mut source = KeyLoader::new(&settings.keys, tls);
        let verifier = TokenVerifier {
            state: Arc::default(),
            settings: Arc::new(settings.clone()),
            results: shards.queues(),
        };
        if source.is_file()
            && let Some(keys) = source.read().map_err(|error| StartError::JwtKeys(error.into()))?
        {
            verifier.install(keys);
        }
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
        if check.token.len() > TOKEN_SIZE_MAX {
            self.verifier.respond(check, Err(TokenError::TooLarge));
        } else if let Err(error) = self.queue.try_send(check) {
            self.verifier.respond(error.into_inner(), Err(TokenError::Unchecked));
        }
    }

    /// Forwards results to a shard's inbox.
    pub fn attach(&self, handle: &Handle, shard: ShardId) {
        let Some(results) = self.verifier.results.receiver(shard) else {
            return;
        };
        handle.add_source(move |handle| {
            for (check, outcome) in results.try_iter() {
                handle.push(Event::TokenChecked { check: Box::new(check), outcome });
            }
            false
        });
    }
}

impl TokenVerifier {
    /// Validates a token, or defers it to the refresher if its key may be new.
    fn check(&self, check: TokenCheck, retry_queue: &flume::Sender<TokenCheck>) {
        let KeyState { keys, is_stale } = self.state();
        if let Some(outcome) = self.final_outcome(&keys, &check) {
            self.respond(check, outcome);
        } else if is_stale && !self.has_key_file() {
            // Waiting for an unreachable provider would time out stored tokens that look like JWTs.
            self.respond(check, Err(TokenError::Unchecked));
        } else if let Err(error) = retry_queue.try_send(check) {
            self.respond(error.into_inner(), Err(TokenError::Unchecked));
        }
    }

    fn has_key_file(&self) -> bool {
        matches!(self.settings.keys, KeySource::File(_))
    }

    /// Validates a token; `None` if it fails now but may pass with reloaded keys.
    fn final_outcome(&self, keys: &KeySet, check: &TokenCheck) -> Option<Outcome> {
        let outcome = self.validate(keys, check);
        // A provider gives a new key a new ID, and never supplies a secret. No key can fix bad
        // claims, so stored tokens from another issuer need not wait.
        let may_be_published = |token: Token<'_>| {
            !keys.has_key_for(&token)
                && token.algorithm.family() != AlgorithmFamily::Hmac
                && token.claims().is_ok_and(|claims| self.validate_claims(&claims, check).is_ok())
        };
        let needs_reload = matches!(
            outcome,
            Err(TokenError::Key | TokenError::KeyAlgorithm | TokenError::Signature)
        ) && (self.has_key_file()
            || Token::parse(&check.token).is_ok_and(may_be_published));
        (!needs_reload).then_some(outcome)
    }

    /// Refreshes the keys periodically and retries tokens with unknown keys.
    fn run_refresher(&self, mut source: KeyLoader, retries: &flume::Receiver<TokenCheck>) {
        loop {
            match retries.recv_timeout(source.time_until_due()) {
                Ok(first) => self.retry_with_reload(first, retries, &mut source),
                Err(RecvTimeoutError::Timeout) => self.reload_keys(&mut source),
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// Decides all waiting tokens with at most one load.
    fn retry_with_reload(
        &self,
        first: TokenCheck,
        retries: &flume::Receiver<TokenCheck>,
        source: &mut KeyLoader,
    ) {
        let mut waiting: Vec<_> = std::iter::once(first).chain(retries.drain()).collect();
        // The previous load may have brought their keys.
        let keys = self.state().keys;
        waiting.retain(|check| {
            let Some(outcome) = self.final_outcome(&keys, check) else { return true };
            self.respond(check.clone(), outcome);
            false
        });
        if waiting.is_empty() {
            return;
        }
        thread::sleep(source.time_until_allowed());
        waiting.extend(retries.drain());
        self.reload_keys(source);
        let KeyState { keys, is_stale } = self.state();
        for check in waiting {
            let outcome =
                if is_stale { Err(TokenError::Unchecked) } else { self.validate(&keys, &check) };
            self.respond(check, outcome);
        }
    }
}
