//! A room's viewers on this shard, and the rooms that each connection watches.

use smallvec::SmallVec;

use crate::{
    model::{
        id::{ConnId, Name, fnv1a_64},
        room::WATCHED_COUNT_MAX,
    },
    shard::session::Sessions,
    util::map::{Map, Set, shrink_if_sparse},
};

pub(super) type Viewers = Map<ConnId, Viewer>;

#[derive(Debug)]
pub(super) struct Viewer {
    /// Lets a kick find its users without visiting every session.
    uid_hash: u64,
    /// The position of the first message that it has yet to receive.
    pub(super) next_position: u64,
    /// The last viewer count that it was sent, or 0.
    pub(super) last_count: u32,
    pub(super) wants_count: bool,
    /// A member receives new messages by ordinary delivery instead.
    pub(super) is_member: bool,
}

impl Viewer {
    pub(super) fn new(uid: &str, next_position: u64, is_member: bool) -> Self {
        let uid_hash = fnv1a_64(uid.as_bytes());
        Self { uid_hash, next_position, last_count: 0, wants_count: false, is_member }
    }
}

/// The viewers that belong to these users.
pub(super) fn of_users(viewers: &Viewers, sessions: &Sessions, uids: &[Name]) -> Set<ConnId> {
    if uids.is_empty() {
        return Set::default();
    }
    let hashes: Set<u64> = uids.iter().map(|uid| fnv1a_64(uid.as_bytes())).collect();
    let uids: Set<&Name> = uids.iter().collect();
    let candidates = viewers.iter().filter(|(_, viewer)| hashes.contains(&viewer.uid_hash));
    let is_named = |conn: &ConnId| sessions.uid_of(*conn).is_some_and(|uid| uids.contains(uid));
    candidates.map(|(conn, _)| *conn).filter(is_named).collect()
}

/// The IDs of the rooms that each connection has joined.
#[derive(Debug, Default)]
pub(super) struct Watched(Map<ConnId, SmallVec<[Name; 1]>>);

impl Watched {
    /// Returns `false` if the connection watches too many rooms.
    pub(super) fn try_add(&mut self, conn: ConnId, room: &Name) -> bool {
        let rooms = self.0.entry(conn).or_default();
        let has_room = rooms.len() < WATCHED_COUNT_MAX;
        if has_room {
            rooms.push(room.clone());
        }
        has_room
    }

    pub(super) fn remove(&mut self, conn: ConnId, room: &Name) {
        let Some(rooms) = self.0.get_mut(&conn) else { return };
        rooms.retain(|known| known != room);
        if rooms.is_empty() {
            self.0.swap_remove(&conn);
        }
    }

    pub(super) fn shrink(&mut self) {
        shrink_if_sparse(&mut self.0);
    }

    pub(super) fn contains(&self, conn: ConnId, room: &Name) -> bool {
        self.0.get(&conn).is_some_and(|rooms| rooms.contains(room))
    }

    /// Joined connections, counted once per room.
    pub(super) fn count(&self) -> usize {
        self.0.values().map(SmallVec::len).sum()
    }

    pub(super) fn take(&mut self, conn: ConnId) -> SmallVec<[Name; 1]> {
        self.0.swap_remove(&conn).unwrap_or_default()
    }
}
