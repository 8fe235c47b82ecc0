//! The member sets that one shard has sent to another. Both ends hold a [`MemberCache`]. Deltas travel in the same
//! ordered stream as the messages that refer to them, and both caches start empty with each epoch of that stream, so
//! they agree without a handshake. Only the sender evicts.

use crate::{
    model::{
        id::{ChannelId, RaftGroupId},
        member_set::{Difference, MemberSet},
    },
    peer::envelope::{MemberDelta, Part, SetVersion, Uids},
    util::map::Map,
};

/// Bytes of uids in one delta, approximately.
const DELTA_SIZE_MAX: usize = 32 << 10;
/// An entry is evicted after this long without use.
const IDLE_MS: u64 = 10 * 60_000;
/// An entry used more recently stays even above the budget: queued messages hold its memory anyway.
const IN_USE_MS: u64 = 2_000;
/// Entries evicted at a time.
pub(super) const EVICTED_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Cached<T> {
    pub(super) value: T,
    pub(super) size: usize,
    pub(super) used_ms: u64,
}

/// Evicts idle entries, and the least recently used ones until `excess` bytes are freed.
pub(super) fn evict<T>(
    cache: &mut Map<ChannelId, Cached<T>>,
    mut excess: usize,
    count_max: usize,
    now_ms: u64,
) -> Vec<ChannelId> {
    let is_due = |used_ms: u64, excess: usize| {
        used_ms + if excess > 0 { IN_USE_MS } else { IDLE_MS } <= now_ms
    };
    let mut candidates: Vec<_> =
        cache.iter().filter(|(_, cached)| is_due(cached.used_ms, excess)).collect();
    candidates.sort_by_key(|(_, cached)| cached.used_ms);
    let mut evicted = Vec::new();
    for (channel, cached) in candidates.into_iter().take(count_max) {
        if is_due(cached.used_ms, excess) {
            excess = excess.saturating_sub(cached.size);
            evicted.push(channel.clone());
        }
    }
    for channel in &evicted {
        cache.swap_remove(channel);
    }
    evicted
}

/// A channel's member sets and their versions.
type Sets = Map<RaftGroupId, (MemberSet, u64)>;

#[derive(Debug, Default)]
pub(super) struct MemberCache(Map<ChannelId, Cached<Sets>>);

impl MemberCache {
    /// Sender: the deltas that bring the receiver to `members`, and the version it has after them.
    pub(super) fn advance(
        &mut self,
        channel: &ChannelId,
        raft_group: RaftGroupId,
        members: &MemberSet,
        now_ms: u64,
    ) -> (Vec<MemberDelta>, SetVersion) {
        let cached = self.0.entry(channel.clone()).or_default();
        let (known, version) = cached.value.entry(raft_group).or_default();
        let Difference { added, removed } = known.difference_to(members);
        (cached.used_ms, cached.size) = (now_ms, cached.size + members.size() - known.size());
        *known = members.clone();
        let removed = removed.into_iter().map(|uid| (uid, false));
        let mut changes = removed.chain(added.into_iter().map(|uid| (uid, true))).peekable();
        let mut deltas = Vec::new();
        while changes.peek().is_some() {
            let (mut added, mut removed, mut size) = (Vec::new(), Vec::new(), 0);
            while let Some((uid, is_added)) = changes.next_if(|_| size < DELTA_SIZE_MAX) {
                size += 8 + uid.len();
                if is_added { added.push(uid) } else { removed.push(uid) }
            }
            deltas.push(MemberDelta { channel: channel.clone(), raft_group, added, removed });
            *version += 1;
        }
        (deltas, SetVersion { raft_group, version: *version })
    }

    /// Sender: returns the channels that the receiver must forget too.
    pub(super) fn evict(&mut self, excess: usize, now_ms: u64) -> Vec<ChannelId> {
        evict(&mut self.0, excess, EVICTED_MAX, now_ms)
    }

    /// Receiver: applies the next delta.
    pub(super) fn apply(&mut self, delta: MemberDelta) {
        let MemberDelta { channel, raft_group, added, removed } = delta;
        let cached = self.0.entry(channel).or_default();
        let (known, version) = cached.value.entry(raft_group).or_default();
        let members = known.changed(Difference { added, removed });
        cached.size = cached.size + members.size() - known.size();
        (*known, *version) = (members, *version + 1);
    }

    /// Receiver: `None` if the two caches disagree.
    pub(super) fn get(&self, channel: &ChannelId, set: SetVersion) -> Option<Part> {
        let known = self.0.get(channel).and_then(|cached| cached.value.get(&set.raft_group));
        let (members, version) = known.cloned().unwrap_or_default();
        (version == set.version)
            .then_some(Part { raft_group: set.raft_group, uids: Uids::Set(members) })
    }

    pub(super) fn forget(&mut self, channel: &ChannelId) {
        self.0.swap_remove(channel);
    }

    pub(super) fn size(&self) -> usize {
        self.0.values().map(|cached| cached.size).sum()
    }
}
