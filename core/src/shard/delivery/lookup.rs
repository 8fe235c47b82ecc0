//! Session lookup on the presence owner: turns a message into one push for each shard that has a
//! recipient's session.

use std::sync::Arc;

use super::{
    Delivery,
    batches::exclude_newer_sessions,
    jobs::{Job, Recipients},
    unrouted::DeliveryTarget,
};
use crate::{
    model::{
        id::{ChannelId, ConnId, Name, RaftGroupId, SessionAddr, ShardAddr},
        message::{Message, SharedMessage, flag},
    },
    peer::envelope::{BatchContent, Part, Parts, ShardResponse, Uids},
    shard::{
        context::Context,
        presence::{Presence, PresenceTable, UserSession},
        session::Sessions,
        task::Completion,
    },
    util::map::Map,
};

/// The maximum number of direct-message recipients served per turn.
pub(super) const RECIPIENTS_PER_STEP_MAX: usize = 8_192;
/// The approximate number of presence lookups for bulk messages per turn.
pub(super) const LOOKUPS_PER_STEP: usize = 4_096;
/// Relative costs of scanning an online index and of sending a batch, compared with one lookup.
pub(super) const INDEX_ENTRIES_PER_LOOKUP: usize = 8;
pub(super) const LOOKUPS_PER_BATCH: usize = 16;

impl Delivery {
    /// Delivers the messages that have few recipients, in order.
    pub(crate) fn deliver_small(
        &mut self,
        ctx: &mut Context,
        presence: &Presence,
        sessions: &mut Sessions,
    ) {
        self.jobs.prefetch_recipients(self.recipients_left);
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
        users: &PresenceTable,
    ) {
        let mut local = std::mem::take(&mut self.targets);
        let mut remote = std::mem::take(&mut self.remote_targets);
        let mut newer = Vec::new();
        find_listed((job, part), users, &mut newer, |shard, conn| match shard == ctx.me() {
            true => local.push(conn),
            false => remote.entry(shard).or_default().push(conn),
        });
        if !local.is_empty() {
            self.push(ctx, sessions, &job.message, &local, Completion::None);
            local.clear();
        }
        for (shard, conns) in remote.drain(..) {
            let content = BatchContent::Push { message: job.message.clone(), conns };
            self.send_push(ctx, shard, content, job, std::slice::from_ref(part));
        }
        (self.targets, self.remote_targets) = (local, remote);
        if !newer.is_empty() {
            self.push_to_newer(ctx, (job, std::slice::from_ref(part)), &newer, true);
        }
    }

    /// Offers a message to the sessions that started after its login cutoff. An earlier message may
    /// have had a later cutoff, and only a session knows whether it needs this one to avoid a gap.
    /// Returns the number of batches.
    #[cold]
    fn push_to_newer(
        &mut self,
        ctx: &mut Context,
        (job, parts): (&Job, &[Part]),
        newer: &[SessionAddr],
        is_direct: bool,
    ) -> usize {
        let Some(message) = copy_for_newer(ctx, &job.message) else { return 0 };
        let mut targets: Map<ShardAddr, Vec<ConnId>> = Map::default();
        for session in newer {
            targets.entry(session.shard()).or_default().push(session.conn);
        }
        let count = targets.len();
        for (shard, conns) in targets {
            let (message, conns) = (message.clone(), conns.into());
            if shard == ctx.me() && is_direct {
                // Like the direct pushes before and after it, this one takes no detour through a batch.
                self.queue_push(message, conns, Completion::None);
            } else {
                self.send_push(ctx, shard, BatchContent::BulkPush { message, conns }, job, parts);
            }
        }
        count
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
        // The login cutoffs of the Raft groups that are served from the index.
        let mut cutoffs: Vec<Option<i64>> = vec![None; ctx.settings.raft_group_count.into()];
        let (mut served, mut newer, mut cost) = (Parts::new(), Vec::new(), 0);
        while cost < LOOKUPS_PER_STEP
            && let Some(part) = job.parts.get(job.part)
        {
            job.part += 1;
            let Some(users) = self.users_or_divert(ctx, presence, job, part) else {
                cost += LOOKUPS_PER_BATCH;
                continue;
            };
            if let Some(members) = part.uids.as_set() {
                let index = self.online_indexes.of(channel);
                cost += index.refresh(part.raft_group, members, users);
                if let Some(cutoff) = cutoffs.get_mut(usize::from(part.raft_group.0)) {
                    *cutoff = Some(if sessions_fill_gaps(ctx) {
                        job.except.cutoff_ms()
                    } else {
                        index.cutoff_ms(part.raft_group, &job.message, job.except)
                    });
                }
            } else {
                cost += part.uids.len();
                find_listed((job, part), users, &mut newer, |to, conn| {
                    targets.entry(to).or_default().push(conn)
                });
            }
            served.push(part.clone());
        }
        if cutoffs.iter().any(Option::is_some) {
            let sender = job.except.sender();
            let listeners = self.online_indexes.sessions(channel, now_ms);
            cost += listeners.len() / INDEX_ENTRIES_PER_LOOKUP;
            for run in listeners.chunk_by(|a, b| a.session.shard() == b.session.shard()) {
                if run.first().is_some_and(|one| job.skips_node_of(one.session)) {
                    continue;
                }
                let mut wanted = run.iter().filter(|one| {
                    let cutoff = cutoffs.get(usize::from(one.raft_group.0)).copied().flatten();
                    let Some(cutoff) = cutoff.filter(|_| sender != Some(one.session)) else {
                        return false;
                    };
                    if one.earliest_ms > cutoff {
                        newer.push(one.session);
                    }
                    one.earliest_ms <= cutoff
                });
                if let Some(first) = wanted.next() {
                    let conns = targets.entry(first.session.shard()).or_default();
                    conns.reserve(run.len());
                    conns.push(first.session.conn);
                    conns.extend(wanted.map(|one| one.session.conn));
                }
            }
        }
        cost += served.len() + targets.len() * LOOKUPS_PER_BATCH;
        for (shard, conns) in targets {
            let content =
                BatchContent::BulkPush { message: job.message.clone(), conns: conns.into() };
            self.send_push(ctx, shard, content, job, &served);
        }
        if !newer.is_empty() {
            cost += self.push_to_newer(ctx, (job, &served), &newer, false) * LOOKUPS_PER_BATCH;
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
    ) -> Option<&'a PresenceTable> {
        let Job { message, except, completion, .. } = job;
        if !ctx.is_presence_owner(part.raft_group) {
            let to = DeliveryTarget::Uids(part.uids.clone());
            self.reroute(ctx, part.raft_group, message.clone(), to, *except, *completion);
            return None;
        }
        let users = presence.users_of(part.raft_group)?;
        if self.held.contains_key(&part.raft_group)
            || !users.is_open()
            || !ctx.has_lease(part.raft_group)
        {
            self.completions.hold(*completion);
            self.held.entry(part.raft_group).or_default().push_back(Job {
                message: message.clone(),
                parts: Recipients::Local([part.clone()].into()),
                part: 0,
                except: exclude_newer_sessions(*except, ctx.now.clock_ms()),
                ..*job
            });
            return None;
        }
        self.completions.await_closes(ctx, job, part);
        Some(users)
    }

    /// The stored messages for a user whose sessions have not been looked up yet.
    pub(crate) fn unresolved(
        &self,
        raft_group: RaftGroupId,
        uid: &Name,
        session: SessionAddr,
    ) -> Vec<SharedMessage> {
        let has_user = |part: &Part| {
            part.raft_group == raft_group
                && match &part.uids {
                    Uids::List(list) => list.contains(uid),
                    Uids::Set(set) => set.contains(uid),
                }
        };
        let jobs = self.jobs.iter().chain(self.held.get(&raft_group).into_iter().flatten());
        let jobs =
            jobs.filter(|job| job.message.is_stored() && job.remaining().iter().any(has_user));
        jobs.filter(|job| !job.skips_node_of(session)).map(|job| job.message.clone()).collect()
    }

    /// Finds the members of a large channel, within one Raft group, that have a master session.
    pub(crate) fn find_online(
        &mut self,
        ctx: &Context,
        presence: &Presence,
        channel: &ChannelId,
        part: &Part,
    ) -> ShardResponse {
        let raft_group = part.raft_group;
        let users = presence
            .users_of(raft_group)
            .filter(|users| users.is_open() && ctx.has_lease(raft_group));
        let (Some(users), Some(members)) = (users, part.uids.as_set()) else {
            return ShardResponse::NotLeader;
        };
        self.online_indexes.of(channel).refresh(raft_group, members, users);
        let listeners = self.online_indexes.sessions(channel, ctx.now.mono_ms).iter();
        let masters = listeners.filter(|one| one.raft_group == raft_group && one.is_master);
        ShardResponse::Uids(masters.map(|one| Arc::clone(&one.uid)).collect())
    }
}

/// The copy of a message for sessions that started after its login cutoff, if they may need one.
pub(super) fn copy_for_newer(ctx: &Context, message: &Message) -> Option<SharedMessage> {
    let flags = message.flags | flag::BEFORE_LOGIN;
    (message.seq != 0 && !message.is_notification() && sessions_fill_gaps(ctx))
        .then(|| Arc::new(Message { flags, ..message.clone() }))
}

/// Whether every session has a push history, which [`flag::BEFORE_LOGIN`] needs.
fn sessions_fill_gaps(ctx: &Context) -> bool {
    ctx.routing.has_peers()
}

/// Looks up each uid of a list. Sessions that started after the login cutoff go to `newer` instead.
fn find_listed(
    (job, part): (&Job, &Part),
    users: &PresenceTable,
    newer: &mut Vec<SessionAddr>,
    mut found: impl FnMut(ShardAddr, ConnId),
) {
    let Uids::List(uids) = &part.uids else {
        return;
    };
    let (sender, cutoff_ms) = (job.except.sender(), job.except.cutoff_ms());
    let mut visit = |known: &UserSession| {
        if job.skips_node_of(known.session) {
            return;
        }
        if known.earliest_ms() > cutoff_ms {
            newer.push(known.session);
        } else if sender != Some(known.session) {
            found(known.session.shard(), known.session.conn);
        }
    };
    if job.message.is_resync() {
        users.sessions().for_each(|(_, known)| visit(known));
    }
    for uid in &**uids {
        users.sessions_of(uid).iter().for_each(&mut visit);
    }
}
