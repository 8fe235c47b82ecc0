//! What a shard keeps of the state store in memory, and reads that are under way.
//!
//! A step never waits: whoever needs rows that are not here leaves a [`Task`], and goes on when they
//! have come.

mod cache;
mod channel;
mod cursors;
mod histories;
mod recents;
pub(crate) mod stream;
mod tail;
pub(crate) mod user;

use std::{collections::VecDeque, sync::Arc};

use self::{
    cache::{Cache, Found},
    histories::{MessagesRead, SummariesRead},
    recents::Recents,
    stream::Stream,
    user::User,
};
use super::{context::Context, routing::Caller, task::Task};
use crate::{
    channel_info::kind,
    effect::{Effect, ReadId},
    envelope::{Epoch, SendTask},
    id::{ChannelId, ChannelRef, Name, SlotId},
    map::Map,
    message::SharedMessage,
    row::{Read, Rows},
    stream::StreamKey,
};

pub(crate) use self::{
    channel::{Channel, Gated},
    cursors::Needed,
    histories::reply_found,
    tail::Window,
};

/// A channel or user that could not be read is asked for again after this time.
const RETRY_READ_MS: u64 = 500;
/// When nobody has asked for anything in them for so long, caches keep no more than so many bytes each.
const REST_MS: u64 = 10_000;
const REST_SIZE: usize = 256 << 10;
/// Users that are read together: other reads wait for them.
const USERS_PER_READ_MAX: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct Store {
    channels: Cache<ChannelId, Channel, Task>,
    users: Cache<Name, User, Task>,
    streams: Cache<StreamKey, Stream, Task>,
    recents: Recents,
    reads: Reads,
    /// `Now::mono_ms` when somebody asked for a value last, and whether the caches were emptied since.
    used_ms: u64,
    is_resting: bool,
}

/// Reads that are under way.
#[derive(Debug, Default)]
struct Reads {
    open: Map<ReadId, Purpose>,
    last: u64,
    /// Channels, users and streams that could not be read, and when each is asked for again.
    failed: VecDeque<(u64, Purpose)>,
}

/// What a read of the state store is for.
#[derive(Debug)]
pub(crate) enum Purpose {
    /// A channel for the cache.
    Channel(ChannelId),
    /// A user for the cache.
    User(Name),
    /// Users of a slot for the cache.
    Users(SlotId, Vec<Name>),
    /// A stream for the cache.
    Stream(StreamKey),
    /// An answer for a caller of the API.
    Api(Caller),
    /// Messages for a caller of the API.
    Messages(MessagesRead),
    /// Summaries for a caller of the API.
    Summaries(SummariesRead),
    /// The next webhook events of a slot, for the time that this shard leads it.
    Notices(SlotId, u64),
    /// The oldest ones.
    OldNotices(SlotId, u64),
}

/// What has come of a read.
pub(crate) enum Loaded {
    /// These go on.
    Woken(Vec<Task>),
    /// Rows for somebody else than the caches.
    Rows(Purpose, Rows),
}

impl Purpose {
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
            | Self::Notices(..)
            | Self::OldNotices(..) => None,
        }
    }
}

impl Reads {
    fn begin(&mut self, ctx: &mut Context, slot: SlotId, read: Read, purpose: Purpose) {
        self.last += 1;
        let id = ReadId(self.last);
        self.open.insert(id, purpose);
        ctx.out.effects.push(Effect::Read { id, slot, read });
    }

    /// Asks for a channel, a user or a stream.
    fn load(&mut self, ctx: &mut Context, purpose: Purpose) {
        let slot_count = ctx.settings.slot_count;
        let (slot, read) = match &purpose {
            Purpose::Channel(id) => (id.slot(slot_count), Read::Channel(id.clone())),
            Purpose::User(uid) => (ctx.slot_of(uid), Read::User(uid.clone())),
            Purpose::Users(slot, uids) => (*slot, Read::Users(uids.clone())),
            Purpose::Stream(key) => (key.slot(slot_count), Read::Stream(key.clone())),
            // Each is read once: their callers are told what comes.
            Purpose::Api(_)
            | Purpose::Messages(_)
            | Purpose::Summaries(_)
            | Purpose::Notices(..)
            | Purpose::OldNotices(..) => return,
        };
        self.begin(ctx, slot, read, purpose);
    }
}

impl Store {
    // ---- what is here ----

    /// A channel; `None`: `waiting` goes on when it is loaded.
    pub(crate) fn channel(
        &mut self,
        ctx: &mut Context,
        id: &ChannelId,
        waiting: impl FnOnce() -> Task,
    ) -> Option<&mut Channel> {
        match self.channels.get_or_wait(id, waiting) {
            Found::Ready(channel) => return Some(channel),
            Found::Loading => {}
            Found::Missing => self.reads.load(ctx, Purpose::Channel(id.clone())),
        }
        None
    }

    /// A user; `None`: `waiting` goes on when it is loaded.
    pub(crate) fn user(
        &mut self,
        ctx: &mut Context,
        uid: &Name,
        waiting: impl FnOnce() -> Task,
    ) -> Option<&mut User> {
        match self.users.get_or_wait(uid, waiting) {
            Found::Ready(user) => return Some(user),
            Found::Loading => {}
            Found::Missing => self.reads.load(ctx, Purpose::User(uid.clone())),
        }
        None
    }

    /// How many of these users of a slot are not in memory; `waiting` goes on when each is loaded.
    pub(crate) fn missing_users<'a>(
        &mut self,
        ctx: &mut Context,
        slot: SlotId,
        uids: impl Iterator<Item = &'a Name>,
        waiting: impl Fn() -> Task,
    ) -> usize {
        let (mut missing, mut unread) = (0, Vec::new());
        for uid in uids {
            let found = self.users.get_or_wait(uid, &waiting);
            missing += usize::from(!matches!(found, Found::Ready(_)));
            if matches!(found, Found::Missing) {
                unread.push(uid.clone());
            }
        }
        for part in unread.chunks(USERS_PER_READ_MAX) {
            self.reads.load(ctx, Purpose::Users(slot, part.to_vec()));
        }
        missing
    }

    /// A stream; `None`: `waiting` goes on when it is loaded.
    pub(crate) fn stream(
        &mut self,
        ctx: &mut Context,
        key: &StreamKey,
        waiting: impl FnOnce() -> Task,
    ) -> Option<&mut Stream> {
        match self.streams.get_or_wait(key, waiting) {
            Found::Ready(stream) => return Some(stream),
            Found::Loading => {}
            Found::Missing => self.reads.load(ctx, Purpose::Stream(key.clone())),
        }
        None
    }

    /// A channel if it is in memory.
    pub(crate) fn loaded_channel(&mut self, id: &ChannelId) -> Option<&mut Channel> {
        self.channels.get(id)
    }

    /// A user's own channel if it is in memory.
    pub(crate) fn loaded_personal(&mut self, uid: &str) -> Option<&mut Channel> {
        self.channels.get(&ChannelRef { id: uid, kind: kind::PERSON })
    }

    /// A stream if it is in memory.
    pub(crate) fn loaded_stream(&mut self, key: &StreamKey) -> Option<&mut Stream> {
        self.streams.get(key)
    }

    /// How many wait for a channel that is not in memory.
    pub(crate) fn waiting_for_channel(&self, id: &ChannelId) -> usize {
        self.channels.waiting_count(id)
    }

    /// The same for a user.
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

    /// A stream has grown or shrunk.
    pub(crate) fn resize_stream(&mut self, key: &StreamKey) {
        self.streams.resize(key, Stream::size);
    }

    /// Keeps a channel in memory until it is let go.
    pub(crate) fn pin_channel(&mut self, id: &ChannelId, pin: bool) {
        self.channels.pin(id, pin);
    }

    /// The same for a user.
    pub(crate) fn pin_user(&mut self, uid: &Name, pin: bool) {
        self.users.pin(uid, pin);
    }

    /// The same for a stream.
    pub(crate) fn pin_stream(&mut self, key: &StreamKey, pin: bool) {
        self.streams.pin(key, pin);
    }

    /// A channel goes on with this message.
    pub(crate) fn note_message(&mut self, message: &SharedMessage) {
        self.recents.push(message);
    }

    /// The sends that wait at the gates of a slot's channels: they go.
    pub(crate) fn take_gated(
        &mut self,
        slot: SlotId,
        slot_count: u16,
    ) -> Vec<(Arc<SendTask>, Epoch)> {
        let of_slot = |id: &ChannelId| id.slot(slot_count) == slot;
        let channels = self.channels.loaded_mut();
        let gated = channels.filter(|(id, channel)| channel.has_gated() && of_slot(id));
        let gated = gated.flat_map(|(_, channel)| channel.take_gated());
        gated.map(|gated| (gated.task, gated.epoch)).collect()
    }

    /// Channels, users and streams in memory.
    pub(crate) fn counts(&self) -> (usize, usize, usize) {
        (self.channels.count(), self.users.count(), self.streams.count())
    }

    // ---- what is read ----

    /// Reads something that is not for the caches.
    pub(crate) fn read(&mut self, ctx: &mut Context, slot: SlotId, read: Read, purpose: Purpose) {
        self.reads.begin(ctx, slot, read, purpose);
    }

    /// Rows have come.
    pub(crate) fn on_rows(&mut self, ctx: &mut Context, id: ReadId, rows: Rows) -> Option<Loaded> {
        let purpose = self.reads.open.swap_remove(&id)?;
        let woken = match (purpose, rows) {
            (Purpose::Channel(id), Rows::Channel(rows)) => {
                let channel = Channel::new(id.clone(), rows);
                let size = channel.size();
                self.channels.put(&id, channel, size)
            }
            (Purpose::User(uid), Rows::User(rows)) => {
                let user = User::new(uid.clone(), rows);
                let size = user.size();
                self.users.put(&uid, user, size)
            }
            (Purpose::Users(_, uids), Rows::Users(rows)) => {
                let mut woken = Vec::new();
                for (uid, rows) in uids.into_iter().zip(rows) {
                    let user = User::new(uid.clone(), rows);
                    let size = user.size();
                    woken.extend(self.users.put(&uid, user, size));
                }
                woken
            }
            (Purpose::Stream(key), Rows::Stream(rows)) => {
                let stream = Stream::new(rows);
                let size = stream.size();
                self.streams.put(&key, stream, size)
            }
            (purpose, rows) => {
                let what = match &purpose {
                    Purpose::Channel(id) => format!("channel {}", id.id),
                    Purpose::User(uid) => format!("user {uid}"),
                    Purpose::Users(slot, _) => format!("users of {slot}"),
                    Purpose::Stream(key) => format!("a stream of {}", key.channel.id),
                    Purpose::Api(_)
                    | Purpose::Messages(_)
                    | Purpose::Summaries(_)
                    | Purpose::Notices(..)
                    | Purpose::OldNotices(..) => return Some(Loaded::Rows(purpose, rows)),
                };
                ctx.warn(format!("{what} cannot be read: {}", failure_of(&rows)));
                // Asked at once, a store that fails would be asked as fast as it answers.
                let due_ms = ctx.now.mono_ms + RETRY_READ_MS;
                if let Purpose::Users(_, uids) = purpose {
                    // Each by itself: one that can't be read must not keep the others away.
                    let each = uids.into_iter().map(|uid| (due_ms, Purpose::User(uid)));
                    self.reads.failed.extend(each);
                } else {
                    self.reads.failed.push_back((due_ms, purpose));
                }
                return None;
            }
        };
        Some(Loaded::Woken(woken))
    }

    /// When rows that could not be read are asked for again.
    pub(crate) fn retry_at_ms(&self) -> Option<u64> {
        self.reads.failed.front().map(|(due, _)| *due)
    }

    /// Asks again for rows that could not be read.
    pub(crate) fn retry_reads(&mut self, ctx: &mut Context) {
        while let Some((_, purpose)) =
            self.reads.failed.pop_front_if(|(due, _)| *due <= ctx.now.mono_ms)
        {
            self.reads.load(ctx, purpose);
        }
    }

    /// The rows of a slot are others now: what was asked before is asked again, an answer that is
    /// still on its way is not heeded.
    pub(crate) fn forget_slot(&mut self, ctx: &mut Context, slot: SlotId) {
        let slot_count = ctx.settings.slot_count;
        // The entry that waited for them is part of what was opened.
        let stale = |task: &Task| matches!(task, Task::RowForApply { .. });
        self.channels.forget(|channel| channel.slot(slot_count) == slot, stale);
        self.users.forget(|uid| SlotId::of(uid, slot_count) == slot, stale);
        self.streams.forget(|stream| stream.slot(slot_count) == slot, stale);
        self.recents.forget(|channel| channel.slot(slot_count) == slot);
        let of_slot = |purpose: &Purpose| match purpose {
            Purpose::Channel(channel) => channel.slot(slot_count) == slot,
            Purpose::User(uid) => SlotId::of(uid, slot_count) == slot,
            Purpose::Users(of, _) => *of == slot,
            Purpose::Stream(stream) => stream.slot(slot_count) == slot,
            Purpose::Api(_)
            | Purpose::Messages(_)
            | Purpose::Summaries(_)
            | Purpose::Notices(..)
            | Purpose::OldNotices(..) => false,
        };
        let old = self.reads.open.iter().filter(|(_, purpose)| of_slot(purpose));
        for id in old.map(|(id, _)| *id).collect::<Vec<ReadId>>() {
            if let Some(purpose) = self.reads.open.swap_remove(&id) {
                self.reads.load(ctx, purpose);
            }
        }
    }

    // ---- bounds ----

    /// Keeps the caches within their bound. Over it stay only rows that something waits with: for
    /// each slot those of the entry that it applies, channels with sends at the gate or command
    /// cursors on their way, and users whose login also needs the personal channel. Evicted, they
    /// would be asked for without end.
    ///
    /// When nobody has asked for any for a while, little is kept: what is asked for is read again.
    pub(crate) fn shrink(&mut self, ctx: &Context) {
        let used = [
            self.channels.take_used(),
            self.users.take_used(),
            self.streams.take_used(),
            self.recents.take_used(),
        ];
        if used.contains(&true) {
            (self.used_ms, self.is_resting) = (ctx.now.mono_ms, false);
        }
        let rests = self.rests_at_ms().is_some_and(|at| at <= ctx.now.mono_ms);
        let size_max = ctx.settings.cache_size_max;
        let share = |size: usize| if rests { size.min(REST_SIZE) } else { size };
        let is_needed = |id: &ChannelId, channel: &Channel| {
            ctx.flow.has_waiting(id) || channel.has_gated() || channel.makes_cursors()
        };
        self.channels.shrink(share(size_max / 2), rests, is_needed);
        let channels = &self.channels;
        let logs_in =
            |uid: &Name, _: &User| channels.is_loading(&ChannelId::new(uid.clone(), kind::PERSON));
        self.users.shrink(share(size_max / 2), rests, logs_in);
        // One that something waits for is pinned.
        self.streams.shrink(share(size_max / 8), rests, |_, _| false);
        self.recents.shrink(share(size_max / 4), rests);
        self.is_resting |= rests;
    }

    /// When a shard that has nothing to do lets go of what it keeps.
    pub(crate) fn rests_at_ms(&self) -> Option<u64> {
        let rows = self.channels.size().max(self.users.size()).max(self.streams.size());
        let size = rows.max(self.recents.size());
        let much = size > REST_SIZE;
        (much && !self.is_resting).then_some(self.used_ms + REST_MS)
    }
}

fn failure_of(rows: &Rows) -> &str {
    match rows {
        Rows::Failed(error) => error,
        Rows::Channel(_)
        | Rows::User(_)
        | Rows::Users(_)
        | Rows::Messages(_)
        | Rows::Summaries(_)
        | Rows::Found(_)
        | Rows::Stream(_)
        | Rows::Scanned(_)
        | Rows::Streams(_)
        | Rows::Notices(_) => "the store answered another question",
    }
}
