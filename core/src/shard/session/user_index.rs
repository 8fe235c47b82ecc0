//! This shard's sessions by user. Only multicasts need it, so the first one builds it.

use std::collections::VecDeque;

use smallvec::SmallVec;

use super::{Sessions, departed::Departed};
use crate::{
    model::{
        id::{ConnId, Name},
        session_log::ChangeLog,
    },
    util::map::Map,
};

#[derive(Clone, Copy, Debug)]
pub(crate) struct LocalSession {
    pub(crate) conn: ConnId,
    /// The start time (`Now::clock_ms`).
    pub(crate) since_ms: i64,
    /// Otherwise it is in [`Departed`], and may still raise offline events.
    pub(crate) is_open: bool,
}

#[derive(Debug, Default)]
pub(crate) struct UserIndex {
    by_uid: Map<Name, SmallVec<[LocalSession; 1]>>,
    /// Every change of `by_uid`.
    changes: ChangeLog,
    /// The sessions that are not open, oldest first.
    departed: VecDeque<(Name, ConnId)>,
}

impl UserIndex {
    pub(crate) fn sessions_of(&self, uid: &str) -> &[LocalSession] {
        self.by_uid.get(uid).map_or(&[], SmallVec::as_slice)
    }

    pub(crate) fn uids(&self) -> impl ExactSizeIterator<Item = &Name> {
        self.by_uid.keys()
    }

    pub(crate) fn changes(&self) -> &ChangeLog {
        &self.changes
    }

    pub(super) fn add(&mut self, uid: &Name, session: LocalSession) {
        self.by_uid.entry(uid.clone()).or_default().push(session);
        self.changes.push(uid.clone());
    }

    pub(super) fn add_departed(&mut self, uid: &Name, conn: ConnId, since_ms: i64) {
        self.add(uid, LocalSession { conn, since_ms, is_open: false });
        self.departed.push_back((uid.clone(), conn));
    }

    pub(super) fn remove(&mut self, uid: &Name, conn: ConnId) {
        if let Some((index, _, sessions)) = self.by_uid.get_full_mut(uid) {
            sessions.retain(|session| session.conn != conn);
            if sessions.is_empty() {
                self.by_uid.swap_remove_index(index);
            }
            self.changes.push(uid.clone());
        }
    }

    /// Removes the sessions that `departed` has forgotten.
    pub(super) fn expire(&mut self, departed: &Departed) {
        while let Some((uid, conn)) = self.departed.pop_front_if(|it| !departed.contains(it.1)) {
            self.remove(&uid, conn);
        }
    }

    pub(super) fn open_count(&self) -> usize {
        self.by_uid.values().map(SmallVec::len).sum::<usize>() - self.departed.len()
    }
}

impl Sessions {
    pub(crate) fn by_user(&mut self) -> (&UserIndex, &Departed) {
        let users = self.users.get_or_insert_with(|| {
            let mut users = UserIndex::default();
            for link in self.conns.iter().flatten().map(|entry| &entry.link) {
                if let Some(live) = link.session.live() {
                    let (conn, since_ms) = (link.conn, live.since_ms);
                    users.add(&live.uid, LocalSession { conn, since_ms, is_open: true });
                }
            }
            self.departed.iter().for_each(|(uid, conn)| users.add_departed(uid, conn, 0));
            users
        });
        (users, &self.departed)
    }
}
