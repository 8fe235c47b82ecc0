//! Pushes changes to the sessions that apply them without a sync
//! (docs/reference/client-protocol.md#change-events).
//!
//! A burst of changes must not become a burst of events for every member. So the leader notes only
//! how far a channel's counter has moved, and reads the result from storage: immediately for the
//! first change, and then at most once per housekeeping pass.
//!
//! These reads need no window. Each follows a plan, and storage lets later plans overtake it only
//! briefly, so a backlog of them fills the bounded queues of changes. A new leader's repeats
//! add at most the reads of two seconds.

use super::notifications::Audience;
use crate::{
    model::{
        change::{Page, PushAudience, PushedEvent, Query},
        id::ChannelId,
        row::{Read, Rows},
    },
    protocol::notification::{ChangeData, Notification, SyncFeed},
    shard::{
        cache::{ReadPurpose, StateCache, failure_of},
        context::Context,
        delivery::Delivery,
    },
    util::{map::Map, warning::Warning},
};

#[derive(Debug, Default)]
pub(crate) struct Pushes {
    /// The channels that had a change or a push since the last housekeeping pass.
    by_channel: Map<ChannelId, Progress>,
}

#[derive(Debug)]
struct Progress {
    /// The changes up to this counter need no further push.
    pushed: u64,
    /// The counter of the latest change that needs one.
    latest: u64,
    is_reading: bool,
}

impl Progress {
    /// Starts a push, unless the channel's backlog is too long.
    fn try_read(&mut self, ctx: &mut Context, cache: &mut StateCache, channel: &ChannelId) {
        if ctx.flow.notification_room(channel, ctx.now.mono_ms) == 0 {
            return;
        }
        self.is_reading = true;
        let query = Query::Push { channel: channel.clone(), after: self.pushed };
        let read = Read::Query(Box::new(query), ctx.change_time());
        let raft_group = ctx.raft_group_of(&channel.id);
        cache.read(ctx, raft_group, read, ReadPurpose::Push(channel.clone()));
    }
}

impl Pushes {
    /// The leader has applied a patch that moved the channel's counter from `after` to `through`.
    pub(crate) fn on_changed(
        &mut self,
        ctx: &mut Context,
        cache: &mut StateCache,
        channel: ChannelId,
        after: u64,
        through: u64,
    ) {
        if let Some(progress) = self.by_channel.get_mut(&channel) {
            progress.latest = through;
            return;
        }
        let mut progress = Progress { pushed: after, latest: through, is_reading: false };
        progress.try_read(ctx, cache, &channel);
        self.by_channel.insert(channel, progress);
    }

    /// Starts the merged pushes. A former leader drops them, because its members may be stale.
    pub(crate) fn flush(&mut self, ctx: &mut Context, cache: &mut StateCache) {
        self.by_channel.retain(|channel, progress| {
            let is_active =
                progress.pushed < progress.latest && ctx.leads(ctx.raft_group_of(&channel.id));
            if is_active && !progress.is_reading {
                progress.try_read(ctx, cache, channel);
            }
            is_active
        });
    }

    /// Delivers the events to the current recipients (G9).
    pub(crate) fn on_read(
        &mut self,
        ctx: &mut Context,
        cache: &mut StateCache,
        delivery: &mut Delivery,
        channel: &ChannelId,
        rows: Rows,
    ) {
        let is_leader = ctx.leads(ctx.raft_group_of(&channel.id));
        let Some(progress) = self.by_channel.get_mut(channel) else { return };
        progress.is_reading = false;
        // An expired read is repeated in the next pass. Syncs would add to storage's overload.
        if !is_leader || matches!(rows, Rows::Expired) {
            return;
        }
        let everyone = Audience { channel: channel.clone(), user: None };
        let page = if let Rows::Page(page) = rows {
            (*page).ok()
        } else {
            let warning = Warning::new("state store read failed").channel(channel);
            ctx.warn(warning.reason(failure_of(&rows)));
            None
        };
        let events = if let Some(Page::Push(push)) = page {
            progress.pushed = push.counter;
            push.events
        } else {
            // The sync below covers every change so far.
            progress.pushed = progress.latest;
            None
        };
        let Some(events) = events else {
            return everyone.deliver(ctx, cache, delivery, Notification::Sync(SyncFeed::Chat));
        };
        for PushedEvent { audience, messages } in events {
            let (user, excluded) = match audience {
                PushAudience::AllExcept(excluded) => (None, excluded),
                // If the channel has been evicted, the author sees the receipt at the next sync.
                PushAudience::Author(uid)
                    if cache.loaded_channel(channel).is_some_and(|it| it.is_reader(&uid)) =>
                {
                    (Some(uid), Vec::new())
                }
                PushAudience::Author(_) => continue,
            };
            let data =
                ChangeData { counter: progress.pushed, messages: &messages, excluded: &excluded };
            let audience = Audience { channel: channel.clone(), user };
            audience.deliver(ctx, cache, delivery, Notification::Changes(data));
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_channel.is_empty()
    }
}
