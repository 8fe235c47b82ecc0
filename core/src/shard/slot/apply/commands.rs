//! Dispatches each command to its apply logic. Anything longer than a few lines is in the
//! resource's own module.

use super::{
    Gathered, Place,
    channels::{disband, set_info},
    import::apply_import,
    outbox::open_cursors,
    streams::apply_claim,
    users::{change_conversation, change_device},
};
use crate::{
    entry::{Command, ConversationAction},
    notice::Notice,
    shard::{
        context::Context,
        slot::{Outcome, Slots, Waiter},
        store::{Store, stream::Stream},
    },
};

impl Slots {
    pub(super) fn apply_command(
        &mut self,
        ctx: &mut Context,
        store: &mut Store,
        place: Place,
        (command, waiter): (Command, &Waiter),
        gathered: &mut Gathered,
    ) -> Outcome {
        let Place { slot, index, time_ms } = place;
        let rows = &mut gathered.rows;
        match command {
            Command::Message(new) => {
                return self.apply_message(ctx, store, place, (new, None, waiter), gathered);
            }
            Command::MessageTo { message, recipients } => {
                let new = (*message, Some(recipients), waiter);
                return self.apply_message(ctx, store, place, new, gathered);
            }
            Command::StreamEvent(event) => {
                let apply = |stream: &mut Stream| stream.apply(&event, time_ms);
                return self.apply_event(ctx, store, (slot, index), &event, apply, gathered);
            }
            Command::AppendEvent(append) => {
                let apply = |stream: &mut Stream| stream.append(&append, time_ms);
                return self.apply_event(ctx, store, (slot, index), &append.event, apply, gathered);
            }
            Command::ClaimStream(claim) => return apply_claim(store, &claim, time_ms, gathered),
            Command::Import(import) => {
                return apply_import(ctx, store, (*import, time_ms), gathered);
            }
            Command::SetInfo { channel, info } => {
                set_info(store, (channel, info), time_ms, gathered);
            }
            Command::SetFlag { channel, flag, value } => {
                let info =
                    store.loaded_channel(&channel).map(|channel| channel.info().with(flag, value));
                set_info(store, (channel, info), time_ms, gathered);
            }
            Command::Disband { channel } => disband(store, &channel, time_ms, rows),
            Command::ChangeList { channel, list, change, uids } => {
                let change = ((list, change), uids);
                self.change_list(ctx, store, (slot, time_ms), &channel, change, gathered);
            }
            Command::ReviseList { channel, list, change, uids } => {
                let change = ((list, change), &*uids);
                self.revise_list(ctx, store, (slot, time_ms), &channel, change, gathered);
            }
            Command::SetToken { uid, device_flag, device_level, token, only_existing } => {
                store.change_user(&uid, |user| {
                    if !only_existing || user.device(device_flag).is_some() {
                        user.set_device(device_flag, device_level, token, time_ms, rows);
                    }
                });
            }
            Command::Device(change) => change_device(store, &change, time_ms, gathered),
            Command::Conversation(change) => change_conversation(store, &change, time_ms, rows),
            Command::MarkFetched { uid, positions } => {
                store.change_user(&uid, |user| user.mark_fetched(&positions, rows));
            }
            Command::AckFetched { uid } => {
                store.change_user(&uid, |user| user.ack_fetched(rows));
            }
            Command::OpenCommands { base, uids } => {
                let action = ConversationAction::OpenIfAbsent { read_to: 0 };
                open_cursors(ctx, (&base, uids), action, gathered);
            }
            Command::OpenCommandsAfter { base, mut uids, read_to } => {
                let channel = store.loaded_channel(&base);
                uids.retain(|uid| channel.as_ref().is_some_and(|c| c.has_recipient(uid)));
                open_cursors(ctx, (&base, uids), ConversationAction::Begin { read_to }, gathered);
            }
            Command::FromOutbox { source, index, changes } => {
                self.take_from_outbox(store, place, (source, index), &changes, rows);
            }
            Command::OutboxDone { target, index } => self.clear_outbox(slot, (target, index), rows),
            Command::SetClusterKey { key, value } => {
                if !self.has_cluster_key(slot, &key) {
                    self.write_cluster_key(ctx, slot, (key, value.into()), rows);
                }
            }
            Command::WriteClusterKey { key, value } => {
                self.write_cluster_key(ctx, slot, (key, value.into()), rows);
            }
            Command::SwapClusterKeys { request, swap } => {
                return self.swap_cluster_keys(
                    ctx,
                    slot,
                    (u128::from_le_bytes(request), *swap),
                    rows,
                );
            }
            Command::AppendClusterKey { list, value, count_max } => {
                self.append_cluster_key(ctx, slot, (&list, &value, count_max), rows);
            }
            Command::ChangeSystems { add, uids } => {
                self.change_systems(ctx, slot, (add, uids), gathered);
            }
            Command::TellStatus { item } => gathered.notices.push((Notice::Status { item }, None)),
            Command::TellPresence { item, uid, device_flag, conn } => {
                if !item.is_empty() {
                    gathered.notices.push((Notice::Status { item }, None));
                }
                if let Some(state) = self.by_id.get_mut(&slot) {
                    gathered.rows.extend(state.remember_online(device_flag, &uid, conn));
                }
            }
            Command::Once { key, count } => {
                self.apply_once(slot, (u128::from_le_bytes(key), count), gathered);
            }
            Command::Changed { original } => {
                gathered.original = Some(u128::from_le_bytes(original));
            }
            Command::Delivered { index } => {
                if let Some(state) = self.by_id.get_mut(&slot) {
                    state.recent.delivered(index);
                }
            }
            Command::NoticesDone { up_to, total } => {
                if let Some(state) = self.by_id.get_mut(&slot) {
                    state.notices.remove(up_to, total, rows);
                }
            }
        }
        Outcome::Done
    }
}
