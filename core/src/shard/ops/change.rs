//! Changes to stored messages, and queries of their feeds. `shard/changes` proposes the patches.

use std::sync::Arc;

use super::{
    check_lease,
    stream_cleanup::reset_stream,
    table::{Incoming, commands, requests},
};
use crate::{
    model::{
        change::{ChangeEvent, ChangeResult, Patch, Query},
        channel_info::kind,
        id::ChannelId,
        message::SharedMessage,
        row::{ChannelView, Read, Row},
        stream::StreamKey,
        webhook_event::{ChangeRecord, WebhookRecord},
    },
    release::format,
    request::Failure,
    shard::{
        cache::{Channel, StateCache, stream::Stream},
        changes::{self, notifications::notify, results},
        replica::{ApplyContext, Outcome, RowKey},
        task::RoomTask,
    },
};

requests! {
    Change(change) => {
        format: change.operation.format(),
        size: changes::size_of(change),
        adds_data: change.operation.adds_data(),
        serve: |shard, Incoming { caller, .. }| {
            let raft_group = shard.ctx.raft_group_of(&change.channel.id);
            if check_lease(&mut shard.ctx, caller, raft_group) {
                shard.changes.push(&mut shard.ctx, caller, *change, None);
            }
        },
    }
    Query(query) => {
        format: query.format(),
        size: query.size(),
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| {
            let raft_group = query.raft_group(shard.ctx.settings.raft_group_count);
            let mut query = query;
            if let Query::Sync(sync) = &mut *query {
                sync.is_for_previous_release = shard.ctx.format < format::RELEASE_0_6;
            }
            let read = Read::Query(query, shard.ctx.change_time());
            shard.read_for(caller, raft_group, read);
        },
    }
}

commands! {
    Patch { patch, results } => {
        size: 96 + 48 * results.len() + patch.as_deref().map_or(0, Patch::size),
        reads: |need| if let Some(patch) = patch {
            need(RowKey::Channel(&patch.channel));
            streams_of(patch).for_each(|(key, _)| need(RowKey::Stream(key)));
        },
        apply: |state| apply_batch(state, patch, &results),
    }
}

/// The streams that a patch removes, with the ID of the message that each should extend.
fn streams_of(patch: &Patch) -> impl Iterator<Item = (StreamKey, i64)> {
    let streams = patch.closed_streams.iter().chain(&patch.deleted_streams);
    streams.map(|(number, anchor)| (StreamKey::new(patch.channel.clone(), number.clone()), *anchor))
}

/// Applies all of a batch, or nothing if its plan is stale.
fn apply_batch(
    state: &mut ApplyContext<'_>,
    patch: Option<Box<Patch>>,
    results: &[([u8; 16], ChangeResult)],
) -> Outcome {
    let has_duplicate = results.iter().any(|(key, _)| results::find(state.replica, *key).is_some());
    if has_duplicate || patch.as_ref().is_some_and(|patch| !is_current(state.cache, patch)) {
        return Outcome::Failed(Failure::Conflict);
    }
    for (key, result) in results {
        results::record(state.replica, *key, result);
    }
    if let Some(patch) = patch {
        apply_patch(state, *patch);
    }
    Outcome::Done
}

/// Whether no other patch has been applied, and no message has taken over one of its streams.
fn is_current(cache: &mut StateCache, patch: &Patch) -> bool {
    let channel = cache.loaded_channel(&patch.channel);
    channel.is_some_and(|channel| channel.history().counter == patch.expected_counter)
        && streams_of(patch).all(|(key, anchor)| {
            cache.loaded_stream(&key).is_some_and(|stream| stream.head.message_id == anchor)
        })
}

fn apply_patch(state: &mut ApplyContext<'_>, patch: Patch) {
    let ApplyContext { ctx, cache, replica, position, output, .. } = state;
    let Patch { channel, state: new, .. } = patch;
    let replace = |channel: &mut Channel| {
        // An imported floor may pass the stored messages.
        let stored = channel.last_seq;
        channel.last_seq = stored.max(new.floor);
        (channel.replace_history(new), channel.history(), channel.gaps().clone(), stored)
    };
    let Some((old, new, gaps, stored)) = cache.change_channel(&channel, replace) else { return };
    let messages: Vec<SharedMessage> =
        patch.messages.into_iter().map(|message| Arc::new(message.into())).collect();
    cache.set_sync_stamp(&channel, new.sync_stamp());
    if !messages.is_empty() || new.floor != old.floor || new.has_user_views != old.has_user_views {
        cache.invalidate_history(&channel);
    } else if new.has_user_views {
        for uid in ChannelView::changed_readers(&patch.extras) {
            cache.invalidate_user_view(&channel, uid);
        }
    }
    if channel.kind == kind::LIVE && (!messages.is_empty() || new.floor != old.floor) {
        ctx.queue_room_task(RoomTask::Revised(channel.clone(), messages.clone()));
    }
    replica.redelivery.remove_content(&channel, &messages, &patch.closed_streams);
    if ctx.leads(position.raft_group) {
        ctx.metrics.message_changes += patch.events.len() as u64;
        ctx.metrics.messages_trimmed += gaps.count(old.floor, new.floor);
    }
    let rows = &mut output.rows;
    rows.push(Row::HistoryState { channel: channel.clone(), state: new });
    for (after, through) in gaps.runs(old.swept, new.swept.min(stored)) {
        rows.push(Row::DeleteMessages { channel: channel.clone(), after, through });
    }
    rows.extend(messages.into_iter().map(Row::ReplaceMessage));
    for (key, value) in patch.extras {
        rows.push(Row::Extra { channel: channel.clone(), key, value });
    }
    for (number, _) in patch.closed_streams {
        reset_stream(state, StreamKey::new(channel.clone(), number), Stream::to_removed);
    }
    for (number, _) in patch.deleted_streams {
        reset_stream(state, StreamKey::new(channel.clone(), number), |_| Stream::default());
    }
    report(state, &channel, (old.counter, patch.events), patch.has_webhook);
}

/// Schedules a purge for an entry that stores nothing but may repeat removed content, which would
/// otherwise stay in the Raft log. Apply knows only whether the channel has ever changed.
pub(super) fn schedule_purge(cache: &mut StateCache, channel: &ChannelId, rows: &mut Vec<Row>) {
    if cache.loaded_channel(channel).is_some_and(|channel| channel.history().counter > 0) {
        rows.push(Row::DeleteMessages { channel: channel.clone(), after: 0, through: 0 });
    }
}

/// Queues the notifications and webhook events of a patch.
fn report(
    state: &mut ApplyContext<'_>,
    channel: &ChannelId,
    (old_counter, events): (u64, Vec<ChangeEvent>),
    has_webhook: bool,
) {
    // Clients keep no history of command channels.
    if channel.command_base().is_none() {
        notify(state, channel, old_counter, &events);
    }
    if has_webhook {
        let records =
            events.into_iter().map(|event| ChangeRecord { channel: channel.clone(), event });
        for record in records.filter(|record| record.kind().is_some()) {
            state.output.webhook_events.push((WebhookRecord::Changed(Box::new(record)), None));
        }
    }
}
