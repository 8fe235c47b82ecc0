//! The JSON documents that describe backups and archive runs
//! (docs/internals/backup-format.md#documents).

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{
    ClusterInfo, Error,
    cut::{Checkpoint, Cut},
    repository::{self, Repository},
    series::{Series, Transfers},
    time::is_id,
};

/// The version of the documents, and of the layers and segments that they name.
const VERSION: u32 = 1;

/// The longest chain, including its full backup. A reader buffers objects of every layer.
pub(crate) const CHAIN_MAX: usize = 24;

/// Documents are read concurrently, because archiving waits for all of them after a failover.
const LOADS_MAX: usize = 8;

/// A summary of a complete backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
    /// The backups since the last full one, including both.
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

/// An uninterrupted part of the archive. Its only writer replaces it at every checkpoint.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Run {
    pub(crate) id: String,
    pub(crate) cluster: ClusterInfo,
    /// The checkpoint of a backup or of another run.
    pub(crate) start: Checkpoint,
    pub(crate) end: Checkpoint,
    /// The greatest time of an entry in `feed`.
    pub(crate) newest_entry_ms: u64,
    pub(crate) feed: Series,
}

#[derive(Serialize, Deserialize)]
struct Versioned<T> {
    version: u32,
    body: T,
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
        let json = serde_json::to_vec(&Versioned { version: VERSION, body: self })
            .map_err(|_| Error::corrupt(&name, "invalid document"))?;
        repository.put(&name, &json)?;
        Ok(())
    }

    fn decode(id: &str, json: &[u8]) -> Result<Self, Error> {
        #[derive(Deserialize)]
        struct Header {
            version: u32,
        }
        let invalid = || Error::corrupt(&Self::object(id), "invalid document");
        let Header { version } = serde_json::from_slice(json).map_err(|_| invalid())?;
        if version != VERSION {
            return Err(repository::Error::UnsupportedVersion(version).into());
        }
        let body = serde_json::from_slice::<Versioned<Self>>(json).map_err(|_| invalid())?.body;
        if body.id() == id && body.is_valid() { Ok(body) } else { Err(invalid()) }
    }

    /// `None` if there is no such document.
    fn load(repository: &Repository, id: &str) -> Result<Option<Self>, Error> {
        if !is_id(id) {
            return Ok(None);
        }
        match repository.get(&Self::object(id)) {
            Err(repository::Error::Missing(_)) => Ok(None),
            json => Self::decode(id, &json?).map(Some),
        }
    }

    /// Returns the readable documents, and appends the errors of corrupt ones to `corrupt`.
    fn load_all(repository: &Repository, corrupt: &mut Vec<Error>) -> Result<Vec<Self>, Error> {
        let mut documents = Vec::new();
        let mut downloads = Transfers::new(repository);
        for batch in repository.list(Self::DIRECTORY)?.chunks(LOADS_MAX) {
            for object in batch {
                let id = object.name.strip_prefix(Self::DIRECTORY).unwrap_or_default().to_owned();
                downloads.start(move |repository| Self::load(repository, &id))?;
            }
            while let Some(result) = downloads.finish_oldest().transpose() {
                match result {
                    Err(error) if error.problem().is_some() => corrupt.push(error),
                    document => documents.extend(document?),
                }
            }
        }
        Ok(documents)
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
