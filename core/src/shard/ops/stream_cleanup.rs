//! Deletes a stream's claim with the stream, and the reverse. The two are in different Raft groups,
//! so the second deletion passes through the outbox.

use super::{stream::mark_changed, table::commands};
use crate::{
    entry::{ConversationAction, ConversationChange},
    model::{
        id::Name,
        row::Row,
        stream::{StreamHead, StreamKey},
    },
    release::format,
    shard::{
        cache::stream::Stream,
        replica::{ApplyContext, RowKey},
    },
};

commands! {
    ReleaseClaims(streams) => {
        format: format::RELEASE_0_4,
        size: streams.iter().map(|key| 64 + key.channel.id.len() + key.client_msg_no.len()).sum(),
        reads: |need| streams.iter().for_each(|key| need(RowKey::Stream(key.clone()))),
        apply: |state| release_claims(state, streams),
    }
}

fn release_claims(state: &mut ApplyContext<'_>, streams: Vec<StreamKey>) {
    let action = ConversationAction::ReleaseClaim { deleted_ms: state.position.time_ms };
    for key in streams {
        if head_of(state, &key) == Some(StreamHead::default()) {
            push(state, key, action);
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
            push(state, stream, ConversationAction::DeleteSenderless);
        }
    }
}

/// Applies a change whose [`ConversationChange::stream`] is `key`.
pub(super) fn apply_change(
    state: &mut ApplyContext<'_>,
    key: StreamKey,
    change: &ConversationChange,
) {
    let Some(head) = head_of(state, &key).filter(|head| *head != StreamHead::default()) else {
        return;
    };
    let is_due = if let ConversationAction::ReleaseClaim { deleted_ms } = change.action {
        head.owner == change.channel && head.claimed_ms <= deleted_ms
    } else {
        head.from.is_empty() && !head.is_removed()
    };
    if is_due {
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

fn push(state: &mut ApplyContext<'_>, stream: StreamKey, action: ConversationAction) {
    let change = ConversationChange { uid: stream.client_msg_no, channel: stream.channel, action };
    let target = state.ctx.raft_group_of(change.target_id());
    state.output.changes.entry(target).or_default().push(change);
}
