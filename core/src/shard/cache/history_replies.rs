//! Turns stored or cached history into replies: applies expiry and the reader's deletions, and
//! truncates to the link limit.

use super::SummaryUse;
use crate::{
    model::{
        message::SharedMessage,
        row::{ChannelView, Summary, SummaryQuery},
        scan::{ScanPage, ScanRows},
        stream::{StreamView, TimedStreams},
    },
    release::format,
    request::{Reply, Visibility},
    shard::{context::Context, routing::Caller},
};

/// The maximum payload bytes in a reply to another node: a link's limit, less room for other
/// fields.
pub(super) const REPLY_SIZE_MAX: usize = 8 << 20;

/// Replaces hidden and expired messages with tombstones.
fn redact<'a>(
    ctx: &Context,
    hidden: &[u64],
    messages: impl IntoIterator<Item = &'a mut SharedMessage>,
) {
    let mut quorum_ms = None;
    for message in messages {
        let is_expired = message.expires_at().is_some()
            && message.is_expired(*quorum_ms.get_or_insert_with(|| ctx.change_time().quorum_ms));
        if (is_expired || hidden.binary_search(&message.seq).is_ok()) && !message.is_deleted() {
            *message = message.to_deleted().into();
        }
    }
}

fn visibility(view: &ChannelView) -> Visibility {
    Visibility { floor: view.floor, needs_reader: view.has_user_views }
}

/// Replies with messages, truncated to the link limit for a remote caller.
pub(super) fn reply_messages(
    ctx: &mut Context,
    caller: Caller,
    mut messages: Vec<SharedMessage>,
    view: ChannelView,
    from_start: bool,
) {
    redact(ctx, &view.hidden, &mut messages);
    let mut size = content_size(&messages);
    if caller.from.node != ctx.settings.node && size > REPLY_SIZE_MAX {
        while size > REPLY_SIZE_MAX && messages.len() > 1 {
            let cut = if from_start { messages.pop() } else { Some(messages.remove(0)) };
            size -= cut.map_or(0, |m| m.payload.len());
        }
    }
    ctx.reply(caller, Reply::Messages(messages).pack(visibility(&view)));
}

/// Replies with individually found messages. For a remote caller, truncates to the link limit but
/// always keeps the first.
pub(super) fn reply_found(
    ctx: &mut Context,
    caller: Caller,
    mut found: Vec<Option<SharedMessage>>,
    view: ChannelView,
) {
    redact(ctx, &view.hidden, found.iter_mut().flatten());
    if caller.from.node != ctx.settings.node {
        let mut size = 0;
        let beyond = found.iter().flatten().position(|message| {
            size += message.payload.len();
            size > REPLY_SIZE_MAX
        });
        if let Some(beyond) = beyond {
            let mut seen = 0;
            let index = found.iter().position(|message| {
                seen += usize::from(message.is_some());
                seen > beyond.max(1)
            });
            found.truncate(index.unwrap_or(found.len()));
        }
    }
    ctx.reply(caller, Reply::Found(found).pack(visibility(&view)));
}

/// Replies with a page of a search.
pub(crate) fn reply_scanned(ctx: &mut Context, caller: Caller, mut page: ScanPage) {
    if let ScanRows::Messages(messages) = &mut page.rows {
        redact(ctx, &[], messages);
    }
    ctx.reply(caller, Reply::Scanned(Box::new(page)).pack(Visibility::default()));
}

/// Replies with streams. Those of expired messages are empty.
pub(super) fn reply_streams(
    ctx: &mut Context,
    caller: Caller,
    mut streams: Vec<StreamView>,
    mut anchors: Vec<SharedMessage>,
) {
    redact(ctx, &[], &mut anchors);
    anchors.retain(|anchor| anchor.is_deleted());
    for stream in &mut streams {
        if anchors.iter().any(|anchor| anchor.id == stream.head.message_id) {
            stream.substreams.clear();
        }
    }
    let reply = if ctx.format >= format::RELEASE_0_6 {
        Reply::TimedStreams(Box::new(TimedStreams::new(streams, ctx.timestamp_ms())))
    } else {
        Reply::Streams(streams)
    };
    ctx.reply(caller, reply);
}

/// A summary as its reader sees it. For a remote caller, omits the payloads of a position-only
/// query.
pub(super) fn visible_summary(
    ctx: &Context,
    caller: Caller,
    query: &SummaryQuery,
    usage: &SummaryUse,
    mut summary: Summary,
    view: ChannelView,
) -> Summary {
    if view.is_unreadable && !matches!(usage, SummaryUse::Backend) {
        return Summary { is_outsider: true, ..Summary::default() };
    }
    redact(ctx, &view.hidden, &mut summary.recents);
    summary.floor = view.floor;
    if view.summary_after(query, summary.last_seq) < query.after {
        // If the size limit cut the message off, the caller must query again to find out.
        summary.repeats_last = summary.recents.first().is_none_or(|last| last.revision.is_some());
        summary.recents.truncate(summary.repeats_last.into());
    }
    if caller.from.node != ctx.settings.node && query.is_metadata_only() {
        summary.strip_payloads();
    }
    if query.is_metadata_only() && matches!(usage, SummaryUse::Client) {
        // See `Summary::change_counter`.
        summary.own_seq = view.sync_stamp;
    }
    summary.gaps = view.gaps;
    summary.is_outsider = view.is_unreadable;
    summary
}

/// Replies with summaries. For a remote caller, omits messages beyond the link limit.
pub(super) fn reply_summaries(ctx: &mut Context, caller: Caller, mut summaries: Vec<Summary>) {
    if caller.from.node != ctx.settings.node {
        let mut left = REPLY_SIZE_MAX;
        for summary in &mut summaries {
            match left.checked_sub(content_size(&summary.recents)) {
                Some(rest) => left = rest,
                None => summary.recents.clear(),
            }
        }
    }
    ctx.reply(caller, Reply::Summaries(summaries).pack(Visibility::default()));
}

pub(super) fn content_size(messages: &[SharedMessage]) -> usize {
    messages.iter().map(|message| message.payload.len()).sum()
}
