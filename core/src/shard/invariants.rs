//! The check of a shard's bookkeeping, for the simulator and tests. The server never calls it.
//!
//! Each component recomputes its counters, byte totals and indexes from the state that they
//! summarize. What spans components is collected in an [`Audit`] and compared last.

use super::{Shard, task::Completion};
use crate::model::id::ConnId;

/// What components hold on behalf of others.
#[derive(Default)]
pub(crate) struct Audit {
    /// One for each unit of outstanding delivery work.
    pub(crate) holds: Vec<Completion>,
    /// The connection of each SEND that has no SENDACK yet.
    pub(crate) sends: Vec<ConnId>,
    /// Deadlines that rely on the retry timer of routing.
    pub(crate) retries_ms: Vec<u64>,
}

impl Shard {
    /// Verifies the shard's counters, windows, memory accounts and indexes between two steps. It
    /// visits all queued work, so it is too slow for production.
    ///
    /// # Panics
    ///
    /// If any of them disagrees with the underlying state.
    pub fn check_invariants(&self) {
        let Self {
            ctx,
            sessions,
            presence,
            connection_log: _,
            send_gate,
            changes,
            replicas,
            delivery,
            rooms,
            cache,
            webhook,
            system_accounts: _,
            early_sends: _,
            next_housekeeping_ms: _,
        } = self;
        assert!(ctx.tasks.is_empty() && ctx.acks.is_empty(), "a step left tasks behind");
        let audit = &mut Audit::default();
        presence.check_invariants(ctx, audit);
        ctx.routing.check_invariants(&ctx.memory, audit);
        ctx.hooks.check_invariants(audit);
        ctx.revalidation.check_invariants(&ctx.memory);
        ctx.flow.check_invariants(delivery.completions.windowed());
        cache.check_invariants(&ctx.memory, audit);
        replicas.check_invariants(&ctx.memory);
        replicas.check_dedupe_size();
        changes.check_invariants(&ctx.memory);
        webhook.check_invariants();
        send_gate.room_limits.check_invariants(&ctx.memory.room_senders);
        rooms.check_invariants(&ctx.memory, sessions, audit);
        sessions.check_invariants(&ctx.memory, audit);
        delivery.check_invariants(&ctx.memory, audit);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{
        model::{
            id::{RaftGroupId, ShardId},
            message::Message,
        },
        settings::Settings,
    };

    fn checked_shard() -> Shard {
        let shard = Shard::new(ShardId(0), Arc::new(Settings::default()), [7; 32]);
        shard.check_invariants();
        shard
    }

    #[test]
    #[should_panic(expected = "bytes of unacknowledged RECVs")]
    fn detects_bytes_that_no_queue_holds() {
        let shard = checked_shard();
        let _leaked = shard.ctx.memory.unacked.charge(1);
        shard.check_invariants();
    }

    #[test]
    #[should_panic(expected = "a deadline is not scheduled")]
    fn detects_presence_deadline_without_a_timer() {
        let mut shard = checked_shard();
        shard.presence.begin(&mut shard.ctx, RaftGroupId(1));
        shard.ctx.routing.take_due(u64::MAX);
        shard.check_invariants();
    }

    #[test]
    #[should_panic(expected = "units of a channel window")]
    fn detects_window_that_no_delivery_will_vacate() {
        let mut shard = checked_shard();
        shard.ctx.flow.begin_delivery(&Message::example(), 3, 0);
        shard.check_invariants();
    }
}
