//! Looks for missing and truncated objects without reading the others.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    Error, Listing, Observer, Problem,
    catalog::Catalog,
    loss::{Loss, alert_archiver},
    manifest::{Document, Manifest},
    observer::Meter,
    repository::Repository,
    run::StoredRun,
    series::{DATA, Series, in_parallel, writer_of},
    verify::{PROBLEMS_PER_SERIES_MAX, unreadable_objects},
};

/// Progress is reported after the objects of this many backups and runs have been listed.
const BATCH: usize = 16;

/// Checks that every object of the backups and the archive exists and has its size. It records
/// what is lost, and returns what remains.
pub fn check(repository: &Repository, observer: &dyn Observer) -> Result<Listing, Error> {
    repository.confirm()?;
    let mut catalog = Catalog::load(repository)?;
    let feeds = catalog.stored_runs.iter().map(|stored| &stored.run.feed);
    let mut by_writer = BTreeMap::<&str, BTreeSet<&Series>>::new();
    for series in catalog.backups.iter().flat_map(Manifest::series).chain(feeds) {
        if series.objects > 0 {
            by_writer.entry(writer_of(&series.name)).or_default().insert(series);
        }
    }
    let mut meter = Meter::new(observer, by_writer.len() as u64);
    let mut broken = BTreeMap::new();
    for batch in Vec::from_iter(by_writer).chunks(BATCH) {
        let found =
            in_parallel(batch, |(writer, series)| check_series(repository, writer, series))?;
        broken.extend(found.into_iter().flatten());
        meter.add(batch.len() as u64, 0)?;
    }

    let problems_of = |series: &Series| broken.get(&series.name).into_iter().flatten().cloned();
    let backups = catalog.backups.iter().map(|backup| {
        (backup.info.id.clone(), backup.series().flat_map(problems_of).collect::<Vec<_>>())
    });
    let runs = catalog.stored_runs.iter().map(|stored| &stored.run);
    let runs = runs.map(|run| (run.id.clone(), problems_of(&run.feed).collect()));
    for (id, problems) in Vec::from_iter(backups.chain(runs)) {
        note_loss(repository, &mut catalog, &id, problems)?;
    }
    if catalog.lost_end().is_some() {
        alert_archiver(repository, catalog.sequence());
    }
    catalog.listing(repository)
}

/// By name, the problems of the series that one backup or run wrote.
fn check_series(
    repository: &Repository,
    writer: &str,
    written: &BTreeSet<&Series>,
) -> Result<Vec<(String, Vec<Problem>)>, Error> {
    let listed = repository.list(&format!("{DATA}{writer}/"))?.into_iter();
    let sizes: BTreeMap<String, u64> = listed.map(|object| (object.name, object.size)).collect();
    let mut broken = Vec::new();
    for series in written {
        let (mut problems, mut bytes) = (Vec::new(), 0);
        for name in (0..series.objects).map(|number| series.object(number)) {
            match sizes.get(&name).map_or_else(|| repository.size(&name), |size| Ok(Some(*size)))? {
                Some(0) => problems.push(Problem { object: name, reason: "truncated".into() }),
                Some(size) => bytes += size,
                None => problems.push(Problem { object: name, reason: "missing".into() }),
            }
            if problems.len() == PROBLEMS_PER_SERIES_MAX {
                break;
            }
        }
        // Only the total is known, and release 0.3.0 did not record it.
        if problems.is_empty() && series.bytes != 0 && series.bytes != bytes {
            problems = unreadable_objects(repository, series, 0, &mut Meter::new(&(), 0))?;
        }
        broken.extend((!problems.is_empty()).then(|| (series.name.clone(), problems)));
    }
    Ok(broken)
}

/// Adds the problems of a backup or run to the catalog and the destination, if any is new.
pub(crate) fn note_loss(
    repository: &Repository,
    catalog: &mut Catalog,
    id: &str,
    problems: Vec<Problem>,
) -> Result<(), Error> {
    let known = catalog.losses_of(id).flat_map(|loss| &loss.problems);
    let known: BTreeSet<&str> = known.map(|found| found.object.as_str()).collect();
    if problems.iter().all(|found| known.contains(found.object.as_str())) {
        return Ok(());
    }
    let run = catalog.stored_runs.iter().map(|stored| &stored.run).find(|run| run.id == id);
    let loss = Loss::new(repository, id, run, problems)?;
    let is_pruned = match run {
        Some(_) => StoredRun::load(repository, id, true)?.is_none(),
        None => repository.size(&Manifest::object(id))?.is_none(),
    };
    if is_pruned {
        catalog.backups.retain(|backup| backup.id() != id);
        catalog.stored_runs.retain(|stored| stored.run.id != id);
    } else if let Some(error) = loss.confirm(repository)? {
        loss.record(repository, catalog.sequence());
        catalog.losses.push((loss, error));
    }
    catalog.select_runs();
    Ok(())
}
