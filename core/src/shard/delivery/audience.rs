//! The online index: for each large channel, the sessions of those members whose presence this shard owns. It is
//! updated from membership differences and the presence change log, so a message costs nothing per offline member.

use super::member_cache::{Cached, evict};
use crate::{
    id::{ChannelId, Name, SessionAddr, SlotId},
    map::{Map, Set},
    members::MemberSet,
    shard::presence::Users,
};

/// A session of a member.
#[derive(Debug)]
pub(super) struct Listener {
    pub(super) session: SessionAddr,
    pub(super) earliest_ms: i64,
    pub(super) is_master: bool,
    pub(super) slot: SlotId,
    pub(super) uid: Name,
}

/// The online members of one channel.
#[derive(Debug, Default)]
pub(super) struct Audience {
    /// The membership and the presence version that `sessions` reflects.
    slots: Map<SlotId, (MemberSet, u64)>,
    listeners: Vec<Listener>,
    is_sorted: bool,
}

impl Audience {
    /// Updates one Raft group's entries from these members and the current sessions. Returns the
    /// number of lookups.
    pub(super) fn refresh(&mut self, slot: SlotId, members: &MemberSet, users: &Users) -> usize {
        let version = users.changes().version();
        let known = self.slots.insert(slot, (members.clone(), version));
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
                self.listeners.retain(|one| one.slot != slot || !changed.contains(&one.uid));
                self.add(slot, changed.into_iter().filter(|uid| members.contains(uid)), users);
            }
            return cost;
        }
        if known.is_some() {
            self.listeners.retain(|listener| listener.slot != slot);
        }
        if members.len() == rebuild_cost {
            self.add(slot, members.iter(), users);
        } else {
            self.add(slot, users.uids().filter(|uid| members.contains(uid)), users);
        }
        rebuild_cost
    }

    fn add<'a>(&mut self, slot: SlotId, uids: impl Iterator<Item = &'a Name>, users: &Users) {
        for uid in uids {
            self.listeners.extend(users.sessions_of(uid).iter().map(|known| Listener {
                session: known.session,
                earliest_ms: known.earliest_ms(),
                is_master: known.is_master(),
                slot,
                uid: uid.clone(),
            }));
            self.is_sorted = false;
        }
    }

    fn size(&self) -> usize {
        let members: usize = self.slots.values().map(|(members, _)| members.size()).sum();
        members + self.listeners.capacity() * size_of::<Listener>()
    }
}

#[derive(Debug, Default)]
pub(super) struct Audiences(Map<ChannelId, Cached<Audience>>);

impl Audiences {
    pub(super) fn of(&mut self, channel: &ChannelId) -> &mut Audience {
        &mut self.0.entry(channel.clone()).or_default().value
    }

    /// Sorted by shard and connection. Only the sessions of Raft groups that were just refreshed
    /// are valid.
    pub(super) fn listeners(&mut self, channel: &ChannelId, now_ms: u64) -> &[Listener] {
        let Some(Cached { value: audience, size, used_ms }) = self.0.get_mut(channel) else {
            return &[];
        };
        if !std::mem::replace(&mut audience.is_sorted, true) {
            audience.listeners.sort_by_key(|one| (one.session.shard(), one.session.conn));
        }
        (*size, *used_ms) = (audience.size(), now_ms);
        &audience.listeners
    }

    /// Drops a Raft group whose presence this shard no longer owns. Its versions restart if
    /// ownership returns.
    pub(super) fn forget_slot(&mut self, slot: SlotId) {
        for Cached { value: audience, .. } in self.0.values_mut() {
            if audience.slots.swap_remove(&slot).is_some() {
                audience.listeners.retain(|listener| listener.slot != slot);
            }
        }
    }

    pub(super) fn evict(&mut self, excess: usize, now_ms: u64) {
        evict(&mut self.0, excess, now_ms);
    }

    pub(super) fn size(&self) -> usize {
        self.0.values().map(|cached| cached.size).sum()
    }
}
