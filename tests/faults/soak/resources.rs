//! Measures a node's resources from outside the process.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use jindou_testkit::node::Node;

use super::{
    growth::{self, ROUND_COUNT_MIN, Tolerance},
    heap::Heap,
};

/// Retention deletes a round's messages, but not its users, channels and conversations.
const RESOURCES: [(&str, Tolerance); 7] = [
    // Fragmentation follows the highest use so far of each size class in each thread, and so keeps
    // rising without a leak, by up to 6 MiB per quarter of 45 minutes. This tolerance adds that to
    // the next one, with a margin. Fragmentation is the cause if only this one fails.
    ("KiB of memory", Tolerance { noise: 12 << 10, per_round: 0 }),
    ("KiB of memory without fragmentation", Tolerance { noise: 4 << 10, per_round: 0 }),
    ("KiB of live heap", Tolerance { noise: 2 << 10, per_round: 0 }),
    ("descriptors", Tolerance { noise: 4, per_round: 0 }),
    ("threads", Tolerance { noise: 0, per_round: 0 }),
    ("deleted open files", Tolerance { noise: 0, per_round: 0 }),
    ("KiB on disk", Tolerance { noise: 2 << 10, per_round: 128 }),
];

type Usage = [u64; RESOURCES.len()];

/// The resources of one process. Sampling panics once it has exited, so no restart can hide growth.
pub struct Monitor {
    process: PathBuf,
    data: PathBuf,
    heap: Heap,
    /// The lowest values in this round. A leak raises them, and work in flight does not.
    lowest: Usage,
    rounds: Vec<Usage>,
    /// The deleted open files, and the number of purges when each was first seen.
    deleted: BTreeMap<PathBuf, u64>,
}

impl Monitor {
    pub fn new(node: &Node) -> Self {
        let process = PathBuf::from(format!("/proc/{}", node.pid()));
        Self {
            heap: Heap::open(&process),
            process,
            data: node.data().join("data"),
            lowest: [u64::MAX; _],
            rounds: Vec::new(),
            deleted: BTreeMap::new(),
        }
    }

    pub fn sample(&mut self) {
        let status = fs::read_to_string(self.process.join("status")).unwrap();
        let field = |name| -> u64 {
            status.split_once(name).unwrap().1.split_whitespace().next().unwrap().parse().unwrap()
        };
        let maps = fs::read_to_string(self.process.join("maps")).unwrap();
        let memory = field("RssAnon:") + field("VmSwap:");
        let heap = self.heap.usage(&maps);
        let usage = [
            memory,
            memory.saturating_sub(heap.fragmentation >> 10),
            heap.live >> 10,
            self.open_files().count() as u64,
            field("Threads:"),
            self.deleted_files().count() as u64,
            allocated_size(&self.data) >> 10,
        ];
        self.lowest = std::array::from_fn(|index| self.lowest[index].min(usage[index]));
    }

    /// Returns the round's values as text.
    pub fn finish_round(&mut self) -> String {
        let lowest = self.rounds.push_mut(std::mem::replace(&mut self.lowest, [u64::MAX; _]));
        let values =
            lowest.iter().zip(RESOURCES).map(|(value, (name, _))| format!("{value} {name}"));
        Vec::from_iter(values).join(", ")
    }

    /// The deleted files that have stayed open during a whole purge. A cache that holds them may be
    /// full, so their number need not grow.
    pub fn unpurged_files(&mut self, purge_count: impl Fn() -> u64) -> Vec<PathBuf> {
        let (before, files) = (purge_count(), Vec::from_iter(self.deleted_files()));
        let after = purge_count();
        let first_seen = |file: PathBuf| (file.clone(), *self.deleted.get(&file).unwrap_or(&after));
        self.deleted = files.into_iter().map(first_seen).collect();
        let old = self.deleted.iter().filter(|(_, seen)| **seen + 2 <= before);
        old.map(|(file, _)| file.clone()).collect()
    }

    /// The medians of the last three quarters, as text.
    pub fn medians(&self) -> String {
        let values =
            self.series().map(|(name, _, series)| format!("{:?} {name}", growth::medians(&series)));
        Vec::from_iter(values).join(", ")
    }

    /// Describes the resources that keep growing.
    pub fn growth(&self) -> impl Iterator<Item = String> {
        self.series().filter_map(|(name, tolerance, series)| {
            Some(format!("{:?} {name}", growth::find(&series, tolerance)?))
        })
    }

    /// Each resource with its value in every round.
    fn series(&self) -> impl Iterator<Item = (&str, Tolerance, Vec<u64>)> {
        assert!(self.rounds.len() >= ROUND_COUNT_MIN);
        RESOURCES.into_iter().enumerate().map(|(index, (name, tolerance))| {
            (name, tolerance, self.rounds.iter().map(|usage| usage[index]).collect())
        })
    }

    fn open_files(&self) -> impl Iterator<Item = PathBuf> {
        let links = fs::read_dir(self.process.join("fd")).unwrap().flatten();
        links.flat_map(|link| fs::read_link(link.path()))
    }

    fn deleted_files(&self) -> impl Iterator<Item = PathBuf> {
        self.open_files().filter(|file| file.to_string_lossy().ends_with(" (deleted)"))
    }
}

/// Journals are sparse. Files may disappear meanwhile.
fn allocated_size(path: &Path) -> u64 {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let own = path.metadata().map_or(0, |file| 512 * file.blocks());
    own + entries.map(|entry| allocated_size(&entry.path())).sum::<u64>()
}
