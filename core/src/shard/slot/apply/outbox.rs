//! Applies outbox commands: changes sent to, and received from, other Raft groups
//! (ARCHITECTURE.md#across-slots).

use super::{Gathered, Place, users::change_conversation};
use crate::{
    entry::{ConversationAction, ConversationChange},
    id::{ChannelId, Name, SYSTEM_UID, SlotId, command_channel},
    row::Row,
    shard::{context::Context, slot::Slots, store::Store},
};

impl Slots {
    /// Applies a row from another Raft group's outbox, exactly once.
    pub(super) fn take_from_outbox(
        &mut self,
        store: &mut Store,
        Place { slot, time_ms, .. }: Place,
        (source, index): (u16, u64),
        changes: &[ConversationChange],
        rows: &mut Vec<Row>,
    ) {
        let source = SlotId(source);
        let Some(state) = self.by_id.get_mut(&slot) else {
            return;
        };
        if state.received.get(&source).is_some_and(|taken| *taken >= index) {
            return;
        }
        state.received.insert(source, index);
        rows.push(Row::Received { source, index });
        for change in changes {
            change_conversation(store, change, time_ms, rows);
        }
    }

    /// Deletes the rows that the target has confirmed, up to `index`.
    pub(super) fn clear_outbox(
        &mut self,
        slot: SlotId,
        (target, index): (u16, u64),
        rows: &mut Vec<Row>,
    ) {
        let target = SlotId(target);
        let Some(state) = self.by_id.get_mut(&slot) else {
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
    pub(super) fn await_outbox(&self, slot: SlotId, gathered: &mut Gathered) {
        if let Some(state) = self.by_id.get(&slot) {
            let targets = state.outbox_targets().into_iter();
            let untaken = targets.filter(|target| state.next_untaken(*target).is_some());
            gathered.unsettled.extend(untaken);
        }
    }
}

pub(super) fn change_elsewhere(ctx: &Context, gathered: &mut Gathered, change: ConversationChange) {
    if change.uid.is_empty() || &*change.uid == SYSTEM_UID {
        return;
    }
    gathered.changes.entry(ctx.slot_of(&change.uid)).or_default().push(change);
}

/// Creates command cursors for users of a base channel.
pub(super) fn open_cursors(
    ctx: &Context,
    (base, uids): (&ChannelId, Vec<Name>),
    action: ConversationAction,
    gathered: &mut Gathered,
) {
    let channel = command_channel(base);
    for uid in uids {
        let channel = channel.clone();
        change_elsewhere(ctx, gathered, ConversationChange { uid, channel, action });
    }
}
