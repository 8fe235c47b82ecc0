//! Applies outbox commands: changes sent to, and received from, other Raft groups
//! (ARCHITECTURE.md#across-slots).

use super::{ApplyOutput, EntryPosition, users::change_conversation};
use crate::{
    entry::{ConversationAction, ConversationChange},
    model::{
        id::{ChannelId, Name, RaftGroupId, SYSTEM_UID, command_channel},
        row::Row,
    },
    shard::{cache::StateCache, context::Context, replica::Replicas},
};

impl Replicas {
    /// Applies a row from another Raft group's outbox, exactly once.
    pub(super) fn apply_outbox_row(
        &mut self,
        cache: &mut StateCache,
        EntryPosition { raft_group, time_ms, .. }: EntryPosition,
        (source, index): (u16, u64),
        changes: &[ConversationChange],
        rows: &mut Vec<Row>,
    ) {
        let source = RaftGroupId(source);
        let Some(state) = self.by_id.get_mut(&raft_group) else {
            return;
        };
        if state.received.get(&source).is_some_and(|taken| *taken >= index) {
            return;
        }
        state.received.insert(source, index);
        rows.push(Row::Received { source, index });
        for change in changes {
            change_conversation(cache, change, time_ms, rows);
        }
    }

    /// Deletes the rows that the target has confirmed, up to `index`.
    pub(super) fn clear_outbox(
        &mut self,
        raft_group: RaftGroupId,
        (target, index): (u16, u64),
        rows: &mut Vec<Row>,
    ) {
        let target = RaftGroupId(target);
        let Some(state) = self.by_id.get_mut(&raft_group) else {
            return;
        };
        let mut rest = state.outbox.split_off(&(target, 0));
        let mut after = rest.split_off(&(target, index.saturating_add(1)));
        for (target, index) in rest.into_keys() {
            rows.push(Row::Outbox { target, index, changes: None });
        }
        state.outbox.append(&mut after);
    }

    /// Makes a duplicate request wait for unconfirmed outbox rows, as the original did.
    pub(super) fn await_outbox(&self, raft_group: RaftGroupId, output: &mut ApplyOutput) {
        if let Some(state) = self.by_id.get(&raft_group) {
            let targets = state.outbox_targets().into_iter();
            let unconfirmed = targets.filter(|target| state.next_unconfirmed(*target).is_some());
            output.unconfirmed.extend(unconfirmed);
        }
    }
}

pub(super) fn push_to_outbox(ctx: &Context, output: &mut ApplyOutput, change: ConversationChange) {
    if change.uid.is_empty() || &*change.uid == SYSTEM_UID {
        return;
    }
    output.changes.entry(ctx.raft_group_of(&change.uid)).or_default().push(change);
}

/// Creates command cursors for users of a base channel.
pub(super) fn open_cursors(
    ctx: &Context,
    (base, uids): (&ChannelId, Vec<Name>),
    action: ConversationAction,
    output: &mut ApplyOutput,
) {
    let channel = command_channel(base);
    for uid in uids {
        let channel = channel.clone();
        push_to_outbox(ctx, output, ConversationChange { uid, channel, action });
    }
}
