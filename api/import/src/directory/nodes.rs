//! The files of the source nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{BufReader, Read as _},
    path::{Path, PathBuf},
};

use anyhow::{Context as _, bail, ensure};
use jindou_core::model::id::Name;
use serde::{Deserialize, de::DeserializeOwned};

use crate::{
    model::Channel,
    pebble::{Db, file_names, open_if_present},
    source::Findings,
    wukongim::{Cluster, replay::commands::InChannel},
};

/// The parents of the databases with the tables and with the slots' logs.
pub(crate) const DB_DIRS: [&str; 2] = ["db/wukongimdb", "cluster/logdb"];
/// All that WuKongIM writes to its `dataDir`.
pub(crate) const NAMES: [&str; 4] = ["conversationv2", "diskqueue", "cluster", "db"];
const TOPOLOGY_FILE: &str = "cluster/config/remote.json";
const CACHE_FILE: &str = "conversationv2/conversations.json";
const JSON_SIZE_MAX: u64 = 1 << 30;
const SHARD_COUNT_MAX: usize = 4096;

/// One database of one node.
pub(super) struct Shard {
    pub(super) node: usize,
    pub(super) number: usize,
    pub(super) db: Db,
}

#[derive(Default)]
pub(super) struct Nodes {
    pub(super) count: usize,
    pub(super) tables: Vec<Shard>,
    pub(super) logs: Vec<Shard>,
    /// The one with the most nodes.
    pub(super) topology: Cluster,
    /// The unflushed conversations, by uid.
    pub(super) cached: BTreeMap<Name, BTreeSet<Channel>>,
    /// The nodes that saved theirs in a clean stop.
    pub(super) clean_count: usize,
}

/// The number of databases per node.
pub(super) fn shard_count(shards: &[Shard]) -> usize {
    shards.iter().map(|shard| shard.number + 1).fold(1, usize::max)
}

pub(crate) fn is_data_dir(dir: &Path) -> bool {
    DB_DIRS.iter().any(|name| dir.join(name).is_dir())
}

pub(crate) fn topology(dir: &Path) -> anyhow::Result<Option<Cluster>> {
    read_json(&dir.join(TOPOLOGY_FILE))
}

fn are_unrelated(a: &Cluster, b: &Cluster) -> bool {
    let [ids, others] = [a, b].map(|it| BTreeSet::from_iter(it.nodes.iter().map(|node| node.id)));
    !a.slots.is_empty()
        && !b.slots.is_empty()
        && (a.slots.len() != b.slots.len() || ids.is_disjoint(&others))
}

/// `None` if the file is missing or corrupt.
fn read_json<T: DeserializeOwned>(path: &Path) -> anyhow::Result<Option<T>> {
    let file = open_if_present(path)?.map(|file| BufReader::new(file.take(JSON_SIZE_MAX)));
    Ok(file.and_then(|file| serde_json::from_reader(file).ok()))
}

/// The databases below `parent`, including those that a gap in the numbers shows to be missing.
pub(crate) fn shard_dirs(parent: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let number = |name: &String| name.strip_prefix("shard")?.parse::<usize>().ok();
    let last = file_names(parent)?.iter().filter_map(number).max();
    ensure!(last < Some(SHARD_COUNT_MAX), "{} has over {SHARD_COUNT_MAX} shards", parent.display());
    Ok(last.into_iter().flat_map(|n| 0..=n).map(|n| parent.join(format!("shard{n:03}"))).collect())
}

impl Nodes {
    pub(super) fn open(given: &[PathBuf], findings: &mut Findings) -> anyhow::Result<Self> {
        // Sorted, so that the order of the arguments decides no tie.
        let mut dirs = BTreeSet::new();
        for dir in given {
            let dir =
                dir.canonicalize().with_context(|| format!("cannot read {}", dir.display()))?;
            for parent in [dir.join("db"), dir.join("data/db")] {
                file_names(&parent)?;
            }
            match [dir.clone(), dir.join("data")].into_iter().find(|dir| is_data_dir(dir)) {
                Some(dir) => _ = dirs.insert(dir),
                None => {
                    // A mistaken path must not pass for an emptied node.
                    let is_leftover = |name: &String| {
                        name.starts_with('.')
                            || name == "lost+found"
                            || NAMES.contains(&name.as_str())
                    };
                    ensure!(
                        file_names(&dir)?.iter().all(is_leftover),
                        "{} is no dataDir of WuKongIM v2.2: it lacks {}",
                        dir.display(),
                        DB_DIRS[0]
                    );
                    findings.warn(format!("{} has no WuKongIM data", dir.display()));
                }
            }
        }
        ensure!(
            !dirs.is_empty(),
            "--from-dir names no dataDir of WuKongIM v2.2: none has {}",
            DB_DIRS[0]
        );
        ensure!(dirs.len() <= u128::BITS as usize, "--from-dir takes at most 128 directories");
        let [tables, logs] = DB_DIRS.map(|name| open_shards(&dirs, name));
        let mut nodes = Self { count: dirs.len(), tables: tables?, logs: logs?, ..Self::default() };
        for dir in &dirs {
            match topology(dir)? {
                Some(it) if are_unrelated(&it, &nodes.topology) => {
                    bail!("{} belongs to another cluster than the other directories", dir.display())
                }
                Some(it) if it.nodes.len() > nodes.topology.nodes.len() => nodes.topology = it,
                Some(_) => {}
                None => findings
                    .warn(format!("{} is corrupt or missing", dir.join(TOPOLOGY_FILE).display())),
            }
            nodes.read_cache(dir)?;
        }
        Ok(nodes)
    }

    fn read_cache(&mut self, dir: &Path) -> anyhow::Result<()> {
        #[derive(Deserialize)]
        struct Users {
            user_read_seqs: Option<BTreeMap<Name, u64>>,
            /// Earlier releases list only the uids.
            uids: Option<Vec<Name>>,
        }

        let cache: Option<Vec<InChannel<Users>>> = read_json(&dir.join(CACHE_FILE))?;
        self.clean_count += usize::from(cache.is_some());
        for InChannel { channel, args } in cache.into_iter().flatten() {
            let uids = args.user_read_seqs.unwrap_or_default().into_keys();
            for uid in uids.chain(args.uids.unwrap_or_default()) {
                self.cached.entry(uid).or_default().insert(channel.clone());
            }
        }
        Ok(())
    }
}

/// A node without any of these databases gets as many missing ones as the others have.
fn open_shards(dirs: &BTreeSet<PathBuf>, name: &str) -> anyhow::Result<Vec<Shard>> {
    let found = dirs.iter().map(|dir| shard_dirs(&dir.join(name)));
    let found: Vec<Vec<PathBuf>> = found.collect::<anyhow::Result<_>>()?;
    let count = found.iter().map(Vec::len).fold(1, usize::max);
    let mut shards = Vec::new();
    for (node, (dir, paths)) in dirs.iter().zip(found).enumerate() {
        let paths = if paths.is_empty() { vec![dir.join(name); count] } else { paths };
        for (number, path) in paths.iter().enumerate() {
            shards.push(Shard { node, number, db: Db::open(path)? });
        }
    }
    Ok(shards)
}
