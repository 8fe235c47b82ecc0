//! Streams the snapshots and entries of a plan into a sink.

use std::ops::ControlFlow;

use serde::Serialize;

use crate::{
    Error, Observer, Plan, Sink,
    cut::Cut,
    layer::Merge,
    manifest::{Document, Manifest},
    observer::Meter,
    repository::Repository,
    segment::{Event, Replay},
};

/// What a restore has passed to its sink.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct RestoreReport {
    /// Snapshot records.
    pub records: u64,
    pub entries: u64,
    /// Uncompressed bytes read.
    pub bytes: u64,
}

/// Executes a plan. It never writes to the repository.
pub fn restore(
    repository: &Repository,
    plan: &Plan,
    sink: &mut dyn Sink,
    observer: &dyn Observer,
) -> Result<RestoreReport, Error> {
    let Plan { manifest, runs, cut, .. } = plan;
    let series = manifest.series().chain(runs.iter().map(|run| &run.feed));
    let mut meter = Meter::new(observer, series.map(|series| u64::from(series.objects)).sum());
    let mut report = RestoreReport::default();
    for (group, snapshot) in (0..=u16::MAX).zip(&manifest.snapshots) {
        let mut merge = Merge::open(repository, snapshot, &mut meter)?;
        while let Some((key, value)) = merge.peek() {
            sink.snapshot_record(group, key, value).map_err(Error::Sink)?;
            report.records += 1;
            merge.advance(&mut meter)?;
        }
    }
    let mut replay = Replay { repository, position: manifest.snapshot_indexes() };
    let archive = runs.iter().map(|run| (&run.feed, &run.end));
    for (feed, end) in std::iter::once((&manifest.feed, &manifest.checkpoint)).chain(archive) {
        let end = Cut(end.cut.0.iter().zip(&cut.0).map(|(a, b)| *a.min(b)).collect());
        replay.read((feed, &end), &mut meter, |event| {
            if let Event::Entry(group, entry) = event
                && entry.index <= cut.get(group)
            {
                sink.entry(group, &entry).map_err(Error::Sink)?;
                report.entries += 1;
            }
            Ok(ControlFlow::Continue(()))
        })?;
    }
    if !replay.position.contains(cut) {
        return Err(Error::corrupt(&Manifest::object(manifest.id()), "entries are missing"));
    }
    // Segments beyond the cut were not read.
    meter.add(meter.progress.total, 0)?;
    Ok(RestoreReport { bytes: meter.progress.bytes, ..report })
}
