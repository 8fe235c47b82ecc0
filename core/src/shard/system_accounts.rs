//! System accounts: uids that bypass sender checks and accept messages from any user
//! (docs/concepts/messages.md#system-accounts). The metadata group stores the list. Every shard has a copy,
//! because any of them may authorize a send.
//!
//! On a change, each replica of the metadata group notifies the shards of its own node, and the
//! leader notifies those of all nodes. The request completes once they have the new list, so that
//! the next send uses it (G7). Lists are versioned by their log index in the metadata group.

use super::{
    METADATA_GROUP,
    context::Context,
    delivery::Delivery,
    replica::{Replicas, SYSTEM_UID_PREFIX},
    routing::shards_of,
    task::Completion,
};
use crate::{
    effect::Effect,
    model::{
        demo,
        id::{Name, NodeId, SYSTEM_UID, ShardAddr},
    },
    peer::envelope::BatchContent,
    request::{Denial, Failure, Reply},
    util::map::{Map, Set},
};

/// The maximum number of system accounts. Every shard holds all of them in memory.
pub(super) const COUNT_MAX: usize = 10_000;
/// How long a send waits for the datasource.
const DATASOURCE_WAIT_MS: u64 = 500;
/// The delay before a failed datasource request is retried.
const DATASOURCE_RETRY_MS: u64 = 15_000;

/// This shard's copy of the system accounts.
#[derive(Debug, Default)]
pub(crate) struct SystemAccounts {
    /// The list's log index in the metadata group; `None` until a list is received.
    version: Option<u64>,
    uids: Set<Name>,
    /// Node-local overrides set by a backend. Each lasts until the list changes for that uid or the
    /// node exits.
    overrides: Map<Name, bool>,
    /// The accounts from this node's datasource.
    datasource: DatasourceAccounts,
}

/// System accounts from the datasource. Only a send that would otherwise be rejected needs them,
/// and it waits briefly for the response.
#[derive(Debug, Default)]
struct DatasourceAccounts {
    /// `None` until the datasource has responded.
    uids: Option<Set<Name>>,
    /// While a request is in flight: the time until which sends wait for it.
    wait_until_ms: Option<u64>,
    /// The earliest time of the next request.
    next_ms: u64,
    /// Set once a request has timed out. Sends then no longer wait.
    is_slow: bool,
}

/// The sorted list in the local replica of the metadata group.
pub(super) fn stored_list(replicas: &Replicas) -> Vec<Name> {
    let Some(state) = replicas.get(METADATA_GROUP) else {
        return Vec::new();
    };
    let keys = state.cluster_keys(SYSTEM_UID_PREFIX);
    keys.filter_map(|(key, _)| key.strip_prefix(SYSTEM_UID_PREFIX).map(Name::from)).collect()
}

/// Sends a changed or newly loaded list to this node's shards or, on the leader, to the shards of
/// all nodes.
pub(crate) fn broadcast(
    ctx: &mut Context,
    replicas: &Replicas,
    delivery: &mut Delivery,
    completion: Completion,
) {
    let targets = if ctx.leads(METADATA_GROUP) {
        ctx.routing.shards_alive()
    } else {
        shards_of(ctx.settings.node, ctx.settings.shard_count).collect()
    };
    send_to_shards(ctx, (replicas, delivery), targets, completion);
}

/// Sends the list to a node that has reconnected and may have missed updates.
pub(crate) fn send_to_node(
    ctx: &mut Context,
    replicas: &Replicas,
    delivery: &mut Delivery,
    node: NodeId,
    shard_count: u16,
) {
    if ctx.leads(METADATA_GROUP) {
        let targets = shards_of(node, shard_count).collect();
        send_to_shards(ctx, (replicas, delivery), targets, Completion::None);
    }
}

fn send_to_shards(
    ctx: &mut Context,
    (replicas, delivery): (&Replicas, &mut Delivery),
    targets: Vec<ShardAddr>,
    completion: Completion,
) {
    let Some(version) = replicas.get(METADATA_GROUP).map(|state| match completion {
        Completion::Callers(_, index) => index,
        Completion::None
        | Completion::Entry(..)
        | Completion::Message(_)
        | Completion::Routed { .. }
        | Completion::Batch(_)
        | Completion::SessionsClosed(_) => state.applied(),
    }) else {
        return;
    };
    let uids = stored_list(replicas);
    for to in targets {
        let content = BatchContent::SystemAccounts { version, uids: uids.clone() };
        delivery.send_batch(ctx, to, content, completion);
    }
}

impl SystemAccounts {
    /// Whether a uid is `____system` or was made a system account.
    pub(crate) fn is_system(&self, uid: &str) -> bool {
        let listed = || {
            self.uids.contains(uid)
                || self.datasource.uids.as_ref().is_some_and(|uids| uids.contains(uid))
        };
        uid == SYSTEM_UID || self.overrides.get(uid).copied().unwrap_or_else(listed)
    }

    /// Serves [`crate::request::Request::CheckSystemAccount`].
    pub(crate) fn check(&mut self, ctx: &mut Context, uid: &str) -> Reply {
        if self.is_system(uid) {
            Reply::Done
        } else if self.waits_for_datasource(ctx, uid) {
            Reply::Failed(Failure::Busy)
        } else {
            Reply::Denied(Denial::Forbidden)
        }
    }

    /// Exempts system accounts from rate limits, if any are enabled.
    pub(crate) fn update_exemptions(&self, ctx: &mut Context) {
        if ctx.limits.is_enabled() {
            let datasource = self.datasource.uids.iter().flatten();
            let cached = self.overrides.keys();
            let all = self.uids.iter().chain(datasource).chain(cached);
            ctx.limits.set_exempt(all.filter(|uid| self.is_system(uid)).cloned());
        }
    }

    /// Sets local overrides for a backend, without changing the replicated list.
    pub(crate) fn set_overrides(&mut self, add: bool, uids: Vec<Name>) -> Reply {
        if self.overrides.len() + uids.len() > COUNT_MAX {
            return Reply::Failed(Failure::TooLarge);
        }
        self.overrides.extend(uids.into_iter().map(|uid| (uid, add)));
        Reply::Done
    }

    /// Installs a received list, unless it is older than the current one.
    pub(crate) fn on_list(&mut self, version: u64, uids: Vec<Name>) {
        if self.version.is_none_or(|known| known <= version) {
            self.version = Some(version);
            let uids: Set<Name> = uids.into_iter().collect();
            let before = std::mem::replace(&mut self.uids, uids);
            let uids = &self.uids;
            self.overrides.retain(|uid, _| before.contains(uid) == uids.contains(uid));
        }
    }

    /// Whether a send that would be rejected must wait for the datasource. Starts a request if
    /// needed (docs/reference/http-api.md#datasource).
    pub(crate) fn waits_for_datasource(&mut self, ctx: &mut Context, sender: &str) -> bool {
        let now = ctx.now.mono_ms;
        if !ctx.settings.has_datasource || self.is_system(sender) || demo::is_name(sender) {
            return false;
        }
        let datasource = &mut self.datasource;
        match datasource.wait_until_ms {
            _ if datasource.uids.is_some() => false,
            Some(until_ms) => now < until_ms,
            None if now < datasource.next_ms => false,
            None => {
                let is_slow = datasource.is_slow;
                datasource.wait_until_ms =
                    Some(if is_slow { now } else { now + DATASOURCE_WAIT_MS });
                ctx.out.effects.push(Effect::FetchSystemAccounts);
                !is_slow
            }
        }
    }

    /// Handles the datasource's response; `None` if the request failed.
    pub(crate) fn on_datasource_response(&mut self, now_ms: u64, uids: Option<&[Name]>) {
        let datasource = &mut self.datasource;
        let deadline_ms = datasource.wait_until_ms.take();
        if let Some(uids) = uids {
            datasource.uids = Some(uids.iter().cloned().collect());
        } else if let Some(until_ms) = deadline_ms {
            datasource.is_slow |= now_ms >= until_ms;
            datasource.next_ms = now_ms + DATASOURCE_RETRY_MS;
        }
    }
}
