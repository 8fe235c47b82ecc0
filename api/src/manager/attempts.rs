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

use jindou_core::networks::customer;

/// The burst of failed logins allowed per address.
const BURST: i64 = 20;
/// The burst per username. It is large, because exhausting it locks the user out.
const NAME_BURST: i64 = 100;
/// The time to regain one attempt.
const PAUSE_MS: i64 = 5_000;
/// The number of addresses and names tracked. Eviction resets a key's limit.
const COUNTED_MAX: usize = 10_000;

/// Recent failed logins and authentication failure counters, shared by a node's shards.
#[derive(Debug, Default)]
pub struct Attempts {
    /// The Unix ms at which each key has regained all attempts.
    back_ms: Mutex<HashMap<Counted, i64>>,
    failed: AtomicU64,
    limited: AtomicU64,
    tokens: AtomicU64,
    rights: AtomicU64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Counted {
    Address(IpAddr),
    /// A hash of the username, so that keys have a fixed size.
    Name(u64),
}

/// No attempts are left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Limited {
    /// Seconds until the next attempt.
    pub(super) wait_s: i64,
}

impl Counted {
    fn both(ip: IpAddr, name: &str) -> [Self; 2] {
        let mut hasher = DefaultHasher::new();
        name.hash(&mut hasher);
        [Self::Address(customer(ip)), Self::Name(hasher.finish())]
    }

    const fn burst(self) -> i64 {
        match self {
            Self::Address(_) => BURST,
            Self::Name(_) => NAME_BURST,
        }
    }
}

impl Attempts {
    /// Checks whether this address may attempt a login as this user now.
    pub(super) fn check(&self, ip: IpAddr, name: &str, now_ms: i64) -> Result<(), Limited> {
        let known = self.back_ms.lock().unwrap_or_else(PoisonError::into_inner);
        let wait_ms = |counted: Counted| {
            let back_ms = known.get(&counted).copied().unwrap_or(now_ms);
            // A backward clock step must not extend a lockout beyond one full wait.
            let used_ms = back_ms.saturating_sub(now_ms).min(counted.burst() * PAUSE_MS);
            used_ms - (counted.burst() - 1) * PAUSE_MS
        };
        let wait_ms = Counted::both(ip, name).map(wait_ms).into_iter().max().unwrap_or(0);
        if wait_ms <= 0 {
            return Ok(());
        }
        self.limited.fetch_add(1, Ordering::Relaxed);
        Err(Limited { wait_s: (wait_ms + 999) / 1000 })
    }

    /// Records a failed login.
    pub(super) fn failed(&self, ip: IpAddr, name: &str, now_ms: i64) {
        self.failed.fetch_add(1, Ordering::Relaxed);
        let mut known = self.back_ms.lock().unwrap_or_else(PoisonError::into_inner);
        for counted in Counted::both(ip, name) {
            make_room(&mut known, counted, now_ms);
            let back_ms = known.entry(counted).or_insert(now_ms);
            let used_max_ms = (counted.burst() - 1) * PAUSE_MS;
            let used_ms = back_ms.saturating_sub(now_ms).clamp(0, used_max_ms);
            *back_ms = now_ms.saturating_add(used_ms + PAUSE_MS);
        }
    }

    /// Counts a request with an invalid token.
    pub(crate) fn refused_token(&self) {
        self.tokens.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a request that lacked permission.
    pub(crate) fn refused_right(&self) {
        self.rights.fetch_add(1, Ordering::Relaxed);
    }

    /// The numbers of invalid tokens and denied requests.
    pub(crate) fn refused(&self) -> (u64, u64) {
        (self.tokens.load(Ordering::Relaxed), self.rights.load(Ordering::Relaxed))
    }

    /// The numbers of failed and rate-limited logins.
    pub(crate) fn counts(&self) -> (u64, u64) {
        (self.failed.load(Ordering::Relaxed), self.limited.load(Ordering::Relaxed))
    }
}

/// Evicts expired keys from a full table, or else the key with the fewest recent failures.
fn make_room(known: &mut HashMap<Counted, i64>, counted: Counted, now_ms: i64) {
    if known.len() < COUNTED_MAX || known.contains_key(&counted) {
        return;
    }
    known.retain(|_, back_ms| *back_ms > now_ms);
    let least = known.iter().min_by_key(|(_, back_ms)| **back_ms).map(|(counted, _)| *counted);
    if let Some(least) = least.filter(|_| known.len() >= COUNTED_MAX) {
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
    fn who_guesses_waits_and_nobody_else() {
        let attempts = Attempts::default();
        let bad = ip("10.0.0.1");
        for _ in 0..BURST {
            assert_eq!(attempts.check(bad, "ann", 1_000), Ok(()));
            attempts.failed(bad, "ann", 1_000);
        }
        assert_eq!(attempts.check(bad, "ann", 1_000), Err(Limited { wait_s: 5 }));
        assert_eq!(attempts.check(ip("::ffff:10.0.0.1"), "ann", 1_000), Err(Limited { wait_s: 5 }));
        assert_eq!(attempts.check(ip("10.0.0.2"), "ann", 1_000), Ok(()));
        assert_eq!(attempts.check(bad, "ann", 1_000 + PAUSE_MS), Ok(()), "one attempt is regained");
        attempts.failed(bad, "ann", 1_000 + PAUSE_MS);
        assert!(attempts.check(bad, "ann", 1_000 + PAUSE_MS).is_err());
        assert_eq!(attempts.counts(), (21, 3));
        assert_eq!(attempts.check(bad, "ann", 1_000 + PAUSE_MS + BURST * PAUSE_MS), Ok(()));
    }

    #[test]
    fn a_clock_that_is_set_back_locks_nobody_out_for_long() {
        let attempts = Attempts::default();
        let bad = ip("10.0.0.1");
        for _ in 0..2 * BURST {
            attempts.failed(bad, "ann", i64::MAX / 2);
        }
        assert_eq!(attempts.check(bad, "ann", 0), Err(Limited { wait_s: 5 }));
        attempts.failed(bad, "ann", 0);
        assert_eq!(attempts.check(bad, "ann", PAUSE_MS), Ok(()));
    }

    #[test]
    fn a_subscribers_addresses_count_together() {
        let attempts = Attempts::default();
        for n in 0..BURST {
            attempts.failed(ip(&format!("2001:db8::{n:x}")), "ann", 0);
        }
        assert!(attempts.check(ip("2001:db8::ffff"), "ann", 0).is_err());
        assert_eq!(attempts.check(ip("2001:db8:0:1::"), "ann", 0), Ok(()));
    }

    #[test]
    fn the_memory_is_bounded_and_keeps_the_worst() {
        let attempts = Attempts::default();
        let bad = ip("10.0.0.1");
        for _ in 0..BURST {
            attempts.failed(bad, "ann", 0);
        }
        // Each counts twice: by its address and by its name.
        for n in 0..COUNTED_MAX / 2 + 50 {
            let bits = 0x0b00_0000 + u32::try_from(n).unwrap_or(0);
            attempts.failed(IpAddr::V4(bits.into()), &n.to_string(), 0);
        }
        let known = attempts.back_ms.lock().map_or(0, |known| known.len());
        assert_eq!(known, COUNTED_MAX);
        assert!(attempts.check(bad, "ann", 0).is_err());
    }

    #[test]
    fn a_name_is_guessed_from_everywhere_and_then_waits() {
        let attempts = Attempts::default();
        for n in 0..NAME_BURST {
            let from = ip(&format!("10.0.1.{n}"));
            assert_eq!(attempts.check(from, "ann", 0), Ok(()));
            attempts.failed(from, "ann", 0);
        }
        assert_eq!(attempts.check(ip("10.0.2.1"), "ann", 0), Err(Limited { wait_s: 5 }));
        assert_eq!(attempts.check(ip("10.0.2.1"), "bob", 0), Ok(()));
        assert_eq!(attempts.check(ip("10.0.2.1"), "ann", PAUSE_MS), Ok(()), "one attempt is regained");
    }
}
