//! Deletes expired backups and runs, and then the objects that nothing refers to. It takes no lock:
//! the order of its steps makes it safe (docs/internals/backup-format.md#concurrency).

use std::{collections::BTreeSet, time::Duration};

use serde::Serialize;

use crate::{
    Error, Observer,
    archive::{RUN_MAX_MS, SERIES_SUFFIX},
    catalog::Catalog,
    manifest::{Document, Manifest, Run},
    observer::Meter,
    pending::Pending,
    repository::Repository,
    series::DATA,
    time::{ABANDONED_MS, id_prefix, is_id},
};

/// What [`prune`] keeps. A backup stays if either rule selects it.
#[derive(Clone, Debug)]
pub struct PruneOptions {
    /// The number of newest backups to keep; 0 counts as 1.
    pub keep: usize,
    /// Keeps the backups of this period and the last one before it, unless it is zero.
    pub keep_for: Duration,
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
}

/// Applies a retention policy. It fails on a corrupt document, whose objects it cannot identify.
pub fn prune(
    repository: &Repository,
    options: &PruneOptions,
    now_ms: u64,
    observer: &dyn Observer,
) -> Result<PruneReport, Error> {
    let abandoned_ms = now_ms.saturating_sub(ABANDONED_MS);
    // Listed first, so that the writer of each already has its marker or manifest.
    let mut objects = repository.list(DATA)?;
    let (markers, catalog) = load_documents(repository)?;
    let first_kept = first_kept(&catalog, options, now_ms);
    let (removed, kept) = catalog.backups.split_at(first_kept);
    let mut expired: Vec<String> = removed.iter().map(|old| Manifest::object(old.id())).collect();
    let needed_ms = kept.iter().map(|backup| backup.info.started_ms).min().unwrap_or(0);
    let old_runs = catalog.runs.iter().filter(|run| run.end.time_ms < needed_ms.min(abandoned_ms));
    expired.extend(old_runs.map(|run| Run::object(&run.id)));
    for marker in &markers {
        if marker.is_abandoned(repository, now_ms)? {
            expired.push(Pending::object(&marker.id));
        }
    }

    let mut in_use = references(&markers, &catalog, &expired.iter().collect());
    if !options.dry_run && !expired.is_empty() {
        expired.iter().try_for_each(|name| repository.delete(name))?;
        // Meanwhile, a backup may have chosen an expired parent, or a stalled one may have finished.
        let (markers, catalog) = load_documents(repository)?;
        in_use.extend(references(&markers, &catalog, &BTreeSet::new()));
    }
    let recent = id_prefix(abandoned_ms.saturating_sub(RUN_MAX_MS));
    objects.retain(|object| is_garbage(&object.name, &in_use, &recent));
    if !options.dry_run {
        let mut meter = Meter::new(observer, objects.len() as u64);
        for object in &objects {
            repository.delete(&object.name)?;
            meter.add(1, object.size)?;
        }
        repository.remove_partial(abandoned_ms)?;
    }
    Ok(PruneReport {
        removed: removed.iter().map(|backup| backup.info.id.clone()).collect(),
        kept: kept.iter().map(|backup| backup.info.id.clone()).collect(),
        objects: objects.len() as u64,
        bytes: objects.iter().map(|object| object.size).sum(),
    })
}

/// Reads markers before manifests, because a backup writes its manifest before it deletes its marker.
fn load_documents(repository: &Repository) -> Result<(Vec<Pending>, Catalog), Error> {
    let mut corrupt = Vec::new();
    let markers = Pending::load_all(repository, &mut corrupt)?;
    let mut catalog = Catalog::load(repository)?;
    corrupt.pop().or(catalog.corrupt.pop()).map_or(Ok((markers, catalog)), Err)
}

/// The number of oldest backups that have expired.
fn first_kept(catalog: &Catalog, options: &PruneOptions, now_ms: u64) -> usize {
    let backups = &catalog.backups;
    let finished_by = |time_ms| backups.partition_point(|old| old.info.finished_ms <= time_ms);
    let mut first = backups.len().saturating_sub(options.keep.max(1));
    if !options.keep_for.is_zero() {
        let period_ms = u64::try_from(options.keep_for.as_millis()).unwrap_or(u64::MAX);
        first = first.min(finished_by(now_ms.saturating_sub(period_ms)).saturating_sub(1));
    }
    // Of two backups that ended together, the archive may continue only the earlier.
    if let Some(oldest) = backups.get(first) {
        first = first.min(finished_by(oldest.checkpoint.time_ms));
    }
    let latest = catalog.latest().map(|timeline| timeline.backup.id());
    backups.iter().take(first).take_while(|backup| Some(backup.id()) != latest).count()
}

/// The series that unexpired documents name, and the IDs of running backups.
fn references(
    markers: &[Pending],
    catalog: &Catalog,
    expired: &BTreeSet<&String>,
) -> BTreeSet<String> {
    let is_live = |name: String| !expired.contains(&name);
    let markers = markers.iter().filter(|marker| is_live(Pending::object(&marker.id)));
    let backups = catalog.backups.iter().filter(|backup| is_live(Manifest::object(backup.id())));
    let runs = catalog.runs.iter().filter(|run| is_live(Run::object(&run.id)));
    let series = backups.flat_map(Manifest::series).chain(runs.map(|run| &run.feed));
    let running = markers.flat_map(|marker| marker.uses.iter().chain([&marker.id]));
    series.map(|series| &series.name).chain(running).cloned().collect()
}

fn is_garbage(object: &str, in_use: &BTreeSet<String>, recent: &str) -> bool {
    let name = object.strip_prefix(DATA).unwrap_or_default();
    let series = name.rsplit_once('.').map_or(name, |(series, _)| series);
    let (id, _) = series.split_once('/').unwrap_or_default();
    // A run has no document before its first checkpoint, and a directory listing can miss a
    // document that is being replaced.
    let is_new_run = series.ends_with(SERIES_SUFFIX) && id >= recent;
    is_id(id) && !is_new_run && !in_use.contains(id) && !in_use.contains(series)
}
