//! History reads for the HTTP API: from the [`history`] cache if it has the messages, otherwise
//! from storage.
//!
//! [`history`]: super::history

use super::{ReadPurpose, SeqRange, StateCache, history::HistoryVersion};
use crate::{
    model::{
        id::{ChannelId, Name, RaftGroupId},
        message::SharedMessage,
        row::{Read, Summary, SummaryQuery},
    },
    request::Reply,
    shard::{context::Context, routing::Caller},
};

/// The maximum payload bytes in a reply to another node: a link's limit, less room for other
/// fields.
const REPLY_SIZE_MAX: usize = 8 << 20;

/// An in-flight storage read of messages.
#[derive(Debug)]
pub(crate) struct MessagesRead {
    pub(crate) caller: Caller,
    /// Whether truncation keeps the start of the range rather than its end.
    from_start: bool,
    /// The channel and its version when the read began, if the read extends to the latest message.
    end_of: Option<(ChannelId, HistoryVersion)>,
}

/// An in-flight storage read of conversation summaries.
#[derive(Debug)]
pub(crate) struct SummariesRead {
    pub(crate) caller: Caller,
    uid: Name,
    /// Each channel, its version, and whether only its position is needed.
    channels: Vec<(ChannelId, HistoryVersion, bool)>,
}

impl StateCache {
    /// Reads messages from the cache, falling back to storage.
    pub(crate) fn read_messages(
        &mut self,
        ctx: &mut Context,
        caller: Caller,
        (channel, window): (ChannelId, SeqRange),
    ) {
        let SeqRange { first, last, count_max, from_start } = window;
        if let Some(messages) = self.history.messages(&channel, window) {
            return reply_messages(ctx, caller, messages, from_start);
        }
        let goes_to_end =
            !from_start && last >= self.history.last_seq(&channel).unwrap_or(u64::MAX);
        let end_of = goes_to_end.then(|| (channel.clone(), self.history.version(&channel)));
        let raft_group = channel.raft_group(ctx.settings.raft_group_count);
        let read = Read::Messages { channel, first, last, count_max, from_start };
        self.read(
            ctx,
            raft_group,
            read,
            ReadPurpose::Messages(MessagesRead { caller, from_start, end_of }),
        );
    }

    pub(crate) fn on_messages(
        &mut self,
        ctx: &mut Context,
        read: MessagesRead,
        messages: Vec<SharedMessage>,
    ) {
        let MessagesRead { caller, from_start, end_of } = read;
        if let Some((channel, version)) = end_of {
            self.history.insert_messages(&channel, version, &messages);
        }
        reply_messages(ctx, caller, messages, from_start);
    }

    /// Reads conversation summaries for channels in one Raft group.
    pub(crate) fn read_summaries(
        &mut self,
        ctx: &mut Context,
        caller: Caller,
        (raft_group, uid, items): (RaftGroupId, Name, Vec<SummaryQuery>),
    ) {
        let known = items.iter().map(|item| self.history.summary(&uid, item)).collect();
        if let Some(summaries) = known {
            let position_only = items.iter().map(SummaryQuery::is_metadata_only);
            return reply_summaries(ctx, caller, summaries, position_only);
        }
        let with_version = |item: &SummaryQuery| {
            let channel = item.channel.clone();
            let version = self.history.version(&channel);
            (channel, version, item.is_metadata_only())
        };
        let channels = items.iter().map(with_version).collect();
        let read = SummariesRead { caller, uid: uid.clone(), channels };
        let purpose = ReadPurpose::Summaries(read);
        self.read(ctx, raft_group, Read::Summaries { uid, items }, purpose);
    }

    pub(crate) fn on_summaries(
        &mut self,
        ctx: &mut Context,
        read: SummariesRead,
        summaries: Vec<Summary>,
    ) {
        let SummariesRead { caller, uid, channels } = read;
        for ((channel, version, is_position_only), summary) in channels.iter().zip(&summaries) {
            // A position-only read may omit payloads, which other readers of the cache need.
            let has_contents = || summary.recents.iter().all(|m| !m.payload.is_empty());
            if !is_position_only || has_contents() {
                self.history.insert_summary(
                    channel,
                    *version,
                    (!is_position_only).then_some(&uid),
                    summary,
                );
            }
        }
        reply_summaries(
            ctx,
            caller,
            summaries,
            channels.iter().map(|(_, _, is_position_only)| *is_position_only),
        );
    }

    /// Replies with the cached conversation summaries of the channels that this shard leads.
    pub(crate) fn cached_summaries(
        &mut self,
        ctx: &mut Context,
        caller: Caller,
        (uid, items): (&Name, &[SummaryQuery]),
    ) {
        let is_local = caller.from.node == ctx.settings.node;
        let mut left = if is_local { usize::MAX } else { REPLY_SIZE_MAX };
        let raft_group_count = ctx.settings.raft_group_count;
        let mut known = |item: &SummaryQuery| {
            if !ctx.has_lease(item.channel.raft_group(raft_group_count)) {
                return None;
            }
            let mut summary = self.history.summary(uid, item)?;
            if !is_local && item.is_metadata_only() {
                summary.strip_payloads();
            }
            left = left.checked_sub(content_size(&summary.recents))?;
            Some(summary)
        };
        let summaries = items.iter().map(&mut known).collect();
        ctx.reply(caller, Reply::CachedSummaries(summaries));
    }
}

/// Replies with messages, truncated to the link limit for a remote caller.
fn reply_messages(
    ctx: &mut Context,
    caller: Caller,
    mut messages: Vec<SharedMessage>,
    from_start: bool,
) {
    let mut size = content_size(&messages);
    if caller.from.node != ctx.settings.node && size > REPLY_SIZE_MAX {
        while size > REPLY_SIZE_MAX && messages.len() > 1 {
            let cut = if from_start { messages.pop() } else { Some(messages.remove(0)) };
            size -= cut.map_or(0, |m| m.payload.len());
        }
    }
    ctx.reply(caller, Reply::Messages(messages));
}

/// Replies with individually found messages. For a remote caller, truncates to the link limit but
/// always keeps the first.
pub(crate) fn reply_found(
    ctx: &mut Context,
    caller: Caller,
    mut found: Vec<Option<SharedMessage>>,
) {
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
    ctx.reply(caller, Reply::Found(found));
}

/// Replies with summaries. For a remote caller, omits messages beyond the link limit and the
/// payloads of position-only queries.
fn reply_summaries(
    ctx: &mut Context,
    caller: Caller,
    mut summaries: Vec<Summary>,
    position_only: impl Iterator<Item = bool>,
) {
    if caller.from.node != ctx.settings.node {
        let mut left = REPLY_SIZE_MAX;
        for (summary, is_position_only) in summaries.iter_mut().zip(position_only) {
            if is_position_only {
                summary.strip_payloads();
            }
            match left.checked_sub(content_size(&summary.recents)) {
                Some(rest) => left = rest,
                None => summary.recents.clear(),
            }
        }
    }
    ctx.reply(caller, Reply::Summaries(summaries));
}

fn content_size(messages: &[SharedMessage]) -> usize {
    messages.iter().map(|message| message.payload.len()).sum()
}
