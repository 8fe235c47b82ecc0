//! The online index: for each large channel, the sessions of those members whose presence this shard owns. It is
//! updated from membership differences and the presence change log, so a message costs nothing per offline member.

use super::member_cache::{Cached, EVICTED_MAX, evict};
use crate::{
    model::{
        id::{ChannelId, Name, RaftGroupId, SessionAddr},
        member_set::MemberSet,
        message::Message,
    },
    peer::envelope::Except,
    shard::presence::PresenceTable,
    util::map::{Map, Set},
};

/// A session of a member.
#[derive(Debug)]
pub(super) struct MemberSession {
    pub(super) session: SessionAddr,
    pub(super) earliest_ms: i64,
    pub(super) is_master: bool,
    pub(super) raft_group: RaftGroupId,
    pub(super) uid: Name,
}

/// The online members of one channel.
#[derive(Debug, Default)]
pub(super) struct OnlineIndex {
    /// The membership and the presence version that `sessions` reflects.
    raft_groups: Map<RaftGroupId, (MemberSet, u64)>,
    /// The latest login cutoff of any stored message, and the last seq that had it.
    cutoffs: Map<RaftGroupId, (i64, u64)>,
    sessions: Vec<MemberSession>,
    is_sorted: bool,
}

impl OnlineIndex {
    /// Updates one Raft group's entries from these members and the current sessions. Returns the
    /// number of lookups.
    pub(super) fn refresh(
        &mut self,
        raft_group: RaftGroupId,
        members: &MemberSet,
        users: &PresenceTable,
    ) -> usize {
        let version = users.changes().version();
        let known = self.raft_groups.insert(raft_group, (members.clone(), version));
        let rebuild_cost = members.len().min(users.uids().len());
        let difference;
        if let Some((old, since)) = &known
            && let Some(logged) = users.changes().since(*since)
            && logged.len() <= rebuild_cost
        {
            difference = old.difference_to(members);
            let moved = difference.added.iter().chain(&difference.removed);
            let cost = logged.len() + difference.added.len() + difference.removed.len();
            let changed: Set<&Name> = moved
                .filter(|uid| !users.sessions_of(uid).is_empty())
                .chain(logged.filter(|uid| old.contains(uid)))
                .collect();
            if !changed.is_empty() {
                self.sessions.retain(|member| {
                    member.raft_group != raft_group || !changed.contains(&member.uid)
                });
                self.add(
                    raft_group,
                    changed.into_iter().filter(|uid| members.contains(uid)),
                    users,
                );
            }
            return cost;
        }
        if known.is_some() {
            self.sessions.retain(|listener| listener.raft_group != raft_group);
        }
        if members.len() == rebuild_cost {
            self.add(raft_group, members.iter(), users);
        } else {
            self.add(raft_group, users.uids().filter(|uid| members.contains(uid)), users);
        }
        rebuild_cost
    }

    /// The time by which a session must have started to get this message.
    ///
    /// A delivery's own cutoff depends on where it was delayed, so it can precede that of an
    /// earlier message. It is then raised, or a session that started between the two would see a gap.
    /// Only a single node needs this, because its sessions have no push history to fill the gap.
    pub(super) fn cutoff_ms(
        &mut self,
        raft_group: RaftGroupId,
        message: &Message,
        except: Except,
    ) -> i64 {
        let Except::Since { ms, .. } = except else {
            return i64::MAX;
        };
        if !message.is_stored() {
            return ms;
        }
        let (latest_ms, seq) = self.cutoffs.entry(raft_group).or_insert((ms, message.seq));
        // A repeat is not raised, because further sessions may have only newer messages (G6).
        if message.seq <= *seq && ms <= *latest_ms {
            return ms;
        }
        (*latest_ms, *seq) = (ms.max(*latest_ms), message.seq);
        *latest_ms
    }

    fn add<'a>(
        &mut self,
        raft_group: RaftGroupId,
        uids: impl Iterator<Item = &'a Name>,
        users: &PresenceTable,
    ) {
        for uid in uids {
            self.sessions.extend(users.sessions_of(uid).iter().map(|known| MemberSession {
                session: known.session,
                earliest_ms: known.earliest_ms(),
                is_master: known.is_master(),
                raft_group,
                uid: uid.clone(),
            }));
            self.is_sorted = false;
        }
    }

    fn size(&self) -> usize {
        let members: usize = self.raft_groups.values().map(|(members, _)| members.size()).sum();
        members + self.sessions.capacity() * size_of::<MemberSession>()
    }
}

#[derive(Debug, Default)]
pub(super) struct OnlineIndexes(Map<ChannelId, Cached<OnlineIndex>>);

impl OnlineIndexes {
    pub(super) fn of(&mut self, channel: &ChannelId) -> &mut OnlineIndex {
        &mut self.0.entry(channel.clone()).or_default().value
    }

    /// Sorted by shard and connection. Only the sessions of Raft groups that were just refreshed
    /// are valid.
    pub(super) fn sessions(&mut self, channel: &ChannelId, now_ms: u64) -> &[MemberSession] {
        let Some(Cached { value: index, size, used_ms }) = self.0.get_mut(channel) else {
            return &[];
        };
        if !std::mem::replace(&mut index.is_sorted, true) {
            index.sessions.sort_by_key(|member| (member.session.shard(), member.session.conn));
        }
        (*size, *used_ms) = (index.size(), now_ms);
        &index.sessions
    }

    /// Drops a Raft group whose presence this shard no longer owns. Its versions restart if
    /// ownership returns.
    pub(super) fn forget_raft_group(&mut self, raft_group: RaftGroupId) {
        for Cached { value: index, .. } in self.0.values_mut() {
            index.cutoffs.swap_remove(&raft_group);
            if index.raft_groups.swap_remove(&raft_group).is_some() {
                index.sessions.retain(|member| member.raft_group != raft_group);
            }
        }
    }

    pub(super) fn evict(&mut self, excess: usize, now_ms: u64) {
        evict(&mut self.0, excess, EVICTED_MAX, now_ms);
    }

    pub(super) fn size(&self) -> usize {
        self.0.values().map(|cached| cached.size).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cutoff_is_raised_only_for_later_seqs() {
        let mut index = OnlineIndex::default();
        let mut cutoff = |raft_group, seq, ms| {
            let message = Message { seq, flags: 0, ..Message::example() };
            index.cutoff_ms(RaftGroupId(raft_group), &message, Except::Since { ms, sender: None })
        };
        assert_eq!([cutoff(0, 1, 50), cutoff(0, 2, 10), cutoff(0, 3, 20)], [50, 50, 50]);
        assert_eq!(cutoff(1, 4, 30), 30, "another Raft group");
        assert_eq!([cutoff(0, 2, 10), cutoff(0, 3, 20), cutoff(0, 4, 30)], [10, 20, 50], "repeats");
        assert_eq!([cutoff(0, 2, 60), cutoff(0, 3, 20)], [60, 60], "a slow repeat");
    }
}
