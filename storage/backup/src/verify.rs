//! Checks that backups and the archive can be restored.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::ControlFlow,
};

use serde::Serialize;

use crate::{
    Error, Observer, Problem,
    catalog::Catalog,
    cut::Cut,
    layer::Merge,
    manifest::{Document, Manifest, Run, StoredSnapshot},
    observer::Meter,
    repository::Repository,
    segment::Replay,
    series::{Reader, Series, TRANSFERS_MAX},
};

/// Reading a series stops after this many unreadable objects.
const PROBLEMS_PER_SERIES_MAX: usize = 100;

/// The result of [`verify`].
#[derive(Clone, Debug, Default, Serialize)]
pub struct VerifyReport {
    pub backups: u64,
    /// Data objects.
    pub objects: u64,
    /// Uncompressed bytes read.
    pub bytes: u64,
    /// Empty if everything is intact.
    pub problems: Vec<Problem>,
    /// The IDs of the backups that the problems affect.
    pub unrestorable: Vec<String>,
}

/// Reads one backup, or all backups and the archive. Shared layers are not read once per backup.
pub fn verify(
    repository: &Repository,
    backup: Option<&str>,
    observer: &dyn Observer,
) -> Result<VerifyReport, Error> {
    let catalog = match backup {
        None => Catalog::load(repository)?,
        Some(id) => {
            let backup = Manifest::load(repository, id)?;
            let backup = backup.ok_or_else(|| Error::UnknownBackup(id.into()))?;
            Catalog { backups: vec![backup], runs: Vec::new(), corrupt: Vec::new() }
        }
    };
    let mut problems: Vec<Problem> = catalog.corrupt.iter().filter_map(Error::problem).collect();
    let ids =
        problems.iter().filter_map(|problem| problem.object.strip_prefix(Manifest::DIRECTORY));
    let mut unrestorable: BTreeSet<String> = ids.map(String::from).collect();
    let backups = (catalog.backups.len() + unrestorable.len()) as u64;
    if backups == 0 {
        return Err(Error::NoBackup);
    }
    // A corrupt document already explains it.
    let unreachable = catalog.unreachable_run().filter(|_| problems.is_empty());
    problems.extend(unreachable.map(|run| Problem {
        object: Run::object(&run.id),
        reason: "the backup or archive run before it is missing".into(),
    }));
    let series = catalog.backups.iter().flat_map(Manifest::series);
    let series = series.chain(catalog.runs.iter().map(|run| &run.feed));
    let sizes: BTreeMap<_, u64> = series.map(|each| (&each.name, each.objects.into())).collect();
    let objects = sizes.values().sum();
    let mut verifier =
        Verifier { repository, meter: Meter::new(observer, objects), checked: BTreeMap::new() };
    // Newest first, because the last backup of a chain has all its layers.
    for backup in catalog.backups.iter().rev() {
        let mut found =
            verifier.feed(&backup.feed, backup.snapshot_indexes(), &backup.checkpoint.cut)?;
        for snapshot in &backup.snapshots {
            found.extend(verifier.snapshot(snapshot)?);
        }
        // It may have been pruned meanwhile.
        if !found.is_empty() && Manifest::load(repository, backup.id())?.is_some() {
            problems.extend(found);
            unrestorable.insert(backup.info.id.clone());
        }
    }
    for run in &catalog.runs {
        let found = verifier.feed(&run.feed, run.start.cut.clone(), &run.end.cut)?;
        if !found.is_empty() && Run::load(repository, &run.id)?.is_some() {
            problems.extend(found);
        }
    }
    problems.sort_by(|a, b| a.object.cmp(&b.object));
    problems.dedup();
    let (bytes, unrestorable) = (verifier.meter.progress.bytes, Vec::from_iter(unrestorable));
    Ok(VerifyReport { backups, objects, bytes, problems, unrestorable })
}

struct Verifier<'a> {
    repository: &'a Repository,
    meter: Meter<'a>,
    /// By name, the layers that have been read, and their unreadable objects.
    checked: BTreeMap<&'a str, Vec<Problem>>,
}

impl<'a> Verifier<'a> {
    fn snapshot(&mut self, snapshot: &'a StoredSnapshot) -> Result<Vec<Problem>, Error> {
        let layers = &snapshot.layers;
        let is_new = layers.iter().any(|layer| !self.checked.contains_key(layer.name.as_str()));
        let failure = if is_new { problem_of(self.merge(snapshot))? } else { None };
        let mut problems = Vec::new();
        for layer in layers {
            let found = match self.checked.get(layer.name.as_str()) {
                Some(found) => found.clone(),
                None if failure.is_some() => self.unreadable_objects(layer, 0)?,
                None => Vec::new(),
            };
            problems.extend_from_slice(&found);
            self.checked.insert(&layer.name, found);
        }
        if problems.is_empty() && failure.is_some() {
            // Any layer may be the cause, so older backups must be merged too.
            layers.iter().for_each(|layer| drop(self.checked.remove(layer.name.as_str())));
        }
        problems.extend(failure);
        Ok(problems)
    }

    fn merge(&mut self, snapshot: &StoredSnapshot) -> Result<(), Error> {
        let mut merge = Merge::open(self.repository, snapshot, &mut self.meter)?;
        while merge.peek().is_some() {
            merge.advance(&mut self.meter)?;
        }
        Ok(())
    }

    fn feed(&mut self, feed: &Series, start: Cut, end: &Cut) -> Result<Vec<Problem>, Error> {
        let mut replay = Replay { repository: self.repository, position: start };
        let read = replay.read((feed, end), &mut self.meter, |_| Ok(ControlFlow::Continue(())));
        let objects_read = read.as_ref().copied().unwrap_or(0);
        let failure = problem_of(read)?;
        Ok(self.unreadable_objects(feed, objects_read)?.into_iter().chain(failure).collect())
    }

    fn unreadable_objects(&mut self, series: &Series, first: u32) -> Result<Vec<Problem>, Error> {
        let mut reader = Reader::new(self.repository, series, TRANSFERS_MAX - 1).starting_at(first);
        let mut problems = Vec::new();
        while problems.len() < PROBLEMS_PER_SERIES_MAX
            && let Some(object) = reader.next_object().transpose()
        {
            self.meter.add(1, object.as_ref().map_or(0, |object| object.data.len() as u64))?;
            problems.extend(problem_of(object)?);
        }
        Ok(problems)
    }
}

/// Separates corruption from the errors that end the verification.
fn problem_of<T>(result: Result<T, Error>) -> Result<Option<Problem>, Error> {
    result.err().map(|error| error.problem().ok_or(error)).transpose()
}
