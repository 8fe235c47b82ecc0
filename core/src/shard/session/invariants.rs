//! Recomputes the connection counts, send windows and unacknowledged bytes.

use super::Sessions;
use crate::shard::{invariants::Audit, memory::Memory};

impl Sessions {
    /// `audit` must have all pending sends.
    pub(crate) fn check_invariants(&self, memory: &Memory, audit: &mut Audit) {
        audit.sends.sort_unstable();
        let links = || self.conns.iter().flatten().map(|entry| &entry.link);
        let (mut connections, mut sessions) = (0, 0);
        let (mut unacked, mut histories) = (self.departed.audit(), 0);
        for link in links() {
            connections += 1;
            let Some(live) = link.session.live() else { continue };
            sessions += 1;
            unacked += live.unacked.audit();
            histories += live.history.as_ref().map_or(0, |history| history.charged_size());
            let pending = audit.sends.partition_point(|conn| *conn <= link.conn)
                - audit.sends.partition_point(|conn| *conn < link.conn);
            assert_eq!(live.waiting as usize, pending, "unacknowledged sends of a connection");
        }
        assert_eq!(self.connection_count, connections, "connections");
        assert_eq!(self.session_count, sessions, "sessions");
        if let Some(users) = &self.users {
            assert_eq!(users.open_count() as u64, sessions, "sessions in the user index");
        }
        assert!(self.idle_timers.len() as u64 >= connections, "a connection has no idle timer");
        self.window.check_invariants(links());
        self.backlogs.check_invariants(links(), memory.input.used());
        assert_eq!(memory.unacked.used(), unacked, "bytes of unacknowledged RECVs");
        assert_eq!(memory.push_history.used(), histories, "bytes of push histories");
    }
}
