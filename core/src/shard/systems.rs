//! System accounts: uids that pass the sender checks and that everybody may write to
//! (docs/messages.md#system-accounts). Group 0 keeps them; every shard of every node has a copy,
//! because any of them may have to judge a send.
//!
//! Each node's replica of group 0 tells the shards of its node when it applies a change; its leader
//! tells those of all nodes, and a change is answered when they know (G7: the next send goes by the
//! new list). Which list is newer is told by the index of the entry in group 0.

use super::{
    CLUSTER_SLOT,
    context::Context,
    delivery::Delivery,
    routing::{Caller, shards_of},
    slot::{SYSTEM_UID_PREFIX, Slots},
    task::Completion,
};
use crate::{
    effect::Effect,
    entry::Command,
    envelope::Content,
    id::{Name, NodeId, SYSTEM_UID, ShardAddr},
    map::{Map, Set},
    request::{Failure, Reply},
};

/// System accounts that a cluster may have: every shard keeps all of them in memory.
const COUNT_MAX: usize = 10_000;
/// A send waits so long for the datasource.
const SOURCE_MS: u64 = 500;
/// A datasource that has not answered is asked again after so long.
const SOURCE_AGAIN_MS: u64 = 15_000;

/// The list as this shard knows it.
#[derive(Debug, Default)]
pub(crate) struct Systems {
    /// The entry of group 0 whose list this is; `None`: nobody has told.
    version: Option<u64>,
    uids: Set<Name>,
    /// What a back end told this node alone, whatever the list says: whether a uid is one. Until the
    /// list changes about it, or the node ends.
    cached: Map<Name, bool>,
    /// What this node's datasource says.
    sourced: Sourced,
}

/// System accounts of the datasource. Only a send that would be refused has to know them: it waits a
/// little for the answer.
#[derive(Debug, Default)]
struct Sourced {
    /// `None`: it has not answered yet.
    uids: Option<Set<Name>>,
    /// It is being asked for this shard; sends wait until then.
    asking: Option<u64>,
    /// It isn't asked again before.
    next_ms: u64,
    /// It took too long last time: nothing waits for it any more.
    is_slow: bool,
}

/// The list as group 0 has it here, sorted.
fn kept(slots: &Slots) -> Vec<Name> {
    let Some(state) = slots.get(CLUSTER_SLOT) else {
        return Vec::new();
    };
    let keys = state.cluster_keys(SYSTEM_UID_PREFIX);
    keys.filter_map(|(key, _)| key.strip_prefix(SYSTEM_UID_PREFIX).map(Name::from)).collect()
}

/// Adds or removes system accounts, if this shard leads group 0.
pub(crate) fn change(
    ctx: &mut Context,
    slots: &mut Slots,
    caller: Caller,
    (add, uids): (bool, Vec<Name>),
) {
    if !ctx.leads(CLUSTER_SLOT) {
        return ctx.refuse_as_follower(caller, CLUSTER_SLOT);
    }
    if uids.is_empty() {
        return ctx.reply(caller, Reply::Done);
    }
    if add && kept(slots).len() + uids.len() > COUNT_MAX {
        return ctx.reply(caller, Reply::Failed(Failure::TooLarge));
    }
    slots.propose_for(ctx, caller, CLUSTER_SLOT, vec![Command::ChangeSystems { add, uids }]);
}

/// The list has changed, or this replica has just come to know it: all shards of this node are
/// told, and by the leader those of all others.
pub(crate) fn tell(
    ctx: &mut Context,
    (slots, delivery): (&Slots, &mut Delivery),
    completion: Completion,
) {
    let targets = if ctx.leads(CLUSTER_SLOT) {
        ctx.routing.shards_alive()
    } else {
        shards_of(ctx.settings.node, ctx.settings.shard_count).collect()
    };
    tell_to(ctx, (slots, delivery), targets, completion);
}

/// A node has come up; what it was told meanwhile may be lost.
pub(crate) fn tell_node(
    ctx: &mut Context,
    (slots, delivery): (&Slots, &mut Delivery),
    (node, shard_count): (NodeId, u16),
) {
    if ctx.leads(CLUSTER_SLOT) {
        let targets = shards_of(node, shard_count).collect();
        tell_to(ctx, (slots, delivery), targets, Completion::None);
    }
}

fn tell_to(
    ctx: &mut Context,
    (slots, delivery): (&Slots, &mut Delivery),
    targets: Vec<ShardAddr>,
    completion: Completion,
) {
    let Some(version) = slots.get(CLUSTER_SLOT).map(|state| match completion {
        Completion::Callers(_, index) => index,
        Completion::None
        | Completion::Entry(..)
        | Completion::Message(_)
        | Completion::Parcel(_)
        | Completion::Ended(_) => state.applied(),
    }) else {
        return;
    };
    let uids = kept(slots);
    for to in targets {
        let content = Content::Systems { version, uids: uids.clone() };
        delivery.send_parcel(ctx, to, content, completion);
    }
}

impl Systems {
    /// Whether a uid is `____system` or was made a system account.
    pub(crate) fn is_system(&self, uid: &str) -> bool {
        let listed = || {
            self.uids.contains(uid)
                || self.sourced.uids.as_ref().is_some_and(|uids| uids.contains(uid))
        };
        uid == SYSTEM_UID || self.cached.get(uid).copied().unwrap_or_else(listed)
    }

    /// System accounts may send as much as they like. Tells those who count, if anybody does.
    pub(crate) fn exempt(&self, ctx: &mut Context) {
        if ctx.limits.are_on() {
            let sourced = self.sourced.uids.iter().flatten();
            let cached = self.cached.keys();
            let all = self.uids.iter().chain(sourced).chain(cached);
            ctx.limits.set_exempt(all.filter(|uid| self.is_system(uid)).cloned());
        }
    }

    /// A back end says who is a system account for this shard, without a change of the list.
    pub(crate) fn cache(&mut self, add: bool, uids: Vec<Name>) -> Reply {
        if self.cached.len() + uids.len() > COUNT_MAX {
            return Reply::Failed(Failure::TooLarge);
        }
        self.cached.extend(uids.into_iter().map(|uid| (uid, add)));
        Reply::Done
    }

    /// Somebody tells the list. The newest one stands.
    pub(crate) fn on_list(&mut self, version: u64, uids: Vec<Name>) {
        if self.version.is_none_or(|known| known <= version) {
            self.version = Some(version);
            let uids: Set<Name> = uids.into_iter().collect();
            let before = std::mem::replace(&mut self.uids, uids);
            let uids = &self.uids;
            self.cached.retain(|uid, _| before.contains(uid) == uids.contains(uid));
        }
    }

    /// Whether what is to be refused waits for the datasource, which is asked if need be
    /// (docs/http-api.md#datasource).
    pub(crate) fn waits_for_source(&mut self, ctx: &mut Context, sender: &str) -> bool {
        let now = ctx.now.mono_ms;
        if !ctx.settings.has_datasource || self.is_system(sender) {
            return false;
        }
        let sourced = &mut self.sourced;
        match sourced.asking {
            _ if sourced.uids.is_some() => false,
            Some(until_ms) => now < until_ms,
            None if now < sourced.next_ms => false,
            None => {
                let is_slow = sourced.is_slow;
                sourced.asking = Some(if is_slow { now } else { now + SOURCE_MS });
                ctx.out.effects.push(Effect::FetchSystems);
                !is_slow
            }
        }
    }

    /// The datasource has answered, or not.
    pub(crate) fn on_sourced(&mut self, now_ms: u64, uids: Option<&[Name]>) {
        let sourced = &mut self.sourced;
        let asking = sourced.asking.take();
        if let Some(uids) = uids {
            sourced.uids = Some(uids.iter().cloned().collect());
        } else if let Some(until_ms) = asking {
            sourced.is_slow |= now_ms >= until_ms;
            sourced.next_ms = now_ms + SOURCE_AGAIN_MS;
        }
    }
}
