//! System accounts: uids that bypass sender checks and accept messages from any user
//! (docs/messages.md#system-accounts). The metadata group stores the list. Every shard has a copy,
//! because any of them may authorize a send.
//!
//! On a change, each replica of the metadata group notifies the shards of its own node, and the
//! leader notifies those of all nodes. The request completes once they have the new list, so that
//! the next send uses it (G7). Lists are versioned by their log index in the metadata group.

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

/// The maximum number of system accounts. Every shard holds all of them in memory.
const COUNT_MAX: usize = 10_000;
/// How long a send waits for the datasource.
const SOURCE_MS: u64 = 500;
/// The delay before a failed datasource request is retried.
const SOURCE_AGAIN_MS: u64 = 15_000;

/// This shard's copy of the system accounts.
#[derive(Debug, Default)]
pub(crate) struct Systems {
    /// The list's log index in the metadata group; `None` until a list is received.
    version: Option<u64>,
    uids: Set<Name>,
    /// Node-local overrides set by a backend. Each lasts until the list changes for that uid or the
    /// node exits.
    cached: Map<Name, bool>,
    /// The accounts from this node's datasource.
    sourced: Sourced,
}

/// System accounts from the datasource. Only a send that would otherwise be rejected needs them,
/// and it waits briefly for the response.
#[derive(Debug, Default)]
struct Sourced {
    /// `None` until the datasource has responded.
    uids: Option<Set<Name>>,
    /// While a request is in flight: the time until which sends wait for it.
    asking: Option<u64>,
    /// The earliest time of the next request.
    next_ms: u64,
    /// Set once a request has timed out. Sends then no longer wait.
    is_slow: bool,
}

/// The sorted list in the local replica of the metadata group.
fn kept(slots: &Slots) -> Vec<Name> {
    let Some(state) = slots.get(CLUSTER_SLOT) else {
        return Vec::new();
    };
    let keys = state.cluster_keys(SYSTEM_UID_PREFIX);
    keys.filter_map(|(key, _)| key.strip_prefix(SYSTEM_UID_PREFIX).map(Name::from)).collect()
}

/// Adds or removes system accounts, if this shard leads the metadata group.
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

/// Sends a changed or newly loaded list to this node's shards or, on the leader, to the shards of
/// all nodes.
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

/// Sends the list to a node that has reconnected and may have missed updates.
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

    /// Exempts system accounts from rate limits, if any are enabled.
    pub(crate) fn exempt(&self, ctx: &mut Context) {
        if ctx.limits.are_on() {
            let sourced = self.sourced.uids.iter().flatten();
            let cached = self.cached.keys();
            let all = self.uids.iter().chain(sourced).chain(cached);
            ctx.limits.set_exempt(all.filter(|uid| self.is_system(uid)).cloned());
        }
    }

    /// Sets local overrides for a backend, without changing the replicated list.
    pub(crate) fn cache(&mut self, add: bool, uids: Vec<Name>) -> Reply {
        if self.cached.len() + uids.len() > COUNT_MAX {
            return Reply::Failed(Failure::TooLarge);
        }
        self.cached.extend(uids.into_iter().map(|uid| (uid, add)));
        Reply::Done
    }

    /// Installs a received list, unless it is older than the current one.
    pub(crate) fn on_list(&mut self, version: u64, uids: Vec<Name>) {
        if self.version.is_none_or(|known| known <= version) {
            self.version = Some(version);
            let uids: Set<Name> = uids.into_iter().collect();
            let before = std::mem::replace(&mut self.uids, uids);
            let uids = &self.uids;
            self.cached.retain(|uid, _| before.contains(uid) == uids.contains(uid));
        }
    }

    /// Whether a send that would be rejected must wait for the datasource. Starts a request if
    /// needed (docs/http-api.md#datasource).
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

    /// Handles the datasource's response; `None` if the request failed.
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
