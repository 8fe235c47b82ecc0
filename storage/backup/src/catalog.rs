//! The backups and archive runs at a destination, and how they connect.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    BackupInfo, Error, Problem, Time, Trust,
    cut::{Checkpoint, Cut},
    exact,
    journal::Journal,
    loss::Loss,
    manifest::{Document, Manifest, Run, listed, load_each},
    owner::owner,
    repository::Repository,
    run::{CHECKPOINTS, SEALED, StoredRun},
    time::{self, HOUR_MS, MINUTE_MS, id_prefix},
};

/// [`Scope::Recent`] takes this many backups by their IDs, and as many by their time of writing.
const RECENT_BACKUPS: usize = 3;

/// A period in which every time can be restored, including both ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Window {
    pub from_ms: u64,
    pub to_ms: u64,
}

/// The contents of a destination.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Listing {
    /// Complete backups, in the order in which they were written.
    pub backups: Vec<BackupInfo>,
    /// The IDs of those that are known to lack an object.
    pub unrestorable: Vec<String>,
    /// Disjoint, oldest first. A backup without an archive is a window of one instant.
    pub windows: Vec<Window>,
    /// The newest restorable time.
    pub latest_ms: Option<u64>,
    /// The ID of the cluster that writes here.
    pub owner: Option<String>,
    /// The objects that are known to be missing or corrupt.
    pub problems: Vec<Problem>,
}

/// Lists a destination without looking for further losses.
pub fn list(repository: &Repository) -> Result<Listing, Error> {
    Catalog::load(repository)?.listing(repository)
}

/// The part of a catalog that is loaded.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    All,
    /// The newest backups and the runs since, which is enough to continue. Its cost does not grow
    /// with the retention period.
    Recent,
    /// No runs.
    Backups,
}

pub(crate) struct Catalog {
    /// In the order in which they were written.
    pub(crate) backups: Vec<Manifest>,
    /// What can be replayed of the runs. By start time, so each follows the run that it continues.
    pub(crate) runs: Vec<Run>,
    /// All runs as they were written, by start time.
    pub(crate) stored_runs: Vec<StoredRun>,
    /// With the error that each causes.
    pub(crate) losses: Vec<(Loss, Error)>,
    /// The records of losses that were repaired, or whose backup or run is gone.
    pub(crate) stale_losses: Vec<String>,
    /// The documents that could not be read.
    pub(crate) corrupt: Vec<Error>,
    /// By ID, when each listed manifest was written, by the destination's clock.
    pub(crate) written_ms: BTreeMap<String, u64>,
    pub(crate) journal: Journal,
}

/// A backup and the runs that continue it without a gap.
pub(crate) struct Timeline<'a> {
    pub(crate) backup: &'a Manifest,
    pub(crate) runs: Vec<&'a Run>,
    /// The newest checkpoint.
    pub(crate) end: &'a Checkpoint,
    /// The union of all checkpoints.
    pub(crate) cut: Cut,
}

impl<'a> Timeline<'a> {
    pub(crate) fn new(backup: &'a Manifest, candidates: &'a [Run]) -> Self {
        let (mut end, mut cut) = (&backup.checkpoint, backup.checkpoint.cut.clone());
        let mut runs = Vec::new();
        for run in candidates {
            // A rollback of all nodes reuses indexes, and may leave the content epoch unchanged.
            // The periods before and after it never overlap.
            let overlaps =
                run.start.time_ms <= end.time_ms && run.end.time_ms >= backup.info.started_ms;
            let is_newer = run.end.time_ms > end.time_ms;
            if overlaps
                && run.generation == backup.generation
                && run.cluster.has_history_of(&backup.info.cluster)
                && cut.contains(&run.start.cut)
                && (is_newer || !cut.contains(&run.end.cut))
            {
                runs.push(run);
                cut.include(&run.end.cut);
                if is_newer {
                    end = &run.end;
                }
            }
        }
        Self { backup, runs, end, cut }
    }

    pub(crate) fn window(&self) -> Window {
        let from_ms = self.backup.info.finished_ms;
        Window { from_ms, to_ms: self.end.time_ms.max(from_ms) }
    }
}

impl Catalog {
    pub(crate) fn load(repository: &Repository) -> Result<Self, Error> {
        Self::load_part(repository, Scope::All)
    }

    pub(crate) fn load_part(repository: &Repository, scope: Scope) -> Result<Self, Error> {
        // Runs first: whatever a listed run continues was written and announced before it.
        let (mut run_ids, mut sealed) = (BTreeSet::new(), BTreeMap::new());
        if scope != Scope::Backups {
            sealed = listed(repository, SEALED)?;
            run_ids.extend(sealed.keys().cloned());
            run_ids.extend(listed(repository, Run::DIRECTORY)?.into_keys());
            run_ids.extend(repository.directories(CHECKPOINTS)?);
        }
        let journal = Journal::load(repository)?;
        let mut corrupt = Vec::new();

        let written_ms = listed(repository, Manifest::DIRECTORY)?;
        let mut ids = backup_ids(&written_ms, scope);
        ids.extend(journal.ids(Manifest::DIRECTORY));
        let mut backups = load_each(ids, &mut corrupt, |id| Manifest::load(repository, id))?;
        // Release 0.3.0 wrote no sequence number, and its clock may have been ahead.
        backups.sort_by_key(|backup| {
            let written_ms = written_ms.get(backup.id()).copied().unwrap_or(u64::MAX);
            (backup.sequence, backup.info.finished_ms.min(written_ms))
        });

        if scope == Scope::Recent {
            let times = backups.iter().rev().take(2).map(|backup| backup.info.started_ms);
            let first = id_prefix(times.min().unwrap_or(u64::MAX).saturating_sub(2 * HOUR_MS));
            run_ids.retain(|id| *id >= first);
        }
        if scope != Scope::Backups {
            run_ids.extend(journal.ids(Run::DIRECTORY));
        }
        let load_run = |id: &str| StoredRun::load(repository, id, sealed.contains_key(id));
        let mut stored_runs = load_each(run_ids, &mut corrupt, load_run)?;
        stored_runs.sort_by_key(|stored| stored.run.start.time_ms);

        let (runs, losses, stale_losses) = Default::default();
        let mut catalog =
            Self { backups, runs, stored_runs, losses, stale_losses, corrupt, written_ms, journal };
        catalog.load_losses(repository)?;
        Ok(catalog)
    }

    fn load_losses(&mut self, repository: &Repository) -> Result<(), Error> {
        // The next check replaces a corrupt record.
        let mut corrupt = Vec::new();
        for loss in Loss::load_all(repository, &self.journal, &mut corrupt)? {
            let exists = self.backups.iter().any(|backup| backup.id() == loss.of)
                || self.stored_runs.iter().any(|stored| stored.run.id == loss.of);
            match if exists { loss.confirm(repository)? } else { None } {
                Some(error) => self.losses.push((loss, error)),
                None => self.stale_losses.push(Loss::object(loss.id())),
            }
        }
        self.stale_losses.extend(corrupt.iter().filter_map(Error::problem).map(|bad| bad.object));
        self.select_runs();
        Ok(())
    }

    /// Derives `runs`. It must be called after a change to `losses`.
    pub(crate) fn select_runs(&mut self) {
        let runs = self.dated_runs().filter_map(|run| {
            self.losses_of(&run.id).try_fold(run.clone(), |run, loss| loss.intact_part(run))
        });
        self.runs = runs.collect();
    }

    /// The stored runs whose times are credible.
    fn dated_runs(&self) -> impl Iterator<Item = &Run> {
        let runs = self.stored_runs.iter().map(|stored| &stored.run);
        runs.filter(|run| !self.is_misdated(run.generation, run.end.time_ms))
    }

    /// Whether a backup that was written later shows that the clock was ahead.
    fn is_misdated(&self, generation: u32, time_ms: u64) -> bool {
        let mut later = self.backups.iter().rev().take_while(|next| next.generation > generation);
        later.any(|next| next.info.started_ms < time_ms)
    }

    pub(crate) fn losses_of<'a>(&'a self, id: &'a str) -> impl Iterator<Item = &'a Loss> {
        self.losses.iter().map(|(loss, _)| loss).filter(move |loss| loss.of == id)
    }

    pub(crate) fn is_intact(&self, backup: &Manifest) -> bool {
        self.losses_of(backup.id()).next().is_none()
    }

    /// The highest sequence number in use.
    pub(crate) fn sequence(&self) -> u64 {
        let runs = self.stored_runs.iter().map(|stored| stored.run.sequence);
        let backups = self.backups.iter().map(|backup| backup.sequence);
        runs.chain(backups).fold(self.journal.end, u64::max)
    }

    pub(crate) fn generation(&self) -> u32 {
        self.backups.iter().map(|backup| backup.generation).max().unwrap_or(0)
    }

    /// The times at which backups and runs end, except those that are known to be wrong.
    pub(crate) fn times(&self) -> impl Iterator<Item = u64> {
        let backups =
            self.backups.iter().map(|backup| (backup.generation, backup.info.finished_ms));
        let backups = backups.filter(|(generation, ms)| !self.is_misdated(*generation, *ms));
        backups.map(|(_, ms)| ms).chain(self.dated_runs().map(|run| run.end.time_ms))
    }

    /// Whether any stored time is ahead.
    pub(crate) fn is_ahead_of(&self, now: Time) -> bool {
        self.times().any(|time_ms| is_ahead(time_ms, now))
    }

    /// One for each backup that is intact and correctly dated, oldest first.
    pub(crate) fn timelines(&self) -> impl DoubleEndedIterator<Item = Timeline<'_>> {
        let usable = self.backups.iter().filter(|backup| {
            self.is_intact(backup) && !self.is_misdated(backup.generation, backup.info.finished_ms)
        });
        usable.map(|backup| Timeline::new(backup, &self.runs))
    }

    /// The timeline that reaches furthest, from the newest possible backup.
    pub(crate) fn latest(&self) -> Option<Timeline<'_>> {
        // A later time alone is not enough, because the clock that gave it may have been ahead.
        self.timelines().rev().reduce(|best, older| {
            let is_further = older.end.time_ms > best.end.time_ms
                && older.backup.generation == best.backup.generation
                && older.backup.info.cluster.has_history_of(&best.backup.info.cluster)
                && older.cut.contains(&best.cut);
            if is_further { older } else { best }
        })
    }

    /// The backup or run that shows that something after the latest timeline was lost.
    pub(crate) fn lost_end(&self) -> Option<&str> {
        let latest = self.latest();
        let end_ms = latest.as_ref().map_or(0, |latest| latest.end.time_ms);
        let generation = latest.as_ref().map_or(0, |latest| latest.backup.generation);
        let is_later = |other: (u32, u64)| other > (generation, end_ms);
        let lost = self.backups.iter().filter(|backup| !self.is_intact(backup));
        let backups = lost.map(|lost| (lost.id(), (lost.generation, lost.checkpoint.time_ms)));
        let runs = self.dated_runs().map(|run| (run.id(), (run.generation, run.end.time_ms)));
        backups.chain(runs).find(|(_, end)| is_later(*end)).map(|(id, _)| id)
    }

    /// The latest timeline, if nothing that was written after it is lost.
    pub(crate) fn complete_latest(
        &mut self,
        repository: &Repository,
    ) -> Result<Timeline<'_>, Error> {
        // An unreadable document may be the newest.
        if let Some(error) = self.corrupt.last().and_then(Error::repository) {
            return Err(error.clone().into());
        }
        self.roll_forward(repository)?;
        if let Some(error) = self.missing_end(repository)? {
            return Err(error);
        }
        let Some(id) = self.lost_end() else { return self.latest().ok_or(Error::NoBackup) };
        let loss = self.losses.iter().find(|(loss, _)| loss.of == id);
        if let Some(error) = loss.and_then(|(_, error)| error.repository()) {
            return Err(error.clone().into());
        }
        let latest = self.latest().ok_or(Error::NoBackup)?;
        Err(Error::NotRestorable(format!(
            "the backup or archive run before {} is missing; the latest restorable time is {}",
            Run::object(id),
            time::format(latest.window().to_ms),
        )))
    }

    pub(crate) fn windows(&self) -> Vec<Window> {
        exact::windows(self.timelines(), &self.runs)
    }

    /// The position of the oldest backup that must still have its archive. Manual ones outlast theirs.
    fn oldest_archived(&self) -> usize {
        let scheduled = self.backups.iter().position(|backup| !backup.is_manual);
        scheduled.unwrap_or(self.backups.len().saturating_sub(1))
    }

    /// The runs that start at a checkpoint of which there is no other trace.
    pub(crate) fn orphans(&self) -> Vec<&Run> {
        let starts = self.backups.iter().map(|backup| backup.checkpoint.time_ms);
        let starts: BTreeSet<u64> = starts.collect();
        // What precedes the oldest backup has been pruned.
        let archived = self.backups.iter().skip(self.oldest_archived());
        let mut reached_ms = archived.map(|backup| backup.checkpoint.time_ms).min().unwrap_or(0);
        let is_orphan = |run: &&Run| {
            let is_orphan = run.start.time_ms > reached_ms && !starts.contains(&run.start.time_ms);
            reached_ms = reached_ms.max(run.end.time_ms);
            is_orphan
        };
        self.dated_runs().filter(is_orphan).collect()
    }

    pub(crate) fn problems(&self) -> Vec<Problem> {
        let mut problems: Vec<Problem> = self.corrupt.iter().filter_map(Error::problem).collect();
        // A corrupt document already explains them.
        if problems.is_empty() {
            problems.extend(self.orphans().into_iter().map(|run| Problem {
                object: Run::object(&run.id),
                reason: "the backup or archive run before it is missing".into(),
            }));
        }
        problems.extend(self.losses.iter().flat_map(|(loss, _)| loss.problems.clone()));
        problems.sort_by(|a, b| a.object.cmp(&b.object));
        problems.dedup_by(|a, b| a.object == b.object);
        problems
    }

    pub(crate) fn listing(mut self, repository: &Repository) -> Result<Listing, Error> {
        // A prune may have deleted the oldest backups after they were read, and then their runs.
        while !self.orphans().is_empty()
            && let Some(oldest) = self.backups.get(self.oldest_archived())
            && repository.size(&Manifest::object(oldest.id()))?.is_none()
        {
            self.backups.remove(self.oldest_archived());
        }
        let lost = self.backups.iter().filter(|backup| !self.is_intact(backup));
        let mut problems = self.problems();
        problems.extend(self.missing_end(repository)?.as_ref().and_then(Error::problem));
        let recorded = match owner(repository) {
            Err(error) => {
                problems.push(error.problem().ok_or(error)?);
                None
            }
            Ok(recorded) => recorded,
        };
        let writer = self.backups.last().map(|backup| backup.info.cluster.cluster_id.clone());
        let windows = self.windows();
        Ok(Listing {
            backups: self.backups.iter().map(|backup| backup.info.clone()).collect(),
            unrestorable: lost.map(|backup| backup.info.id.clone()).collect(),
            latest_ms: windows.last().map(|window| window.to_ms),
            windows,
            owner: recorded.or(writer),
            problems,
        })
    }
}

/// Whether a time is so far in the future that the clock that gave it must have been wrong.
pub(crate) fn is_ahead(time_ms: u64, now: Time) -> bool {
    now.trust != Trust::Disputed && time_ms.saturating_sub(now.ms) > MINUTE_MS
}

fn backup_ids(written_ms: &BTreeMap<String, u64>, scope: Scope) -> BTreeSet<String> {
    let count = if scope == Scope::Recent { RECENT_BACKUPS } else { usize::MAX };
    let mut by_time = Vec::from_iter(written_ms.keys());
    by_time.sort_by_key(|id| written_ms.get(*id));
    let newest = by_time.into_iter().rev().take(count);
    newest.chain(written_ms.keys().rev().take(count)).cloned().collect()
}
