//! From the users that this shard leads to their sessions: to a few at once, to many in slices ([`super::jobs`]).

use super::{
    Delivery,
    jobs::{ABSENT_PER_COST, CONNECTION_COST_MAX, Job, Recipients, SLICES_COST},
    parcels::again,
    unrouted::To,
};
use crate::{
    envelope::Part,
    id::SessionAddr,
    shard::{context::Context, presence::Presence, session::Sessions},
};

/// Recipients of messages for a few users that are served in one step, at most.
pub(super) const RECIPIENTS_PER_STEP_MAX: usize = 8_192;
/// Users of one slot who are looked for at once.
const LOOKUPS_MAX: usize = 4_096;

impl Delivery {
    /// Delivers what is for a few users, in order.
    pub(crate) fn deliver_small(
        &mut self,
        ctx: &mut Context,
        presence: &Presence,
        sessions: &mut Sessions,
    ) {
        while self.recipients_left > 0
            && let Some(mut job) = self.jobs.next_small()
        {
            while !job.is_done() {
                let jobs = std::slice::from_ref(&job);
                let (done, _) = self.deliver_part(ctx, (presence, sessions), jobs, usize::MAX);
                self.recipients_left = self.recipients_left.saturating_sub(done);
                job.advance(done);
            }
            self.completions.release(ctx, job.completion);
        }
    }

    /// Delivers to the next users of the large channels whose turn it is.
    pub(crate) fn deliver_slices(
        &mut self,
        ctx: &mut Context,
        presence: &Presence,
        sessions: &mut Sessions,
    ) {
        let (mut left, mut looked_up) = (SLICES_COST, 0);
        while left >= CONNECTION_COST_MAX
            && let Some((channel, mut line)) = self.jobs.next_line()
        {
            let (jobs, cost) = line.joint();
            while left >= cost && jobs.first().is_some_and(|job| !job.is_done()) {
                let (done, served) =
                    self.deliver_part(ctx, (presence, sessions), jobs, left / cost);
                looked_up += done;
                left = left.saturating_sub(served * cost + looked_up / ABSENT_PER_COST);
                looked_up %= ABSENT_PER_COST;
                jobs.iter_mut().for_each(|job| job.advance(done));
            }
            for job in line.take_done() {
                self.completions.release(ctx, job.completion);
            }
            self.jobs.put_back(channel, line);
        }
    }

    /// Delivers messages that go together to the next uids of one slot, until so many sessions have them, or
    /// hands them to whoever can; returns how many uids are done, and how many sessions they have.
    fn deliver_part(
        &mut self,
        ctx: &mut Context,
        (presence, sessions): (&Presence, &mut Sessions),
        jobs: &[Job],
        session_count_max: usize,
    ) -> (usize, usize) {
        let Some((part, next)) = jobs.first().and_then(Job::place) else {
            return (0, 0);
        };
        let rest = part.uids.len().saturating_sub(next);
        if !ctx.is_home(part.slot) {
            for Job { message, except, completion, .. } in jobs {
                let to = To::Uids(part.uids.clone());
                self.not_here(ctx, part.slot, message.clone(), to, *except, *completion);
            }
            return (rest, 0);
        }
        let Some(users) = presence.users_of(part.slot) else {
            return (rest, 0);
        };
        let held = self.held.get(&part.slot).is_some_and(|held| !held.is_empty());
        if held || !users.is_open() || !ctx.leads_now(part.slot) {
            for Job { message, except, completion, .. } in jobs {
                self.completions.hold(*completion);
                self.held.entry(part.slot).or_default().push_back(Job {
                    message: message.clone(),
                    parts: Recipients::Here([part.clone()].into()),
                    part: 0,
                    next,
                    except: again(*except, ctx.now.clock_ms()),
                    completion: *completion,
                });
            }
            return (rest, 0);
        }
        let mut found = std::mem::take(&mut self.found);
        let mut count = 0;
        for uid in part.uids.iter().skip(next).take(LOOKUPS_MAX) {
            if found.len() >= session_count_max {
                break;
            }
            let known = users.sessions_of(uid).iter();
            found.extend(known.map(|known| (known.session, known.earliest_ms())));
            count += 1;
        }
        for job in jobs {
            self.push(ctx, sessions, (job, part), &found);
            if count == rest {
                self.completions.await_endings(ctx, job, part);
            }
        }
        let served = found.len();
        found.clear();
        self.found = found;
        (count, served)
    }

    /// Has a message written to those of the sessions that are to get it, here or by their shards.
    fn push(
        &mut self,
        ctx: &mut Context,
        sessions: &mut Sessions,
        (job, part): (&Job, &Part),
        found: &[(SessionAddr, i64)],
    ) {
        let Job { message, except, completion, .. } = job;
        let mut targets = std::mem::take(&mut self.targets);
        let mut away = std::mem::take(&mut self.targets_away);
        for (session, earliest_ms) in found {
            let shard = session.shard();
            if except.leaves_out(*session, *earliest_ms) {
                continue;
            }
            if shard == ctx.me() {
                targets.push(session.conn);
            } else {
                away.entry(shard).or_default().push(session.conn);
            }
        }
        sessions.push(ctx, message, &targets);
        targets.clear();
        self.targets = targets;
        for (shard, conns) in away.drain(..) {
            let push = (message.clone(), conns);
            self.send_push(ctx, shard, push, (part, *except), *completion);
        }
        self.targets_away = away;
    }
}
