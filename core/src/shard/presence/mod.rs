//! Presence: where each user's sessions are, and which ones a new login replaces
//! (docs/reference/client-protocol.md#devices).
//!
//! The leader of a user's Raft group is its presence owner. It learns of sessions from logins, and
//! from the announcements that shards send to a new leader. It holds deliveries until all shards
//! have announced, for at most [`ANNOUNCE_TIMEOUT_MS`] (G8, G11).

mod invariants;
pub(super) mod login;

use smallvec::SmallVec;

use super::{
    METADATA_GROUP,
    context::Context,
    routing::{ON_ROUTE_CHANGE, shards_of},
    task::Task,
};
use crate::{
    model::{
        connection::{Connection, End},
        demo,
        id::{ConnId, Name, NodeId, RaftGroupId, SessionAddr, ShardAddr},
        row::Device,
        session_log::ChangeLog,
    },
    peer::envelope::{AnnouncedSession, BatchContent},
    util::map::{Map, RaftGroupMap},
};

/// How long deliveries wait at a new leader for shards that have not announced their sessions.
const ANNOUNCE_TIMEOUT_MS: u64 = 1_000;
/// The clock error tolerated between two nodes, beyond the drift that grows with a delivery's age.
pub(super) const DRIFT_MS: u16 = 10;
/// The longest assumed transit time of an announcement.
const TRANSIT_MS: u16 = 1_000;

/// The DISCONNECT reason sent to a replaced device (docs/reference/client-protocol.md#devices).
const LOGGED_IN_ELSEWHERE: &str = "账号在其他设备上登录";

/// The sessions of users in the Raft groups that this shard leads or is about to lead. Has no
/// access to messages.
#[derive(Debug, Default)]
pub(crate) struct Presence(RaftGroupMap<PresenceTable>);

/// The sessions of the users in one Raft group.
#[derive(Debug, Default)]
pub(crate) struct PresenceTable {
    /// Most users have one session. Storing it inline saves a cache miss in every delivery.
    by_uid: Map<Name, SmallVec<[UserSession; 1]>>,
    /// Every change of `by_uid`.
    changes: ChangeLog,
    /// The shards that have announced their sessions, with the term of the leader they addressed.
    announced: Map<ShardAddr, u64>,
    /// The deadline for announcements; `None` until this shard leads.
    open_ms: Option<u64>,
    is_open: bool,
    /// When it first served deliveries (`Now::clock_ms`).
    served_ms: Option<i64>,
}

/// A session of a user.
#[derive(Debug, Clone)]
pub(crate) struct UserSession {
    pub(crate) session: SessionAddr,
    pub(crate) device_flag: u8,
    level: u8,
    device_id: Name,
    /// The start time, by this shard's `Now::clock_ms`.
    since_ms: i64,
    /// How much earlier than `since_ms` the session may have started.
    uncertainty_ms: u16,
}

/// One chunk of the sessions that a shard announces to a Raft group's new leader.
#[derive(Debug)]
pub(crate) struct Announcement {
    pub(crate) from: ShardAddr,
    pub(crate) raft_group: RaftGroupId,
    /// The term of the leader that it is meant for.
    pub(crate) term: u64,
    /// Whether this is the shard's first chunk.
    pub(crate) first: bool,
    /// Whether this is the shard's last chunk.
    pub(crate) last: bool,
    pub(crate) sessions: Vec<AnnouncedSession>,
}

/// The session that a status event is about, and its new state.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SessionChange {
    pub(crate) device_flag: u8,
    pub(crate) conn: u64,
    pub(crate) is_online: bool,
}

/// The start or end of a session, as reported by webhook (docs/develop/webhooks.md#useronlinestatus).
#[derive(Clone, Debug)]
pub(crate) struct StatusChange {
    pub(crate) raft_group: RaftGroupId,
    pub(crate) uid: Name,
    pub(crate) device_flag: u8,
    pub(crate) item: Name,
    /// A remaining connection of the device, or 0.
    pub(crate) conn: u64,
}

impl PresenceTable {
    /// Whether the table is complete enough to serve deliveries.
    pub(crate) fn is_open(&self) -> bool {
        self.is_open
    }

    pub(crate) fn sessions_of(&self, uid: &str) -> &[UserSession] {
        self.by_uid.get(uid).map_or(&[], SmallVec::as_slice)
    }

    pub(crate) fn uids(&self) -> impl ExactSizeIterator<Item = &Name> {
        self.by_uid.keys()
    }

    pub(crate) fn changes(&self) -> &ChangeLog {
        &self.changes
    }

    /// Every session.
    pub(crate) fn sessions(&self) -> impl Iterator<Item = (&Name, &UserSession)> {
        self.by_uid.iter().flat_map(|(uid, sessions)| sessions.iter().map(move |one| (uid, one)))
    }

    /// Builds the status event for a session that started or ended. Its counts reflect the state
    /// after the change.
    pub(crate) fn status(
        &self,
        raft_group: RaftGroupId,
        uid: &Name,
        change: SessionChange,
    ) -> StatusChange {
        let SessionChange { device_flag, conn, is_online } = change;
        let sessions = self.sessions_of(uid);
        let of_device = || sessions.iter().filter(|other| other.device_flag == device_flag);
        let (count, online) = (of_device().count(), u8::from(is_online));
        let item = format!("{uid}-{device_flag}-{online}-{conn}-{count}-{}", sessions.len()).into();
        let conn = of_device().next_back().map_or(0, |other| other.session.conn.0);
        StatusChange { raft_group, uid: uid.clone(), device_flag, item, conn }
    }

    fn remove(&mut self, session: SessionAddr, uid: &Name) -> Option<UserSession> {
        let sessions = self.by_uid.get_mut(uid)?;
        let index = sessions.iter().position(|known| known.session == session)?;
        let removed = sessions.remove(index);
        if sessions.is_empty() {
            self.by_uid.swap_remove(uid);
        }
        self.changes.push(uid.clone());
        Some(removed)
    }
}

impl Presence {
    pub(crate) fn users_of(&self, raft_group: RaftGroupId) -> Option<&PresenceTable> {
        self.0.get(&raft_group)
    }

    /// The sessions of a user, if this shard leads it and knows all of them.
    pub(crate) fn sessions_of(&self, ctx: &Context, uid: &str) -> Option<&[UserSession]> {
        let raft_group = ctx.raft_group_of(uid);
        let users =
            self.0.get(&raft_group).filter(|users| users.is_open && ctx.has_lease(raft_group))?;
        Some(users.sessions_of(uid))
    }

    /// The number of online users.
    pub(crate) fn user_count(&self) -> usize {
        self.0.values().map(|users| users.by_uid.len()).sum()
    }

    fn add(&mut self, raft_group: RaftGroupId, uid: Name, session: UserSession) {
        let users = self.0.get_or_insert_with(raft_group, PresenceTable::default);
        users.changes.push(uid.clone());
        users.by_uid.entry(uid).or_default().push(session);
    }

    /// Queues a webhook event for a session that started or ended.
    fn report_status(
        &self,
        ctx: &mut Context,
        raft_group: RaftGroupId,
        uid: &Name,
        change: SessionChange,
    ) {
        if ctx.settings.status_webhook_on
            && !demo::is_name(uid)
            && let Some(users) = self.0.get(&raft_group)
        {
            ctx.tasks.push_back(Task::Status(Box::new(users.status(raft_group, uid, change))));
        }
    }

    /// Reports a session that started, or whose end is known.
    fn report_session(&self, ctx: &mut Context, uid: &Name, session: &UserSession, end: End) {
        let connection = session.connection(ctx, end);
        ctx.tasks.push_back(Task::LogConnection { uid: uid.clone(), connection });
        self.report_status(ctx, ctx.raft_group_of(uid), uid, session.change(end == End::Open));
    }

    /// Builds the offline event for a device that did not reconnect after a leader change.
    pub(crate) fn offline_status(
        &self,
        raft_group: RaftGroupId,
        uid: &Name,
        device_flag: u8,
        conn: u64,
    ) -> Option<StatusChange> {
        Some(self.0.get(&raft_group)?.status(
            raft_group,
            uid,
            SessionChange { device_flag, conn, is_online: false },
        ))
    }

    /// Removes a session that has closed.
    pub(crate) fn on_left(&mut self, ctx: &mut Context, session: SessionAddr, uid: &Name) {
        let raft_group = ctx.raft_group_of(uid);
        let removed = self.0.get_mut(&raft_group).and_then(|users| users.remove(session, uid));
        if let Some(removed) = removed {
            self.report_session(ctx, uid, &removed, End::At(ctx.now.unix_ms));
        }
    }

    /// Closes every session of a device with a DISCONNECT, which states whether another device
    /// replaced it.
    pub(crate) fn kick_device(
        &mut self,
        ctx: &mut Context,
        uid: &Name,
        device_flag: u8,
        is_replaced: bool,
    ) {
        let text = if is_replaced { LOGGED_IN_ELSEWHERE } else { "" };
        let of_device =
            |old: &UserSession| (old.device_flag == device_flag).then(|| Some(text.into()));
        self.close_sessions(ctx, uid, of_device);
    }

    /// Unregisters all sessions of a user, and returns them for the caller to close.
    pub(crate) fn take_sessions(&mut self, ctx: &mut Context, uid: &Name) -> Vec<SessionAddr> {
        let sessions = self.known_sessions_of(ctx, uid, None);
        for session in &sessions {
            self.on_left(ctx, *session, uid);
        }
        sessions
    }

    /// Closes the sessions for which `close_reason` returns `Some`. The inner value is the
    /// DISCONNECT reason, if one is sent.
    fn close_sessions(
        &mut self,
        ctx: &mut Context,
        uid: &Name,
        close_reason: impl Fn(&UserSession) -> Option<Option<Name>>,
    ) {
        let raft_group = ctx.raft_group_of(uid);
        let Some(users) = self.0.get_mut(&raft_group) else {
            return;
        };
        let Some(sessions) = users.by_uid.get_mut(uid) else {
            return;
        };
        let mut ended = Vec::new();
        sessions.retain(|session| match close_reason(session) {
            Some(text) => {
                ended.push((session.clone(), text));
                false
            }
            None => true,
        });
        if sessions.is_empty() {
            users.by_uid.swap_remove(uid);
        }
        users.changes.push(uid.clone());
        for (old, text) in ended {
            let content = BatchContent::Kick { conn: old.session.conn, text };
            let to = old.session.shard();
            ctx.tasks.push_back(Task::SendBatch { to, content });
            self.report_session(ctx, uid, &old, End::At(ctx.now.unix_ms));
        }
    }

    /// The known sessions of a user or of one of its devices, even if this shard is not the leader
    /// yet.
    pub(crate) fn known_sessions_of(
        &self,
        ctx: &Context,
        uid: &str,
        device_id: Option<&Name>,
    ) -> Vec<SessionAddr> {
        let users = self.0.get(&ctx.raft_group_of(uid));
        let sessions = users.map_or(&[][..], |users| users.sessions_of(uid)).iter();
        let wanted = sessions.filter(|known| device_id.is_none_or(|id| known.device_id == *id));
        wanted.map(|known| known.session).collect()
    }

    // ---- leadership changes ----

    /// Takes ownership of a Raft group's presence. Deliveries wait until all shards have announced
    /// their sessions.
    pub(crate) fn begin(&mut self, ctx: &mut Context, raft_group: RaftGroupId) {
        let open_ms = ctx.now.mono_ms + ANNOUNCE_TIMEOUT_MS;
        self.0.get_or_insert_with(raft_group, PresenceTable::default).open_ms = Some(open_ms);
        ctx.routing.schedule_retry(open_ms);
        self.open_if_complete(ctx, raft_group);
    }

    /// Drops the presence of a Raft group that another shard leads.
    pub(crate) fn end(&mut self, raft_group: RaftGroupId) {
        self.0.swap_remove(&raft_group);
    }

    /// Starts serving once all shards have announced or the deadline has passed. This requires a
    /// lease; otherwise pushes made by another leader would count as missed.
    pub(crate) fn open_if_complete(&mut self, ctx: &mut Context, raft_group: RaftGroupId) {
        let term = ctx.routing.term_of(raft_group);
        let Some(users) = self.0.get_mut(&raft_group).filter(|users| !users.is_open) else {
            return;
        };
        let has_announced =
            |shard: &ShardAddr| users.announced.get(shard).is_some_and(|of| *of >= term);
        let is_complete = users.open_ms.is_some_and(|open_ms| {
            open_ms <= ctx.now.mono_ms || ctx.routing.shards_alive().iter().all(has_announced)
        });
        if !is_complete || !ctx.has_lease(raft_group) {
            return;
        }
        // The sessions of dead nodes also count as unknown.
        let is_absent = |shard: &ShardAddr| {
            ctx.routing.peer(shard.node).is_some_and(|peer| peer.dead) || !has_announced(shard)
        };
        let absent: Vec<ShardAddr> =
            ctx.routing.shards_known().into_iter().filter(is_absent).collect();
        users.is_open = true;
        users.served_ms.get_or_insert(ctx.now.clock_ms());
        // From now on, unknown sessions miss pushes.
        for shard in absent {
            ctx.tasks.push_back(Task::Miss {
                at: shard,
                conns: Vec::new(),
                raft_groups: vec![raft_group],
            });
        }
        ctx.tasks.push_back(Task::PresenceReady { raft_group });
    }

    /// Opens the tables whose announcement deadline has passed, with the sessions known so far.
    pub(crate) fn open_due(&mut self, ctx: &mut Context) {
        let now = ctx.now.mono_ms;
        let (mut due, mut next_ms) = (Vec::new(), ON_ROUTE_CHANGE);
        for (raft_group, users) in self.0.iter() {
            match users.open_ms {
                Some(open_ms) if !users.is_open && open_ms <= now => due.push(*raft_group),
                Some(open_ms) if !users.is_open => next_ms = next_ms.min(open_ms),
                Some(_) | None => {}
            }
        }
        ctx.routing.schedule_retry(next_ms);
        for raft_group in due {
            self.open_if_complete(ctx, raft_group);
        }
    }

    /// Rechecks every table after a node is declared dead, since its announcements are no longer
    /// awaited.
    pub(crate) fn open_complete(&mut self, ctx: &mut Context) {
        let raft_groups: Vec<RaftGroupId> = self.0.keys().copied().collect();
        for raft_group in raft_groups {
            self.open_if_complete(ctx, raft_group);
        }
    }

    // ---- announcements ----

    /// Whether deliveries were served before a node was reached, and its sessions are still unknown.
    pub(crate) fn has_overlooked(&self, ctx: &Context, node: NodeId) -> bool {
        let Some(peer) = ctx.routing.peer(node) else { return false };
        self.0.iter().any(|(raft_group, users)| {
            *raft_group != METADATA_GROUP
                && users.served_ms.is_some_and(|served_ms| served_ms < peer.since_ms)
                && shards_of(node, peer.shard_count).any(|it| !users.announced.contains_key(&it))
        })
    }

    /// Handles one chunk of a shard's session announcement.
    pub(crate) fn on_announce(&mut self, ctx: &mut Context, chunk: Announcement) {
        let Announcement { from, raft_group, term, first, last, sessions } = chunk;
        let users = self.0.get_or_insert_with(raft_group, PresenceTable::default);
        if first {
            users.changes.invalidate();
            users.by_uid.retain(|_, sessions| {
                sessions.retain(|known| known.session.shard() != from);
                !sessions.is_empty()
            });
        }
        if first && !last {
            // The table is incomplete until the last chunk arrives, so pushes wait as they do for a
            // new leader.
            users.is_open = false;
            users.announced.swap_remove(&from);
            if let Some(open_ms) = &mut users.open_ms {
                *open_ms = ctx.now.mono_ms + ANNOUNCE_TIMEOUT_MS;
                ctx.routing.schedule_retry(*open_ms);
            }
        }
        let clock_ms = ctx.now.clock_ms();
        // A node that this one had not reached yet was not counted as absent, but its sessions
        // have missed pushes all the same.
        if let Some(peer) = ctx.routing.peer(from.node)
            && !users.announced.contains_key(&from)
            && users.served_ms.is_some_and(|served_ms| served_ms < peer.since_ms)
        {
            let older = sessions.iter().filter(|one| one.age_ms > clock_ms - peer.since_ms);
            let conns: Vec<ConnId> = older.map(|one| one.conn).collect();
            if !conns.is_empty() {
                ctx.tasks.push_back(Task::Miss { at: from, conns, raft_groups: Vec::new() });
            }
        }
        for AnnouncedSession { uid, conn, device_flag, level, device_id, age_ms } in sessions {
            let session = SessionAddr { node: from.node, conn };
            let since_ms = clock_ms.saturating_sub(age_ms);
            let uncertainty_ms = TRANSIT_MS;
            let new =
                UserSession { session, device_flag, level, device_id, since_ms, uncertainty_ms };
            let known = self.0.get(&raft_group).map_or(&[][..], |users| users.sessions_of(&uid));
            let newer = known.iter().find_map(|old| {
                let is_newer = (old.since_ms, old.session) > (new.since_ms, new.session);
                is_newer.then(|| old.replaces(&new)).flatten()
            });
            if let Some(text) = newer {
                let content = BatchContent::Kick { conn, text };
                ctx.tasks.push_back(Task::SendBatch { to: from, content });
                continue;
            }
            if let Some(users) = self.0.get_mut(&raft_group) {
                users.remove(session, &uid);
            }
            self.close_sessions(ctx, &uid, |old| new.replaces(old));
            self.add(raft_group, uid, new);
        }
        if last {
            if let Some(users) = self.0.get_mut(&raft_group) {
                users.announced.insert(from, term);
            }
            self.open_if_complete(ctx, raft_group);
        }
    }

    /// Handles a node that was declared dead. If it is still running, its sessions now miss pushes.
    /// That is recorded immediately where this shard has a lease, and otherwise when it resumes
    /// serving.
    pub(crate) fn miss_sessions_of(&mut self, ctx: &mut Context, node: NodeId) {
        let mut missed: Map<ShardAddr, Vec<ConnId>> = Map::default();
        for (raft_group, session) in self.forget_sessions_of(ctx, node) {
            if ctx.has_lease(raft_group) {
                missed.entry(session.shard()).or_default().push(session.conn);
            } else if let Some(users) = self.0.get_mut(&raft_group) {
                users.is_open = false;
            }
        }
        for (at, conns) in missed {
            ctx.tasks.push_back(Task::Miss { at, conns, raft_groups: Vec::new() });
        }
    }

    /// Removes a node's closed or unreachable sessions, and returns them with their users' Raft
    /// groups.
    pub(crate) fn forget_sessions_of(
        &mut self,
        ctx: &mut Context,
        node: NodeId,
    ) -> Vec<(RaftGroupId, SessionAddr)> {
        let mut forgotten = Vec::new();
        let mut ended = Vec::new();
        for (raft_group, users) in self.0.iter_mut() {
            users.changes.invalidate();
            users.announced.retain(|shard, _| shard.node != node);
            users.by_uid.retain(|uid, sessions| {
                for known in sessions.iter().filter(|known| known.session.node == node) {
                    forgotten.push((*raft_group, known.session));
                    if ctx.settings.status_webhook_on {
                        ended.push((*raft_group, uid.clone(), known.change(false)));
                    }
                }
                sessions.retain(|known| known.session.node != node);
                !sessions.is_empty()
            });
        }
        for (raft_group, uid, change) in ended {
            self.report_status(ctx, raft_group, &uid, change);
        }
        forgotten
    }
}

impl UserSession {
    /// The session as an interval in Unix ms.
    pub(crate) fn connection(&self, ctx: &Context, end: End) -> Connection {
        let age_ms = ctx.now.clock_ms().saturating_sub(self.since_ms);
        let start_ms = ctx.now.unix_ms.saturating_sub(age_ms);
        Connection { device_flag: self.device_flag, start_ms, end }
    }

    /// Whether the session is known from an announcement rather than from a login on this leader.
    pub(crate) fn is_announced(&self) -> bool {
        self.uncertainty_ms == TRANSIT_MS
    }

    /// The earliest possible start time.
    pub(crate) fn earliest_ms(&self) -> i64 {
        self.since_ms.saturating_sub(self.uncertainty_ms.into())
    }

    /// Whether the session belongs to a master device.
    pub(crate) fn is_master(&self) -> bool {
        self.level == Device::MASTER
    }

    fn change(&self, is_online: bool) -> SessionChange {
        SessionChange { device_flag: self.device_flag, conn: self.session.conn.0, is_online }
    }

    /// Whether this session replaces an older one, and the DISCONNECT reason if one is sent
    /// (docs/reference/client-protocol.md#devices).
    fn replaces(&self, old: &Self) -> Option<Option<Name>> {
        if old.device_flag != self.device_flag {
            return None;
        }
        match (old.device_id == self.device_id, self.level == Device::MASTER) {
            (true, _) => Some(None),
            (false, true) => Some(Some("login in other device".into())),
            (false, false) => None,
        }
    }
}

#[cfg(test)]
mod tests;
