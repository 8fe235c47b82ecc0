//! The limits and request counters that a node's shards share
//! (docs/reference/client-api.md#limits).

use std::{
    collections::{BTreeMap, HashMap},
    hash::{BuildHasher as _, RandomState},
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use jindou_core::{protocol::cidr::client_prefix, shard::TokenBuckets};

use crate::protocol::{error_code::ErrorCode, response::ApiError};

/// A user's burst, in seconds' worth of `rateMax`.
const BURST_S: u64 = 5;
/// The most requests in flight per user.
const CONCURRENT_MAX: u32 = 16;
/// Failed authentications per second and address.
const FAILURES_MAX: u32 = 100;

/// The client API's state on one node.
#[derive(Debug, Default)]
pub struct ClientLimits {
    /// Users are keyed by a keyed hash, so that entries have a fixed size.
    hasher: RandomState,
    users: Mutex<Users>,
    failures: Mutex<Option<TokenBuckets<IpAddr>>>,
    /// Responses by route and status.
    counts: Mutex<BTreeMap<(&'static str, u16), u64>>,
}

#[derive(Debug, Default)]
struct Users {
    /// Created by the first request.
    rates: Option<TokenBuckets<u64>>,
    /// Only users with requests in flight.
    in_flight: HashMap<u64, u32>,
}

/// One of a user's concurrent requests, released on drop.
#[derive(Debug)]
pub(crate) struct UserPermit {
    limits: Arc<ClientLimits>,
    key: u64,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn limited(text: &str) -> ApiError {
    ApiError::Coded(ErrorCode::RateLimited, text.to_owned())
}

impl ClientLimits {
    /// Rejects an address with too many recent failures.
    pub(super) fn check_address(&self, address: IpAddr, now_ms: u64) -> Result<(), ApiError> {
        let (key, now_us) = (client_prefix(address), now_ms.saturating_mul(1_000));
        let has_room = lock(&self.failures).as_ref().is_none_or(|all| all.has_room(&key, now_us));
        if has_room { Ok(()) } else { Err(limited("too many failed authentications")) }
    }

    pub(super) fn record_failure(&self, address: IpAddr, now_ms: u64) {
        let mut failures = lock(&self.failures);
        let failures = failures.get_or_insert_with(|| TokenBuckets::with_burst(FAILURES_MAX, 1));
        failures.spend(&client_prefix(address), 1, now_ms.saturating_mul(1_000));
    }

    /// Charges a request to an authenticated user.
    pub(crate) fn acquire(
        self: &Arc<Self>,
        uid: &str,
        rate_max: u32,
        now_ms: u64,
    ) -> Result<UserPermit, ApiError> {
        let (key, now_us) = (self.hasher.hash_one(uid), now_ms.saturating_mul(1_000));
        let Users { rates, in_flight } = &mut *lock(&self.users);
        if in_flight.get(&key).is_some_and(|count| *count >= CONCURRENT_MAX) {
            return Err(limited("too many concurrent requests"));
        }
        let rates = rates.get_or_insert_with(|| TokenBuckets::with_burst(rate_max, BURST_S));
        if !rates.has_room(&key, now_us) {
            return Err(limited("too many requests"));
        }
        rates.spend(&key, 1, now_us);
        *in_flight.entry(key).or_default() += 1;
        Ok(UserPermit { limits: self.clone(), key })
    }

    pub(super) fn count(&self, route: &'static str, status: u16) {
        *lock(&self.counts).entry((route, status)).or_default() += 1;
    }

    /// Responses by route and status.
    pub(crate) fn counts(&self) -> BTreeMap<(&'static str, u16), u64> {
        lock(&self.counts).clone()
    }
}

impl Drop for UserPermit {
    fn drop(&mut self) {
        let in_flight = &mut lock(&self.limits.users).in_flight;
        match in_flight.get_mut(&self.key) {
            Some(count) if *count > 1 => *count -= 1,
            Some(_) | None => {
                in_flight.remove(&self.key);
            }
        }
    }
}
