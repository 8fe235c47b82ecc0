//! Runs the schedule against a model of the destination, in steps of one virtual second.

use std::{collections::BTreeSet, mem};

use super::*;
use crate::{BackupInfo, Window, repository::Error};

const CLUSTER: &str = "ours";
/// How far back the change feed reaches.
const FEED_MS: u64 = 30_000;

#[derive(Default)]
pub(super) struct Model {
    pub(super) now_ms: u64,
    pub(super) is_follower: bool,
    pub(super) is_disputed: bool,
    pub(super) manual_ms: u64,
    pub(super) retrying: Option<Retrying>,
    /// `None` if the destination is not initialized.
    pub(super) stored: Option<Listing>,
    pub(super) is_down: bool,
    /// In backups.
    pub(super) capacity: Option<usize>,
    /// The next verification finds the newest backup corrupt.
    pub(super) is_corrupt: bool,
    /// These jobs do their work, but report it late.
    pub(super) stalled: BTreeSet<Job>,
    /// The time of the last loss, until a check that began later has ended.
    unchecked_loss_ms: Option<u64>,
    /// The archiver's last checkpoint. Unlike the real one, it never notices a loss by itself.
    position_ms: Option<u64>,
}

impl Model {
    pub(super) fn empty(&mut self) -> Option<Listing> {
        self.unchecked_loss_ms = Some(self.now_ms);
        self.stored.take()
    }

    /// Loses the newest backup, and the archive since.
    pub(super) fn damage(&mut self) {
        let Some(stored) = &mut self.stored else { return };
        let Some(BackupInfo { id, finished_ms, .. }) = stored.backups.last() else { return };
        stored.windows.retain(|window| window.from_ms < *finished_ms);
        stored.windows.iter_mut().for_each(|kept| kept.to_ms = kept.to_ms.min(finished_ms - 1));
        stored.problems.push(Problem { object: format!("data/{id}/0"), reason: "corrupt".into() });
        stored.unrestorable.push(id.clone());
        self.unchecked_loss_ms = Some(self.now_ms);
    }

    fn perform(&mut self, work: &Assignment, settings: &Settings) -> anyhow::Result<Vec<Report>> {
        let (time_ms, operation, reason) = (self.now_ms, String::new(), String::new());
        ensure!(!self.is_down, Error::Unavailable { operation, reason });
        if work.access == Access::OpenOrCreate {
            self.stored.get_or_insert_default();
        }
        if work.job == Job::Verify && mem::take(&mut self.is_corrupt) {
            self.damage();
        }
        let stored = self.stored.as_mut().ok_or(Error::NotARepository(String::new()))?;
        stored.latest_ms = stored.windows.last().map(|window| window.to_ms);
        let resume_ms = self.position_ms.or(stored.latest_ms.filter(|ms| ms + FEED_MS > time_ms));
        let outcome = match (&work.task, resume_ms) {
            (Task::Archive, Some(from_ms)) => {
                let continued = stored.windows.iter_mut().filter(|window| window.to_ms >= from_ms);
                continued.for_each(|window| window.to_ms = time_ms);
                self.position_ms = Some(time_ms);
                return Ok(vec![Report::Archived { time_ms, is_exact: true }]);
            }
            (Task::Archive | Task::Create, _) => {
                let is_full = self.capacity == Some(stored.backups.len());
                ensure!(!is_full, Error::Full { operation, reason });
                stored.owner = Some(CLUSTER.into());
                let id = format!("{time_ms:012}");
                stored.backups.push(BackupInfo { id, finished_ms: time_ms, ..<_>::default() });
                stored.windows.push(Window { from_ms: time_ms, to_ms: time_ms });
                let end =
                    (work.task == Task::Create).then(|| Report::Finished(Ok(Outcome::Created)));
                let reports = [Report::BackingUp, Report::BackedUp { finished_ms: time_ms }];
                return Ok(reports.into_iter().chain(end).collect());
            }
            (Task::List, _) => Outcome::Listed(stored.clone()),
            (Task::Check, _) => Outcome::Checked(stored.clone()),
            (Task::Prune, _) => {
                let trust = if self.is_disputed { Trust::Disputed } else { Trust::Alone };
                let count =
                    stored.backups.len().saturating_sub(prune_options(settings, trust)?.keep);
                Outcome::Pruned(stored.backups.drain(..count).count())
            }
            (Task::Verify(_), _) => {
                let report = VerifyReport { problems: stored.problems.clone(), ..<_>::default() };
                Outcome::Verified { report, recorded: stored.problems.clone() }
            }
        };
        Ok(vec![Report::Finished(Ok(outcome))])
    }
}

pub(super) struct World {
    pub(super) schedule: Schedule,
    pub(super) model: Model,
    /// The published status.
    pub(super) status: BackupStatus,
    /// Every task, with the second in which it started.
    pub(super) started: Vec<(u64, Task)>,
    /// With its start time and undelivered reports.
    running: BTreeMap<Job, (Assignment, u64, Vec<Report>)>,
}

impl World {
    /// Runs the first half minute.
    pub(super) fn new(settings: Settings) -> Self {
        let schedule = Schedule::new(settings, 1);
        let (model, status, started, running) = Default::default();
        let mut world = Self { schedule, model, status, started, running };
        world.run(30);
        world
    }

    pub(super) fn handle(&mut self, event: Event<'_>) {
        let Model { now_ms: ms, is_disputed, .. } = self.model;
        let now = Now { mono: Duration::from_millis(ms), ms, is_disputed };
        for work in self.schedule.handle(event, now) {
            assert!(!self.model.is_follower, "a follower starts {:?}", work.task);
            self.started.push((ms / 1000, work.task.clone()));
            assert!(self.running.insert(work.job, (work, ms, Vec::new())).is_none(), "busy job");
        }
    }

    /// Checks the invariants at every step.
    pub(super) fn run(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.model.now_ms += 1000;
            if self.model.is_follower {
                self.handle(Event::RoleLost);
            }
            Vec::from_iter(self.running.keys().copied()).into_iter().for_each(|job| self.step(job));
            if !self.model.is_follower {
                let (published, retrying) = (&self.status.clone(), self.model.retrying.clone());
                let (cluster_id, manual_ms, is_disk_low) = (CLUSTER, self.model.manual_ms, false);
                let tick = Tick { cluster_id, published, manual_ms, is_disk_low, retrying };
                self.handle(Event::Tick(tick));
                let update = self.schedule.term().unwrap().status_update(published.clone());
                self.status = update.unwrap_or_else(|| published.clone());
            }
            let mut windows = self.model.stored.iter().flat_map(|stored| &stored.windows);
            let ms = self.status.restorable_ms;
            let is_true = ms == 0 || windows.any(|each| (each.from_ms..=each.to_ms).contains(&ms));
            assert!(is_true || self.model.unchecked_loss_ms.is_some(), "{ms} is not restorable");
        }
    }

    fn step(&mut self, job: Job) {
        let (work, started_ms, reports) = self.running.get_mut(&job).unwrap();
        let (model, is_cancelled) = (&mut self.model, self.schedule.is_cancelled(work));
        if reports.is_empty() {
            *reports = match is_cancelled {
                true => Ok(vec![Report::Finished(Ok(Outcome::Cancelled))]),
                false => model.perform(work, &self.schedule.settings),
            }
            .unwrap_or_else(|error| vec![Report::Finished(Err(error))]);
            work.access = Access::Reuse;
        }
        if model.stalled.contains(&job) {
            return;
        }
        if let [Report::Finished(Ok(Outcome::Checked(_)))] = reports[..] {
            model.unchecked_loss_ms.take_if(|lost_ms| lost_ms < started_ms && !is_cancelled);
        }
        for report in mem::take(reports) {
            if matches!(report, Report::Finished(_)) {
                self.running.remove(&job);
                self.model.position_ms.take_if(|_| job == Job::Archive);
            }
            self.handle(Event::Report(job, report));
        }
    }

    /// The seconds from each start of a task to the next.
    pub(super) fn gaps(&self, task: &Task) -> Vec<u64> {
        let times = self.started.iter().filter(|(_, each)| each == task).map(|(time, _)| time);
        times.clone().zip(times.skip(1)).map(|(earlier, later)| later - earlier).collect()
    }
}
