//! A shard's cache of the state store, and its in-flight storage reads.
//!
//! A turn never blocks: on a cache miss, the caller leaves a [`Task`] that runs once the rows are
//! loaded.

mod channel;
mod clock_cache;
mod command_cursors;
mod history;
mod history_reads;
mod history_replies;
mod permits;
mod read_queue;
pub(crate) mod stream;
mod tail;
pub(crate) mod user;

use std::{collections::VecDeque, sync::Arc};

use self::{
    clock_cache::{ClockCache, Found},
    history::HistoryCache,
    history_reads::{MessagesRead, SummariesRead},
    read_queue::{ReadQueue, Work},
    stream::Stream,
    user::User,
};
use super::{
    context::Context, invariants::Audit, memory::Memory, routing::Caller, schedule::Status,
    task::Task,
};
use crate::{
    effect::{Effect, ReadId},
    model::{
        channel_info::kind,
        id::{ChannelId, ChannelRef, Name, RaftGroupId},
        message::SharedMessage,
        row::{Read, Rows},
        stream::StreamKey,
    },
    peer::envelope::{Epoch, SendTask},
    util::{map::Map, warning::Warning},
};

pub(crate) use self::{
    channel::{Channel, Gated},
    command_cursors::NeededCursors,
    history_reads::SummaryUse,
    history_replies::reply_scanned,
    read_queue::ConversationQuery,
    tail::SeqRange,
};

/// The delay before a failed load is retried.
const RETRY_READ_MS: u64 = 500;
/// After this long without an access, each cache shrinks to [`IDLE_SIZE`] bytes.
const IDLE_MS: u64 = 10_000;
const IDLE_SIZE: usize = 256 << 10;
/// The maximum number of users per read, since other reads queue behind it.
const USERS_PER_READ_MAX: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct StateCache {
    channels: ClockCache<ChannelId, Channel, Task>,
    users: ClockCache<Name, User, Task>,
    streams: ClockCache<StreamKey, Stream, Task>,
    history: HistoryCache,
    reads: Reads,
    queue: ReadQueue,
    /// The time of the last access (`Now::mono_ms`), and whether the caches have been shrunk since.
    used_ms: u64,
    is_idle: bool,
}

/// In-flight storage reads.
#[derive(Debug, Default)]
struct Reads {
    open: Map<ReadId, ReadPurpose>,
    last: u64,
    /// Failed loads, with their retry times.
    failed: VecDeque<(u64, ReadPurpose)>,
}

/// The purpose of a state store read.
#[derive(Debug)]
pub(crate) enum ReadPurpose {
    /// A channel for the cache.
    Channel(ChannelId),
    /// A user for the cache.
    User(Name),
    /// Several users of one Raft group for the cache.
    Users(RaftGroupId, Vec<Name>),
    /// A stream for the cache.
    Stream(StreamKey),
    /// Rows for a caller of the API.
    Api(Caller),
    /// Messages for a caller of the API.
    Messages(MessagesRead),
    /// Summaries for a caller of the API.
    Summaries(SummariesRead),
    /// The plan for a batch of changes, by number.
    Plan(u64),
    /// The changes to push to a channel's members.
    Push(ChannelId),
    /// The rows for a batch of the connection log, by number.
    Connections(RaftGroupId, u64),
    /// A Raft group's next webhook events, for one period of leadership.
    WebhookEvents(RaftGroupId, u64),
    /// A Raft group's oldest webhook events, for expiry.
    OldestWebhookEvents(RaftGroupId, u64),
    /// A room's latest messages, and the number of the read.
    RoomBacklog(ChannelId, u64),
    /// The views of the users who are joining a room, and the number of the read.
    RoomViews(ChannelId, u64),
}

/// The result of a read.
#[expect(clippy::large_enum_variant, reason = "returned once and never stored")]
pub(crate) enum Loaded {
    /// A value was cached, and these tasks can resume.
    Woken(Vec<Task>),
    /// Rows that are not for the caches.
    Rows(ReadPurpose, Rows),
}

impl ReadPurpose {
    /// The caller of the API that waits for the rows.
    pub(crate) fn caller(&self) -> Option<Caller> {
        match self {
            Self::Api(caller)
            | Self::Messages(MessagesRead { caller, .. })
            | Self::Summaries(SummariesRead { caller, .. }) => Some(*caller),
            Self::Channel(_)
            | Self::User(_)
            | Self::Users(..)
            | Self::Stream(_)
            | Self::Plan(_)
            | Self::Push(_)
            | Self::Connections(..)
            | Self::RoomBacklog(..)
            | Self::RoomViews(..)
            | Self::WebhookEvents(..)
            | Self::OldestWebhookEvents(..) => None,
        }
    }
}

impl Reads {
    fn begin(
        &mut self,
        ctx: &mut Context,
        raft_group: RaftGroupId,
        read: Read,
        purpose: ReadPurpose,
    ) {
        self.last += 1;
        let id = ReadId(self.last);
        self.open.insert(id, purpose);
        ctx.out.effects.push(Effect::Read { id, raft_group, read });
    }

    /// Starts loading a channel, user or stream.
    fn load(&mut self, ctx: &mut Context, purpose: ReadPurpose) {
        let raft_group_count = ctx.settings.raft_group_count;
        let (raft_group, read) = match &purpose {
            ReadPurpose::Channel(id) => {
                (id.raft_group(raft_group_count), Read::Channel(id.clone()))
            }
            ReadPurpose::User(uid) => (ctx.raft_group_of(uid), Read::User(uid.clone())),
            ReadPurpose::Users(raft_group, uids) => (*raft_group, Read::Users(uids.clone())),
            ReadPurpose::Stream(key) => {
                (key.raft_group(raft_group_count), Read::Stream(key.clone()))
            }
            // These are never retried: their callers handle the result.
            ReadPurpose::Api(_)
            | ReadPurpose::Messages(_)
            | ReadPurpose::Summaries(_)
            | ReadPurpose::Plan(_)
            | ReadPurpose::Push(_)
            | ReadPurpose::Connections(..)
            | ReadPurpose::RoomBacklog(..)
            | ReadPurpose::RoomViews(..)
            | ReadPurpose::WebhookEvents(..)
            | ReadPurpose::OldestWebhookEvents(..) => return,
        };
        self.begin(ctx, raft_group, read, purpose);
    }
}

impl StateCache {
    // ---- cache access ----

    /// Returns a cached channel. On a miss, loads it and then runs `waiting`.
    pub(crate) fn channel(
        &mut self,
        ctx: &mut Context,
        id: &ChannelId,
        waiting: impl FnOnce() -> Task,
    ) -> Option<&mut Channel> {
        match self.channels.get_or_wait(id, waiting) {
            Found::Ready(channel) => return Some(channel),
            Found::Loading => {}
            Found::Missing => self.reads.load(ctx, ReadPurpose::Channel(id.clone())),
        }
        None
    }

    /// Starts loading a channel that is about to be needed.
    pub(crate) fn prefetch_channel(&mut self, ctx: &mut Context, id: ChannelId) {
        if self.channels.reserve(&id) {
            self.reads.load(ctx, ReadPurpose::Channel(id));
        }
    }

    /// Returns a cached user. On a miss, loads it and then runs `waiting`.
    pub(crate) fn user(
        &mut self,
        ctx: &mut Context,
        uid: &Name,
        waiting: impl FnOnce() -> Task,
    ) -> Option<&mut User> {
        match self.users.get_or_wait(uid, waiting) {
            Found::Ready(user) => return Some(user),
            Found::Loading => {}
            Found::Missing => self.reads.load(ctx, ReadPurpose::User(uid.clone())),
        }
        None
    }

    /// Loads the uncached users among `uids` and returns their number. `waiting` runs once for
    /// each.
    pub(crate) fn missing_users<'a>(
        &mut self,
        ctx: &mut Context,
        raft_group: RaftGroupId,
        uids: impl Iterator<Item = &'a Name>,
        waiting: impl Fn() -> Task,
    ) -> usize {
        let (mut missing, mut to_load) = (0, Vec::new());
        for uid in uids {
            let found = self.users.get_or_wait(uid, &waiting);
            missing += usize::from(!matches!(found, Found::Ready(_)));
            if matches!(found, Found::Missing) {
                to_load.push(uid.clone());
            }
        }
        for part in to_load.chunks(ctx.settings.capped(USERS_PER_READ_MAX)) {
            self.reads.load(ctx, ReadPurpose::Users(raft_group, part.to_vec()));
        }
        missing
    }

    /// Returns a cached stream. On a miss, loads it and then runs `waiting`.
    pub(crate) fn stream(
        &mut self,
        ctx: &mut Context,
        key: &StreamKey,
        waiting: impl FnOnce() -> Task,
    ) -> Option<&mut Stream> {
        match self.streams.get_or_wait(key, waiting) {
            Found::Ready(stream) => return Some(stream),
            Found::Loading => {}
            Found::Missing => self.reads.load(ctx, ReadPurpose::Stream(key.clone())),
        }
        None
    }

    /// A channel if it is in memory.
    pub(crate) fn loaded_channel(&mut self, id: &ChannelId) -> Option<&mut Channel> {
        self.channels.get(id)
    }

    /// A user's personal channel, if it is cached.
    pub(crate) fn loaded_personal(&mut self, uid: &str) -> Option<&mut Channel> {
        self.channels.get(&ChannelRef { id: uid, kind: kind::PERSON })
    }

    /// A stream if it is in memory.
    pub(crate) fn loaded_stream(&mut self, key: &StreamKey) -> Option<&mut Stream> {
        self.streams.get(key)
    }

    /// The number of tasks waiting for a channel to load.
    pub(crate) fn waiting_for_channel(&self, id: &ChannelId) -> usize {
        self.channels.waiting_count(id)
    }

    /// The number of tasks waiting for a user to load.
    pub(crate) fn waiting_for_user(&self, uid: &Name) -> usize {
        self.users.waiting_count(uid)
    }

    /// Changes a channel that is in memory.
    pub(crate) fn change_channel<T>(
        &mut self,
        id: &ChannelId,
        change: impl FnOnce(&mut Channel) -> T,
    ) -> Option<T> {
        let changed = self.channels.get(id).map(change);
        self.channels.resize(id, Channel::size);
        changed
    }

    /// Changes a user that is in memory.
    pub(crate) fn change_user(&mut self, uid: &Name, change: impl FnOnce(&mut User)) {
        if let Some(user) = self.users.get(uid) {
            change(user);
            self.users.resize(uid, User::size);
        }
    }

    /// Recomputes a stream's cached size.
    pub(crate) fn resize_stream(&mut self, key: &StreamKey) {
        self.streams.resize(key, Stream::size);
    }

    /// Pins or unpins a channel. Pinned values are never evicted.
    pub(crate) fn pin_channel(&mut self, id: &ChannelId, pin: bool) {
        self.channels.pin(id, pin);
    }

    /// Pins or unpins a user.
    pub(crate) fn pin_user(&mut self, uid: &Name, pin: bool) {
        self.users.pin(uid, pin);
    }

    /// Pins or unpins a stream.
    pub(crate) fn pin_stream(&mut self, key: &StreamKey, pin: bool) {
        self.streams.pin(key, pin);
    }

    /// Updates the history cache with a newly stored message.
    pub(crate) fn record_message(&mut self, message: &SharedMessage) {
        self.history.push(message);
    }

    /// Removes the sends waiting at the gates of a Raft group's channels.
    pub(crate) fn take_gated(
        &mut self,
        raft_group: RaftGroupId,
        raft_group_count: u16,
    ) -> Vec<(Arc<SendTask>, Epoch)> {
        let of_raft_group = |id: &ChannelId| id.raft_group(raft_group_count) == raft_group;
        let channels = self.channels.loaded_mut();
        let gated = channels.filter(|(id, channel)| channel.has_gated() && of_raft_group(id));
        let gated = gated.flat_map(|(_, channel)| channel.take_gated());
        gated.map(|gated| (gated.task, gated.epoch)).collect()
    }

    /// Channels, users and streams in memory.
    pub(crate) fn counts(&self) -> (usize, usize, usize) {
        (self.channels.count(), self.users.count(), self.streams.count())
    }

    // ---- storage reads ----

    /// Starts a read that bypasses the caches. One for an API caller may be queued or rejected.
    pub(crate) fn read(
        &mut self,
        ctx: &mut Context,
        raft_group: RaftGroupId,
        read: Read,
        purpose: ReadPurpose,
    ) {
        match purpose.caller() {
            Some(caller) => self.submit(ctx, caller, raft_group, Work::Read(read, purpose)),
            None => self.reads.begin(ctx, raft_group, read, purpose),
        }
    }

    /// Handles the result of a read.
    pub(crate) fn on_rows(&mut self, ctx: &mut Context, id: ReadId, rows: Rows) -> Option<Loaded> {
        self.on_read_finished(ctx, id);
        let purpose = self.reads.open.swap_remove(&id)?;
        if matches!(rows, Rows::Expired)
            && let Some(caller) = purpose.caller()
        {
            read_queue::reject(ctx, caller);
            return None;
        }
        let woken = match (purpose, rows) {
            (ReadPurpose::Channel(id), Rows::Channel(rows)) => {
                if id.kind != kind::PERSON {
                    self.history.invalidate_access(&id);
                }
                let channel = Channel::new(id.clone(), rows);
                let size = channel.size();
                self.channels.put(&id, channel, size)
            }
            (ReadPurpose::User(uid), Rows::User(rows)) => {
                let user = User::new(uid.clone(), rows);
                let size = user.size();
                self.users.put(&uid, user, size)
            }
            (ReadPurpose::Users(_, uids), Rows::Users(rows)) => {
                let mut woken = Vec::new();
                for (uid, rows) in uids.into_iter().zip(rows) {
                    let user = User::new(uid.clone(), rows);
                    let size = user.size();
                    woken.extend(self.users.put(&uid, user, size));
                }
                woken
            }
            (ReadPurpose::Stream(key), Rows::Stream(rows)) => {
                let stream = Stream::new(rows);
                let size = stream.size();
                self.streams.put(&key, stream, size)
            }
            (purpose, rows) => {
                let warning = Warning::new("storage read failed; retrying");
                let warning = match &purpose {
                    ReadPurpose::Channel(id) => warning.channel(id),
                    ReadPurpose::User(uid) => warning.client(uid),
                    ReadPurpose::Users(raft_group, _) => warning.raft_group(*raft_group),
                    ReadPurpose::Stream(key) => warning.channel(&key.channel),
                    ReadPurpose::Api(_)
                    | ReadPurpose::Messages(_)
                    | ReadPurpose::Summaries(_)
                    | ReadPurpose::Plan(_)
                    | ReadPurpose::Push(_)
                    | ReadPurpose::Connections(..)
                    | ReadPurpose::RoomBacklog(..)
                    | ReadPurpose::RoomViews(..)
                    | ReadPurpose::WebhookEvents(..)
                    | ReadPurpose::OldestWebhookEvents(..) => {
                        return Some(Loaded::Rows(purpose, rows));
                    }
                };
                ctx.warn(warning.reason(failure_of(&rows)));
                // Back off, so that a failing store is not retried in a tight loop.
                let due_ms = ctx.now.mono_ms + RETRY_READ_MS;
                if let ReadPurpose::Users(_, uids) = purpose {
                    // Retry individually, so that one unreadable user does not block the others.
                    let each = uids.into_iter().map(|uid| (due_ms, ReadPurpose::User(uid)));
                    self.reads.failed.extend(each);
                } else {
                    self.reads.failed.push_back((due_ms, purpose));
                }
                return None;
            }
        };
        Some(Loaded::Woken(woken))
    }

    #[inline]
    pub(crate) fn report(&self, status: &mut Status) {
        let Self {
            channels: _,
            users: _,
            streams: _,
            history: _,
            reads,
            queue,
            used_ms: _,
            is_idle: _,
        } = self;
        status.needs_housekeeping_if(|| queue.has_waiting());
        status.wake_at(reads.failed.front().map(|(due_ms, _)| *due_ms));
        status.wake_at(self.idle_at_ms());
    }

    pub(crate) fn check_invariants(&self, memory: &Memory, audit: &mut Audit) {
        assert_eq!(memory.reads.used(), self.queue.check_invariants(), "bytes of queued reads");
        let mut record_hold = |task: &Task| {
            if let Task::FanOut(fan_out) = task {
                audit.holds.push(fan_out.completion);
            }
        };
        self.channels.check_invariants(&mut record_hold);
        self.users.check_invariants(&mut record_hold);
        self.streams.check_invariants(&mut record_hold);
    }

    /// Retries the failed loads that are due.
    #[inline]
    pub(crate) fn retry_reads(&mut self, ctx: &mut Context) {
        while let Some((_, purpose)) =
            self.reads.failed.pop_front_if(|(due, _)| *due <= ctx.now.mono_ms)
        {
            self.reads.load(ctx, purpose);
        }
    }

    /// Invalidates a Raft group whose state has been replaced. In-flight loads are restarted, and
    /// their stale results are ignored.
    pub(crate) fn forget_raft_group(&mut self, ctx: &mut Context, raft_group: RaftGroupId) {
        let raft_group_count = ctx.settings.raft_group_count;
        // The new state already includes the entry that was waiting.
        let stale = |task: &Task| matches!(task, Task::RowForApply { .. });
        self.channels.forget(|channel| channel.raft_group(raft_group_count) == raft_group, stale);
        self.users.forget(|uid| RaftGroupId::of(uid, raft_group_count) == raft_group, stale);
        self.streams.forget(|stream| stream.raft_group(raft_group_count) == raft_group, stale);
        self.history.forget(|channel| channel.raft_group(raft_group_count) == raft_group);
        let of_raft_group = |purpose: &ReadPurpose| match purpose {
            ReadPurpose::Channel(channel) => channel.raft_group(raft_group_count) == raft_group,
            ReadPurpose::User(uid) => RaftGroupId::of(uid, raft_group_count) == raft_group,
            ReadPurpose::Users(of, _) => *of == raft_group,
            ReadPurpose::Stream(stream) => stream.raft_group(raft_group_count) == raft_group,
            ReadPurpose::Api(_)
            | ReadPurpose::Messages(_)
            | ReadPurpose::Summaries(_)
            | ReadPurpose::Plan(_)
            | ReadPurpose::Push(_)
            | ReadPurpose::Connections(..)
            | ReadPurpose::RoomBacklog(..)
            | ReadPurpose::RoomViews(..)
            | ReadPurpose::WebhookEvents(..)
            | ReadPurpose::OldestWebhookEvents(..) => false,
        };
        let old = self.reads.open.iter().filter(|(_, purpose)| of_raft_group(purpose));
        for id in old.map(|(id, _)| *id).collect::<Vec<ReadId>>() {
            if let Some(purpose) = self.reads.open.swap_remove(&id) {
                self.reads.load(ctx, purpose);
            }
        }
    }

    // ---- eviction ----

    /// Evicts until the caches fit their limits. Only rows in use may exceed them: those of each
    /// entry being applied, channels with waiting sends or pending command cursors, and users whose
    /// login is still loading the personal channel. Evicting these would reload them endlessly.
    ///
    /// Idle caches shrink to [`IDLE_SIZE`].
    #[inline]
    pub(crate) fn shrink(&mut self, ctx: &Context) {
        let used = [
            self.channels.take_used(),
            self.users.take_used(),
            self.streams.take_used(),
            self.history.take_used(),
        ];
        if used.contains(&true) {
            (self.used_ms, self.is_idle) = (ctx.now.mono_ms, false);
        }
        let is_idle = self.idle_at_ms().is_some_and(|at| at <= ctx.now.mono_ms);
        let sizes =
            [self.channels.size(), self.users.size(), self.streams.size(), self.history.size()];
        let limits = size_limits(ctx);
        if is_idle || sizes.iter().zip(limits).any(|(size, limit)| *size > limit) {
            self.evict(ctx, is_idle);
        }
    }

    #[inline(never)]
    fn evict(&mut self, ctx: &Context, is_idle: bool) {
        let [channels_max, users_max, streams_max, history_max] = size_limits(ctx);
        let share = |size: usize| if is_idle { size.min(IDLE_SIZE) } else { size };
        let is_needed = |id: &ChannelId, channel: &Channel| {
            ctx.flow.has_waiting(id) || channel.has_gated() || channel.is_creating_cursors()
        };
        self.channels.shrink(share(channels_max), is_idle, is_needed);
        let channels = &self.channels;
        let logs_in =
            |uid: &Name, _: &User| channels.is_loading(&ChannelId::new(uid.clone(), kind::PERSON));
        self.users.shrink(share(users_max), is_idle, logs_in);
        // Streams in use are pinned.
        self.streams.shrink(share(streams_max), is_idle, |_, _| false);
        self.history.shrink(share(history_max), is_idle);
        self.is_idle |= is_idle;
    }

    /// The time at which the caches become idle and are shrunk.
    fn idle_at_ms(&self) -> Option<u64> {
        let rows = self.channels.size().max(self.users.size()).max(self.streams.size());
        let size = rows.max(self.history.size());
        let is_large = size > IDLE_SIZE;
        (is_large && !self.is_idle).then_some(self.used_ms + IDLE_MS)
    }
}

/// The size limits of the channel, user, stream and history caches.
#[inline]
fn size_limits(ctx: &Context) -> [usize; 4] {
    [2, 2, 8, 4].map(|divisor| ctx.settings.cache_size_max / divisor)
}

pub(super) fn failure_of(rows: &Rows) -> &str {
    match rows {
        Rows::Failed(error) => error,
        Rows::Expired => "the read expired in the storage queue",
        Rows::Channel(_)
        | Rows::User(_)
        | Rows::Users(_)
        | Rows::Messages(_)
        | Rows::Summaries(_)
        | Rows::Plan(_)
        | Rows::Page(_)
        | Rows::Viewed(_)
        | Rows::UserViews(_)
        | Rows::Found(_)
        | Rows::Stream(_)
        | Rows::Scanned(_)
        | Rows::Streams(_)
        | Rows::Webhooks(_) => "unexpected row type in read result",
    }
}
