//! History reads for the HTTP API: from the [`history`] cache if it has the messages, otherwise
//! from storage.
//!
//! [`history`]: super::history

use super::{
    ReadPurpose, SeqRange, StateCache,
    history::HistoryVersion,
    history_replies::{
        REPLY_SIZE_MAX, content_size, reply_found, reply_messages, reply_streams, reply_summaries,
        visible_summary,
    },
};
use crate::{
    model::{
        id::{ChannelId, Name, RaftGroupId},
        row::{Read, Rows, SummaryQuery, ViewedRows},
    },
    request::{Failure, Reply, Visibility},
    shard::{context::Context, routing::Caller},
};

/// An in-flight storage read of messages or their streams.
#[derive(Debug)]
pub(crate) struct MessagesRead {
    pub(crate) caller: Caller,
    /// Whether truncation keeps the start of the range rather than its end.
    from_start: bool,
    /// The channel, its version when the read began and the reader, if the read extends to the
    /// latest message.
    end_of: Option<(ChannelId, HistoryVersion, Name)>,
}

/// An in-flight storage read of conversation summaries.
#[derive(Debug)]
pub(crate) struct SummariesRead {
    pub(crate) caller: Caller,
    uid: Name,
    /// Each query, and its channel's version when the read began.
    queries: Vec<(SummaryQuery, HistoryVersion)>,
}

impl StateCache {
    /// Drops a channel's cached history after its messages or floor have changed.
    pub(crate) fn invalidate_history(&mut self, channel: &ChannelId) {
        self.history.invalidate(channel);
    }

    /// Drops one user's cached floor and deletions.
    pub(crate) fn invalidate_user_view(&mut self, channel: &ChannelId, uid: &str) {
        self.history.invalidate_user_view(channel, uid);
    }

    /// Reads messages from the cache, falling back to storage. The reader may be empty.
    pub(crate) fn read_messages(
        &mut self,
        ctx: &mut Context,
        caller: Caller,
        (reader, channel, window): (Name, ChannelId, SeqRange),
    ) {
        let SeqRange { first, last, count_max, from_start } = window;
        if let Some(found) = self.history.messages(&reader, &channel, window) {
            return reply_messages(ctx, caller, found, from_start);
        }
        let goes_to_end =
            !from_start && last >= self.history.last_seq(&channel).unwrap_or(u64::MAX);
        let end_of =
            goes_to_end.then(|| (channel.clone(), self.history.version(&channel), reader.clone()));
        let raft_group = channel.raft_group(ctx.settings.raft_group_count);
        let read = Box::new(Read::Messages { channel, first, last, count_max, from_start });
        let purpose = ReadPurpose::Messages(MessagesRead { caller, from_start, end_of });
        self.read(ctx, raft_group, Read::Viewed { reader, read }, purpose);
    }

    /// Serves a [`Read::Find`] or [`Read::Streams`]. The reader may be empty.
    pub(crate) fn read_uncached(
        &mut self,
        ctx: &mut Context,
        caller: Caller,
        (raft_group, reader, read): (RaftGroupId, Name, Read),
    ) {
        let purpose =
            ReadPurpose::Messages(MessagesRead { caller, from_start: true, end_of: None });
        self.read(ctx, raft_group, Read::Viewed { reader, read: Box::new(read) }, purpose);
    }

    pub(crate) fn on_messages(&mut self, ctx: &mut Context, read: MessagesRead, rows: ViewedRows) {
        let MessagesRead { caller, from_start, end_of } = read;
        let ViewedRows { rows, mut views, anchors } = rows;
        match (rows, views.pop()) {
            (Rows::Messages(messages), Some(view)) => {
                if let Some((channel, version, reader)) = end_of {
                    self.history.insert_messages(&channel, version, (&reader, &view), &messages);
                }
                reply_messages(ctx, caller, (messages, view), from_start);
            }
            (Rows::Found(found), Some(view)) => reply_found(ctx, caller, (found, view)),
            (Rows::Streams(streams), _) => reply_streams(ctx, caller, streams, anchors),
            _ => ctx.reply(caller, Reply::Failed(Failure::Storage)),
        }
    }

    /// Reads conversation summaries for channels in one Raft group.
    pub(crate) fn read_summaries(
        &mut self,
        ctx: &mut Context,
        caller: Caller,
        (raft_group, uid, items): (RaftGroupId, Name, Vec<SummaryQuery>),
    ) {
        let known =
            |item| Some(visible_summary(ctx, caller, item, self.history.summary(&uid, item)?));
        if let Some(summaries) = items.iter().map(known).collect() {
            return reply_summaries(ctx, caller, summaries);
        }
        let queries = items.iter().map(|item| (item.clone(), self.history.version(&item.channel)));
        let queries = queries.collect();
        let purpose = ReadPurpose::Summaries(SummariesRead { caller, uid: uid.clone(), queries });
        let read = Box::new(Read::Summaries { uid: uid.clone(), items });
        self.read(ctx, raft_group, Read::Viewed { reader: uid, read }, purpose);
    }

    pub(crate) fn on_summaries(
        &mut self,
        ctx: &mut Context,
        read: SummariesRead,
        rows: ViewedRows,
    ) {
        let SummariesRead { caller, uid, queries } = read;
        let ViewedRows { rows: Rows::Summaries(summaries), views, .. } = rows else {
            return ctx.reply(caller, Reply::Failed(Failure::Storage));
        };
        let mut visible = Vec::with_capacity(summaries.len());
        for (((query, version), summary), view) in queries.iter().zip(summaries).zip(views) {
            self.history.insert_summary(query, *version, (&uid, &view), &summary);
            visible.push(visible_summary(ctx, caller, query, (summary, view)));
        }
        reply_summaries(ctx, caller, visible);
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
            let summary = visible_summary(ctx, caller, item, self.history.summary(uid, item)?);
            left = left.checked_sub(content_size(&summary.recents))?;
            Some(summary)
        };
        let summaries = items.iter().map(&mut known).collect();
        ctx.reply(caller, Reply::CachedSummaries(summaries).pack(Visibility::default()));
    }
}
