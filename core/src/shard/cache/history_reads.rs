//! History reads for the HTTP API: from the [`history`] cache if it has the messages, otherwise
//! from storage.
//!
//! [`history`]: super::history

use std::sync::Arc;

use super::{
    ReadPurpose, SeqRange, StateCache,
    history::HistoryVersion,
    history_replies::{
        REPLY_SIZE_MAX, content_size, reply_found, reply_messages, reply_streams, reply_summaries,
        visible_summary,
    },
    size_limits,
};
use crate::{
    model::{
        access,
        id::{ChannelId, Name, RaftGroupId},
        row::{ChannelView, Read, Rows, Summary, SummaryQuery, ViewedRows},
    },
    peer::envelope::ShardRequest,
    request::{Denial, Failure, Reply, Visibility},
    shard::{context::Context, routing::Caller, task::Task},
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
    items: Vec<SummaryRead>,
    usage: SummaryUse,
}

/// What summaries are read for. Only the backend gets those of unreadable channels.
#[derive(Debug)]
pub(crate) enum SummaryUse {
    Backend,
    Client,
    /// A client's request for one channel's last seq.
    LastSeq,
    /// The access check of this authorized request.
    Access(Arc<ShardRequest>),
}

impl SummaryUse {
    /// Whether the user counts as a reader without a lookup.
    fn admits(&self, channel: &ChannelId, uid: &str) -> bool {
        matches!(self, Self::Backend) && access::is_admitted_by_id(channel, uid)
    }

    fn finish(self, ctx: &mut Context, caller: Caller, summaries: Vec<Summary>) {
        match self {
            Self::Backend | Self::Client => reply_summaries(ctx, caller, summaries),
            Self::LastSeq => {
                let readable = summaries.first().filter(|summary| !summary.is_outsider);
                let reply = readable.map(|summary| Reply::LastSeq(summary.last_seq));
                ctx.reply(caller, reply.unwrap_or(Reply::Denied(Denial::Forbidden)));
            }
            Self::Access(request) => {
                let may_read = summaries.iter().all(|summary| !summary.is_outsider);
                ctx.tasks.push_back(Task::AccessChecked { caller, request, may_read });
            }
        }
    }
}

/// One query, and what was known about its channel when the read began.
#[derive(Debug)]
struct SummaryRead {
    query: SummaryQuery,
    version: HistoryVersion,
    knows_membership: bool,
    /// The answer, if it lacks only the reader's membership. Storage then reads no message.
    cached: Option<(Summary, ChannelView)>,
}

impl SummaryRead {
    fn storage_query(&self) -> SummaryQuery {
        if self.cached.is_some() {
            SummaryQuery::without_messages(self.query.channel.clone())
        } else {
            self.query.clone()
        }
    }
}

/// One channel's readers may take a quarter of the history cache.
fn readers_size_max(ctx: &Context) -> usize {
    let [.., history_max] = size_limits(ctx);
    history_max / 4
}

impl StateCache {
    /// Drops a channel's cached history after its messages or floor have changed.
    pub(crate) fn invalidate_history(&mut self, channel: &ChannelId) {
        self.history.invalidate(channel);
    }

    pub(crate) fn set_sync_stamp(&mut self, channel: &ChannelId, stamp: u64) {
        self.history.set_sync_stamp(channel, stamp);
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
        reader: Name,
        channel: ChannelId,
        window: SeqRange,
    ) {
        let SeqRange { first, last, count_max, from_start } = window;
        if let Some((messages, view)) = self.history.messages(&reader, &channel, window) {
            return reply_messages(ctx, caller, messages, view, from_start);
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
        raft_group: RaftGroupId,
        reader: Name,
        read: Read,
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
                    self.history.limit_readers(&channel, readers_size_max(ctx));
                }
                reply_messages(ctx, caller, messages, view, from_start);
            }
            (Rows::Found(found), Some(view)) => reply_found(ctx, caller, found, view),
            (Rows::Streams(streams), _) => reply_streams(ctx, caller, streams, anchors),
            _ => ctx.reply(caller, Reply::Failed(Failure::Storage)),
        }
    }

    /// Reads conversation summaries for channels in one Raft group.
    pub(crate) fn read_summaries(
        &mut self,
        ctx: &mut Context,
        caller: Caller,
        raft_group: RaftGroupId,
        uid: Name,
        items: Vec<SummaryQuery>,
        usage: SummaryUse,
    ) {
        let known = |item| {
            let (summary, view) = self.known_summary(&uid, item, &usage)?;
            Some(visible_summary(ctx, caller, item, &usage, summary, view))
        };
        if let Some(summaries) = items.iter().map(known).collect() {
            return usage.finish(ctx, caller, summaries);
        }
        let begin = |query: SummaryQuery| {
            let knows_membership = usage.admits(&query.channel, &uid)
                || self.is_unreadable(&query.channel, &uid).is_some();
            let cached = if knows_membership { None } else { self.history.summary(&uid, &query) };
            let version = self.history.version(&query.channel);
            SummaryRead { query, version, knows_membership, cached }
        };
        let items: Vec<SummaryRead> = items.into_iter().map(begin).collect();
        let queries = items.iter().map(SummaryRead::storage_query).collect();
        let purpose =
            ReadPurpose::Summaries(SummariesRead { caller, uid: uid.clone(), items, usage });
        let read = Box::new(Read::Summaries { uid: uid.clone(), items: queries });
        self.read(ctx, raft_group, Read::Viewed { reader: uid, read }, purpose);
    }

    /// `None` if it needs a storage read.
    pub(crate) fn is_unreadable(&self, channel: &ChannelId, uid: &Name) -> Option<bool> {
        let is_listed = |list| Ok(self.channels.peek(channel).ok_or(())?.has(list, uid));
        let known = access::may_read::<()>(channel, uid, is_listed).ok();
        known.map(|may_read| !may_read).or_else(|| self.history.is_unreadable(channel, uid))
    }

    /// `None` if it needs a storage read.
    fn known_summary(
        &mut self,
        uid: &Name,
        query: &SummaryQuery,
        usage: &SummaryUse,
    ) -> Option<(Summary, ChannelView)> {
        let is_unreadable =
            !usage.admits(&query.channel, uid) && self.is_unreadable(&query.channel, uid)?;
        let (summary, view) = self.history.summary(uid, query).or_else(|| {
            let wants_messages = query.count_max > 0 || !query.is_metadata_only();
            let channel = self.channels.peek(&query.channel).filter(|_| !wants_messages)?;
            let view = ChannelView::new(&channel.history(), channel.gaps().clone());
            let summary = Summary { last_seq: channel.last_seq, ..Summary::default() };
            (!view.depends_on(uid)).then_some((summary, view))
        })?;
        Some((summary, ChannelView { is_unreadable, ..view }))
    }

    pub(crate) fn on_summaries(
        &mut self,
        ctx: &mut Context,
        read: SummariesRead,
        rows: ViewedRows,
    ) {
        let SummariesRead { caller, uid, items, usage } = read;
        let ViewedRows { rows: Rows::Summaries(summaries), views, .. } = rows else {
            return ctx.reply(caller, Reply::Failed(Failure::Storage));
        };
        if summaries.len() != items.len() || views.len() != items.len() {
            return ctx.reply(caller, Reply::Failed(Failure::Storage));
        }
        let mut visible = Vec::with_capacity(summaries.len());
        for ((item, summary), view) in items.into_iter().zip(summaries).zip(views) {
            let SummaryRead { query, version, knows_membership, cached } = item;
            let (floor, is_unreadable) = (view.floor, view.is_unreadable);
            let (summary, mut view) = if let Some((mut summary, view)) = cached {
                // The reader may have joined since, with a floor that hides these messages.
                summary.recents.retain(|message| message.seq > floor);
                summary.last_seq = summary.last_seq.max(floor);
                (summary, ChannelView { floor, ..view })
            } else {
                self.history.insert_summary(&query, version, &uid, &view, &summary);
                (summary, view)
            };
            if !knows_membership {
                self.history.insert_access(&query.channel, version, &uid, is_unreadable);
            }
            self.history.limit_readers(&query.channel, readers_size_max(ctx));
            view.is_unreadable = is_unreadable && !usage.admits(&query.channel, &uid);
            visible.push(visible_summary(ctx, caller, &query, &usage, summary, view));
        }
        usage.finish(ctx, caller, visible);
    }

    /// Replies with the cached conversation summaries of the channels that this shard leads.
    pub(crate) fn cached_summaries(
        &mut self,
        ctx: &mut Context,
        caller: Caller,
        uid: &Name,
        items: &[SummaryQuery],
        usage: &SummaryUse,
    ) {
        let is_local = caller.from.node == ctx.settings.node;
        let mut left = if is_local { usize::MAX } else { REPLY_SIZE_MAX };
        let raft_group_count = ctx.settings.raft_group_count;
        let mut known = |item: &SummaryQuery| {
            if !ctx.has_lease(item.channel.raft_group(raft_group_count)) {
                return None;
            }
            let (summary, view) = self.known_summary(uid, item, usage)?;
            let summary = visible_summary(ctx, caller, item, usage, summary, view);
            left = left.checked_sub(content_size(&summary.recents))?;
            Some(summary)
        };
        let summaries = items.iter().map(&mut known).collect();
        ctx.reply(caller, Reply::CachedSummaries(summaries).pack(Visibility::default()));
    }
}
