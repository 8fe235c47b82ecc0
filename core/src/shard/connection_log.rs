//! Stores when users were connected ([`crate::model::connection`]).
//!
//! A login must not wait for storage, and a reconnect storm must not become a storm of commits. So
//! the presence owner only notes whose sessions have changed. Each housekeeping pass then reads and
//! rewrites those users' rows, with one batch in flight per Raft group. If it cannot, or loses the
//! leadership first, the connections are missing or have an unknown end.

use crate::{
    entry::Command,
    model::{
        change::{Page, Query},
        connection::{
            Connection, ConnectionsQuery, ConnectionsRow, End, PER_USER_MAX, UserSessions,
        },
        id::{Name, RaftGroupId},
        row::{Read, Rows},
    },
    release::format,
    shard::{
        cache::{ReadPurpose, StateCache},
        context::Context,
        presence::Presence,
        replica::{Replica, Replicas, Waiter},
        schedule::Status,
    },
    util::map::Map,
};

const BATCH_USERS_MAX: usize = 1_024;
/// The users who can wait in one Raft group.
const WAITING_USERS_MAX: usize = 65_536;

/// The Unix ms up to which an erasure forbids storing anything about a user.
type ErasedUntil = fn(&Replica, &str) -> Option<i64>;

#[derive(Debug, Default)]
pub(crate) struct ConnectionLog {
    /// Only Raft groups with unwritten changes have an entry.
    by_group: Map<RaftGroupId, Unwritten>,
}

/// Users whose sessions have changed, each with those that have ended.
type Users = Map<Name, Vec<Connection>>;

#[derive(Debug, Default)]
struct Unwritten {
    waiting: Users,
    batch: Option<Batch>,
}

#[derive(Debug)]
struct Batch {
    /// Any other number belongs to an earlier period of leadership.
    number: u64,
    /// Unix ms.
    started_ms: i64,
    users: Users,
}

impl Unwritten {
    fn add(&mut self, uid: Name, ended: impl IntoIterator<Item = Connection>) {
        if self.waiting.len() < WAITING_USERS_MAX || self.waiting.contains_key(&uid) {
            let known = self.waiting.entry(uid).or_default();
            known.extend(ended);
            known.drain(..known.len().saturating_sub(PER_USER_MAX));
        }
    }
}

/// `None` unless this shard knows all of the user's sessions.
fn with_live_sessions(
    ctx: &Context,
    presence: &Presence,
    uid: &Name,
    ended: impl Iterator<Item = Connection>,
) -> Option<UserSessions> {
    let live = presence.sessions_of(ctx, uid)?.iter().map(|it| it.connection(ctx, End::Open));
    Some(UserSessions { uid: uid.clone(), connections: ended.chain(live).collect() })
}

impl ConnectionLog {
    /// Notes that a session has started or ended.
    pub(crate) fn push(
        &mut self,
        ctx: &Context,
        replicas: &Replicas,
        erased_until_ms: ErasedUntil,
        uid: Name,
        new: Connection,
    ) {
        let raft_group = ctx.raft_group_of(&uid);
        let Some(replica) = replicas.get(raft_group).filter(|_| ctx.leads(raft_group)) else {
            return;
        };
        let ended = Some(new).filter(|it| it.end != End::Open);
        let is_erased = |it: Connection| {
            erased_until_ms(replica, &uid).is_some_and(|until_ms| it.start_ms <= until_ms)
        };
        if ctx.format >= format::RELEASE_0_6 && !ended.is_some_and(is_erased) {
            self.by_group.entry(raft_group).or_default().add(uid, ended);
        }
    }

    /// What the stored row may lack. `None` unless this shard knows all of the user's sessions.
    pub(crate) fn sessions_of(
        &self,
        ctx: &Context,
        presence: &Presence,
        uid: &Name,
    ) -> Option<UserSessions> {
        let unwritten = self.by_group.get(&ctx.raft_group_of(uid));
        let in_batch = unwritten.and_then(|it| it.batch.as_ref()?.users.get(uid));
        let waiting = unwritten.and_then(|it| it.waiting.get(uid));
        let ended = in_batch.into_iter().chain(waiting).flatten().copied();
        with_live_sessions(ctx, presence, uid, ended)
    }

    /// Starts a batch in each Raft group that has none in flight.
    pub(crate) fn flush(&mut self, ctx: &mut Context, cache: &mut StateCache, presence: &Presence) {
        for raft_group in Vec::from_iter(self.by_group.keys().copied()) {
            self.start_batch(ctx, cache, presence, raft_group);
        }
    }

    fn start_batch(
        &mut self,
        ctx: &mut Context,
        cache: &mut StateCache,
        presence: &Presence,
        raft_group: RaftGroupId,
    ) {
        let Some(unwritten) = self.by_group.get_mut(&raft_group).filter(|it| it.batch.is_none())
        else {
            return;
        };
        if ctx.disk.rejects_writes {
            return self.resign(raft_group);
        }
        // Taking the last users moves no others.
        let first = unwritten.waiting.len().saturating_sub(ctx.settings.capped(BATCH_USERS_MAX));
        let sessions_of = |(uid, ended): (&Name, &Vec<Connection>)| {
            with_live_sessions(ctx, presence, uid, ended.iter().copied())
        };
        let Some(users) = unwritten.waiting.iter().skip(first).map(sessions_of).collect() else {
            return;
        };
        let query = Query::Connections(Box::new(ConnectionsQuery { raft_group, users }));
        let number = ctx.next_number();
        let users = unwritten.waiting.drain(first..).collect();
        unwritten.batch = Some(Batch { number, started_ms: ctx.now.unix_ms, users });
        let read = Read::Query(Box::new(query), ctx.change_time());
        cache.read(ctx, raft_group, read, ReadPurpose::Connections(raft_group, number));
    }

    /// Proposes the updated rows. If that fails, the users wait for the next pass.
    pub(crate) fn on_read(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        erased_until_ms: ErasedUntil,
        raft_group: RaftGroupId,
        number: u64,
        rows: Rows,
    ) {
        let batch = self.by_group.get(&raft_group).and_then(|it| it.batch.as_ref());
        let Some(batch) = batch.filter(|batch| batch.number == number) else { return };
        let (Rows::Page(page), Some(replica)) = (rows, replicas.get(raft_group)) else {
            return self.requeue(raft_group);
        };
        let Ok(Page::Connections(values)) = *page else { return self.requeue(raft_group) };
        let is_after_erasure = |uid: &Name, ended: &[Connection]| {
            let oldest_ms = ended.iter().map(|it| it.start_ms).fold(batch.started_ms, i64::min);
            erased_until_ms(replica, uid).is_none_or(|until_ms| until_ms < oldest_ms)
        };
        let rows = std::iter::zip(&batch.users, values)
            .filter(|((uid, ended), _)| is_after_erasure(uid, ended))
            .map(|((uid, _), value)| ConnectionsRow { uid: uid.clone(), value: Some(value) });
        let command = (Command::PutConnections(rows.collect()), Waiter::Connections(number));
        if !replicas.offer(ctx, raft_group, [command]) {
            self.requeue(raft_group);
        }
    }

    fn requeue(&mut self, raft_group: RaftGroupId) {
        let Some(unwritten) = self.by_group.get_mut(&raft_group) else { return };
        let Some(batch) = unwritten.batch.take() else { return };
        for (uid, ended) in batch.users {
            unwritten.add(uid, ended);
        }
    }

    /// Ends a batch. A full one follows at once.
    pub(crate) fn finish(
        &mut self,
        ctx: &mut Context,
        cache: &mut StateCache,
        presence: &Presence,
        raft_group: RaftGroupId,
        number: u64,
        is_applied: bool,
    ) {
        let Some(unwritten) = self.by_group.get_mut(&raft_group) else { return };
        if unwritten.batch.as_ref().is_none_or(|batch| batch.number != number) {
            return;
        }
        if !is_applied {
            return self.requeue(raft_group);
        }
        unwritten.batch = None;
        if unwritten.waiting.is_empty() {
            self.by_group.swap_remove(&raft_group);
        } else if unwritten.waiting.len() >= ctx.settings.capped(BATCH_USERS_MAX) {
            self.start_batch(ctx, cache, presence, raft_group);
        }
    }

    pub(crate) fn resign(&mut self, raft_group: RaftGroupId) {
        self.by_group.swap_remove(&raft_group);
    }

    #[inline]
    pub(crate) fn report(&self, ctx: &Context, status: &mut Status) {
        status.needs_housekeeping_if(|| !self.by_group.is_empty());
        // Otherwise a restart would hide the last-seen time of everyone who was connected.
        let can_commit = |raft_group: &RaftGroupId| ctx.has_lease(*raft_group);
        status.delays_shutdown_if(|| {
            !ctx.routing.is_in_minority() && self.by_group.keys().any(can_commit)
        });
    }
}
