//! Samples the members' wall clocks on the first shard, and publishes their medians to all shards
//! as the [`ClusterTime`](jindou_core::model::cluster_time::ClusterTime).

use std::{collections::BTreeMap, time::Duration};

use futures::future::join_all;
use jindou_core::{
    effect::RemoteTarget,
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

/// Runs for the lifetime of the node. An unreachable member's last sample stays valid, because
/// it is relative to the monotonic clock.
pub(super) async fn run(client: &Client) {
    let mut offsets: BTreeMap<NodeId, i64> = BTreeMap::new();
    loop {
        let own = client.settings().node;
        let peers = client.host().peers().into_iter();
        let nodes = peers.filter_map(|(node, is_up)| is_up.then_some(node)).chain([own]);
        let samples = join_all(nodes.map(|node| sample_clock(client, node))).await;
        offsets.extend(samples.into_iter().flatten());
        let members: Vec<NodeId> =
            client.metadata().read(|metadata| metadata.nodes.keys().copied().collect());
        offsets.retain(|node, _| *node == own || members.contains(node));
        let medians = medians(offsets.values().copied().collect());
        if medians.is_none() && members != [own] {
            Runtime::sleep(STARTUP_INTERVAL).await;
            continue;
        }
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

/// The offset of a node's wall clock from the local monotonic clock, in ms.
async fn sample_clock(client: &Client, node: NodeId) -> Option<(NodeId, i64)> {
    let sent_ms = client.host().now().mono_ms;
    let place = RemoteTarget::Shard(ShardId(0));
    let timeout = Duration::from_millis(ROUND_TRIP_MAX_MS);
    let response = client.request_node(node, place, ControlRequest::Groups, timeout).await;
    let received_ms = client.host().now().mono_ms;
    let ControlResponse::Groups { unix_ms, .. } = response else { return None };
    // A paused process may see a late response before its timeout.
    (received_ms - sent_ms <= ROUND_TRIP_MAX_MS)
        .then(|| (node, unix_ms.saturating_sub_unsigned(received_ms)))
}

/// The lower and upper median of at least two clocks.
fn medians(mut offsets: Vec<i64>) -> Option<(i64, i64)> {
    offsets.sort_unstable();
    let count = Some(offsets.len()).filter(|count| *count > 1)?;
    Some((*offsets.get((count - 1) / 2)?, *offsets.get(count / 2)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_wrong_clock_errs_only_towards_keeping_messages() {
        assert_eq!(medians(vec![7]), None);
        assert_eq!(medians(vec![i64::MAX, 7]), Some((7, i64::MAX)));
        assert_eq!(medians(vec![7, i64::MIN]), Some((i64::MIN, 7)));
        for correct in 2..7 {
            for wrong in [i64::MIN, i64::MAX] {
                assert_eq!(medians([vec![wrong], vec![7; correct]].concat()), Some((7, 7)));
            }
        }
    }
}
