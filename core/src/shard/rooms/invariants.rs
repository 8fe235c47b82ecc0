//! Recomputes the rooms' bytes, and compares the indexes by connection with the feeds.

use super::{Rooms, backlog::Backlog, budget::VIEWER_SIZE};
use crate::shard::{invariants::Audit, memory::Memory, session::Sessions};

impl Rooms {
    pub(crate) fn check_invariants(&self, memory: &Memory, sessions: &Sessions, audit: &mut Audit) {
        let mut backlogs: usize = self.audiences.backlogs().map(Backlog::audit).sum();
        let (mut output, mut encoded, mut joins, mut viewers) = (0, 0, 0, 0);
        for (room, feed) in &self.feeds {
            backlogs += feed.backlog.as_ref().map_or(0, Backlog::audit);
            output += feed.fan_out.audit(audit);
            encoded += feed.fan_out.encoded_size();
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
        assert!(memory.room_viewers.used() >= VIEWER_SIZE * viewers, "bytes of viewers");
        assert_eq!(memory.room_backlogs.used(), backlogs, "bytes of room backlogs");
        assert_eq!(memory.room_output.used(), output + encoded, "bytes of room output");
        assert!(backlogs <= memory.room_backlogs.limit(), "room backlogs exceed their budget");
        assert!(output <= memory.room_output.limit(), "room output exceeds its budget");
    }
}
