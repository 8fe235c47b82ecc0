//! Session lookup on the presence owner: turns a message into one push for each shard that has a
//! recipient's session.

use std::sync::Arc;

use super::{
    Delivery,
    jobs::{Job, Recipients},
    parcels::again,
    unrouted::To,
};
use crate::{
    envelope::{Content, Part, Parts, ShardResponse, Uids},
    id::{ChannelId, ConnId, ShardAddr},
    map::Map,
    shard::{
        context::Context,
        presence::{Presence, Users},
        session::Sessions,
        task::Completion,
    },
};

/// The maximum number of direct-message recipients served per turn.
pub(super) const RECIPIENTS_PER_STEP_MAX: usize = 8_192;
/// The approximate number of presence lookups for bulk messages per turn.
const LOOKUPS_PER_STEP: usize = 4_096;
/// Relative costs of scanning an online index and of sending a batch, compared with one lookup.
const LISTENERS_PER_LOOKUP: usize = 8;
const LOOKUPS_PER_PARCEL: usize = 16;

impl Delivery {
    /// Delivers the messages that have few recipients, in order.
    pub(crate) fn deliver_small(
        &mut self,
        ctx: &mut Context,
        presence: &Presence,
        sessions: &mut Sessions,
    ) {
        while self.recipients_left > 0
            && let Some(job) = self.jobs.next_direct()
        {
            for part in job.remaining() {
                let cost = part.uids.len() * (1 + (job.message.payload.len() >> 10));
                self.recipients_left = self.recipients_left.saturating_sub(cost);
                if let Some(users) = self.users_or_divert(ctx, presence, &job, part) {
                    self.push_direct(ctx, sessions, (&job, part), users);
                }
            }
            self.completions.release(ctx, job.completion);
        }
    }

    fn push_direct(
        &mut self,
        ctx: &mut Context,
        sessions: &mut Sessions,
        (job, part): (&Job, &Part),
        users: &Users,
    ) {
        let mut here = std::mem::take(&mut self.targets);
        let mut away = std::mem::take(&mut self.targets_away);
        find_listed(job, part, users, |shard, conn| match shard == ctx.me() {
            true => here.push(conn),
            false => away.entry(shard).or_default().push(conn),
        });
        if !here.is_empty() {
            self.push(ctx, sessions, (&job.message, &here), Completion::None);
            here.clear();
        }
        for (shard, conns) in away.drain(..) {
            let content = Content::Push { message: job.message.clone(), conns };
            self.send_push(ctx, shard, content, (job, std::slice::from_ref(part)));
        }
        (self.targets, self.targets_away) = (here, away);
    }

    /// Resolves the next bulk messages, serving channels round-robin.
    pub(crate) fn deliver_bulk(&mut self, ctx: &mut Context, presence: &Presence) {
        let mut cost = 0;
        while cost < LOOKUPS_PER_STEP
            && let Some(mut job) = self.jobs.next_bulk()
        {
            cost += self.push_bulk(ctx, presence, &mut job);
            if job.is_done() {
                self.completions.release(ctx, job.completion);
            } else {
                self.jobs.put_back(job);
            }
        }
    }

    /// Resolves the next parts of a job: all of them, unless an index has to be built first. Returns the cost.
    fn push_bulk(&mut self, ctx: &mut Context, presence: &Presence, job: &mut Job) -> usize {
        let (channel, now_ms) = (&job.message.channel, ctx.now.mono_ms);
        let mut targets: Map<ShardAddr, Vec<ConnId>> = Map::default();
        let mut is_indexed = vec![false; ctx.settings.slot_count.into()];
        let (mut served, mut cost) = (Parts::new(), 0);
        while cost < LOOKUPS_PER_STEP
            && let Some(part) = job.parts.get(job.part)
        {
            job.part += 1;
            let Some(users) = self.users_or_divert(ctx, presence, job, part) else {
                cost += LOOKUPS_PER_PARCEL;
                continue;
            };
            if let Some(members) = part.uids.as_set() {
                cost += self.audiences.of(channel).refresh(part.slot, members, users);
                if let Some(is_indexed) = is_indexed.get_mut(usize::from(part.slot.0)) {
                    *is_indexed = true;
                }
            } else {
                cost += part.uids.len();
                find_listed(job, part, users, |to, conn| targets.entry(to).or_default().push(conn));
            }
            served.push(part.clone());
        }
        if is_indexed.contains(&true) {
            let listeners = self.audiences.listeners(channel, now_ms);
            cost += listeners.len() / LISTENERS_PER_LOOKUP;
            for run in listeners.chunk_by(|a, b| a.session.shard() == b.session.shard()) {
                let mut wanted = run.iter().filter(|one| {
                    is_indexed.get(usize::from(one.slot.0)) == Some(&true)
                        && !job.except.leaves_out(one.session, one.earliest_ms)
                });
                if let Some(first) = wanted.next() {
                    let conns = targets.entry(first.session.shard()).or_default();
                    conns.reserve(run.len());
                    conns.push(first.session.conn);
                    conns.extend(wanted.map(|one| one.session.conn));
                }
            }
        }
        cost += served.len() + targets.len() * LOOKUPS_PER_PARCEL;
        for (shard, conns) in targets {
            let content = Content::BulkPush { message: job.message.clone(), conns: conns.into() };
            self.send_push(ctx, shard, content, (job, &served));
        }
        cost
    }

    /// The presence table of a part's Raft group, if it can be served now. Otherwise the part is
    /// rerouted or held.
    fn users_or_divert<'a>(
        &mut self,
        ctx: &mut Context,
        presence: &'a Presence,
        job: &Job,
        part: &Part,
    ) -> Option<&'a Users> {
        let Job { message, except, completion, .. } = job;
        if !ctx.is_home(part.slot) {
            let to = To::Uids(part.uids.clone());
            self.not_here(ctx, part.slot, message.clone(), to, *except, *completion);
            return None;
        }
        let users = presence.users_of(part.slot)?;
        if self.held.contains_key(&part.slot) || !users.is_open() || !ctx.leads_now(part.slot) {
            self.completions.hold(*completion);
            self.held.entry(part.slot).or_default().push_back(Job {
                message: message.clone(),
                parts: Recipients::Here([part.clone()].into()),
                part: 0,
                except: again(*except, ctx.now.clock_ms()),
                ..*job
            });
            return None;
        }
        self.completions.await_endings(ctx, job, part);
        Some(users)
    }

    /// Finds the members of a large channel, within one Raft group, that have a master session.
    pub(crate) fn find_online(
        &mut self,
        ctx: &Context,
        presence: &Presence,
        (channel, part): (&ChannelId, &Part),
    ) -> ShardResponse {
        let slot = part.slot;
        let users = presence.users_of(slot).filter(|users| users.is_open() && ctx.leads_now(slot));
        let (Some(users), Some(members)) = (users, part.uids.as_set()) else {
            return ShardResponse::NotLeader;
        };
        self.audiences.of(channel).refresh(slot, members, users);
        let listeners = self.audiences.listeners(channel, ctx.now.mono_ms).iter();
        let masters = listeners.filter(|one| one.slot == slot && one.is_master);
        ShardResponse::Uids(masters.map(|one| Arc::clone(&one.uid)).collect())
    }
}

/// Looks up each uid of a list.
fn find_listed(job: &Job, part: &Part, users: &Users, mut found: impl FnMut(ShardAddr, ConnId)) {
    let Uids::List(uids) = &part.uids else {
        return;
    };
    for uid in &**uids {
        for known in users.sessions_of(uid) {
            if !job.except.leaves_out(known.session, known.earliest_ms()) {
                found(known.session.shard(), known.session.conn);
            }
        }
    }
}
