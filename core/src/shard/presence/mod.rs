//! Who is logged in where, and who must go (docs/protocol.md#devices).
//!
//! The leader of a uid's slot knows it from logins and from what shards announce when they hear of a new
//! leader; until all have, it lets deliveries wait, at most [`WAIT_MS`] (G8, G11).

mod changes;
mod login;

use self::changes::ChangeLog;
use super::{context::Context, routing::WHEN_TOLD, task::Task};
use crate::{
    envelope::{Announced, Content},
    id::{ConnId, Name, NodeId, SessionAddr, ShardAddr, SlotId},
    map::{Map, SlotMap},
    row::Device,
};

/// How long deliveries wait at a new leader for shards that have not announced their sessions.
const WAIT_MS: u64 = 1_000;
/// How far the clocks of two nodes may run apart while something is delivered.
const DRIFT_MS: u16 = 10;
/// How long an announcement may be on its way.
const WAY_MS: u16 = 1_000;

/// What the client of a kicked device is told (docs/protocol.md#devices).
const LOGGED_IN_ELSEWHERE: &str = "账号在其他设备上登录";

/// The sessions of users whose slots this shard leads, or is about to. Never knows a message.
#[derive(Debug, Default)]
pub(crate) struct Presence(SlotMap<Users>);

/// The sessions of a slot's users.
#[derive(Debug, Default)]
pub(crate) struct Users {
    by_uid: Map<Name, Vec<UserSession>>,
    /// Every change of `by_uid`.
    changes: ChangeLog,
    /// Who has announced its sessions, and to the leader of which term.
    announced: Map<ShardAddr, u64>,
    /// When it serves at the latest; `None`: this shard does not lead yet.
    open_ms: Option<u64>,
    is_open: bool,
}

/// A session of a user.
#[derive(Debug, Clone)]
pub(crate) struct UserSession {
    pub(crate) session: SessionAddr,
    pub(crate) device_flag: u8,
    level: u8,
    device_id: Name,
    /// When it began, by this shard's `Now::clock_ms`.
    since_ms: i64,
    /// It may have begun so much earlier.
    late_ms: u16,
}

/// A session that began or ended, with what a receiver of webhooks is told of it (docs/http-api.md#useronlinestatus).
#[derive(Clone, Debug)]
pub(crate) struct StatusChange {
    pub(crate) slot: SlotId,
    pub(crate) uid: Name,
    pub(crate) device_flag: u8,
    pub(crate) item: Name,
    /// A connection that the device still has; 0: none.
    pub(crate) conn: u64,
}

impl Users {
    /// Whether all sessions are known, as far as shards can tell.
    pub(crate) fn is_open(&self) -> bool {
        self.is_open
    }

    pub(crate) fn sessions_of(&self, uid: &str) -> &[UserSession] {
        self.by_uid.get(uid).map_or(&[], Vec::as_slice)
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

    /// What is told of a session that began or ended; the counts are those after it.
    pub(crate) fn status(&self, slot: SlotId, uid: &Name, change: (u8, u64, bool)) -> StatusChange {
        let (device_flag, conn, is_online) = change;
        let sessions = self.sessions_of(uid);
        let of_device = || sessions.iter().filter(|other| other.device_flag == device_flag);
        let (count, online) = (of_device().count(), u8::from(is_online));
        let item = format!("{uid}-{device_flag}-{online}-{conn}-{count}-{}", sessions.len()).into();
        let conn = of_device().next_back().map_or(0, |other| other.session.conn.0);
        StatusChange { slot, uid: uid.clone(), device_flag, item, conn }
    }

    fn remove(&mut self, session: SessionAddr, uid: &Name) -> Option<UserSession> {
        let sessions = self.by_uid.get_mut(uid)?;
        let place = sessions.iter().position(|known| known.session == session)?;
        let removed = sessions.remove(place);
        if sessions.is_empty() {
            self.by_uid.swap_remove(uid);
        }
        self.changes.push(uid.clone());
        Some(removed)
    }
}

impl Presence {
    pub(crate) fn users_of(&self, slot: SlotId) -> Option<&Users> {
        self.0.get(&slot)
    }

    /// The sessions of a user, if this shard leads it and knows all of them.
    pub(crate) fn sessions_of(&self, ctx: &Context, uid: &str) -> Option<&[UserSession]> {
        let slot = ctx.slot_of(uid);
        let users = self.0.get(&slot).filter(|users| users.is_open && ctx.leads_now(slot))?;
        Some(users.sessions_of(uid))
    }

    /// Users with a session.
    pub(crate) fn user_count(&self) -> usize {
        self.0.values().map(|users| users.by_uid.len()).sum()
    }

    fn add(&mut self, slot: SlotId, uid: Name, session: UserSession) {
        let users = self.0.get_or_insert_with(slot, Users::default);
        users.changes.push(uid.clone());
        // Most users have one session; a Vec grows to four at once.
        users.by_uid.entry(uid).or_insert_with(|| Vec::with_capacity(1)).push(session);
    }

    /// Has the receiver of webhooks hear of a session that began or ended.
    fn tell_status(&self, ctx: &mut Context, slot: SlotId, uid: &Name, change: (u8, u64, bool)) {
        if ctx.settings.tells_status
            && let Some(users) = self.0.get(&slot)
        {
            ctx.local.push_back(Task::Status(Box::new(users.status(slot, uid, change))));
        }
    }

    /// What would be told of a device that has not come back since another led.
    pub(crate) fn status_of_gone(
        &self,
        slot: SlotId,
        uid: &Name,
        (device_flag, conn): (u8, u64),
    ) -> Option<StatusChange> {
        Some(self.0.get(&slot)?.status(slot, uid, (device_flag, conn, false)))
    }

    /// A session is over.
    pub(crate) fn on_left(&mut self, ctx: &mut Context, session: SessionAddr, uid: &Name) {
        let slot = ctx.slot_of(uid);
        let removed = self.0.get_mut(&slot).and_then(|users| users.remove(session, uid));
        if let Some(removed) = removed {
            self.tell_status(ctx, slot, uid, removed.change(false));
        }
    }

    /// Ends every session of a device with a DISCONNECT, which says whether another has taken its place.
    pub(crate) fn kick_device(
        &mut self,
        ctx: &mut Context,
        (uid, device_flag): (&Name, u8),
        is_replaced: bool,
    ) {
        let text = if is_replaced { LOGGED_IN_ELSEWHERE } else { "" };
        let of_device =
            |old: &UserSession| (old.device_flag == device_flag).then(|| Some(text.into()));
        self.end_sessions(ctx, uid, of_device);
    }

    /// Ends the sessions for which `how` gives the text of a DISCONNECT, or none.
    fn end_sessions(
        &mut self,
        ctx: &mut Context,
        uid: &Name,
        how: impl Fn(&UserSession) -> Option<Option<Name>>,
    ) {
        let slot = ctx.slot_of(uid);
        let Some(users) = self.0.get_mut(&slot) else {
            return;
        };
        let Some(sessions) = users.by_uid.get_mut(uid) else {
            return;
        };
        let mut ended = Vec::new();
        sessions.retain(|session| match how(session) {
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
            let content = Content::Kick { conn: old.session.conn, text };
            let to = old.session.shard();
            ctx.local.push_back(Task::Parcel { to, content });
            self.tell_status(ctx, slot, uid, old.change(false));
        }
    }

    /// The sessions of a user, or of one of its devices, as far as they are known, whether or not this shard
    /// leads the user yet.
    pub(crate) fn known_sessions_of(
        &self,
        ctx: &Context,
        uid: &str,
        device_id: Option<&Name>,
    ) -> Vec<SessionAddr> {
        let users = self.0.get(&ctx.slot_of(uid));
        let sessions = users.map_or(&[][..], |users| users.sessions_of(uid)).iter();
        let wanted = sessions.filter(|known| device_id.is_none_or(|id| known.device_id == *id));
        wanted.map(|known| known.session).collect()
    }

    // ---- a slot is led here, or not any more ----

    /// This shard leads the slot now: its deliveries wait until all shards have announced theirs.
    pub(crate) fn begin(&mut self, ctx: &mut Context, slot: SlotId) {
        let open_ms = ctx.now.mono_ms + WAIT_MS;
        self.0.get_or_insert_with(slot, Users::default).open_ms = Some(open_ms);
        ctx.routing.due_at(open_ms);
        self.open_if_complete(ctx, slot);
    }

    /// Another shard leads the slot.
    pub(crate) fn end(&mut self, slot: SlotId) {
        self.0.swap_remove(&slot);
    }

    /// Serves when all shards have announced theirs, or have had the time for it; and not without a
    /// lease, or pushes would count as gone by that another leader has made.
    pub(crate) fn open_if_complete(&mut self, ctx: &mut Context, slot: SlotId) {
        let term = ctx.routing.term_of(slot);
        let Some(users) = self.0.get_mut(&slot).filter(|users| !users.is_open) else {
            return;
        };
        let has_told = |shard: &ShardAddr| users.announced.get(shard).is_some_and(|of| *of >= term);
        let is_complete = users.open_ms.is_some_and(|open_ms| {
            open_ms <= ctx.now.mono_ms || ctx.routing.shards_alive().iter().all(has_told)
        });
        if !is_complete || !ctx.leads_now(slot) {
            return;
        }
        // Dead ones are among those whose sessions are not known.
        let is_absent = |shard: &ShardAddr| {
            ctx.routing.peer(shard.node).is_some_and(|peer| peer.dead) || !has_told(shard)
        };
        let absent: Vec<ShardAddr> =
            ctx.routing.shards_known().into_iter().filter(is_absent).collect();
        users.is_open = true;
        // From now on pushes go by at sessions that are not known here.
        for shard in absent {
            ctx.local.push_back(Task::Miss { at: shard, conns: Vec::new(), slots: vec![slot] });
        }
        ctx.local.push_back(Task::UsersKnown { slot });
    }

    /// Slots whose deliveries have waited long enough are served with what is known.
    pub(crate) fn open_due(&mut self, ctx: &mut Context) {
        let now = ctx.now.mono_ms;
        let (mut due, mut next_ms) = (Vec::new(), WHEN_TOLD);
        for (slot, users) in self.0.iter() {
            match users.open_ms {
                Some(open_ms) if !users.is_open && open_ms <= now => due.push(*slot),
                Some(open_ms) if !users.is_open => next_ms = next_ms.min(open_ms),
                Some(_) | None => {}
            }
        }
        ctx.routing.due_at(next_ms);
        for slot in due {
            self.open_if_complete(ctx, slot);
        }
    }

    /// A node is dead: nobody waits for it any more.
    pub(crate) fn open_complete(&mut self, ctx: &mut Context) {
        let slots: Vec<SlotId> = self.0.keys().copied().collect();
        for slot in slots {
            self.open_if_complete(ctx, slot);
        }
    }

    // ---- announcements ----

    /// A shard has told which sessions it has.
    pub(crate) fn on_announce(
        &mut self,
        ctx: &mut Context,
        (from, slot, term): (ShardAddr, SlotId, u64),
        (first, last, sessions): (bool, bool, Vec<Announced>),
    ) {
        let users = self.0.get_or_insert_with(slot, Users::default);
        if first {
            users.changes.invalidate();
            users.by_uid.retain(|_, sessions| {
                sessions.retain(|known| known.session.shard() != from);
                !sessions.is_empty()
            });
        }
        if first && !last {
            // Some are missing until the last piece is here: pushes wait, as for a new leader.
            users.is_open = false;
            users.announced.swap_remove(&from);
            if let Some(open_ms) = &mut users.open_ms {
                *open_ms = ctx.now.mono_ms + WAIT_MS;
                ctx.routing.due_at(*open_ms);
            }
        }
        let clock_ms = ctx.now.clock_ms();
        for Announced { uid, conn, device_flag, level, device_id, age_ms } in sessions {
            let session = SessionAddr { node: from.node, conn };
            let since_ms = clock_ms.saturating_sub(age_ms);
            let late_ms = WAY_MS;
            let new = UserSession { session, device_flag, level, device_id, since_ms, late_ms };
            let known = self.0.get(&slot).map_or(&[][..], |users| users.sessions_of(&uid));
            let younger = known.iter().find_map(|old| {
                let is_younger = (old.since_ms, old.session) > (new.since_ms, new.session);
                is_younger.then(|| old.ends(&new)).flatten()
            });
            if let Some(text) = younger {
                let content = Content::Kick { conn, text };
                ctx.local.push_back(Task::Parcel { to: from, content });
                continue;
            }
            if let Some(users) = self.0.get_mut(&slot) {
                users.remove(session, &uid);
            }
            self.end_sessions(ctx, &uid, |old| new.ends(old));
            self.add(slot, uid, new);
        }
        if last {
            if let Some(users) = self.0.get_mut(&slot) {
                users.announced.insert(from, term);
            }
            self.open_if_complete(ctx, slot);
        }
    }

    /// A node counts as dead. If it lives, its sessions miss from now on what is pushed to their users:
    /// at once where this shard has a lease, else when it serves again.
    pub(crate) fn miss_sessions_of(&mut self, ctx: &mut Context, node: NodeId) {
        let mut missed: Map<ShardAddr, Vec<ConnId>> = Map::default();
        for (slot, session) in self.forget_sessions_of(ctx, node) {
            if ctx.leads_now(slot) {
                missed.entry(session.shard()).or_default().push(session.conn);
            } else if let Some(users) = self.0.get_mut(&slot) {
                users.is_open = false;
            }
        }
        for (at, conns) in missed {
            ctx.local.push_back(Task::Miss { at, conns, slots: Vec::new() });
        }
    }

    /// A node's sessions are over, or nobody can reach them; which, and their users' slots.
    pub(crate) fn forget_sessions_of(
        &mut self,
        ctx: &mut Context,
        node: NodeId,
    ) -> Vec<(SlotId, SessionAddr)> {
        let mut forgotten = Vec::new();
        let mut ended = Vec::new();
        for (slot, users) in self.0.iter_mut() {
            users.changes.invalidate();
            users.announced.retain(|shard, _| shard.node != node);
            users.by_uid.retain(|uid, sessions| {
                let theirs = sessions.extract_if(.., |known| known.session.node == node);
                for known in theirs {
                    forgotten.push((*slot, known.session));
                    if ctx.settings.tells_status {
                        ended.push((*slot, uid.clone(), known.change(false)));
                    }
                }
                !sessions.is_empty()
            });
        }
        for (slot, uid, change) in ended {
            self.tell_status(ctx, slot, &uid, change);
        }
        forgotten
    }
}

impl UserSession {
    /// Whether another leader let it in.
    pub(crate) fn is_announced(&self) -> bool {
        self.late_ms == WAY_MS
    }

    /// It did not begin before.
    pub(crate) fn earliest_ms(&self) -> i64 {
        self.since_ms.saturating_sub(self.late_ms.into())
    }

    /// Whether it is of a master device.
    pub(crate) fn is_master(&self) -> bool {
        self.level == Device::MASTER
    }

    /// Its device, its connection, and whether it began.
    fn change(&self, is_online: bool) -> (u8, u64, bool) {
        (self.device_flag, self.session.conn.0, is_online)
    }

    /// Whether an older session must go when this one comes, and with which text
    /// (docs/protocol.md#devices).
    fn ends(&self, old: &Self) -> Option<Option<Name>> {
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
