//! Samples the members' wall clocks on the first shard, and publishes their medians to all shards
//! as the [`ClusterTime`](jindou_core::model::cluster_time::ClusterTime).

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures::future::join_all;
use jindou_core::{
    effect::{Now, RemoteTarget},
    model::id::{NodeId, ShardId},
};
use openraft::AsyncRuntime as _;

use super::{
    Client,
    message::{ControlRequest, ControlResponse},
};
use crate::Runtime;

/// The interval until the time is known. Writes wait for it, so it is well below an election timeout.
const STARTUP_INTERVAL: Duration = Duration::from_millis(50);
/// The interval while a member has no sample.
const INCOMPLETE_INTERVAL: Duration = Duration::from_secs(1);
const INTERVAL: Duration = Duration::from_secs(5);
/// A sample understates a clock by up to its round trip, so slower ones are discarded.
const ROUND_TRIP_MAX_MS: u64 = 2_000;
/// Both the wall clock and the monotonic clock are read in whole ms.
const ROUNDING_MS: i64 = 2;

/// The range in which the offset of a node's wall clock from the local monotonic clock lies.
#[derive(Clone, Copy, Debug)]
struct Offset {
    min_ms: i64,
    max_ms: i64,
}

/// The last samples of the other members' clocks, for any thread.
#[derive(Debug, Default)]
pub struct SharedClocks(Mutex<Option<Vec<Offset>>>);

impl SharedClocks {
    fn lock(&self) -> MutexGuard<'_, Option<Vec<Offset>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How far the local clock is ahead of each other member's, beyond the sampling error. `None`
    /// until the cluster time is known.
    pub fn leads_ms(&self, now: Now) -> Option<Vec<i64>> {
        let own_ms = now.unix_ms.saturating_sub_unsigned(now.mono_ms);
        let lead = |other: &Offset| own_ms.saturating_sub(own_ms.clamp(other.min_ms, other.max_ms));
        Some(self.lock().as_ref()?.iter().map(lead).collect())
    }

    /// The lower median of all members' clocks, or the local one until the others are known.
    pub(super) fn median_ms(&self, now: Now) -> i64 {
        let mut leads_ms = self.leads_ms(now).unwrap_or_default();
        leads_ms.push(0);
        leads_ms.sort_unstable();
        now.unix_ms.saturating_sub(leads_ms.get(leads_ms.len() / 2).copied().unwrap_or(0))
    }

    /// How far the local clock is ahead of the nearest clocks that form a majority with it.
    pub fn skew_ms(&self, now: Now) -> Option<i64> {
        let mut leads_ms = self.leads_ms(now)?;
        leads_ms.push(0);
        leads_ms.sort_unstable_by_key(|lead_ms| lead_ms.unsigned_abs());
        leads_ms.get(leads_ms.len() / 2).copied()
    }
}

/// Runs for the lifetime of the node. An unreachable member's last sample stays valid until it
/// is healed, because it is relative to the monotonic clock.
pub(super) async fn run(client: &Client) {
    let mut offsets: BTreeMap<NodeId, Offset> = BTreeMap::new();
    loop {
        let own = client.settings().node;
        let peers = client.host().peers().into_iter();
        let nodes = peers.filter_map(|(node, is_up)| is_up.then_some(node)).chain([own]);
        let samples = join_all(nodes.map(|node| sample_clock(client, node))).await;
        offsets.extend(samples.into_iter().flatten());
        let linked = client.host().peers();
        let members: Vec<NodeId> = client.metadata().read(|all| {
            let is_up = |node: NodeId| node == own || linked.contains(&(node, true));
            all.nodes.keys().copied().filter(|id| is_up(*id) || !all.is_vacated(*id)).collect()
        });
        offsets.retain(|node, _| *node == own || members.contains(node));
        let medians = medians(&offsets);
        if medians.is_none() && members != [own] {
            Runtime::sleep(STARTUP_INTERVAL).await;
            continue;
        }
        let others = offsets.iter().filter(|(node, _)| **node != own).map(|(_, offset)| *offset);
        *client.shared().clocks.lock() = Some(others.collect());
        client.request_all_shards(ControlRequest::ClusterTime { medians }).await;
        let interval = if members == [own] && client.settings().members.len() > 1 {
            // A single node that is about to grow must stop trusting its own clock at once.
            STARTUP_INTERVAL
        } else if offsets.len() < members.len() {
            INCOMPLETE_INTERVAL
        } else {
            INTERVAL
        };
        Runtime::sleep(interval).await;
    }
}

async fn sample_clock(client: &Client, node: NodeId) -> Option<(NodeId, Offset)> {
    let sent_ms = client.host().now().mono_ms;
    let place = RemoteTarget::Shard(ShardId(0));
    let timeout = Duration::from_millis(ROUND_TRIP_MAX_MS);
    let response = client.request_node(node, place, ControlRequest::Groups, timeout).await;
    let received_ms = client.host().now().mono_ms;
    let ControlResponse::Groups { unix_ms, .. } = response else { return None };
    let offset = Offset {
        min_ms: unix_ms.saturating_sub_unsigned(received_ms),
        max_ms: unix_ms.saturating_sub_unsigned(sent_ms).saturating_add(ROUNDING_MS),
    };
    // A paused process may see a late response before its timeout.
    (received_ms - sent_ms <= ROUND_TRIP_MAX_MS).then_some((node, offset))
}

/// The lower and upper median of at least two clocks, and the latter plus its error.
fn medians(offsets: &BTreeMap<NodeId, Offset>) -> Option<(i64, i64, i64)> {
    let count = Some(offsets.len()).filter(|count| *count > 1)?;
    let nth = |rank: usize, end: fn(&Offset) -> i64| {
        let mut sorted: Vec<i64> = offsets.values().map(end).collect();
        sorted.sort_unstable();
        sorted.get(rank).copied()
    };
    Some((
        nth((count - 1) / 2, |offset| offset.min_ms)?,
        nth(count / 2, |offset| offset.min_ms)?,
        nth(count / 2, |offset| offset.max_ms)?,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each sample has an error of 3 ms.
    fn sampled(offsets_ms: &[i64]) -> BTreeMap<NodeId, Offset> {
        let offset = |min_ms: &i64| Offset { min_ms: *min_ms, max_ms: min_ms.saturating_add(3) };
        (1..).map(NodeId).zip(offsets_ms.iter().map(offset)).collect()
    }

    #[test]
    fn one_wrong_clock_errs_only_towards_keeping_messages() {
        assert_eq!(medians(&sampled(&[7])), None);
        assert_eq!(medians(&sampled(&[i64::MAX, 7])), Some((7, i64::MAX, i64::MAX)));
        assert_eq!(medians(&sampled(&[7, i64::MIN])), Some((i64::MIN, 7, 10)));
        for correct in 2..7 {
            for wrong in [i64::MIN, i64::MAX] {
                let offsets = sampled(&[vec![wrong], vec![7; correct]].concat());
                assert_eq!(medians(&offsets), Some((7, 7, 10)));
            }
        }
    }

    #[test]
    fn skew_is_measured_against_the_nearest_majority() {
        let skew = |own_ms: i64, others: &[i64]| {
            let clocks = SharedClocks::default();
            assert_eq!(clocks.skew_ms(Now::default()), None);
            *clocks.lock() = Some(sampled(others).into_values().collect());
            clocks.skew_ms(Now { unix_ms: own_ms + 50, mono_ms: 50, mono_us: 0 })
        };
        assert_eq!(skew(900, &[]), Some(0));
        assert_eq!([2, 900, -900].map(|own| skew(own, &[0])), [0, 897, -900].map(Some));
        assert_eq!([2, 900, -900].map(|own| skew(own, &[0, 0])), [0, 897, -900].map(Some));
        assert_eq!(skew(2, &[0, i64::MAX]), Some(0));
        assert_eq!(skew(2, &[0, 0, i64::MIN]), Some(0));
        assert_eq!(skew(2, &[0, 900, 900]), Some(-898));
    }
}
