//! Checks that backups and the archive can be restored.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::ControlFlow,
    sync::{Mutex, PoisonError},
    thread,
    time::{Duration, Instant},
};

use serde::Serialize;

use crate::{
    Error, Observer, Problem, Progress, Window,
    catalog::Catalog,
    check::note_loss,
    client::RateLimit,
    cut::Cut,
    layer::Merge,
    loss::alert_archiver,
    manifest::{Document, Manifest, Run, StoredSnapshot},
    observer::Meter,
    repository::Repository,
    segment::Replay,
    series::{Reader, Series, TRANSFERS_MAX},
};

/// Reading a series stops after this many unreadable objects.
pub(crate) const PROBLEMS_PER_SERIES_MAX: usize = 100;

/// How often a rate-limited verification checks for cancellation.
const WAKE_INTERVAL: Duration = Duration::from_millis(50);

/// The options of [`verify`].
#[derive(Clone, Debug, Default)]
pub struct VerifyOptions {
    /// Reads only what this backup needs.
    pub backup: Option<String>,
    /// Uncompressed bytes per second; 0 is unlimited.
    pub rate_limit: u64,
    /// Empty, or the last argument of [`Observer::verified`] in an earlier call.
    pub resume_after: String,
}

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
    /// As in [`Listing`](crate::Listing).
    pub windows: Vec<Window>,
    pub latest_ms: Option<u64>,
}

/// Reads one backup, or all backups and the archive, and records what is lost. Shared layers are
/// not read once per backup.
pub fn verify(
    repository: &Repository,
    options: &VerifyOptions,
    observer: &dyn Observer,
) -> Result<VerifyReport, Error> {
    let mut catalog = Catalog::load(repository)?;
    if let Some(id) = &options.backup {
        let backup = Manifest::load(repository, id)?;
        catalog.backups = vec![backup.ok_or_else(|| Error::UnknownBackup(id.clone()))?];
        catalog.losses.retain(|(loss, _)| loss.of == *id);
        (catalog.stored_runs, catalog.runs, catalog.corrupt) = Default::default();
    }
    let corrupt = catalog.corrupt.iter().filter_map(Error::problem);
    let ids =
        corrupt.filter_map(|bad| bad.object.strip_prefix(Manifest::DIRECTORY).map(Into::into));
    let mut unrestorable: BTreeSet<String> = ids.collect();
    let backup_count = (catalog.backups.len() + unrestorable.len()) as u64;
    if backup_count == 0 {
        return Err(Error::NoBackup);
    }
    // By descending name: backups, of which the last of a chain has all its layers, and then runs.
    let is_due = |name: &String| options.resume_after.is_empty() || *name < options.resume_after;
    let backups = catalog.backups.iter().map(|each| (Manifest::object(each.id()), each.clone()));
    let backups: BTreeMap<String, Manifest> = backups.filter(|(name, _)| is_due(name)).collect();
    let runs = catalog.stored_runs.iter().map(|each| (Run::object(&each.run.id), each.run.clone()));
    let runs: BTreeMap<String, Run> = runs.filter(|(name, _)| is_due(name)).collect();
    let series = backups.values().flat_map(Manifest::series);
    let series = series.chain(runs.values().map(|run| &run.feed));
    let sizes: BTreeMap<_, u64> = series.map(|each| (&each.name, each.objects.into())).collect();
    let objects = sizes.values().sum();
    let limit = Mutex::new((RateLimit::new(options.rate_limit, Instant::now()), 0));
    let throttle = Throttle { observer, limit };
    let mut verifier =
        Verifier { repository, meter: Meter::new(&throttle, objects), checked: BTreeMap::new() };
    for (name, backup) in backups.iter().rev() {
        let mut found =
            verifier.feed(&backup.feed, backup.snapshot_indexes(), &backup.checkpoint.cut)?;
        for snapshot in &backup.snapshots {
            found.extend(verifier.snapshot(snapshot)?);
        }
        note_loss(repository, &mut catalog, backup.id(), found)?;
        observer.verified(name);
    }
    for (name, run) in runs.iter().rev() {
        let found = verifier.feed(&run.feed, run.start.cut.clone(), &run.end.cut)?;
        note_loss(repository, &mut catalog, &run.id, found)?;
        observer.verified(name);
    }
    if options.backup.is_none() && catalog.lost_end().is_some() {
        alert_archiver(repository, catalog.sequence());
    }
    let mut listing = catalog.listing(repository)?;
    if options.backup.is_some() {
        // The loss of a later document does not concern this backup.
        let others = [Manifest::DIRECTORY, Run::DIRECTORY];
        listing.problems.retain(|found| !others.iter().any(|name| found.object.starts_with(name)));
    }
    unrestorable.extend(listing.unrestorable);
    Ok(VerifyReport {
        backups: backup_count,
        objects,
        bytes: verifier.meter.progress.bytes,
        problems: listing.problems,
        unrestorable: Vec::from_iter(unrestorable),
        windows: listing.windows,
        latest_ms: listing.latest_ms,
    })
}

/// Sleeps whenever progress is reported.
struct Throttle<'a> {
    observer: &'a dyn Observer,
    /// With the bytes read so far.
    limit: Mutex<(RateLimit, u64)>,
}

impl Observer for Throttle<'_> {
    fn is_cancelled(&self) -> bool {
        self.observer.is_cancelled()
    }

    fn progress(&self, progress: Progress) {
        self.observer.progress(progress);
        let (limit, bytes) = &mut *self.limit.lock().unwrap_or_else(PoisonError::into_inner);
        let started = Instant::now();
        let delay = limit.delay(progress.bytes - std::mem::replace(bytes, progress.bytes), started);
        while !self.is_cancelled()
            && let Some(left) = delay.checked_sub(started.elapsed())
        {
            thread::sleep(left.min(WAKE_INTERVAL));
        }
    }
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
                None if failure.is_some() => {
                    unreadable_objects(self.repository, layer, 0, &mut self.meter)?
                }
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
        let unreadable = unreadable_objects(self.repository, feed, objects_read, &mut self.meter)?;
        Ok(unreadable.into_iter().chain(failure).collect())
    }
}

/// Reads a series from its object `first` onwards.
pub(crate) fn unreadable_objects(
    repository: &Repository,
    series: &Series,
    first: u32,
    meter: &mut Meter<'_>,
) -> Result<Vec<Problem>, Error> {
    let mut reader = Reader::new(repository, series, TRANSFERS_MAX - 1).starting_at(first);
    let mut problems = Vec::new();
    while problems.len() < PROBLEMS_PER_SERIES_MAX
        && let Some(object) = reader.next_object().transpose()
    {
        meter.add(1, object.as_ref().map_or(0, |object| object.data.len() as u64))?;
        problems.extend(problem_of(object)?);
    }
    Ok(problems)
}

/// Separates corruption from the errors that end the verification.
fn problem_of<T>(result: Result<T, Error>) -> Result<Option<Problem>, Error> {
    result.err().map(|error| error.problem().ok_or(error)).transpose()
}
