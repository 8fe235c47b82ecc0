//! Changes sent to, and received from, other Raft groups (ARCHITECTURE.md#operations-across-raft-groups).
//! `replica/outbox.rs` transmits them.

use super::{conversation::apply_conversation, stream_cleanup, table::commands};
use crate::{
    entry::{ConversationChange, OutboxChange},
    model::{
        id::{RaftGroupId, SYSTEM_UID},
        row::Row,
        stream::StreamKey,
    },
    shard::{
        context::Context,
        replica::{ApplyContext, ApplyOutput, RowKey},
    },
};

commands! {
    FromOutbox { source, index, changes } => {
        size: 64 + changes.iter().map(OutboxChange::size).sum::<usize>(),
        users_changed: changes.len(),
        reads: |need| changes.iter().filter_map(row_of).for_each(need),
        apply: |state| apply_outbox_row(state, source, index, &changes),
    }
    OutboxDone { target, index } => {
        size: 96,
        reads: |_| (),
        apply: |state| clear_outbox(state, target, index),
    }
}

/// Applies a row from another Raft group's outbox, exactly once.
fn apply_outbox_row(
    state: &mut ApplyContext<'_>,
    source: u16,
    index: u64,
    changes: &[OutboxChange],
) {
    let ApplyContext { replica, output, .. } = state;
    let source = RaftGroupId(source);
    if replica.received.get(&source).is_some_and(|taken| *taken >= index) {
        return;
    }
    replica.received.insert(source, index);
    output.rows.push(Row::Received { source, index });
    for change in changes {
        apply_change(state, change);
    }
}

/// The row that must be loaded before a change is applied.
pub(super) fn row_of(change: &OutboxChange) -> Option<RowKey<'_>> {
    match change {
        OutboxChange::Conversation(change) => Some(RowKey::User(&change.uid)),
        OutboxChange::RevokePermit { .. } => None,
        OutboxChange::ReleaseClaim { stream, .. } => {
            Some(RowKey::Stream(StreamKey::claim(stream.client_msg_no.clone())))
        }
        OutboxChange::DeleteSenderless(stream) => Some(RowKey::Stream(stream.clone())),
    }
}

pub(super) fn apply_change(state: &mut ApplyContext<'_>, change: &OutboxChange) {
    match change {
        OutboxChange::Conversation(change) => apply_conversation(state, change),
        OutboxChange::RevokePermit { channel, .. } => {
            if let Some(channel) = state.cache.loaded_channel(channel) {
                channel.revoke_permits();
            }
        }
        OutboxChange::ReleaseClaim { stream, deleted_ms } => {
            let claim = StreamKey::claim(stream.client_msg_no.clone());
            stream_cleanup::delete_if(state, claim, |head| {
                head.owner == stream.channel && head.claimed_ms <= *deleted_ms
            });
        }
        OutboxChange::DeleteSenderless(stream) => {
            stream_cleanup::delete_if(state, stream.clone(), |head| {
                head.from.is_empty() && !head.is_removed()
            });
        }
    }
}

/// Deletes the rows that the target has confirmed, up to `index`.
fn clear_outbox(state: &mut ApplyContext<'_>, target: u16, index: u64) {
    let ApplyContext { replica, output, .. } = state;
    let target = RaftGroupId(target);
    let mut rest = replica.outbox.split_off(&(target, 0));
    let mut after = rest.split_off(&(target, index.saturating_add(1)));
    for (target, index) in rest.into_keys() {
        output.rows.push(Row::Outbox { target, index, changes: None });
    }
    replica.outbox.append(&mut after);
    replica.revocations.retain(|to, last| *to != target || *last > index);
}

pub(super) fn push_to_outbox(ctx: &Context, output: &mut ApplyOutput, change: ConversationChange) {
    if change.uid.is_empty() || &*change.uid == SYSTEM_UID {
        return;
    }
    output.changes.entry(ctx.raft_group_of(&change.uid)).or_default().push(change.into());
}
