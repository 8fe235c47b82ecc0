//! Dispatches each command to its apply logic. Anything longer than a few lines is in the
//! resource's own module.

use super::{
    ApplyOutput, EntryPosition,
    channels::{disband, set_info},
    import::apply_import,
    outbox::open_cursors,
    streams::apply_claim,
    users::{change_conversation, change_device},
};
use crate::{
    entry::{Command, ConversationAction},
    model::webhook_event::WebhookRecord,
    shard::{
        cache::{StateCache, stream::Stream},
        context::Context,
        replica::{Outcome, Replicas, Waiter},
    },
};

impl Replicas {
    pub(super) fn apply_command(
        &mut self,
        ctx: &mut Context,
        cache: &mut StateCache,
        position: EntryPosition,
        (command, waiter): (Command, &Waiter),
        output: &mut ApplyOutput,
    ) -> Outcome {
        let EntryPosition { raft_group, index, time_ms } = position;
        let rows = &mut output.rows;
        match command {
            Command::Message(new) => {
                return self.apply_message(ctx, cache, position, (new, None, waiter), output);
            }
            Command::MessageTo { message, recipients } => {
                let new = (*message, Some(recipients), waiter);
                return self.apply_message(ctx, cache, position, new, output);
            }
            Command::StreamEvent(event) => {
                let apply = |stream: &mut Stream| stream.apply(&event, time_ms);
                return self.apply_event(ctx, cache, (raft_group, index), &event, apply, output);
            }
            Command::AppendEvent(append) => {
                let apply = |stream: &mut Stream| stream.append(&append, time_ms);
                return self.apply_event(
                    ctx,
                    cache,
                    (raft_group, index),
                    &append.event,
                    apply,
                    output,
                );
            }
            Command::ClaimStream(claim) => return apply_claim(cache, &claim, time_ms, output),
            Command::Import(import) => {
                return apply_import(ctx, cache, (*import, time_ms), output);
            }
            Command::SetInfo { channel, info } => {
                set_info(cache, (channel, info), time_ms, output);
            }
            Command::SetFlag { channel, flag, value } => {
                let info =
                    cache.loaded_channel(&channel).map(|channel| channel.info().with(flag, value));
                set_info(cache, (channel, info), time_ms, output);
            }
            Command::Disband { channel } => disband(cache, &channel, time_ms, rows),
            Command::ChangeList { channel, list, change, uids } => {
                let change = ((list, change), uids);
                self.change_list(ctx, cache, (raft_group, time_ms), &channel, change, output);
            }
            Command::ChangeListV3 { channel, list, change, uids } => {
                let change = ((list, change), &*uids);
                self.revise_list(ctx, cache, (raft_group, time_ms), &channel, change, output);
            }
            Command::SetToken { uid, device_flag, device_level, token, only_existing } => {
                cache.change_user(&uid, |user| {
                    if !only_existing || user.device(device_flag).is_some() {
                        user.set_device(device_flag, device_level, token, time_ms, rows);
                    }
                });
            }
            Command::Device(change) => change_device(cache, &change, time_ms, output),
            Command::Conversation(change) => change_conversation(cache, &change, time_ms, rows),
            Command::MarkFetched { uid, positions } => {
                cache.change_user(&uid, |user| user.mark_fetched(&positions, rows));
            }
            Command::AckFetched { uid } => {
                cache.change_user(&uid, |user| user.ack_fetched(rows));
            }
            Command::CreateCursors { base, uids } => {
                let action = ConversationAction::OpenIfAbsent { read_to: 0 };
                open_cursors(ctx, (&base, uids), action, output);
            }
            Command::CreateCursorsAfter { base, mut uids, read_to } => {
                let channel = cache.loaded_channel(&base);
                uids.retain(|uid| channel.as_ref().is_some_and(|c| c.has_recipient(uid)));
                open_cursors(
                    ctx,
                    (&base, uids),
                    ConversationAction::CreateCursor { read_to },
                    output,
                );
            }
            Command::FromOutbox { source, index, changes } => {
                self.apply_outbox_row(cache, position, (source, index), &changes, rows);
            }
            Command::OutboxDone { target, index } => {
                self.clear_outbox(raft_group, (target, index), rows)
            }
            Command::SetClusterKey { key, value } => {
                if !self.has_cluster_key(raft_group, &key) {
                    self.write_cluster_key(ctx, raft_group, (key, value.into()), rows);
                }
            }
            Command::WriteClusterKey { key, value } => {
                self.write_cluster_key(ctx, raft_group, (key, value.into()), rows);
            }
            Command::SwapClusterKeys { request, swap } => {
                return self.swap_cluster_keys(
                    ctx,
                    raft_group,
                    (u128::from_le_bytes(request), *swap),
                    rows,
                );
            }
            Command::AppendClusterKey { list, value, count_max } => {
                self.append_cluster_key(ctx, raft_group, (&list, &value, count_max), rows);
            }
            Command::ChangeSystemAccounts { add, uids } => {
                self.change_system_accounts(ctx, raft_group, (add, uids), output);
            }
            Command::NotifyStatus { item } => {
                output.webhook_events.push((WebhookRecord::Status { item }, None))
            }
            Command::NotifyPresence { item, uid, device_flag, conn } => {
                if !item.is_empty() {
                    output.webhook_events.push((WebhookRecord::Status { item }, None));
                }
                if let Some(state) = self.by_id.get_mut(&raft_group) {
                    output.rows.extend(state.record_online(device_flag, &uid, conn));
                }
            }
            Command::Once { key, count } => {
                self.apply_once(raft_group, (u128::from_le_bytes(key), count), output);
            }
            Command::Rewritten { original } => {
                output.original = Some(u128::from_le_bytes(original));
            }
            Command::Delivered { index } => {
                if let Some(state) = self.by_id.get_mut(&raft_group) {
                    state.redelivery.mark_delivered(index);
                }
            }
            Command::WebhooksDone { up_to, total } => {
                if let Some(state) = self.by_id.get_mut(&raft_group) {
                    state.webhook_queue.remove(up_to, total, rows);
                }
            }
        }
        Outcome::Done
    }
}
