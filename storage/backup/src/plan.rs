//! Chooses the backup, archive runs and cut for a restore.

use std::{collections::BTreeMap, ops::ControlFlow};

use crate::{
    BackupInfo, ClusterInfo, Error, Window,
    catalog::{Catalog, Timeline},
    cut::{Checkpoint, Cut, Dependencies},
    exact,
    manifest::{Document, Manifest, Run},
    observer::Meter,
    repository::Repository,
    segment::{Event, Replay},
    time,
};

/// The point to restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// The end of the archive, or the newest backup if that is later.
    Latest,
    /// Everything acknowledged before this time (Unix ms), and nothing proposed after it.
    Time(u64),
    /// The backup with this ID, without the archive.
    Backup(String),
}

/// What [`restore`](crate::restore()) will read.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The base backup.
    pub backup: BackupInfo,
    /// The restored point, in Unix ms.
    pub time_ms: u64,
    pub(crate) manifest: Manifest,
    pub(crate) runs: Vec<Run>,
    pub(crate) cut: Cut,
}

impl Plan {
    /// The cluster as of the backup or archive run with the highest record version.
    pub fn newest_format(&self) -> &ClusterInfo {
        self.runs.iter().fold(&self.backup.cluster, |newest, run| {
            std::cmp::max_by_key(newest, &run.cluster, |cluster| cluster.record_version)
        })
    }
}

impl From<Timeline<'_>> for Plan {
    fn from(timeline: Timeline<'_>) -> Self {
        Self {
            backup: timeline.backup.info.clone(),
            time_ms: timeline.window().to_ms,
            manifest: timeline.backup.clone(),
            runs: timeline.runs.into_iter().cloned().collect(),
            cut: timeline.cut,
        }
    }
}

/// Resolves a target. It fails instead of choosing another point than was requested.
pub fn plan(repository: &Repository, target: &Target) -> Result<Plan, Error> {
    match target {
        Target::Latest => Ok(Catalog::load(repository)?.complete_latest(repository)?.into()),
        Target::Time(time_ms) => plan_time(repository, *time_ms),
        Target::Backup(id) => {
            let backup = Manifest::load(repository, id)?;
            let backup = backup.ok_or_else(|| Error::UnknownBackup(id.clone()))?;
            Ok(Timeline::new(&backup, &[]).into())
        }
    }
}

fn plan_time(repository: &Repository, time_ms: u64) -> Result<Plan, Error> {
    let mut catalog = Catalog::load(repository)?;
    let covering = catalog.timelines().rfind(|timeline| {
        exact::window(timeline).is_some_and(|at| (at.from_ms..=at.to_ms).contains(&time_ms))
    });
    let time = time::format(time_ms);
    let Some(mut timeline) = covering else {
        let error = match nearest(&catalog.windows(), time_ms) {
            None if catalog.backups.is_empty() => Error::NoBackup,
            hint => not_restorable(format!("no backup or archive covers {time}"), hint),
        };
        return Err(catalog.corrupt.pop().unwrap_or(error));
    };
    let mut inexact = exact::recorded(&catalog.runs);
    inexact.extend(exact::cross_check(repository, &timeline, time_ms)?);
    if !exact::is_exact(&inexact, time_ms) {
        let windows = exact::subtract(exact::covered(catalog.timelines()), &inexact);
        let reason = format!("{time} cannot be restored exactly, because a clock was wrong");
        return Err(not_restorable(reason, nearest(&windows, time_ms)));
    }
    if let Some(last) = timeline.runs.iter().position(|run| run.end.time_ms >= time_ms) {
        timeline.runs.truncate(last + 1);
    }
    let cut = cut_at(repository, &timeline, time_ms)?;
    Ok(Plan { time_ms, cut, ..timeline.into() })
}

/// Describes the restorable times around one that is not.
fn nearest(windows: &[Window], time_ms: u64) -> Option<String> {
    let before = windows.iter().map(|window| window.to_ms).rfind(|end| *end < time_ms);
    let after = windows.iter().map(|window| window.from_ms).find(|start| *start > time_ms);
    Some(match (before.map(time::format), after.map(time::format)) {
        (None, None) => return None,
        (Some(before), None) => format!("the latest restorable time is {before}"),
        (None, Some(after)) => format!("the earliest restorable time is {after}"),
        (Some(before), Some(after)) => {
            format!("the nearest restorable times are {before} and {after}")
        }
    })
}

fn not_restorable(reason: String, hint: Option<String>) -> Error {
    let hint = hint.as_deref().unwrap_or("restore a backup or the latest point instead");
    Error::NotRestorable(reason + "; " + hint)
}

/// The greatest consistent cut without an entry after `time_ms`, up to the first checkpoint that
/// has everything acknowledged by then.
fn cut_at(repository: &Repository, timeline: &Timeline<'_>, time_ms: u64) -> Result<Cut, Error> {
    let mut cut = timeline.backup.checkpoint.cut.clone();
    let mut runs = timeline.runs.iter().peekable();
    while let Some(run) = runs.next_if(|run| run.newest_entry_ms <= time_ms) {
        cut.include(&run.end.cut);
    }
    let mut replay = Replay { repository, position: cut.clone() };
    let mut search = Search {
        time_ms,
        cut,
        limits: BTreeMap::new(),
        dependencies: Dependencies::default(),
        is_complete: false,
    };
    for run in runs {
        let visit = |event: Event<'_>| Ok(search.visit(event));
        replay.read((&run.feed, &run.end.cut), &mut Meter::new(&(), 0), visit)?;
        if search.is_complete {
            break;
        }
        search.reach(&run.end);
    }
    let Search { mut cut, limits, dependencies, .. } = search;
    limits.into_iter().for_each(|(group, limit)| cut.set(group, cut.get(group).min(limit)));
    Ok(dependencies.round_down(cut))
}

struct Search {
    time_ms: u64,
    /// The union of the checkpoints so far.
    cut: Cut,
    /// By group, the index before its first entry that is too new.
    limits: BTreeMap<u16, u64>,
    dependencies: Dependencies,
    is_complete: bool,
}

impl Search {
    fn visit(&mut self, event: Event<'_>) -> ControlFlow<()> {
        match event {
            Event::Checkpoint(checkpoint) => self.reach(&checkpoint),
            Event::Entry(group, entry) => {
                self.dependencies.add(group, &entry);
                if entry.time_ms > self.time_ms {
                    self.limits.entry(group).or_insert(entry.index.saturating_sub(1));
                }
            }
        }
        if self.is_complete { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    fn reach(&mut self, checkpoint: &Checkpoint) {
        self.cut.include(&checkpoint.cut);
        self.is_complete = checkpoint.time_ms >= self.time_ms;
        if self.limits.is_empty() {
            self.dependencies.forget_through(&self.cut);
        }
    }
}
