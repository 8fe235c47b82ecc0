//! The backup sessions that have started on this node.

use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::auth::{Caller, secret::Secret};

/// Beyond this, the oldest session is evicted. Its coordinator starts it again.
const COUNT_MAX: usize = 64;
const IDLE_TIMEOUT_MS: u64 = 120_000;

#[derive(Debug, Default)]
pub(super) struct Sessions(Mutex<Vec<Session>>);

#[derive(Debug)]
struct Session {
    secret: Secret,
    caller: Caller,
    expires_ms: u64,
}

impl Sessions {
    pub(super) fn begin(&self, secret: String, caller: &Caller, now_ms: u64) {
        let mut sessions = self.lock();
        if sessions.len() == COUNT_MAX {
            sessions.remove(0);
        }
        let (secret, caller) = (Secret::new(secret), caller.clone());
        sessions.push(Session { secret, caller, expires_ms: now_ms + IDLE_TIMEOUT_MS });
    }

    /// Restarts the idle timeout. Returns `false` if the caller has no such session.
    pub(super) fn renew(&self, secret: &str, caller: &Caller, now_ms: u64) -> bool {
        let mut sessions = self.lock();
        sessions.retain(|session| now_ms < session.expires_ms);
        let mut own = sessions.iter_mut().filter(|session| session.caller == *caller);
        let Some(session) = own.find(|session| session.secret.matches(secret)) else {
            return false;
        };
        session.expires_ms = now_ms + IDLE_TIMEOUT_MS;
        true
    }

    pub(super) fn end(&self, secret: &str) {
        self.lock().retain(|session| !session.secret.matches(secret));
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Session>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sessions_are_limited_in_number_and_idle_time() {
        let (sessions, caller) = (Sessions::default(), &Caller::Manager);
        (0..=COUNT_MAX).for_each(|number| sessions.begin(number.to_string(), caller, 0));
        assert!(!sessions.renew("0", caller, 0));
        assert!(sessions.renew("1", caller, IDLE_TIMEOUT_MS - 1));
        assert!(sessions.renew("1", caller, IDLE_TIMEOUT_MS));
        assert!(!sessions.renew("2", caller, IDLE_TIMEOUT_MS));
    }
}
