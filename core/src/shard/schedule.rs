//! Scheduling: what each component needs from the next turn, and the timers that give it that.
//!
//! Every function here that visits the components names all fields of its struct, and so do the
//! components' `report` methods. A new component or timer does not compile until it is considered.

use super::{Shard, hooks, rate_limit, webhook::Sources};
use crate::effect::StepOutcome;

/// The interval between housekeeping passes while any work is pending.
const HOUSEKEEPING_MS: u64 = 500;
/// How soon fan-out is tried again while client sockets are congested.
const CONGESTION_MS: u64 = 2;
const NEVER: u64 = u64::MAX;

/// The pending work of a shard, to which each component adds its own. It is collected after every
/// turn, so conditions that may need a scan are closures, which run only if their result matters.
pub(crate) struct Status {
    /// Work that needs neither an event nor room in client sockets.
    pub(crate) has_work: bool,
    /// Output that needs only room in client sockets.
    pub(crate) has_output: bool,
    wake_at_ms: u64,
    is_busy: bool,
    is_idle: bool,
}

impl Status {
    /// Asks about neither housekeeping nor shutdown, by assuming the worst.
    const QUICK: Self = Self {
        has_work: false,
        has_output: false,
        wake_at_ms: NEVER,
        is_busy: true,
        is_idle: false,
    };

    /// Requests a turn at this time (`Now::mono_ms`).
    #[inline(always)]
    pub(crate) fn wake_at(&mut self, due_ms: Option<u64>) {
        if let Some(due_ms) = due_ms
            && due_ms < self.wake_at_ms
        {
            self.wake_at_ms = due_ms;
        }
    }

    /// Requests housekeeping even if no event arrives.
    #[inline(always)]
    pub(crate) fn needs_housekeeping_if(&mut self, condition: impl FnOnce() -> bool) {
        self.is_busy = self.is_busy || condition();
    }

    /// Makes a graceful shutdown wait.
    #[inline(always)]
    pub(crate) fn delays_shutdown_if(&mut self, condition: impl FnOnce() -> bool) {
        self.is_idle = self.is_idle && !condition();
    }
}

impl Shard {
    fn report(&self, status: &mut Status) {
        let Self {
            ctx,
            sessions,
            // Announcement deadlines use the retry timer of `routing`.
            presence: _,
            connection_log,
            // Its sends wait in `flow` and `cache`.
            send_gate,
            changes,
            replicas,
            delivery,
            rooms,
            cache,
            webhook,
            system_accounts: _,
            // Their callers are counted in `ctx`.
            early_sends: _,
            next_housekeeping_ms,
        } = self;
        ctx.report(status);
        sessions.report(ctx, status);
        delivery.report(ctx, status);
        rooms.report(ctx, status);
        replicas.report(ctx, next_housekeeping_ms.saturating_sub(HOUSEKEEPING_MS), status);
        cache.report(status);
        changes.report(status);
        connection_log.report(ctx, status);
        status.needs_housekeeping_if(|| webhook.is_busy(replicas));
        status.needs_housekeeping_if(|| !send_gate.room_limits.is_empty());
    }

    /// When the next turn is needed. Unless `checks_busy`, housekeeping is assumed to be needed,
    /// which saves a scan of every replica.
    pub(super) fn outcome(&self, checks_busy: bool, is_congested: bool) -> StepOutcome {
        let mut status = Status { is_busy: !checks_busy, ..Status::QUICK };
        self.report(&mut status);
        if status.is_busy {
            status.wake_at(Some(self.next_housekeeping_ms));
        }
        if status.has_output && is_congested {
            status.wake_at(Some(self.ctx.now.mono_ms + CONGESTION_MS));
        }
        StepOutcome {
            more: status.has_work || (status.has_output && !is_congested),
            wake_at_ms: (status.wake_at_ms != NEVER).then_some(status.wake_at_ms),
        }
    }

    /// Whether the shard has no unanswered send or write, no push in flight, no client left to
    /// drain, and no pending offline check for a disconnected client.
    pub fn is_idle(&self) -> bool {
        let mut status = Status { is_idle: true, ..Status::QUICK };
        self.report(&mut status);
        status.is_idle
    }

    /// Runs the timers that are due, except those that [`Shard::step`] orders among other work.
    #[inline]
    pub(super) fn run_timers(&mut self) {
        let ctx = &mut self.ctx;
        rate_limit::sync_usage(ctx);
        hooks::expire_moderation(ctx);
        self.sessions.run_timers(ctx);
        while let Some(finished) = self.ctx.take_overdue_request() {
            self.on_finished(finished);
        }
        self.cache.retry_reads(&mut self.ctx);
        if self.ctx.now.mono_ms >= self.next_housekeeping_ms {
            self.run_housekeeping();
        }
    }

    #[cold]
    fn run_housekeeping(&mut self) {
        let Self {
            ctx,
            sessions: _,
            presence,
            connection_log,
            send_gate,
            changes,
            replicas,
            delivery,
            // Ticks before it writes.
            rooms: _,
            cache,
            webhook,
            system_accounts: _,
            early_sends: _,
            next_housekeeping_ms,
        } = self;
        let now_ms = ctx.now.mono_ms;
        *next_housekeeping_ms = now_ms + HOUSEKEEPING_MS;
        replicas.expire_waiters(ctx);
        ctx.expire_sends();
        ctx.expire_cut_off_requests();
        ctx.retry_revalidation();
        changes.expire(ctx);
        cache.expire_reads(ctx);
        changes.sync_commands.flush(ctx, cache, delivery);
        changes.pushes.flush(ctx, cache);
        connection_log.flush(ctx, cache, presence);
        ctx.flow.forget_idle(now_ms);
        send_gate.room_limits.expire(ctx);
        delivery.housekeeping(ctx, presence);
        replicas.maintain_outboxes(ctx, |raft_group, applied, is_pending| {
            delivery.completions.report_delivered_if_needed(raft_group, applied, is_pending)
        });
        webhook.housekeeping(ctx, &mut Sources { cache, replicas, presence });
        replicas.expire_replies(now_ms);
        replicas.maintain_dedupe(ctx);
    }
}
