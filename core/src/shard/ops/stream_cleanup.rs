//! Deletes a stream's claim with the stream, and the reverse. The two are in different Raft groups,
//! so the second deletion passes through the outbox.

use super::{stream::mark_changed, table::commands};
use crate::{
    entry::OutboxChange,
    model::{
        id::Name,
        row::Row,
        stream::{StreamHead, StreamKey},
    },
    shard::{
        cache::stream::Stream,
        replica::{ApplyContext, RowKey},
    },
};

commands! {
    ReleaseClaims(streams) => {
        size: streams.iter().map(|key| 64 + key.channel.id.len() + key.client_msg_no.len()).sum(),
        reads: |need| streams.iter().for_each(|key| need(RowKey::Stream(key.clone()))),
        apply: |state| release_claims(state, streams),
    }
}

fn release_claims(state: &mut ApplyContext<'_>, streams: Vec<StreamKey>) {
    let deleted_ms = state.position.time_ms;
    for stream in streams {
        if head_of(state, &stream) == Some(StreamHead::default()) {
            push(state, OutboxChange::ReleaseClaim { stream, deleted_ms });
        }
    }
}

/// Deletes those of the claims that still belong to an erased user.
pub(super) fn erase_claims(
    state: &mut ApplyContext<'_>,
    uid: &Name,
    client_msg_nos: Vec<Name>,
    keep_messages: bool,
) {
    for client_msg_no in client_msg_nos {
        let key = StreamKey::claim(client_msg_no.clone());
        let Some(claim) = head_of(state, &key).filter(|claim| claim.from == *uid) else { continue };
        reset_stream(state, key, |_| Stream::default());
        // Events need not name their sender, so the claim may be the only row that does.
        if !keep_messages && !claim.owner.id.is_empty() {
            let stream = StreamKey::new(claim.owner, client_msg_no);
            push(state, OutboxChange::DeleteSenderless(stream));
        }
    }
}

/// Deletes a stream or claim that exists and meets the condition.
pub(super) fn delete_if(
    state: &mut ApplyContext<'_>,
    key: StreamKey,
    is_due: impl FnOnce(&StreamHead) -> bool,
) {
    if head_of(state, &key).is_some_and(|head| head != StreamHead::default() && is_due(&head)) {
        reset_stream(state, key, |_| Stream::default());
    }
}

/// Deletes a stream's rows, including those that this entry has yet to write.
pub(super) fn reset_stream(
    state: &mut ApplyContext<'_>,
    key: StreamKey,
    remainder: fn(&Stream) -> Stream,
) {
    if let Some(stream) = state.cache.loaded_stream(&key) {
        *stream = remainder(stream);
        mark_changed(&key, state.output);
        state.output.rows.push(Row::DeleteStream(key));
    }
}

fn head_of(state: &mut ApplyContext<'_>, key: &StreamKey) -> Option<StreamHead> {
    state.cache.loaded_stream(key).map(|stream| stream.head.clone())
}

fn push(state: &mut ApplyContext<'_>, change: OutboxChange) {
    let target = state.ctx.raft_group_of(change.target_id());
    state.output.changes.entry(target).or_default().push(change);
}
