//! Issues and revokes send permits, which let a person channel's leader skip the lookup of the
//! recipient's lists (decision 0023).

use crate::{
    entry::{Command, ConversationAction, ConversationChange},
    model::{
        channel_info::{List, ListChange, kind},
        id::{ChannelId, Name, RaftGroupId, person_channel},
    },
    shard::{
        context::Context,
        replica::{ApplyContext, Replicas, Waiter},
    },
};

/// Exists in a Raft group whose list changes revoke permits. It is replicated because nodes learn
/// the entry format at different times.
const ENABLED_KEY: &str = "permits";

/// Whether a Raft group may issue permits. If not, proposes to enable them.
pub(crate) fn ensure_permits_enabled(
    ctx: &mut Context,
    replicas: &mut Replicas,
    raft_group: RaftGroupId,
) -> bool {
    if ctx.format < ConversationAction::RevokePermit.format() {
        return false;
    }
    let is_enabled =
        replicas.get(raft_group).is_some_and(|replica| replica.cluster.contains_key(ENABLED_KEY));
    if !is_enabled {
        let enable = Command::SetClusterKey { key: ENABLED_KEY.into(), value: vec![1] };
        replicas.offer(ctx, raft_group, [(enable, Waiter::Detached)]);
    }
    is_enabled
}

/// Revokes the permits of the senders that a list change may exclude. Must precede the change.
///
/// A repeated request changes nothing, but must not return while the first one's revocations are
/// pending. Named uids are therefore revoked again, and other changes wait for all pending ones.
pub(super) fn revoke_permits(
    state: &mut ApplyContext<'_>,
    personal: &ChannelId,
    list: List,
    change: ListChange,
    uids: &[Name],
) {
    let ApplyContext { ctx, cache, replica, output, position, .. } = state;
    if personal.kind != kind::PERSON || !replica.cluster.contains_key(ENABLED_KEY) {
        return;
    }
    let Some(loaded) = cache.loaded_channel(personal) else { return };
    let (removed, added) = loaded.list_diff(list, change, uids);
    let senders = match list {
        List::Deny => added,
        List::Allow => removed,
        List::Members | List::Recipients => return,
    };
    if list == List::Allow && matches!(change, ListChange::Set | ListChange::Clear) {
        output.await_revocations(replica);
    }
    for uid in senders {
        let channel = ChannelId::new(person_channel(&uid, &personal.id), kind::PERSON);
        let target = ctx.raft_group_of(&channel.id);
        replica.revocations.insert(target, position.index);
        let row = output.changes.entry(target).or_default();
        row.push(ConversationChange { uid, channel, action: ConversationAction::RevokePermit });
    }
}
