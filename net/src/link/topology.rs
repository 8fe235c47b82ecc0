//! Which shards of two nodes have a link.

/// The shards of a peer that are *partners* of a local shard, ascending: those that host one of its
/// Raft groups. If there are fewer groups than shards, the numbering continues, so that every shard
/// of both nodes has a partner. Both nodes compute the same pairs.
pub(super) fn partners(
    shard: u16,
    shard_count: u16,
    peer_shard_count: u16,
    raft_group_count: u16,
) -> Vec<u16> {
    let end = raft_group_count.max(shard_count).max(peer_shard_count);
    let groups = (shard..end).step_by(shard_count.max(1).into());
    let mut partners: Vec<u16> = groups.map(|group| group % peer_shard_count.max(1)).collect();
    partners.sort_unstable();
    partners.dedup();
    partners
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use jindou_core::{
        model::id::{RaftGroupId, ShardId},
        shard::METADATA_GROUP,
    };
    use proptest::prelude::*;

    use super::*;

    fn pairs(own: u16, peer: u16, groups: u16) -> BTreeSet<(u16, u16)> {
        let of = |a| partners(a, own, peer, groups).into_iter().map(move |b| (a, b));
        (0..own).flat_map(of).collect()
    }

    proptest! {
        #[test]
        fn few_symmetric_pairs_cover_all_groups_and_shards(
            own in 1..70_u16, peer in 1..70_u16, groups in 1..200_u16,
        ) {
            let all = pairs(own, peer, groups);
            for group in (0..groups).map(RaftGroupId).chain([METADATA_GROUP]) {
                assert!(all.contains(&(ShardId::of(group, own).0, ShardId::of(group, peer).0)));
            }
            assert!((0..own).all(|shard| all.iter().any(|pair| pair.0 == shard)));
            assert_eq!(all, pairs(peer, own, groups).into_iter().map(|(b, a)| (a, b)).collect());
            assert!(all.len() <= groups.max(own).max(peer).into());
            assert_eq!(pairs(own, own, groups).len(), usize::from(own));
        }
    }
}
