//! Recomputes the connection counts, send windows and unacknowledged bytes.

use super::{Sessions, window::Reading};
use crate::shard::{invariants::Audit, memory::Memory};

impl Sessions {
    /// `audit` must have all pending sends.
    pub(crate) fn check_invariants(&self, memory: &Memory, audit: &mut Audit) {
        audit.sends.sort_unstable();
        let (mut connections, mut sessions, mut senders) = (0, 0, 0);
        let (mut unacked, mut histories) = (self.departed.audit(), 0);
        for link in self.conns.iter().flatten().map(|entry| &entry.link) {
            connections += 1;
            let Some(live) = link.session.live() else { continue };
            sessions += 1;
            senders += usize::from(live.waiting_size > 0);
            unacked += live.unacked.audit();
            histories += live.history.as_ref().map_or(0, |history| history.charged_size());
            let pending = audit.sends.partition_point(|conn| *conn <= link.conn)
                - audit.sends.partition_point(|conn| *conn < link.conn);
            assert_eq!(live.waiting as usize, pending, "unacknowledged sends of a connection");
            assert!(pending > 0 || live.waiting_size == 0, "send window of an idle connection");
            let will_be_read = match link.reading {
                Reading::Active => true,
                Reading::Paused => pending > 0,
                Reading::Resumable => self.window.resumable.contains(&link.conn),
                Reading::Resuming | Reading::Final => false,
            };
            assert!(will_be_read, "a connection is stuck in {:?}", link.reading);
        }
        assert_eq!(self.connection_count, connections, "connections");
        assert_eq!(self.session_count, sessions, "sessions");
        if let Some(users) = &self.users {
            assert_eq!(users.open_count() as u64, sessions, "sessions in the user index");
        }
        assert!(self.idle_timers.len() as u64 >= connections, "a connection has no idle timer");
        assert_eq!(self.window.senders, senders, "connections that share the send window");
        assert_eq!(memory.unacked.used(), unacked, "bytes of unacknowledged RECVs");
        assert_eq!(memory.push_history.used(), histories, "bytes of push histories");
    }
}
