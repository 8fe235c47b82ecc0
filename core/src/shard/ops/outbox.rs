//! Changes sent to, and received from, other Raft groups (ARCHITECTURE.md#operations-across-raft-groups).
//! `replica/outbox.rs` transmits them.

use super::{
    conversation::{apply_conversation, change_size},
    table::commands,
};
use crate::{
    entry::{ConversationAction, ConversationChange},
    model::{
        id::{RaftGroupId, SYSTEM_UID},
        row::Row,
    },
    release::format,
    shard::{
        context::Context,
        replica::{ApplyContext, ApplyOutput, RowKey},
    },
};

commands! {
    FromOutbox { source, index, changes } => {
        format: changes.iter().map(|change| change.action.format()).max().unwrap_or(format::INITIAL),
        size: 64 + changes.iter().map(change_size).sum::<usize>(),
        users_changed: changes.len(),
        reads: |need| {
            let users = changes.iter().filter_map(ConversationChange::user);
            users.for_each(|uid| need(RowKey::User(uid)));
            let streams = changes.iter().filter_map(ConversationChange::stream);
            streams.for_each(|key| need(RowKey::Stream(key)));
        },
        apply: |state| apply_outbox_row(state, source, index, &changes),
    }
    OutboxDone { target, index } => {
        format: format::INITIAL,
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
    changes: &[ConversationChange],
) {
    let ApplyContext { replica, output, .. } = state;
    let source = RaftGroupId(source);
    if replica.received.get(&source).is_some_and(|taken| *taken >= index) {
        return;
    }
    replica.received.insert(source, index);
    output.rows.push(Row::Received { source, index });
    for change in changes {
        if change.action != ConversationAction::RevokePermit {
            apply_conversation(state, change);
        } else if let Some(channel) = state.cache.loaded_channel(&change.channel) {
            channel.revoke_permits();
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
    output.changes.entry(ctx.raft_group_of(&change.uid)).or_default().push(change);
}
