//! Revokes send permits, which let a person channel's leader skip the lookup of the
//! recipient's lists (decision 0023).

use crate::{
    entry::OutboxChange,
    model::{
        channel_info::{List, ListChange, kind},
        id::{ChannelId, Name, person_channel},
    },
    shard::replica::ApplyContext,
};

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
    if personal.kind != kind::PERSON || !replica.has_permits_enabled() {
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
        row.push(OutboxChange::RevokePermit { sender: uid, channel });
    }
}
