//! Send rate limits per user, IP address and channel (docs/reference/configuration.md#limits). They are disabled
//! by default, and then nothing is counted.
//!
//! A channel is counted by its leader. Users and addresses are counted by their connections'
//! shards, which periodically share usage within the node. A limit can be exceeded between those
//! updates.

use std::{hash::Hash, net::IpAddr};

use crate::{
    model::{
        demo,
        id::{ChannelId, Name, ShardId},
        message::Message,
    },
    peer::envelope::{Envelope, RateUsage},
    protocol::cidr::client_prefix,
    settings::Settings,
    util::map::{Map, Set},
};

use super::{context::Context, schedule::Status};

const SECOND_US: u64 = 1_000_000;
/// The maximum number of users, addresses or channels tracked.
const COUNT_MAX: usize = 65_536;
/// The interval between usage updates to other shards.
const SYNC_US: u64 = 20_000;
/// The maximum number of entries in one usage update.
const SYNC_COUNT_MAX: usize = 4_096;

/// One token bucket per key. Each holds the allowance of `burst_us`, and refills in that time.
#[derive(Debug)]
pub struct TokenBuckets<K> {
    /// The cost of one SEND, in µs of refill time; 0 disables the limit.
    cost_us: u64,
    burst_us: u64,
    /// The time at which each bucket is full again.
    full_us: Map<K, u64>,
}

impl<K: Hash + Eq + Clone> TokenBuckets<K> {
    fn new(per_second_max: u32) -> Self {
        Self::with_burst(per_second_max, 1)
    }

    /// Buckets that hold the allowance of `burst_s` seconds. A rate of 0 disables the limit.
    pub fn with_burst(per_second_max: u32, burst_s: u64) -> Self {
        let cost_us = SECOND_US.checked_div(per_second_max.into()).map_or(0, |cost| cost.max(1));
        Self { cost_us, burst_us: burst_s * SECOND_US, full_us: Map::default() }
    }

    pub(crate) const fn is_enabled(&self) -> bool {
        self.cost_us > 0
    }

    /// Whether the bucket has a token for one SEND.
    pub fn has_room(&self, key: &K, now_us: u64) -> bool {
        !self.is_enabled() || self.holds(key, 1, now_us)
    }

    fn holds(&self, key: &K, count: u32, now_us: u64) -> bool {
        let cost_us = u64::from(count) * self.cost_us;
        self.full_us.get(key).is_none_or(|full| full + cost_us <= now_us + self.burst_us)
    }

    /// Consumes `count` tokens if the bucket has them all. `count` must not exceed the burst.
    pub fn try_spend(&mut self, key: &K, count: u32, now_us: u64) -> bool {
        let has_room = self.holds(key, count, now_us);
        if has_room {
            self.spend(key, count, now_us);
        }
        has_room
    }

    /// Consumes tokens for `count` SENDs.
    pub fn spend(&mut self, key: &K, count: u32, now_us: u64) {
        if !self.is_enabled() {
            return;
        }
        let full = if let Some(full) = self.full_us.get_mut(key) {
            full
        } else {
            self.make_room(now_us);
            self.full_us.entry(key.clone()).or_default()
        };
        let spent = u64::from(count).saturating_mul(self.cost_us);
        // Excess admitted by other shards is carried as debt, up to one second's allowance.
        *full = (*full).max(now_us).saturating_add(spent).min(now_us + self.burst_us + SECOND_US);
    }

    /// If the table is full, forgets the idle keys, and at least the half that has spent least. A
    /// flood of keys thus neither frees the heavy spenders nor locks out new keys.
    fn make_room(&mut self, now_us: u64) {
        if self.full_us.len() >= COUNT_MAX {
            let mut times: Vec<u64> = self.full_us.values().copied().collect();
            let cutoff_us = now_us.max(*times.select_nth_unstable(COUNT_MAX / 2).1);
            self.full_us.retain(|_, full| *full > cutoff_us);
        }
    }
}

/// The limit that rejected a SEND.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Limited {
    User,
    Address,
}

/// The rate limiters of a shard.
#[derive(Debug)]
pub(crate) struct SendLimits {
    users: TokenBuckets<Name>,
    addresses: TokenBuckets<IpAddr>,
    pub(crate) channels: TokenBuckets<ChannelId>,
    /// In KiB, and always enabled.
    demo_channels: TokenBuckets<ChannelId>,
    /// System accounts, which are not limited.
    exempt: Set<Name>,
    /// Usage not yet reported to the other shards, by user and address.
    spent: Map<(Name, IpAddr), u32>,
    synced_us: u64,
}

impl SendLimits {
    pub(crate) fn new(settings: &Settings) -> Self {
        Self {
            users: TokenBuckets::new(settings.sends_per_user_max),
            addresses: TokenBuckets::new(settings.sends_per_address_max),
            channels: TokenBuckets::new(settings.sends_per_channel_max),
            demo_channels: TokenBuckets::with_burst(
                demo::CHANNEL_KIB_PER_SECOND,
                demo::CHANNEL_BURST_S,
            ),
            exempt: Set::default(),
            spent: Map::default(),
            synced_us: 0,
        }
    }

    /// Whether a per-user or per-address limit is set.
    pub(crate) const fn is_enabled(&self) -> bool {
        self.users.is_enabled() || self.addresses.is_enabled()
    }

    /// Sets the uids that are exempt from rate limits.
    pub(crate) fn set_exempt(&mut self, uids: impl Iterator<Item = Name>) {
        self.exempt = uids.collect();
    }

    /// Acquires a token for one SEND from both the user's and the address's bucket.
    fn acquire(&mut self, uid: &Name, address: IpAddr, now_us: u64) -> Result<(), Limited> {
        if self.exempt.contains(uid) {
            return Ok(());
        }
        let address = client_prefix(address);
        if !self.users.has_room(uid, now_us) {
            return Err(Limited::User);
        }
        if !self.addresses.has_room(&address, now_us) {
            return Err(Limited::Address);
        }
        self.users.spend(uid, 1, now_us);
        self.addresses.spend(&address, 1, now_us);
        if self.spent.len() < SYNC_COUNT_MAX {
            *self.spent.entry((uid.clone(), address)).or_default() += 1;
        }
        Ok(())
    }

    /// Charges a demo user's message to its channel. Returns whether the limit allows it.
    #[cold]
    pub(crate) fn acquire_for_demo(&mut self, message: &Message, now_us: u64) -> bool {
        let kib = u32::try_from(demo::size_of(message).div_ceil(1 << 10)).unwrap_or(u32::MAX);
        self.demo_channels.try_spend(&message.channel, kib.max(1), now_us)
    }

    pub(crate) fn report(&self, status: &mut Status) {
        status
            .wake_at((!self.spent.is_empty()).then(|| (self.synced_us + SYNC_US).div_ceil(1_000)));
    }

    /// Applies usage reported by another shard of this node.
    pub(crate) fn merge_usage(&mut self, spent: &[RateUsage], now_us: u64) {
        for RateUsage { uid, address, count } in spent {
            self.users.spend(uid, *count, now_us);
            self.addresses.spend(address, *count, now_us);
        }
    }
}

/// The rate limiters' clock.
pub(crate) fn now_us(ctx: &Context) -> u64 {
    ctx.now.mono_ms.saturating_mul(1_000)
}

/// Charges one send to its user and address. Returns whether both limits allow it.
pub(crate) fn may_send(ctx: &mut Context, uid: &Name, address: IpAddr) -> bool {
    let taken = ctx.limits.acquire(uid, address, now_us(ctx));
    match taken {
        Ok(()) => {}
        Err(Limited::User) => ctx.metrics.sends_limited.user += 1,
        Err(Limited::Address) => ctx.metrics.sends_limited.address += 1,
    }
    taken.is_ok()
}

/// Reports local usage to the node's other shards, if an update is due.
#[inline]
pub(crate) fn sync_usage(ctx: &mut Context) {
    let now_us = now_us(ctx);
    if !ctx.limits.spent.is_empty() && now_us >= ctx.limits.synced_us + SYNC_US {
        send_usage(ctx, now_us);
    }
}

#[cold]
fn send_usage(ctx: &mut Context, now_us: u64) {
    ctx.limits.synced_us = now_us;
    let spent = std::mem::take(&mut ctx.limits.spent);
    let spent = spent.into_iter().map(|((uid, address), count)| RateUsage { uid, address, count });
    let spent: Vec<RateUsage> = spent.collect();
    let own = ctx.me().shard;
    for shard in (0..ctx.settings.shard_count).map(ShardId).filter(|shard| *shard != own) {
        ctx.send(shard, Envelope::RateUsage(spent.clone()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_burst_then_refill_rate() {
        let mut buckets = TokenBuckets::new(10);
        let mut sent = |now_us: u64| {
            let allowed = (0..100).take_while(|_| {
                let has_room = buckets.has_room(&1, now_us);
                if has_room {
                    buckets.spend(&1, 1, now_us);
                }
                has_room
            });
            allowed.count()
        };
        let start = 5 * SECOND_US;
        assert_eq!([sent(start), sent(start + 99_999), sent(start + 100_000)], [10, 0, 1]);
        assert_eq!(sent(start + 600_000), 5);
        assert_eq!(sent(start + 10 * SECOND_US), 10);
    }

    #[test]
    fn excess_is_carried_as_debt() {
        let mut buckets = TokenBuckets::new(10);
        buckets.spend(&1, 15, 0);
        assert!(!buckets.has_room(&1, 500_000) && buckets.has_room(&1, 600_000));
        buckets.spend(&1, u32::MAX, 0);
        assert!(buckets.has_room(&1, 2 * SECOND_US));
    }

    #[test]
    fn flood_of_keys_neither_lifts_nor_imposes_limits() {
        let mut buckets = TokenBuckets::new(10);
        let heavy = |key: &usize| key.is_multiple_of(1_000);
        for key in 0..3 * COUNT_MAX {
            assert!(buckets.has_room(&key, 0));
            for _ in 0..if heavy(&key) { 10 } else { 1 } {
                buckets.spend(&key, 1, 0);
            }
            assert!(buckets.full_us.len() <= COUNT_MAX);
        }
        assert!((0..3 * COUNT_MAX).all(|key| buckets.has_room(&key, 0) != heavy(&key)));
    }

    #[test]
    fn full_table_evicts_idle_keys() {
        let mut buckets = TokenBuckets::new(1);
        for key in 0..COUNT_MAX {
            buckets.spend(&key, 1, key as u64);
        }
        buckets.spend(&COUNT_MAX, 1, 2 * SECOND_US);
        assert_eq!(buckets.full_us.len(), 1);
        assert!(!TokenBuckets::<u8>::new(0).is_enabled());
    }
}
