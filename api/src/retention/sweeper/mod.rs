//! The retention pass: finds the channels with messages to trim, expire or delete, and works them
//! off in paced rounds.
//!
//! A round reads the cluster's policy, takes one step in each of several channels, and scans one
//! page. Raft groups and channels take turns, so a large one delays no other. A scan starts at
//! every interval, and on the events in [`super::triggers`].

use std::{
    collections::{BTreeMap, VecDeque},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use futures::future::join_all;
use jindou_core::{
    model::{
        change::{Change, Changed, ChannelScan, Due, Operation, Page, Policy, Query},
        channel_info::kind,
        erasure::ErasureRequest,
        id::{ChannelId, RaftGroupId},
        room::{RoomChange, RoomCommand, RoomRequest},
    },
    request::{Reply, Request, Target},
    util::map::Map,
};

use super::{job::Job, policy::cluster_policy};
use crate::{
    backend::change::{
        error::{from_reply, unexpected},
        submit,
    },
    pause::Pause,
    protocol::response::ApiError,
    state::{ApiState, Messaging},
};

/// Scanning pauses while this many channels are queued.
const QUEUE_MAX: usize = 1_024;
/// The cost of a round's steps, in messages.
const ROUND_COST: u64 = 4_096;
/// The assumed cost of a step that deletes almost nothing, and of a full one.
const STEP_COST_MIN: u64 = 64;
const STEP_COST_MAX: u64 = 2_048;
/// How much larger the rounds are while the pass [is urgent](Sweeper::is_urgent).
const CATCH_UP_FACTOR: u64 = 8;
/// A channel whose steps fail this often in a row is left to the next scan.
const FAILURES_MAX: u8 = 5;
/// An early scan pauses this many times as long as its last page took, up to the limit.
const SCAN_PAUSE_FACTOR: u64 = 4;
const SCAN_PAUSE_MS_MAX: u64 = 1_000;

/// The progress of a node's retention passes.
#[derive(Debug, Default)]
pub struct RetentionStats {
    /// Completed scans of a Raft group.
    pub(crate) scans: AtomicU64,
    /// Unfinished scans and queued channels.
    pub(crate) backlog: AtomicU64,
}

/// The remaining work in a channel.
#[derive(Clone, Copy)]
struct Work {
    through: u64,
    cost: u64,
    failures: u8,
}

#[derive(Default)]
pub(super) struct Sweeper {
    /// The policy that the scans and the queue are based on.
    policy: Policy,
    /// When each led Raft group is next scanned (`Now::mono_ms`).
    due_ms: BTreeMap<RaftGroupId, u64>,
    scans: VecDeque<ChannelScan>,
    queue: Map<ChannelId, Work>,
    /// Whether messages become due faster than they are deleted.
    is_behind: bool,
    /// The requests for a pass that have been seen.
    pass_requests: u64,
    /// This shard's share of [`RetentionStats::backlog`].
    reported: u64,
}

impl Messaging {
    /// Deletes a channel's trimmed rows, and those up to `through` that its policy has made due,
    /// without waiting for the next scan.
    pub(crate) fn sweep_soon(&self, channel: ChannelId, through: u64) {
        let mut trimmed = self.trimmed.borrow_mut();
        if trimmed.len() < QUEUE_MAX {
            trimmed.push((channel, through));
        }
    }
}

impl Sweeper {
    pub(super) async fn run(mut self, job: Job<'_>) {
        loop {
            let started_ms = job.now_ms();
            let result = self.round(job).await;
            self.report(job.api);
            match result {
                Err(error) => {
                    if self.backlog() > 0 {
                        tracing::debug!(%error, "retention pass failed; retrying");
                    }
                    job.idle().await;
                }
                Ok(()) if self.backlog() == 0 => job.idle().await,
                Ok(()) if self.is_urgent(job.api) => (job.sleep)(1).await,
                Ok(()) => {
                    let now_ms = job.now_ms();
                    let pause_ms =
                        (SCAN_PAUSE_FACTOR * (now_ms - started_ms)).clamp(1, SCAN_PAUSE_MS_MAX);
                    if self.is_early(now_ms + pause_ms, job.api.settings.retention_interval_ms) {
                        (job.sleep)(pause_ms).await;
                    } else {
                        job.pace(started_ms).await;
                    }
                }
            }
        }
    }

    /// Whether the rounds are large and follow each other without a pause.
    fn is_urgent(&self, api: &ApiState) -> bool {
        self.is_behind || api.settings.retention_triggers.are_writes_blocked()
    }

    /// Whether no channel is queued, and all scans are in the first quarter of their interval.
    fn is_early(&self, at_ms: u64, interval_ms: u64) -> bool {
        let mut deadlines = self.scans.iter().filter_map(|scan| self.due_ms.get(&scan.raft_group));
        self.queue.is_empty()
            && deadlines.all(|due_ms| due_ms.saturating_sub(at_ms) > interval_ms / 4 * 3)
    }

    fn backlog(&self) -> u64 {
        (self.scans.len() + self.queue.len()) as u64
    }

    fn report(&mut self, api: &ApiState) {
        let change = self.backlog().wrapping_sub(self.reported);
        api.settings.retention_stats.backlog.fetch_add(change, Relaxed);
        self.reported = self.backlog();
    }

    async fn round(&mut self, job: Job<'_>) -> Result<(), ApiError> {
        let triggers = &job.api.settings.retention_triggers;
        let pass_requests = triggers.pass_requests();
        if std::mem::replace(&mut self.pass_requests, pass_requests) != pass_requests {
            self.due_ms.clear();
        }
        self.schedule(job, job.led_groups().await?);
        let trimmed = if self.queue.len() < QUEUE_MAX { job.api.trimmed.take() } else { vec![] };
        let pauses = [Pause::Retention, Pause::Writes, Pause::Conversion];
        let is_paused = pauses.into_iter().any(|pause| job.api.settings.pauses.contains(pause));
        let is_outdated =
            is_paused != (self.policy == Policy::PAUSED) || triggers.has_other_policy(self.policy);
        if self.backlog() == 0 && trimmed.is_empty() && !is_outdated {
            return Ok(());
        }
        // The policy is read between a scan and its steps. However late a step arrives, it therefore
        // trims only messages that were due before the policy was relaxed.
        let policy = if is_paused { Ok(Policy::PAUSED) } else { cluster_policy(job.api).await };
        let adopted = policy.map(|policy| self.adopt(job, policy));
        for (channel, through) in trimmed {
            let work = Work { through, cost: STEP_COST_MAX, failures: 0 };
            let queued = self.queue.entry(channel).or_insert(work);
            queued.through = queued.through.max(through);
        }
        adopted?;
        let stepped = self.step(job.api).await;
        let scanned = self.scan(job.api).await;
        self.is_behind &= !self.queue.is_empty();
        stepped.and(scanned)
    }

    /// Restarts all scans if the policy has changed.
    fn adopt(&mut self, job: Job<'_>, policy: Policy) {
        if std::mem::replace(&mut self.policy, policy) != policy {
            self.queue.values_mut().for_each(|work| work.through = 0);
            let start = |group: &RaftGroupId| ChannelScan { raft_group: *group, after: None };
            self.scans = self.due_ms.keys().map(start).collect();
            let due_ms = job.now_ms() + job.api.settings.retention_interval_ms;
            self.due_ms.values_mut().for_each(|due| *due = due_ms);
        }
    }

    /// Starts the scans that are due. A newly led group is due at once, so that leader changes
    /// cannot postpone it.
    fn schedule(&mut self, job: Job<'_>, led: Vec<(RaftGroupId, bool)>) {
        let (now_ms, before) = (job.now_ms(), std::mem::take(&mut self.due_ms));
        for (raft_group, _) in led {
            let mut due_ms = before.get(&raft_group).copied().unwrap_or(0);
            if due_ms <= now_ms {
                if self.scans.iter().any(|scan| scan.raft_group == raft_group) {
                    self.is_behind |= self.queue.len() >= QUEUE_MAX;
                } else {
                    self.scans.push_back(ChannelScan { raft_group, after: None });
                    due_ms = now_ms + job.api.settings.retention_interval_ms;
                }
            }
            self.due_ms.insert(raft_group, due_ms);
        }
        self.scans.retain(|scan| self.due_ms.contains_key(&scan.raft_group));
    }

    /// Takes one step in each of the first channels. Fails if all steps do.
    async fn step(&mut self, api: &ApiState) -> Result<(), ApiError> {
        let budget = if self.is_urgent(api) { ROUND_COST * CATCH_UP_FACTOR } else { ROUND_COST };
        let mut cost = 0;
        let fits = |work: &&Work| {
            cost += work.cost;
            cost <= budget
        };
        let count = self.queue.values().take_while(fits).count();
        let batch: Vec<(ChannelId, Work)> = self.queue.drain(..count).collect();
        let steps = batch.iter().map(|(channel, work)| {
            maintain(
                api,
                channel,
                Operation::Maintain { cluster: self.policy, through: work.through },
            )
        });
        let results = join_all(steps).await;
        for ((channel, work), result) in batch.into_iter().zip(&results) {
            let rest = match result {
                Ok(true) => Work { cost: STEP_COST_MAX, failures: 0, ..work },
                Err(_) if work.failures + 1 < FAILURES_MAX => {
                    Work { failures: work.failures + 1, ..work }
                }
                Ok(_) | Err(_) => continue,
            };
            self.queue.insert(channel, rest);
        }
        results.into_iter().reduce(Result::or).transpose().map(drop)
    }

    /// Queues the channels of one page.
    async fn scan(&mut self, api: &ApiState) -> Result<(), ApiError> {
        if self.queue.len() >= QUEUE_MAX {
            return Ok(());
        }
        let Some(scan) = self.scans.pop_front() else { return Ok(()) };
        let raft_group = scan.raft_group;
        let page = due_page(api, scan.clone(), self.policy).await;
        let (channels, next) = page.inspect_err(|_| self.scans.push_back(scan))?;
        for Due { channel, floor, through } in channels {
            let cost = through.saturating_sub(floor).clamp(STEP_COST_MIN, STEP_COST_MAX);
            if let Some(work) = self.queue.get_mut(&channel) {
                self.is_behind |= work.through != 0 && through > work.through;
                work.through = through;
            } else {
                self.queue.insert(channel, Work { through, cost, failures: 0 });
            }
        }
        if next.is_none() {
            // After a failure, the next scan prunes them.
            let prune = Request::Erasure(Box::new(ErasureRequest::Prune(raft_group)));
            api.node.request(Target::RaftGroup(raft_group), prune).await;
            api.settings.retention_stats.scans.fetch_add(1, Relaxed);
        }
        self.scans.extend(next);
        Ok(())
    }
}

/// Takes a step in a channel, and returns whether work remains.
async fn maintain(
    api: &ApiState,
    channel: &ChannelId,
    operation: Operation,
) -> Result<bool, ApiError> {
    let change = Change { channel: channel.clone(), actor: "".into(), notify: false, operation };
    let mut has_more = matches!(submit(api, change).await?, Changed::Step { next: Some(_) });
    if channel.kind == kind::LIVE {
        // After a failure, the next scan finds the bars again.
        let prune = RoomCommand { channel: channel.clone(), change: RoomChange::Prune };
        let request = Request::Room(Box::new(RoomRequest::Change(prune)));
        has_more |= api.node.request(Target::Id(channel.id.clone()), request).await == Reply::Done;
    }
    Ok(has_more)
}

/// A page of the channels that have work under a cluster policy, and the rest of the scan.
pub(super) async fn due_page(
    api: &ApiState,
    scan: ChannelScan,
    cluster: Policy,
) -> Result<(Vec<Due>, Option<ChannelScan>), ApiError> {
    let raft_group = scan.raft_group;
    let request = Request::Query(Box::new(Query::Due { scan, cluster }));
    let reply = api.node.request(Target::RaftGroup(raft_group), request).await;
    let Reply::Page(page) = reply else { return Err(from_reply(&reply)) };
    let Page::Due { channels, next } = (*page)? else { return Err(unexpected()) };
    Ok((channels, next.map(|after| ChannelScan { raft_group, after: Some(after) })))
}

#[cfg(test)]
mod tests;
