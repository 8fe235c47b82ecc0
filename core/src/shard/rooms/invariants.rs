//! Recomputes the rooms' bytes, and compares the indexes by connection with the feeds.

use super::{Rooms, backlog::Backlog};
use crate::shard::{invariants::Audit, memory::Memory, session::Sessions};

impl Rooms {
    pub(crate) fn check_invariants(&self, memory: &Memory, sessions: &Sessions, audit: &mut Audit) {
        let mut backlogs: usize = self.audiences.backlogs().map(Backlog::audit).sum();
        let (mut output, mut joins, mut viewers) = (0, 0, 0);
        for (room, feed) in &self.feeds {
            backlogs += feed.backlog.as_ref().map_or(0, Backlog::audit);
            output += feed.fan_out.audit(audit);
            joins += feed.joins.audit(audit);
            for conn in feed.fan_out.viewers.keys() {
                assert!(sessions.uid_of(*conn).is_some(), "a viewer has no session");
                assert!(self.connections.watched.contains(*conn, room), "a viewer is not indexed");
                viewers += 1;
            }
        }
        assert_eq!(self.connections.watched.count(), viewers, "watched rooms");
        self.connections.check_waiting(self.feeds.values().map(|feed| &feed.joins));
        assert_eq!(memory.joins.used(), joins, "bytes of waiting joins");
        for (account, size) in [(&memory.room_backlogs, backlogs), (&memory.room_output, output)] {
            assert_eq!(account.used(), size, "bytes of room messages");
            assert!(size <= account.limit(), "rooms exceed their budget");
        }
    }
}
