//! Skipping the seqs that clients may have cached from lost history (G2).
//!
//! A Raft group has one offset. A channel catches up with it just before its next message, so no
//! channel is visited for it, and one that exists only in the lost history is covered too.

use super::table::commands;
use crate::{
    history::gaps_row,
    model::{content_epoch::SEQ_MAX, id::ChannelId, row::Row},
    shard::{
        cache::{Channel, StateCache},
        context::Context,
        replica::ApplyContext,
    },
    util::warning::Warning,
};

commands! {
    RaiseSeqOffset { offset } => {
        size: 96,
        reads: |_| (),
        apply: |state| state.output.rows.extend(state.replica.raise_seq_offset(offset)),
    }
}

/// Records a gap if the channel is behind the offset. Returns whether it has a seq left.
#[inline(never)]
pub(super) fn skip_lost_seqs(
    ctx: &mut Context,
    cache: &mut StateCache,
    id: &ChannelId,
    offset: u64,
    rows: &mut Vec<Row>,
) -> bool {
    let Some(channel) = cache.loaded_channel(id) else { return false };
    let size = lag(channel, offset);
    if channel.last_seq.saturating_add(size) >= SEQ_MAX {
        let warning = || Warning::new("channel has no seqs left; rejecting message").channel(id);
        ctx.warn_throttled(("seqs", id), warning);
        return false;
    }
    if size > 0 {
        record_gap(cache, id, size, rows);
    }
    true
}

/// Skips from `after` to an imported message, within the offset.
pub(super) fn import_gap(state: &mut ApplyContext<'_>, id: &ChannelId, after: u64, seq: u64) {
    let size = seq.saturating_sub(after).saturating_sub(1);
    if let Some(channel) = state.cache.loaded_channel(id)
        && channel.last_seq == after
        && (1..=lag(channel, state.replica.seq_offset)).contains(&size)
    {
        record_gap(state.cache, id, size, &mut state.output.rows);
    }
}

/// The part of the offset that a channel has yet to skip.
fn lag(channel: &Channel, offset: u64) -> u64 {
    offset.saturating_sub(channel.last_seq - channel.gaps().ordinal(channel.last_seq))
}

#[cold]
fn record_gap(cache: &mut StateCache, id: &ChannelId, size: u64, rows: &mut Vec<Row>) {
    cache.change_channel(id, |channel| {
        channel.skip_seqs(size);
        let (key, value) = gaps_row(channel.gaps());
        rows.push(Row::HistoryState { channel: id.clone(), state: channel.history() });
        rows.push(Row::Extra { channel: id.clone(), key, value: Some(value) });
    });
    cache.invalidate_history(id);
}
