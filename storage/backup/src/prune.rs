//! Deletes expired backups and runs, and then the objects that nothing refers to. It takes no lock:
//! the order of its steps makes it safe (docs/internals/backup-format.md#concurrency).

use std::{collections::BTreeSet, time::Duration};

use serde::Serialize;

use crate::{
    Error, Observer,
    archive::{RUN_MAX_MS, SERIES_SUFFIX},
    catalog::{Catalog, Scope},
    expiry::{Clocks, first_kept},
    journal::Journal,
    manifest::{Document, Manifest, Run},
    observer::Meter,
    pending::Pending,
    repository::{ObjectInfo, Repository},
    run::{self, CHECKPOINTS, StoredRun},
    series::{DATA, writer_of},
    time::{ABANDONED_MS, is_id},
};

/// Progress is reported after this many deletions.
const BATCH: usize = 256;

/// What [`prune`] keeps. A backup stays if either rule selects it.
#[derive(Clone, Debug)]
pub struct PruneOptions {
    /// The number of newest intact backups to keep; 0 counts as 1.
    pub keep: usize,
    /// Keeps the backups of this period and the last one before it, unless it is zero.
    pub keep_for: Duration,
    /// Also keeps all manual backups, but not the archive after them.
    pub keeps_manual: bool,
    /// Deletes nothing.
    pub dry_run: bool,
}

/// What [`prune`] deleted, or would delete.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct PruneReport {
    /// Backup IDs, oldest first.
    pub removed: Vec<String>,
    pub kept: Vec<String>,
    /// Data objects.
    pub objects: u64,
    /// Their stored size.
    pub bytes: u64,
    /// The deletions that a write-once destination refused.
    pub retained: u64,
}

/// Applies a retention policy, also to a destination that is full. It fails on a corrupt document,
/// whose objects it cannot identify.
pub fn prune(
    repository: &Repository,
    options: &PruneOptions,
    now_ms: u64,
    observer: &dyn Observer,
) -> Result<PruneReport, Error> {
    let mut writers = BTreeSet::from_iter(repository.directories(DATA)?);
    let documents = Documents::load(repository, Scope::All)?;
    let catalog = &documents.catalog;
    let clocks = Clocks::new(catalog, now_ms, repository.now_ms()?);
    let expired = expired_ids(repository, &documents, options, &clocks)?;
    let mut pruner = Pruner::new(repository, options.dry_run, observer);

    let mut in_use = documents.references(|id| !expired.contains(id));
    let mut removed = expired.clone();
    if !options.dry_run {
        pruner.delete_documents(&documents, &expired)?;
        // Meanwhile, a backup may have chosen an expired parent, or a stalled one may have finished.
        // Documents that could not be deleted are found again too.
        let has_expired_run = documents.runs().any(|run| expired.contains(&run.id));
        let scope = if has_expired_run { Scope::All } else { Scope::Backups };
        let remaining = Documents::load(repository, scope)?;
        in_use.extend(remaining.references(|_| true));
        let remaining: BTreeSet<&str> = remaining.ids().collect();
        removed.retain(|id| !remaining.contains(id.as_str()));
    }
    let released = documents.references(|id| removed.contains(id));
    writers.extend(released.iter().map(|series| writer_of(series).to_owned()));
    writers.retain(|id| is_id(id) && !in_use.contains(id));
    let known: BTreeSet<&str> = documents.ids().collect();
    pruner.meter.progress.total = writers.len() as u64;
    for id in &writers {
        let is_known = known.contains(id.as_str());
        let mut objects = repository.list(&format!("{DATA}{id}/"))?;
        let is_idle = clocks.is_idle(&objects);
        objects.retain(|object| {
            let series = series_of(object);
            !in_use.contains(series) && (is_known || is_idle || released.contains(series))
        });
        if !objects.is_empty() && (is_known || !has_document(repository, id)?) {
            pruner.delete_data(&objects)?;
        }
        pruner.meter.add(1, 0)?;
    }
    if !options.dry_run {
        pruner.tidy(catalog, &removed, &clocks)?;
    }
    let ids = catalog.backups.iter().map(|backup| backup.info.id.clone());
    let (removed, kept) = ids.partition(|id| removed.contains(id));
    Ok(PruneReport { removed, kept, ..pruner.report })
}

/// Deletes a failed backup, and the series of earlier attempts that only it uses.
pub(crate) fn discard(
    repository: &Repository,
    pending: &Pending,
    inherited: &BTreeSet<String>,
) -> Result<(), Error> {
    repository.delete(&Pending::object(&pending.id))?;
    // Another attempt may have resumed from it.
    let in_use = Documents::load(repository, Scope::Backups)?.references(|_| true);
    let writers = inherited.iter().map(|series| writer_of(series)).chain([pending.id.as_str()]);
    for id in BTreeSet::from_iter(writers) {
        if !in_use.contains(id) && !has_document(repository, id)? {
            let mut objects = repository.list(&format!("{DATA}{id}/"))?;
            objects.retain(|object| !in_use.contains(series_of(object)));
            Pruner::new(repository, false, &()).delete_data(&objects)?;
        }
    }
    Ok(())
}

struct Documents {
    markers: Vec<Pending>,
    catalog: Catalog,
}

impl Documents {
    /// Reads markers first, because a backup writes its manifest before it deletes its marker.
    fn load(repository: &Repository, scope: Scope) -> Result<Self, Error> {
        let mut corrupt = Vec::new();
        let markers = Pending::load_all(repository, &Journal::load(repository)?, &mut corrupt)?;
        let mut catalog = Catalog::load_part(repository, scope)?;
        corrupt.pop().or(catalog.corrupt.pop()).map_or(Ok(Self { markers, catalog }), Err)
    }

    fn runs(&self) -> impl Iterator<Item = &Run> {
        self.catalog.stored_runs.iter().map(|stored| &stored.run)
    }

    fn ids(&self) -> impl Iterator<Item = &str> {
        let backups = self.catalog.backups.iter().map(Manifest::id);
        backups.chain(self.markers.iter().map(Pending::id)).chain(self.runs().map(Run::id))
    }

    /// The series that the selected documents name, and the IDs of the selected markers and runs,
    /// all of whose objects are in use.
    fn references(&self, is_selected: impl Fn(&str) -> bool) -> BTreeSet<String> {
        let backups = self.catalog.backups.iter().filter(|backup| is_selected(backup.id()));
        let series = backups.flat_map(Manifest::series).map(|series| &series.name);
        let markers = self.markers.iter().filter(|marker| is_selected(&marker.id));
        let running = markers.flat_map(|marker| marker.uses.iter().chain([&marker.id]));
        let runs = self.runs().map(|run| &run.id).filter(|id| is_selected(id));
        series.chain(running).chain(runs).cloned().collect()
    }
}

/// The backups, unfinished backups and runs to delete.
fn expired_ids(
    repository: &Repository,
    documents: &Documents,
    options: &PruneOptions,
    clocks: &Clocks,
) -> Result<BTreeSet<String>, Error> {
    let catalog = &documents.catalog;
    let (removed, kept) = catalog.backups.split_at(first_kept(catalog, options, clocks));
    let removed = removed.iter().filter(|old| !(old.is_manual && options.keeps_manual));
    let mut expired: BTreeSet<String> = removed.map(|old| old.info.id.clone()).collect();
    let needed = kept.iter().map(|backup| (backup.generation, backup.info.started_ms)).min();
    let needed = needed.unwrap_or_default();
    let is_silent = |run: &Run| run.end.time_ms < clocks.cluster_ms.saturating_sub(ABANDONED_MS);
    for StoredRun { run, is_sealed } in &catalog.stored_runs {
        let has_ended = *is_sealed || is_silent(run);
        if (run.generation, run.end.time_ms) < needed && has_ended {
            expired.insert(run.id.clone());
        }
    }
    // The marker of a finished backup expires with it. Its writer may still be about to read it.
    for marker in &documents.markers {
        let is_finished = catalog.backups.iter().any(|backup| backup.id() == marker.id);
        if !is_finished && marker.is_abandoned(repository, clocks.present_ms)? {
            expired.insert(marker.id.clone());
        }
    }
    Ok(expired)
}

/// Confirms by name what a listing lacks.
fn has_document(repository: &Repository, id: &str) -> Result<bool, Error> {
    for name in [Pending::object(id), Manifest::object(id), Run::object(id), run::seal_object(id)] {
        if repository.size(&name)?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

pub(crate) fn series_of(object: &ObjectInfo) -> &str {
    let name = object.name.strip_prefix(DATA).unwrap_or_default();
    name.rsplit_once('.').map_or(name, |(series, _)| series)
}

impl Clocks {
    /// Whether the writer of objects without a document has stopped.
    fn is_idle(&self, objects: &[ObjectInfo]) -> bool {
        objects.iter().all(|object| {
            // A run has no document before its first checkpoint, and no marker either.
            let idle_before_ms = match series_of(object).ends_with(SERIES_SUFFIX) {
                true => self.cluster_ms.min(self.present_ms).saturating_sub(RUN_MAX_MS),
                false => self.present_ms,
            };
            object.modified_ms < idle_before_ms.saturating_sub(ABANDONED_MS)
        })
    }
}

struct Pruner<'a> {
    repository: &'a Repository,
    dry_run: bool,
    meter: Meter<'a>,
    report: PruneReport,
}

impl<'a> Pruner<'a> {
    fn new(repository: &'a Repository, dry_run: bool, observer: &'a dyn Observer) -> Self {
        Self { repository, dry_run, meter: Meter::new(observer, 0), report: PruneReport::default() }
    }

    /// Returns the names that the destination retains.
    fn delete(&mut self, names: &[impl AsRef<str>]) -> Result<Vec<String>, Error> {
        let retained =
            if self.dry_run { Vec::new() } else { self.repository.delete_many(names)? };
        self.report.retained += retained.len() as u64;
        self.meter.add(0, 0)?;
        Ok(retained)
    }

    /// Gives up at a batch with a retained object, because the rest is about as old.
    fn delete_data(&mut self, objects: &[ObjectInfo]) -> Result<(), Error> {
        for batch in objects.chunks(BATCH) {
            let retained = self.delete(&Vec::from_iter(batch.iter().map(|object| &object.name)))?;
            for object in batch.iter().filter(|object| !retained.contains(&object.name)) {
                self.report.objects += 1;
                self.report.bytes += object.size;
                self.meter.progress.bytes += object.size;
            }
            if !retained.is_empty() {
                break;
            }
        }
        Ok(())
    }

    /// Oldest first, so that an interruption leaves no gap.
    fn delete_documents(
        &mut self,
        documents: &Documents,
        expired: &BTreeSet<String>,
    ) -> Result<(), Error> {
        let backups = documents.catalog.backups.iter().map(Manifest::id);
        let mut is_retained = false;
        for id in backups.filter(|id| expired.contains(*id)) {
            is_retained |= !self.delete(&[Manifest::object(id)])?.is_empty();
        }
        let markers = documents.markers.iter().filter(|marker| expired.contains(&marker.id));
        self.delete(&Vec::from_iter(markers.map(|marker| Pending::object(&marker.id))))?;
        // A backup that is retained keeps its archive.
        for run in documents.runs().filter(|run| expired.contains(&run.id) && !is_retained) {
            if !self.delete_checkpoints(&run.id)?
                || !self.delete(&[Run::object(&run.id), run::seal_object(&run.id)])?.is_empty()
            {
                break;
            }
        }
        Ok(())
    }

    /// Returns false if any is retained.
    fn delete_checkpoints(&mut self, id: &str) -> Result<bool, Error> {
        for batch in self.repository.list(&run::checkpoints(id))?.chunks(BATCH) {
            if !self.delete(&Vec::from_iter(batch.iter().map(|object| &object.name)))?.is_empty() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Removes the documents that have served their purpose, and seals abandoned runs.
    fn tidy(
        &mut self,
        catalog: &Catalog,
        removed: &BTreeSet<String>,
        clocks: &Clocks,
    ) -> Result<(), Error> {
        let abandoned_ms = clocks.cluster_ms.min(clocks.present_ms).saturating_sub(ABANDONED_MS);
        let runs = || catalog.stored_runs.iter().filter(|stored| !removed.contains(&stored.run.id));
        // The newest run keeps its checkpoints, because nothing else would reveal a lost seal.
        let newest = runs().map(|stored| stored.run.sequence).max();
        let with_checkpoints = BTreeSet::from_iter(self.repository.directories(CHECKPOINTS)?);
        for StoredRun { run, .. } in runs().filter(|stored| stored.is_sealed) {
            if Some(run.sequence) != newest
                && with_checkpoints.contains(&run.id)
                && !self.delete_checkpoints(&run.id)?
            {
                break;
            }
        }
        self.delete(&catalog.stale_losses)?;
        for batch in catalog.journal.expired.chunks(BATCH) {
            if !self.delete(batch)?.is_empty() {
                break;
            }
        }
        self.repository.remove_partial(clocks.present_ms.saturating_sub(ABANDONED_MS))?;
        let open = runs().filter(|stored| !stored.is_sealed).map(|stored| &stored.run);
        // An open run only costs more to read, so a full destination may refuse this.
        let mut abandoned = open.filter(|run| run.end.time_ms < abandoned_ms);
        drop(abandoned.try_for_each(|run| run::seal(self.repository, run)));
        Ok(())
    }
}
