//! Finds the records with a key prefix that were written after the point that a plan restores.
//!
//! A restore uses this to repeat later erasures, so that it does not bring erased users back.
//! Reading all later *runs* (parts of the archive, in log order) would be slow, and would miss what
//! was written in the gaps between them. But the records stay in the state for a known *lifetime*.
//! A backup that follows a run within that time therefore stands in for it, and the backup's
//! *layers* (its rows, in key order) can be bisected. Only the remaining runs are read in full.
//!
//! For example, a restore goes back to Monday, a user was erased on Tuesday, and the newest backup
//! is Wednesday's. Erasure records last 30 days, so that backup has the record even if archiving
//! was down on Tuesday, and only the runs that end after it are read. Had archiving and backups
//! both stopped for 40 days, roughly the first ten would be reported as a *blind period*.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::{
    ClusterInfo, Error, Malformed, Observer, Plan, Problem, Record, Window,
    catalog::Catalog,
    cut::Checkpoint,
    entries,
    manifest::{Document as _, Manifest, Run},
    observer::Meter,
    records,
    repository::Repository,
    segment::Block,
    series::{DATA, Reader, Series, TRANSFERS_MAX},
};

/// The records to find.
#[derive(Clone, Copy, Debug)]
pub struct LaterQuery<'a> {
    pub prefix: &'a [u8],
    /// For this long after a put, its key has that value or a newer one.
    pub lifetime_ms: u64,
}

/// A put, which may be reported more than once.
#[derive(Clone, Copy, Debug)]
pub struct LaterRecord<'a> {
    pub key: &'a [u8],
    pub value: &'a [u8],
    /// Whether the key had this value after the plan's cut. Otherwise it comes from before the cut
    /// or from another history, and only its contents can date it.
    pub follows_cut: bool,
}

/// What a search could not see.
#[derive(Clone, Debug, Default, Serialize)]
pub struct LaterReport {
    /// The destination shows nothing after this time.
    pub until_ms: u64,
    /// Periods without an archive, whose records had expired by the next backup.
    pub blind_periods: Vec<Window>,
    /// Corrupt or missing objects that may hold records.
    pub problems: Vec<Problem>,
}

type Visit<'a> = &'a mut dyn FnMut(LaterRecord<'_>) -> Result<(), Malformed>;

/// Puts and deletions, in key order.
type Changes = Vec<(Vec<u8>, Option<Vec<u8>>)>;

/// Visits the records. Unreadable objects are reported, and do not end the search.
pub fn later_records(
    repository: &Repository,
    plan: &Plan,
    query: LaterQuery<'_>,
    observer: &dyn Observer,
    visit: Visit<'_>,
) -> Result<LaterReport, Error> {
    let catalog = Catalog::load(repository)?;
    let (meter, layers) = (Meter::new(observer, 0), BTreeMap::new());
    let problems = catalog.corrupt.iter().filter_map(Error::problem).collect();
    let mut search = Search { repository, plan, query, visit, meter, layers, problems };
    let mut intact = Vec::new();
    for backup in &catalog.backups {
        if is_later(plan, &backup.info.cluster, &backup.checkpoint) {
            let problem_count = search.problems.len();
            search.backup(backup)?;
            intact.extend((search.problems.len() == problem_count).then_some(backup));
        }
    }
    let is_needed = |run: &&Run| {
        is_later(plan, &run.cluster, &run.end)
            && !intact.iter().any(|backup| stands_in(backup, run, query.lifetime_ms))
    };
    for run in catalog.orphans() {
        let is_followed = intact.iter().any(|next| next.checkpoint.time_ms >= run.start.time_ms);
        if is_later(plan, &run.cluster, &run.start) && !is_followed {
            let reason = "the backup or archive run before it is missing".into();
            search.problems.push(Problem { object: Run::object(&run.id), reason });
        }
    }
    // Including what follows a lost object, which cannot be restored but shows records.
    let runs: Vec<&Run> =
        catalog.stored_runs.iter().map(|stored| &stored.run).filter(is_needed).collect();
    search.meter.progress.total += runs.iter().map(|run| u64::from(run.feed.objects)).sum::<u64>();
    for run in runs {
        search.feed(&run.cluster, &run.feed)?;
    }
    let mut report = LaterReport { until_ms: plan.time_ms, ..LaterReport::default() };
    for window in catalog.windows() {
        let to_ms = window.from_ms.saturating_sub(query.lifetime_ms);
        if to_ms > report.until_ms {
            report.blind_periods.push(Window { from_ms: report.until_ms, to_ms });
        }
        report.until_ms = report.until_ms.max(window.to_ms);
    }
    report.problems = search.problems;
    report.problems.sort_by(|a, b| a.object.cmp(&b.object));
    report.problems.dedup();
    Ok(report)
}

fn is_later(plan: &Plan, cluster: &ClusterInfo, end: &Checkpoint) -> bool {
    end.time_ms > plan.time_ms
        || (cluster.has_history_of(&plan.backup.cluster) && !plan.cut.contains(&end.cut))
}

/// Whether a backup has every key that a run has written.
fn stands_in(backup: &Manifest, run: &Run, lifetime_ms: u64) -> bool {
    let times = run.end.time_ms..run.start.time_ms.saturating_add(lifetime_ms);
    backup.info.cluster.has_history_of(&run.cluster)
        && backup.checkpoint.cut.contains(&run.end.cut)
        && times.contains(&backup.checkpoint.time_ms)
}

struct Search<'a, 'v> {
    repository: &'a Repository,
    plan: &'a Plan,
    query: LaterQuery<'a>,
    visit: Visit<'v>,
    meter: Meter<'a>,
    /// By name, because the backups of a chain share layers.
    layers: BTreeMap<String, Changes>,
    problems: Vec<Problem>,
}

impl Search<'_, '_> {
    /// Returns `None` for a corrupt or missing object.
    fn tolerate<T>(&mut self, result: Result<T, Error>) -> Result<Option<T>, Error> {
        let Some(problem) = result.as_ref().err().and_then(Error::problem) else {
            return result.map(Some);
        };
        self.problems.push(problem);
        Ok(None)
    }

    fn follows_cut(&self, cluster: &ClusterInfo, group: u16, index: u64) -> bool {
        cluster.has_history_of(&self.plan.backup.cluster) && index > self.plan.cut.get(group)
    }

    fn backup(&mut self, backup: &Manifest) -> Result<(), Error> {
        let cluster = &backup.info.cluster;
        for (group, snapshot) in (0..=u16::MAX).zip(&backup.snapshots) {
            let mut follows_cut = self.follows_cut(cluster, group, snapshot.index);
            let mut merged = BTreeMap::new();
            for layer in &snapshot.layers {
                if !self.layers.contains_key(&layer.name) {
                    let changes = self.layer(layer);
                    match self.tolerate(changes)? {
                        Some(changes) => drop(self.layers.insert(layer.name.clone(), changes)),
                        // It may have replaced the values of earlier layers.
                        None => follows_cut = false,
                    }
                }
                let changes = self.layers.get(&layer.name).into_iter().flatten().cloned();
                merged.extend(changes.map(|(key, value)| (key, (value, &layer.name))));
            }
            for (key, (value, layer)) in &merged {
                let Some(value) = value else { continue };
                let visited = (self.visit)(LaterRecord { key, value, follows_cut });
                self.tolerate(visited.map_err(|_| malformed(&format!("{DATA}{layer}"))))?;
            }
        }
        self.meter.progress.total += u64::from(backup.feed.objects);
        self.feed(cluster, &backup.feed)
    }

    fn get(&mut self, name: &str) -> Result<Vec<u8>, Error> {
        let data = self.repository.get(name)?;
        self.meter.progress.total += 1;
        self.meter.add(1, data.len() as u64)?;
        Ok(data)
    }

    /// Bisects for the last object that starts before the prefix, and reads on from there.
    fn layer(&mut self, layer: &Series) -> Result<Changes, Error> {
        let prefix = self.query.prefix;
        let (mut low, mut high, mut first) = (0, layer.objects, None);
        while high - low > 1 {
            let middle = low.midpoint(high);
            let name = layer.object(middle);
            let data = self.get(&name)?;
            let record = Record::decode(&mut data.as_slice()).map_err(|_| malformed(&name))?;
            if record.key < prefix { (low, first) = (middle, Some(data)) } else { high = middle }
        }
        let mut changes = Changes::new();
        for name in (low..layer.objects).map(|number| layer.object(number)) {
            let data = first.take().map_or_else(|| self.get(&name), Ok)?;
            for record in records(&data) {
                let Record { key, value } = record.map_err(|_| malformed(&name))?;
                if key.starts_with(prefix) {
                    changes.push((key.to_vec(), value.map(<[u8]>::to_vec)));
                } else if key > prefix {
                    return Ok(changes);
                }
            }
        }
        Ok(changes)
    }

    fn feed(&mut self, cluster: &ClusterInfo, feed: &Series) -> Result<(), Error> {
        let mut reader = Reader::new(self.repository, feed, TRANSFERS_MAX - 1);
        while let Some(object) = reader.next_object().transpose() {
            let Some(object) = self.tolerate(object)? else { continue };
            self.meter.add(1, object.data.len() as u64)?;
            let scanned = self.segment(cluster, &object.data);
            self.tolerate(scanned.map_err(|_| malformed(&object.name)))?;
        }
        Ok(())
    }

    fn segment(&mut self, cluster: &ClusterInfo, data: &[u8]) -> Result<(), Malformed> {
        for block in records(data) {
            let block = Block::decode(block?, cluster.raft_groups.into())?;
            let Block::Page(group, page) = block else { continue };
            for entry in entries(page) {
                let entry = entry?;
                for record in records(entry.records) {
                    if let Record { key, value: Some(value) } = record?
                        && key.starts_with(self.query.prefix)
                    {
                        let follows_cut = self.follows_cut(cluster, group, entry.index);
                        (self.visit)(LaterRecord { key, value, follows_cut })?;
                    }
                }
            }
        }
        Ok(())
    }
}

fn malformed(object: &str) -> Error {
    Error::corrupt(object, "malformed record")
}
