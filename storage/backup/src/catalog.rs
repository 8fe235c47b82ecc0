//! The backups and archive runs at a destination, and how they connect.

use serde::Serialize;

use crate::{
    BackupInfo, Error, Problem,
    cut::{Checkpoint, Cut},
    manifest::{Document, Manifest, Run},
    repository::Repository,
};

/// A period in which every time can be restored, including both ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Window {
    pub from_ms: u64,
    pub to_ms: u64,
}

/// The contents of a destination.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Listing {
    /// Complete backups, oldest first.
    pub backups: Vec<BackupInfo>,
    /// Disjoint, oldest first. A backup without an archive is a window of one instant.
    pub windows: Vec<Window>,
    /// Corrupt manifests and run documents.
    pub problems: Vec<Problem>,
}

/// Lists a destination without reading its data objects.
pub fn list(repository: &Repository) -> Result<Listing, Error> {
    let catalog = Catalog::load(repository)?;
    Ok(Listing {
        windows: catalog.windows(),
        problems: catalog.corrupt.iter().filter_map(Error::problem).collect(),
        backups: catalog.backups.into_iter().map(|backup| backup.info).collect(),
    })
}

pub(crate) struct Catalog {
    /// Oldest first.
    pub(crate) backups: Vec<Manifest>,
    /// By start time, so each follows the run that it continues.
    pub(crate) runs: Vec<Run>,
    /// The documents that could not be read.
    pub(crate) corrupt: Vec<Error>,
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
        let mut corrupt = Vec::new();
        // Runs first: whatever a listed run continues was written before it.
        let mut runs = Run::load_all(repository, &mut corrupt)?;
        let mut backups = Manifest::load_all(repository, &mut corrupt)?;
        runs.sort_by_key(|run| run.start.time_ms);
        backups.sort_by_key(|backup| backup.info.finished_ms);
        Ok(Self { backups, runs, corrupt })
    }

    /// One for each backup, oldest first.
    pub(crate) fn timelines(&self) -> impl DoubleEndedIterator<Item = Timeline<'_>> {
        self.backups.iter().map(|backup| Timeline::new(backup, &self.runs))
    }

    /// The timeline that reaches furthest, from the newest possible backup.
    pub(crate) fn latest(&self) -> Option<Timeline<'_>> {
        self.timelines().max_by_key(|timeline| timeline.end.time_ms)
    }

    /// A run beyond the latest timeline, which shows that a document before it was lost.
    pub(crate) fn unreachable_run(&self) -> Option<&Run> {
        let end_ms = self.latest().map_or(0, |latest| latest.end.time_ms);
        self.runs.iter().find(|run| run.end.time_ms > end_ms)
    }

    pub(crate) fn windows(&self) -> Vec<Window> {
        let mut windows: Vec<Window> = Vec::new();
        for next in self.timelines().map(|timeline| timeline.window()) {
            match windows.last_mut() {
                Some(last) if next.from_ms <= last.to_ms => last.to_ms = last.to_ms.max(next.to_ms),
                _ => windows.push(next),
            }
        }
        windows
    }
}
