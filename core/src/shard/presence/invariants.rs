//! Checks the presence tables (see [`crate::shard::invariants`]).

use super::Presence;
use crate::shard::{context::Context, invariants::Audit};

impl Presence {
    pub(crate) fn check_invariants(&self, ctx: &Context, audit: &mut Audit) {
        for (raft_group, users) in self.0.iter() {
            assert!(!users.is_open || users.open_ms.is_some(), "a follower serves presence");
            // Past its deadline, a table waits only for the lease.
            let deadline = users.open_ms.filter(|open_ms| *open_ms > ctx.now.mono_ms);
            audit.retries_ms.extend(deadline.filter(|_| !users.is_open));
            for (uid, sessions) in &users.by_uid {
                assert_eq!(ctx.raft_group_of(uid), *raft_group, "Raft group of an online user");
                assert!(!sessions.is_empty(), "a user without sessions counts as online");
                let mut rest = sessions.iter();
                while let Some(known) = rest.next() {
                    let is_unique = rest.clone().all(|other| other.session != known.session);
                    assert!(is_unique, "a session is registered twice");
                }
            }
        }
    }
}
