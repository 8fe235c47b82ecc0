//! The limits and request counters that a node's shards share
//! (docs/reference/client-api.md#limits).

use std::{
    collections::{BTreeMap, HashMap},
    hash::{BuildHasher as _, RandomState},
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use jindou_core::{
    protocol::cidr::client_prefix,
    shard::TokenBuckets,
    util::histogram::{AtomicHistogram, LatencyHistogram},
};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::response::HEALTH_PATH;
use crate::{
    backend::admission::WAIT_MS_MAX,
    protocol::{error_code::ErrorCode, response::ApiError},
    settings::ApiSettings,
};

/// A user's burst, in seconds' worth of `rateMax`.
const BURST_S: u64 = 5;
/// The most requests in flight per user.
const CONCURRENT_MAX: u32 = 16;
/// How many of them run, where a sync counts twice. The limit is per node, because a sync on any
/// shard reads from all leaders.
const RUNNING_MAX: usize = 5;
/// A body counts as one request for each started part of this size.
const BODY_PART_SIZE: usize = 512 << 10;
/// Failed authentications per second and address.
const FAILURES_MAX: u32 = 100;

/// The client API's state on one node.
#[derive(Debug, Default)]
pub struct ClientLimits {
    /// Users are keyed by a keyed hash, so that entries have a fixed size.
    pub(super) hasher: RandomState,
    users: Mutex<Users>,
    failures: Mutex<Option<TokenBuckets<IpAddr>>>,
    /// Responses by route and status.
    counts: Mutex<BTreeMap<(&'static str, u16), u64>>,
    pub(crate) durations: AtomicHistogram,
}

/// The responses since startup, without health checks.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClientStats {
    pub(crate) requests: u64,
    pub(crate) limited: u64,
    pub(crate) unavailable: u64,
    pub(crate) durations: LatencyHistogram,
}

impl ClientStats {
    pub(crate) fn of(settings: &ApiSettings) -> Self {
        let Some(client) = &settings.client else { return Self::default() };
        let mut counts = client.limits.counts();
        counts.retain(|(route, _), _| *route != HEALTH_PATH);
        let sum = |status| counts.iter().filter(|(key, _)| key.1 == status).map(|(_, n)| n).sum();
        let (requests, durations) = (counts.values().sum(), client.limits.durations.snapshot());
        Self { requests, limited: sum(429), unavailable: sum(503), durations }
    }
}

#[derive(Debug, Default)]
struct Users {
    /// Created by the first request.
    rates: Option<TokenBuckets<u64>>,
    /// Only users with requests in flight.
    in_flight: HashMap<u64, (u32, Arc<Semaphore>)>,
}

/// One of a user's concurrent requests, released on drop.
#[derive(Debug)]
pub(crate) struct UserPermit {
    limits: Arc<ClientLimits>,
    key: u64,
    weight: u32,
    running: Arc<Semaphore>,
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
        body_size: usize,
        rate_max: u32,
        now_ms: u64,
    ) -> Result<UserPermit, ApiError> {
        let (key, now_us) = (self.hasher.hash_one(uid), now_ms.saturating_mul(1_000));
        let weight =
            u32::try_from(body_size.div_ceil(BODY_PART_SIZE)).unwrap_or(CONCURRENT_MAX).max(1);
        let Users { rates, in_flight } = &mut *lock(&self.users);
        if in_flight.get(&key).is_some_and(|(count, _)| count + weight > CONCURRENT_MAX) {
            return Err(limited("too many concurrent requests"));
        }
        let rates = rates.get_or_insert_with(|| TokenBuckets::with_burst(rate_max, BURST_S));
        if !rates.has_room(&key, now_us) {
            return Err(limited("too many requests"));
        }
        rates.spend(&key, weight, now_us);
        let (count, running) =
            in_flight.entry(key).or_insert_with(|| (0, Arc::new(Semaphore::new(RUNNING_MAX))));
        *count += weight;
        Ok(UserPermit { limits: self.clone(), key, weight, running: running.clone() })
    }

    pub(super) fn count(&self, route: &'static str, status: u16) {
        *lock(&self.counts).entry((route, status)).or_default() += 1;
    }

    /// Responses by route and status.
    pub(crate) fn counts(&self) -> BTreeMap<(&'static str, u16), u64> {
        lock(&self.counts).clone()
    }
}

impl UserPermit {
    /// Waits behind the user's earlier requests, outside the queues that other users share.
    pub(crate) async fn start(
        &self,
        now_ms: impl Fn() -> u64,
        is_sync: bool,
    ) -> Result<SemaphorePermit<'_>, ApiError> {
        let deadline_ms = now_ms() + WAIT_MS_MAX;
        let permit = self.running.acquire_many(1 + u32::from(is_sync)).await.ok();
        permit
            .filter(|_| now_ms() <= deadline_ms)
            .ok_or_else(|| limited("earlier requests are slow"))
    }
}

impl Drop for UserPermit {
    fn drop(&mut self) {
        let in_flight = &mut lock(&self.limits.users).in_flight;
        match in_flight.get_mut(&self.key) {
            Some((count, _)) if *count > self.weight => *count -= self.weight,
            Some(_) | None => {
                in_flight.remove(&self.key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use std::{cell::Cell, pin::pin};

    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn requests_wait_only_for_their_own_user() {
        let (limits, now_ms) = (Arc::<ClientLimits>::default(), Cell::new(0));
        let permits =
            ["ann", "ann", "ann", "ann", "bob"].map(|uid| limits.acquire(uid, 0, 0, 0).unwrap());
        let [first, second, third, fourth, other] =
            permits.each_ref().map(|permit| permit.start(|| now_ms.get(), true));
        let [first, second] = [first, second].map(|start| start.now_or_never().unwrap().unwrap());
        let (mut third, mut fourth) = (pin!(third), pin!(fourth));
        assert!(
            third.as_mut().now_or_never().is_none() && fourth.as_mut().now_or_never().is_none()
        );
        assert!(other.now_or_never().unwrap().is_ok());
        drop(first);
        let _third = third.now_or_never().unwrap().unwrap();
        now_ms.set(WAIT_MS_MAX + 1);
        drop(second);
        assert!(matches!(
            fourth.now_or_never(),
            Some(Err(ApiError::Coded(ErrorCode::RateLimited, _)))
        ));
    }

    #[test]
    fn large_bodies_count_as_several_requests() {
        let limits = Arc::<ClientLimits>::default();
        let large = || limits.acquire("ann", 4 << 20, 16, 0).ok();
        assert_eq!(Vec::from_iter(std::iter::from_fn(large)).len(), 2);
        assert_eq!(std::iter::from_fn(large).count(), 8, "the rest of the burst");
        assert!(lock(&limits.users).in_flight.is_empty());
    }
}
