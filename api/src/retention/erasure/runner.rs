//! The job that carries out erasures. [`jindou_core::model::erasure`] describes the protocol.

use std::collections::BTreeMap;

use futures::future::try_join_all;
use jindou_core::{
    model::{
        change::{Change, Changed, ChannelScan, Operation, Page, Query, Trace},
        channel_info::kind,
        erasure::{
            EPOCH_MIN, Erasure, ErasureCommand, ErasureReply, ErasureRequest, ErasureStep, Fence,
        },
        id::{ChannelId, Name, RaftGroupId},
    },
    request::{Failure, Reply, Request, Target},
    shard::METADATA_GROUP,
};

use crate::{backend::plugin::prefix_of, retention::job::Job, state::ApiState};

/// The wait for sends that were in flight when the user's sessions closed: their timeout.
const SETTLE_MS: u64 = 5_000;
/// The channels that are changed concurrently.
const CHANNELS_IN_FLIGHT: usize = 8;
/// A batch is claimed again after a request has failed this often.
const ATTEMPTS_MAX: u32 = 5;
/// The first backoff, which doubles.
const BACKOFF_MS: u64 = 50;

/// Why a batch was abandoned. Its next claim resumes at the same Raft group.
#[derive(Debug, thiserror::Error)]
enum Interrupted {
    #[error("superseded by a later claim")]
    Fenced { epoch_min: u64 },
    #[error(transparent)]
    Failed(Failure),
    #[error("unexpected reply")]
    Unexpected,
}

/// The Raft groups in the order that [`Erasure::groups_done`] counts.
pub(super) fn itinerary(api: &ApiState) -> impl Iterator<Item = RaftGroupId> {
    std::iter::once(METADATA_GROUP).chain((0..api.node.layout().group_count).map(RaftGroupId))
}

pub(in crate::retention) async fn run(job: Job<'_>) {
    let mut epoch_min = EPOCH_MIN;
    loop {
        job.idle().await;
        let mut batches = Vec::new();
        for (source, has_erasures) in job.led_groups().await.unwrap_or_default() {
            if has_erasures {
                batches.push((source, Batch::claim(job, source, epoch_min).await));
            }
        }
        if !batches.is_empty() {
            (job.sleep)(SETTLE_MS.min(job.api.settings.retention_interval_ms)).await;
        }
        for (source, batch) in batches {
            match async { batch?.run().await }.await {
                Ok(()) => {}
                Err(Interrupted::Fenced { epoch_min: needed }) => epoch_min = epoch_min.max(needed),
                Err(error @ (Interrupted::Failed(_) | Interrupted::Unexpected)) => {
                    tracing::warn!(raft_group = source.0, %error, "user erasure interrupted; retrying");
                }
            }
        }
    }
}

/// Sends a request, with retries.
async fn send(job: Job<'_>, group: RaftGroupId, request: Request) -> Result<Reply, Interrupted> {
    let mut attempts = 0;
    loop {
        let reply = job.api.node.request(Target::RaftGroup(group), request.clone()).await;
        if let Reply::Erasure(reply) = &reply
            && let ErasureReply::Fenced { epoch_min } = **reply
        {
            return Err(Interrupted::Fenced { epoch_min });
        }
        let Reply::Failed(failure) = reply else { return Ok(reply) };
        if attempts + 1 == ATTEMPTS_MAX {
            return Err(Interrupted::Failed(failure));
        }
        (job.sleep)(BACKOFF_MS << attempts).await;
        attempts += 1;
    }
}

async fn write(
    job: Job<'_>,
    group: RaftGroupId,
    command: ErasureCommand,
) -> Result<Reply, Interrupted> {
    send(job, group, Request::Erasure(ErasureRequest::Write(group, command).into())).await
}

/// The erasures of one claim.
struct Batch<'a> {
    job: Job<'a>,
    fence: Fence,
    erasures: Vec<Erasure>,
}

impl<'a> Batch<'a> {
    async fn claim(job: Job<'a>, source: RaftGroupId, epoch_min: u64) -> Result<Self, Interrupted> {
        if let Reply::Erasure(reply) =
            write(job, source, ErasureCommand::Claim { epoch_min }).await?
            && let ErasureReply::Claimed { epoch, erasures } = *reply
        {
            return Ok(Self { job, fence: Fence { source, epoch }, erasures });
        }
        Err(Interrupted::Unexpected)
    }

    async fn run(&self) -> Result<(), Interrupted> {
        let (job, Fence { source, epoch }) = (self.job, self.fence);
        let mut known = self.known_steps().await?;
        for (raft_group, groups_done) in itinerary(job.api).zip(1..) {
            let pending = self.erasures.iter().filter(|erasure| erasure.groups_done < groups_done);
            let uids: Vec<Name> = pending.map(|erasure| erasure.uid.clone()).collect();
            if uids.is_empty() {
                continue;
            }
            let mut steps = known.remove(&raft_group).unwrap_or_default();
            // The seal of an earlier visit does not cover this epoch.
            steps.retain(|(uid, _)| uids.contains(uid));
            for steps in steps.chunks(CHANNELS_IN_FLIGHT) {
                let started_ms = job.now_ms();
                try_join_all(steps.iter().map(|(_, step)| self.step(raft_group, step.clone())))
                    .await?;
                job.pace(started_ms).await;
            }
            if raft_group != METADATA_GROUP {
                self.scan(raft_group, &uids).await?;
                self.erase_claims(raft_group, &uids).await?;
            }
            self.step(raft_group, ErasureStep::Seal).await?;
            let drain = ErasureRequest::Drain { raft_group, source };
            send(job, raft_group, Request::Erasure(drain.into())).await?;
            write(job, source, ErasureCommand::Advance { epoch, uids, groups_done }).await?;
        }
        for Erasure { uid, .. } in &self.erasures {
            write(job, source, ErasureCommand::Finish { epoch, uid: uid.clone() }).await?;
        }
        tracing::info!(raft_group = source.0, users = self.erasures.len(), "user erasure finished");
        Ok(())
    }

    /// The steps that need no scan, by Raft group: plugin bindings, the status of a system account,
    /// own lists and direct chats.
    async fn known_steps(
        &self,
    ) -> Result<BTreeMap<RaftGroupId, Vec<(Name, ErasureStep)>>, Interrupted> {
        let mut steps: BTreeMap<RaftGroupId, Vec<_>> = BTreeMap::new();
        for Erasure { uid, .. } in &self.erasures {
            let mut add = |group, step| steps.entry(group).or_default().push((uid.clone(), step));
            let prefix = prefix_of(uid).ok_or(Interrupted::Unexpected)?;
            add(METADATA_GROUP, ErasureStep::DeleteKeys { prefix });
            add(METADATA_GROUP, ErasureStep::Demote { uid: uid.clone() });
            let channel = ChannelId::new(uid.clone(), kind::PERSON);
            add(self.fence.source, ErasureStep::ClearLists { channel });
            let request = Request::Conversations { uid: uid.clone() };
            let Reply::Conversations(rows) = send(self.job, self.fence.source, request).await?
            else {
                return Err(Interrupted::Unexpected);
            };
            for (channel, _) in rows {
                if kind::opens_once(channel.kind) && channel.names(uid) {
                    let group = self.job.api.node.raft_group_of(&channel.id);
                    add(group, ErasureStep::Detach { channel, uid: uid.clone() });
                }
            }
        }
        Ok(steps)
    }

    async fn step(&self, group: RaftGroupId, step: ErasureStep) -> Result<(), Interrupted> {
        write(self.job, group, ErasureCommand::Step(self.fence, step)).await.map(drop)
    }

    /// Erases the users from every channel of a Raft group.
    async fn scan(&self, raft_group: RaftGroupId, uids: &[Name]) -> Result<(), Interrupted> {
        let mut after = None;
        loop {
            let started_ms = self.job.now_ms();
            let scan = ChannelScan { raft_group, after };
            let request = Request::Query(Query::Traces { scan, uids: uids.to_vec() }.into());
            let Reply::Page(page) = send(self.job, raft_group, request).await? else {
                return Err(Interrupted::Unexpected);
            };
            let Ok(Page::Traces { traces, next }) = *page else {
                return Err(Interrupted::Unexpected);
            };
            self.job.pace(started_ms).await;
            for traces in traces.chunks(CHANNELS_IN_FLIGHT) {
                try_join_all(traces.iter().map(|trace| self.erase(raft_group, trace))).await?;
            }
            if next.is_none() {
                return Ok(());
            }
            after = next;
        }
    }

    /// Deletes the users' stream claims in a Raft group.
    async fn erase_claims(
        &self,
        raft_group: RaftGroupId,
        uids: &[Name],
    ) -> Result<(), Interrupted> {
        let mut after = None;
        loop {
            let started_ms = self.job.now_ms();
            let query = Query::Claims { raft_group, uids: uids.to_vec(), after };
            let Reply::Page(page) =
                send(self.job, raft_group, Request::Query(query.into())).await?
            else {
                return Err(Interrupted::Unexpected);
            };
            let Ok(Page::Claims { claims, next }) = *page else {
                return Err(Interrupted::Unexpected);
            };
            for Erasure { uid, keep_messages, .. } in &self.erasures {
                let own = claims.iter().filter(|claim| claim.uid == *uid);
                let client_msg_nos: Vec<_> = own.map(|claim| claim.client_msg_no.clone()).collect();
                if !client_msg_nos.is_empty() {
                    let (uid, keep_messages) = (uid.clone(), *keep_messages);
                    let step = ErasureStep::DeleteClaims { uid, client_msg_nos, keep_messages };
                    self.step(raft_group, step).await?;
                }
            }
            if next.is_none() {
                return Ok(());
            }
            after = next;
            self.job.pace(started_ms).await;
        }
    }

    async fn erase(&self, group: RaftGroupId, trace: &Trace) -> Result<(), Interrupted> {
        let erasure = self.erasures.iter().find(|erasure| erasure.uid == trace.uid);
        let keep_messages = erasure.ok_or(Interrupted::Unexpected)?.keep_messages;
        for list in &trace.lists {
            let (channel, uid) = (trace.channel.clone(), trace.uid.clone());
            self.step(group, ErasureStep::Unlist { channel, list: *list, uid }).await?;
        }
        if trace.channel.kind == kind::LIVE {
            let (channel, uid) = (trace.channel.clone(), trace.uid.clone());
            self.step(group, ErasureStep::Unbar { channel, uid }).await?;
        }
        let mut position = Some(0);
        while let Some(after) = position {
            let started_ms = self.job.now_ms();
            let (channel, actor) = (trace.channel.clone(), trace.uid.clone());
            let operation = Operation::Erase { keep_messages, after };
            let change = Change { channel, actor, notify: false, operation };
            let request = Request::Erasure(ErasureRequest::Change(self.fence, change).into());
            let Reply::Changed(result) = send(self.job, group, request).await? else {
                return Err(Interrupted::Unexpected);
            };
            let Ok(Changed::Step { next }) = *result else { return Err(Interrupted::Unexpected) };
            position = next;
            self.job.pace(started_ms).await;
        }
        Ok(())
    }
}
