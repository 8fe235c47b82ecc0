//! The JSON documents that describe backups and archive runs
//! (docs/internals/backup-format.md#documents).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{
    ClusterInfo, Error, Window,
    cut::{Checkpoint, Cut},
    journal::Journal,
    repository::{self, Repository},
    series::{Series, in_parallel},
    time::is_id,
};

/// The version of the documents, and of the layers and segments that they name. Release 0.3.0
/// wrote version 1, and fails at any other instead of pruning what it does not understand.
const VERSION: u32 = 2;

/// The longest chain, including its full backup. A reader buffers objects of every layer.
pub(crate) const CHAIN_MAX: usize = 24;

/// A summary of a complete backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupInfo {
    pub id: String,
    /// The backup that this one was compared with; `None` for a full backup.
    pub parent: Option<String>,
    pub cluster: ClusterInfo,
    pub started_ms: u64,
    /// The backup has no change made after this time.
    pub finished_ms: u64,
    /// The records in all snapshots, including the unchanged ones.
    pub records: u64,
    /// Their uncompressed size.
    pub data_bytes: u64,
    /// The size of the objects that this backup added, without its manifest.
    pub stored_bytes: u64,
}

/// A complete backup. It names every object that it needs, so it outlives its parent's manifest.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) info: BackupInfo,
    /// The number of its journal entry, which orders backups and runs without a clock; 0 in version 1.
    #[serde(default)]
    pub(crate) sequence: u64,
    /// Rises when the clock turns out to have been ahead. Only runs of the same one continue it.
    #[serde(default)]
    pub(crate) generation: u32,
    /// An operator took it, so the schedule does not prune it. Unknown up to release 0.5.0.
    #[serde(default)]
    pub(crate) is_manual: bool,
    /// The backups since the last full one, including both and any resumed attempts.
    pub(crate) chain_length: usize,
    pub(crate) chain_started_ms: u64,
    /// By group.
    pub(crate) snapshots: Vec<StoredSnapshot>,
    /// The entries from the snapshots to the checkpoint.
    pub(crate) feed: Series,
    pub(crate) checkpoint: Checkpoint,
}

impl Manifest {
    pub(crate) fn series(&self) -> impl Iterator<Item = &Series> {
        self.snapshots.iter().flat_map(|snapshot| &snapshot.layers).chain([&self.feed])
    }

    pub(crate) fn snapshot_indexes(&self) -> Cut {
        Cut(self.snapshots.iter().map(|snapshot| snapshot.index).collect())
    }
}

/// One group's records at one index.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct StoredSnapshot {
    pub(crate) index: u64,
    /// Oldest first.
    pub(crate) layers: Vec<Series>,
    pub(crate) digest: Digest,
}

/// A checksum of the records that the cluster returned, which the merged layers must reproduce.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Digest {
    pub(crate) records: u64,
    pub(crate) bytes: u64,
    hash: u64,
}

impl Digest {
    pub(crate) fn add(&mut self, key: &[u8], value: &[u8]) {
        self.records += 1;
        self.bytes += (key.len() + value.len()) as u64;
        self.hash = xxh3_64_with_seed(value, xxh3_64_with_seed(key, self.hash));
    }
}

/// An uninterrupted part of the archive, up to one of its checkpoints.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Run {
    pub(crate) id: String,
    /// As in [`Manifest`].
    #[serde(default)]
    pub(crate) sequence: u64,
    #[serde(default)]
    pub(crate) generation: u32,
    pub(crate) cluster: ClusterInfo,
    /// The checkpoint of a backup or of another run.
    pub(crate) start: Checkpoint,
    pub(crate) end: Checkpoint,
    /// The greatest time of an entry in `feed`.
    pub(crate) newest_entry_ms: u64,
    /// The periods that cannot be restored exactly. `None` from release 0.3.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) inexact: Option<Vec<Window>>,
    pub(crate) feed: Series,
}

#[derive(Serialize, Deserialize)]
struct Versioned<T> {
    version: u32,
    body: T,
}

pub(crate) fn encode(name: &str, body: &impl Serialize) -> Result<Vec<u8>, Error> {
    serde_json::to_vec(&Versioned { version: VERSION, body })
        .map_err(|_| Error::corrupt(name, "invalid document"))
}

pub(crate) fn decode<T: DeserializeOwned>(name: &str, json: &[u8]) -> Result<T, Error> {
    #[derive(Deserialize)]
    struct Header {
        version: u32,
    }
    let invalid = |_| Error::corrupt(name, "invalid document");
    let Header { version } = serde_json::from_slice(json).map_err(invalid)?;
    if !(1..=VERSION).contains(&version) {
        return Err(repository::Error::UnsupportedVersion(version).into());
    }
    Ok(serde_json::from_slice::<Versioned<T>>(json).map_err(invalid)?.body)
}

/// `None` if there is no such document.
pub(crate) fn read<T: DeserializeOwned>(
    repository: &Repository,
    name: &str,
) -> Result<Option<T>, Error> {
    match repository.get(name) {
        Err(repository::Error::Missing(_)) => Ok(None),
        json => decode(name, &json?).map(Some),
    }
}

/// By ID, when each document that a listing shows was written.
pub(crate) fn listed(
    repository: &Repository,
    directory: &str,
) -> Result<BTreeMap<String, u64>, Error> {
    let documents = repository.list(directory)?.into_iter().filter_map(|object| {
        let id = object.name.strip_prefix(directory).filter(|id| is_id(id))?;
        Some((id.to_owned(), object.modified_ms))
    });
    Ok(documents.collect())
}

/// Returns the readable documents, and appends the errors of corrupt ones to `corrupt`.
pub(crate) fn load_each<T: Send>(
    ids: BTreeSet<String>,
    corrupt: &mut Vec<Error>,
    load: impl Fn(&str) -> Result<Option<T>, Error> + Sync,
) -> Result<Vec<T>, Error> {
    let ids: Vec<String> = ids.into_iter().filter(|id| is_id(id)).collect();
    let results = in_parallel(&ids, |id| match load(id) {
        Err(error) if error.problem().is_none() => Err(error),
        result => Ok(result),
    })?;
    let readable =
        |result: Result<Option<T>, Error>| result.map_err(|bad| corrupt.push(bad)).ok()?;
    Ok(results.into_iter().filter_map(readable).collect())
}

/// A JSON object that is named by its directory and an ID.
pub(crate) trait Document: Serialize + DeserializeOwned + Send + 'static {
    const DIRECTORY: &'static str;

    fn id(&self) -> &str;

    fn is_valid(&self) -> bool {
        true
    }

    fn object(id: &str) -> String {
        format!("{}{id}", Self::DIRECTORY)
    }

    fn store(&self, repository: &Repository) -> Result<(), Error> {
        let name = Self::object(self.id());
        repository.put(&name, &encode(&name, self)?)?;
        Ok(())
    }

    /// Reads the document `id` from an object of any name.
    fn read(repository: &Repository, name: &str, id: &str) -> Result<Option<Self>, Error> {
        match read::<Self>(repository, name)? {
            Some(body) if body.id() != id || !body.is_valid() => {
                Err(Error::corrupt(name, "invalid document"))
            }
            document => Ok(document),
        }
    }

    /// `None` if there is no such document.
    fn load(repository: &Repository, id: &str) -> Result<Option<Self>, Error> {
        if is_id(id) { Self::read(repository, &Self::object(id), id) } else { Ok(None) }
    }

    /// Loads those that are listed or announced, like [`load_each`].
    fn load_all(
        repository: &Repository,
        journal: &Journal,
        corrupt: &mut Vec<Error>,
    ) -> Result<Vec<Self>, Error> {
        let ids = listed(repository, Self::DIRECTORY)?.into_keys();
        let ids = ids.chain(journal.ids(Self::DIRECTORY)).collect();
        load_each(ids, corrupt, |id| Self::load(repository, id))
    }
}

impl Document for Manifest {
    const DIRECTORY: &'static str = "backups/";

    fn id(&self) -> &str {
        &self.info.id
    }

    fn is_valid(&self) -> bool {
        self.snapshots.len() == usize::from(self.info.cluster.raft_groups)
            && self.checkpoint.cut.contains(&self.snapshot_indexes())
            && self.chain_length <= CHAIN_MAX
            && self.snapshots.iter().all(|snapshot| snapshot.layers.len() <= self.chain_length)
    }
}

impl Document for Run {
    const DIRECTORY: &'static str = "archive/";

    fn id(&self) -> &str {
        &self.id
    }

    fn is_valid(&self) -> bool {
        self.start.cut.0.len() == usize::from(self.cluster.raft_groups)
            && self.end.cut.contains(&self.start.cut)
    }
}
