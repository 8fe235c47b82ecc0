//! For each large channel, its members' sessions on this shard. They are updated from membership
//! differences and the log of logins, so a multicast costs nothing per member who is elsewhere.

use super::member_cache::{Cached, evict};
use crate::{
    model::{
        id::{ChannelId, Name},
        member_set::MemberSet,
    },
    peer::envelope::{DeliveryPlan, Part},
    shard::{
        context::Context,
        session::{LocalSession, UserIndex},
    },
    util::map::{Map, Set},
};

#[derive(Debug, Default)]
pub(super) struct LocalMembers(Map<ChannelId, Cached<Members>>);

#[derive(Debug, Default)]
struct Members {
    /// The membership and the version of the user index that `sessions` reflects.
    plan: DeliveryPlan,
    version: u64,
    /// Sorted by connection.
    sessions: Vec<(LocalSession, Name)>,
}

impl LocalMembers {
    /// Visits the sessions of a plan's users. Returns the number of lookups.
    pub(super) fn find(
        &mut self,
        ctx: &Context,
        users: &UserIndex,
        channel: &ChannelId,
        plan: &DeliveryPlan,
        mut visit: impl FnMut(&LocalSession),
    ) -> usize {
        if !Part::are_sets(plan) {
            let uids = plan.iter().flat_map(|part| part.uids.as_list());
            uids.flat_map(|uid| users.sessions_of(uid)).for_each(visit);
            return Part::count(plan);
        }
        let Cached { value: members, size, used_ms } = self.0.entry(channel.clone()).or_default();
        *used_ms = ctx.now.mono_ms;
        let mut cost = 0;
        if members.version != users.changes().version() || !is_same_version(&members.plan, plan) {
            cost = members.refresh(ctx, users, plan);
            // The shards of a node share the member sets.
            let shared: usize = plan.iter().map(|part| size_of::<Part>() + part.uids.size()).sum();
            *size = size_of::<(ChannelId, Cached<Members>)>()
                + members.sessions.capacity() * size_of::<(LocalSession, Name)>()
                + shared / usize::from(ctx.settings.shard_count.max(1));
        }
        members.sessions.iter().for_each(|(session, _)| visit(session));
        cost
    }

    pub(super) fn evict(&mut self, excess: usize, now_ms: u64) {
        // Every shard has an entry for every large channel of the cluster.
        evict(&mut self.0, excess, usize::MAX, now_ms);
    }

    pub(super) fn size(&self) -> usize {
        self.0.values().map(|cached| cached.size).sum()
    }
}

impl Members {
    /// Returns the number of lookups.
    fn refresh(&mut self, ctx: &Context, users: &UserIndex, plan: &DeliveryPlan) -> usize {
        // Each message from another node has its own copy, so all shards keep the first.
        let old = self.plan.clone();
        if !is_same_version(&old, plan) {
            self.plan = plan.clone();
        }
        let since = std::mem::replace(&mut self.version, users.changes().version());
        let empty = MemberSet::default();
        let sets = by_raft_group(ctx, plan, &empty);
        let is_member = |uid: &&Name| {
            sets.get(usize::from(ctx.raft_group_of(uid).0)).is_some_and(|set| set.contains(uid))
        };
        let member_count = Part::count(plan);
        let rebuild_cost = member_count.min(users.uids().len());
        let moved: Vec<Name>;
        if let Some(logged) = users.changes().since(since)
            && logged.len() + member_count.abs_diff(Part::count(&old)) < rebuild_cost
        {
            let pairs = by_raft_group(ctx, &old, &empty).into_iter().zip(&sets);
            let differences = pairs.map(|(old, new)| old.difference_to(new));
            moved = differences.flat_map(|it| [it.added, it.removed]).flatten().collect();
            let cost = plan.len() + logged.len() + moved.len();
            let changed: Set<&Name> = moved.iter().chain(logged.filter(is_member)).collect();
            if !changed.is_empty() {
                self.sessions.retain(|(_, uid)| !changed.contains(uid));
                self.add(users, changed.into_iter().filter(is_member));
            }
            return cost;
        }
        self.sessions.clear();
        if member_count == rebuild_cost {
            self.add(users, sets.iter().flat_map(|set| set.iter()));
        } else {
            self.add(users, users.uids().filter(is_member));
        }
        plan.len() + rebuild_cost
    }

    fn add<'a>(&mut self, users: &UserIndex, uids: impl Iterator<Item = &'a Name>) {
        for uid in uids {
            self.sessions.extend(users.sessions_of(uid).iter().map(|it| (*it, uid.clone())));
        }
        self.sessions.sort_by_key(|(session, _)| session.conn);
    }
}

fn is_same_version(old: &[Part], new: &[Part]) -> bool {
    let mut sets = old.iter().zip(new).map(|(old, new)| old.uids.as_set().zip(new.uids.as_set()));
    old.len() == new.len() && sets.all(|it| it.is_some_and(|(old, new)| old.is_same_version(new)))
}

fn by_raft_group<'a>(ctx: &Context, plan: &'a [Part], empty: &'a MemberSet) -> Vec<&'a MemberSet> {
    let mut sets = vec![empty; ctx.settings.raft_group_count.into()];
    for part in plan {
        if let Some(set) = sets.get_mut(usize::from(part.raft_group.0)) {
            *set = part.uids.as_set().unwrap_or(empty);
        }
    }
    sets
}
