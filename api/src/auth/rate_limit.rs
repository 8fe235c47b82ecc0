//! Rate limiting of failed logins, per address and per username: a reverse proxy can merge all
//! addresses, and an attacker may have many.

use std::{
    collections::HashMap,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    net::IpAddr,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};

use jindou_core::protocol::cidr::client_prefix;

/// The burst of failed logins allowed per address.
const BURST: i64 = 20;
/// The burst per username. It is large, because exhausting it locks the user out.
const NAME_BURST: i64 = 100;
/// The time to regain one attempt.
const REFILL_MS: i64 = 5_000;
/// The number of addresses and names tracked. Eviction resets a key's limit.
const KEYS_MAX: usize = 10_000;

/// Recent failed logins and authentication failure counters, shared by a node's shards.
#[derive(Debug, Default)]
pub struct AuthAttempts {
    /// The Unix ms at which each key has regained all attempts.
    refill_ms: Mutex<HashMap<LimitKey, i64>>,
    failed: AtomicU64,
    limited: AtomicU64,
    invalid_tokens: AtomicU64,
    denied: AtomicU64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum LimitKey {
    Address(IpAddr),
    /// A hash of the username, so that keys have a fixed size.
    Name(u64),
}

/// No attempts are left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RateLimited {
    /// Seconds until the next attempt.
    pub(super) wait_s: i64,
}

impl LimitKey {
    fn both(ip: IpAddr, name: &str) -> [Self; 2] {
        let mut hasher = DefaultHasher::new();
        name.hash(&mut hasher);
        [Self::Address(client_prefix(ip)), Self::Name(hasher.finish())]
    }

    const fn burst(self) -> i64 {
        match self {
            Self::Address(_) => BURST,
            Self::Name(_) => NAME_BURST,
        }
    }
}

impl AuthAttempts {
    /// Checks whether this address may attempt a login as this user now.
    pub(super) fn check(&self, ip: IpAddr, name: &str, now_ms: i64) -> Result<(), RateLimited> {
        let known = self.refill_ms.lock().unwrap_or_else(PoisonError::into_inner);
        let wait_ms = |key: LimitKey| {
            let refill_ms = known.get(&key).copied().unwrap_or(now_ms);
            // A backward clock step must not extend a lockout beyond one full wait.
            let used_ms = refill_ms.saturating_sub(now_ms).min(key.burst() * REFILL_MS);
            used_ms - (key.burst() - 1) * REFILL_MS
        };
        let wait_ms = LimitKey::both(ip, name).map(wait_ms).into_iter().max().unwrap_or(0);
        if wait_ms <= 0 {
            return Ok(());
        }
        self.limited.fetch_add(1, Ordering::Relaxed);
        Err(RateLimited { wait_s: (wait_ms + 999) / 1000 })
    }

    /// Records a failed login.
    pub(super) fn failed(&self, ip: IpAddr, name: &str, now_ms: i64) {
        self.failed.fetch_add(1, Ordering::Relaxed);
        let mut known = self.refill_ms.lock().unwrap_or_else(PoisonError::into_inner);
        for key in LimitKey::both(ip, name) {
            make_room(&mut known, key, now_ms);
            let refill_ms = known.entry(key).or_insert(now_ms);
            let used_max_ms = (key.burst() - 1) * REFILL_MS;
            let used_ms = refill_ms.saturating_sub(now_ms).clamp(0, used_max_ms);
            *refill_ms = now_ms.saturating_add(used_ms + REFILL_MS);
        }
    }

    /// Counts a request with an invalid token.
    pub(crate) fn record_invalid_token(&self) {
        self.invalid_tokens.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a request that lacked permission.
    pub(crate) fn record_denied(&self) {
        self.denied.fetch_add(1, Ordering::Relaxed);
    }

    /// The numbers of invalid tokens and denied requests.
    pub(crate) fn rejections(&self) -> (u64, u64) {
        (self.invalid_tokens.load(Ordering::Relaxed), self.denied.load(Ordering::Relaxed))
    }

    /// The numbers of failed and rate-limited logins.
    pub(crate) fn counts(&self) -> (u64, u64) {
        (self.failed.load(Ordering::Relaxed), self.limited.load(Ordering::Relaxed))
    }
}

/// Evicts expired keys from a full table, or else the key with the fewest recent failures.
fn make_room(known: &mut HashMap<LimitKey, i64>, key: LimitKey, now_ms: i64) {
    if known.len() < KEYS_MAX || known.contains_key(&key) {
        return;
    }
    known.retain(|_, refill_ms| *refill_ms > now_ms);
    let least = known.iter().min_by_key(|(_, refill_ms)| **refill_ms).map(|(key, _)| *key);
    if let Some(least) = least.filter(|_| known.len() >= KEYS_MAX) {
        known.remove(&least);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap_or(IpAddr::V4(std::net::Ipv4Addr::UNSPECIFIED))
    }

    #[test]
    fn limit_applies_only_to_failing_address() {
        let attempts = AuthAttempts::default();
        let bad = ip("10.0.0.1");
        for _ in 0..BURST {
            assert_eq!(attempts.check(bad, "ann", 1_000), Ok(()));
            attempts.failed(bad, "ann", 1_000);
        }
        assert_eq!(attempts.check(bad, "ann", 1_000), Err(RateLimited { wait_s: 5 }));
        assert_eq!(
            attempts.check(ip("::ffff:10.0.0.1"), "ann", 1_000),
            Err(RateLimited { wait_s: 5 })
        );
        assert_eq!(attempts.check(ip("10.0.0.2"), "ann", 1_000), Ok(()));
        assert_eq!(
            attempts.check(bad, "ann", 1_000 + REFILL_MS),
            Ok(()),
            "one attempt is regained"
        );
        attempts.failed(bad, "ann", 1_000 + REFILL_MS);
        assert!(attempts.check(bad, "ann", 1_000 + REFILL_MS).is_err());
        assert_eq!(attempts.counts(), (21, 3));
        assert_eq!(attempts.check(bad, "ann", 1_000 + REFILL_MS + BURST * REFILL_MS), Ok(()));
    }

    #[test]
    fn backward_clock_step_does_not_extend_lockout() {
        let attempts = AuthAttempts::default();
        let bad = ip("10.0.0.1");
        for _ in 0..2 * BURST {
            attempts.failed(bad, "ann", i64::MAX / 2);
        }
        assert_eq!(attempts.check(bad, "ann", 0), Err(RateLimited { wait_s: 5 }));
        attempts.failed(bad, "ann", 0);
        assert_eq!(attempts.check(bad, "ann", REFILL_MS), Ok(()));
    }

    #[test]
    fn ipv6_prefix_shares_one_limit() {
        let attempts = AuthAttempts::default();
        for n in 0..BURST {
            attempts.failed(ip(&format!("2001:db8::{n:x}")), "ann", 0);
        }
        assert!(attempts.check(ip("2001:db8::ffff"), "ann", 0).is_err());
        assert_eq!(attempts.check(ip("2001:db8:0:1::"), "ann", 0), Ok(()));
    }

    #[test]
    fn eviction_keeps_worst_offender() {
        let attempts = AuthAttempts::default();
        let bad = ip("10.0.0.1");
        for _ in 0..BURST {
            attempts.failed(bad, "ann", 0);
        }
        // Each counts twice: by its address and by its name.
        for n in 0..KEYS_MAX / 2 + 50 {
            let bits = 0x0b00_0000 + u32::try_from(n).unwrap_or(0);
            attempts.failed(IpAddr::V4(bits.into()), &n.to_string(), 0);
        }
        let known = attempts.refill_ms.lock().map_or(0, |known| known.len());
        assert_eq!(known, KEYS_MAX);
        assert!(attempts.check(bad, "ann", 0).is_err());
    }

    #[test]
    fn username_is_limited_across_addresses() {
        let attempts = AuthAttempts::default();
        for n in 0..NAME_BURST {
            let from = ip(&format!("10.0.1.{n}"));
            assert_eq!(attempts.check(from, "ann", 0), Ok(()));
            attempts.failed(from, "ann", 0);
        }
        assert_eq!(attempts.check(ip("10.0.2.1"), "ann", 0), Err(RateLimited { wait_s: 5 }));
        assert_eq!(attempts.check(ip("10.0.2.1"), "bob", 0), Ok(()));
        assert_eq!(
            attempts.check(ip("10.0.2.1"), "ann", REFILL_MS),
            Ok(()),
            "one attempt is regained"
        );
    }
}
