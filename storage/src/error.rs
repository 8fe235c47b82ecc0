//! Storage error types.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{data_dir::DirError, fjall_internals::engine_log};

/// Why a request failed. Cheap to clone, because one error may fail many requests.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StorageError {
    /// A write or fsync failed. The on-disk state is unknown, so the database rejects all requests
    /// until a restart, and the process must stop acknowledging writes (G1).
    #[error("the {database} database failed and rejects further requests: {reason}")]
    Poisoned {
        /// `log` or `state`.
        database: &'static str,
        /// The first error.
        reason: Arc<str>,
    },
    /// A key or value does not match its keyspace's format. Nothing was changed.
    #[error("keyspace {keyspace}: {reason}")]
    Corrupt {
        keyspace: &'static str,
        /// The invalid part.
        reason: Arc<str>,
    },
    /// A read hit an I/O error or a checksum mismatch. The node must exit
    /// ([`OnFatal`](crate::OnFatal)).
    #[error("stored data is corrupt or unreadable: {0}")]
    Unreadable(Arc<str>),
    /// A read failed for lack of resources. Nothing was changed, and it can be retried.
    #[error("read failed: {0}")]
    Read(Arc<str>),
    /// A snapshot chunk is corrupt or out of order. The install is aborted and the Raft group's
    /// rows are unchanged.
    #[error("snapshot chunk rejected: {0}")]
    Chunk(Arc<str>),
    /// The storage thread has stopped for shutdown.
    #[error("storage is closed")]
    Closed,
}

impl StorageError {
    /// A value or key that does not decode.
    pub(crate) fn corrupt(keyspace: &'static str, reason: impl AsRef<str>) -> Self {
        Self::Corrupt { keyspace, reason: reason.as_ref().into() }
    }
}

/// Too many files are open in the system.
pub(crate) const ENFILE: i32 = 23;
/// Too many files are open in the process.
pub(crate) const EMFILE: i32 = 24;
/// EINTR, EAGAIN, ENOMEM, ENFILE and EMFILE.
const TRANSIENT_ERRNOS: [i32; 5] = [4, 11, 12, ENFILE, EMFILE];

/// Classifies a read error as transient or as corruption.
pub(crate) fn read_error(e: fjall::Error) -> StorageError {
    let reason = e.to_string().into();
    let code = io_error(&e).and_then(io::Error::raw_os_error);
    if code.is_some_and(|code| TRANSIENT_ERRNOS.contains(&code)) {
        StorageError::Read(reason)
    } else {
        StorageError::Unreadable(reason)
    }
}

/// The underlying I/O error, if any.
fn io_error(e: &fjall::Error) -> Option<&io::Error> {
    if let fjall::Error::Io(e) | fjall::Error::Storage(fjall::LsmError::Io(e)) = e {
        Some(e)
    } else {
        None
    }
}

impl OpenError {
    /// Classifies fjall's failure to open a database as an environment problem or as corruption.
    pub(crate) fn from_engine(path: &Path, e: fjall::Error) -> Self {
        if let (fjall::Error::Poisoned, Some(cause)) = (&e, engine_log::worker_error()) {
            return Self::from_worker(path, cause);
        }
        let (path, reason) = (path.to_owned(), e.to_string());
        let is_intact = match io_error(&e).map(io::Error::kind) {
            Some(kind) => !matches!(kind, io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof),
            None => matches!(e, fjall::Error::Locked),
        };
        if is_intact { Self::Database { path, reason } } else { Self::Corrupt { path, reason } }
    }

    /// Likewise for a flush or compaction that fails meanwhile. Only its log line has the cause.
    fn from_worker(path: &Path, cause: &str) -> Self {
        let (path, reason) = (path.to_owned(), cause.to_owned());
        let is_intact = cause.contains("Os { code: ") && !cause.contains("kind: NotFound");
        if is_intact { Self::Database { path, reason } } else { Self::Corrupt { path, reason } }
    }

    /// Converts an error from the initial reads of an open database.
    pub(crate) fn from_read(path: &Path, e: StorageError) -> Self {
        if matches!(e, StorageError::Unreadable(_)) {
            Self::Corrupt { path: path.to_owned(), reason: e.to_string() }
        } else {
            Self::Storage(e)
        }
    }
}

/// Why the storage could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The data directory can't be used; it is unchanged.
    #[error(transparent)]
    Dir(#[from] DirError),
    /// Synced data was lost or altered. Votes and acknowledged messages may be missing, so the node
    /// must not start. All files are left unchanged.
    #[error(
        "{path} is corrupt: {reason}; startup aborted because acknowledged data may be lost. Run `jindou data repair` to see what can be recovered, or restore a backup (docs/operate/disk-failures.md)"
    )]
    Corrupt {
        /// The corrupt file, or the database that lacks a file.
        path: PathBuf,
        /// The check that failed.
        reason: String,
    },
    /// The engine failed to open the database.
    #[error("failed to open database {path}: {reason}")]
    Database {
        /// Its directory.
        path: PathBuf,
        /// The engine's error.
        reason: String,
    },
    /// The database contents are invalid.
    #[error(transparent)]
    Storage(StorageError),
    /// I/O on an auxiliary file failed.
    #[error("{path}: {source}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The OS error.
        source: io::Error,
    },
    /// A thread could not be started.
    #[error("failed to spawn thread: {source}")]
    Thread {
        /// The OS error.
        source: io::Error,
    },
}

pub(crate) fn io_error_at(path: &Path) -> impl FnOnce(io::Error) -> OpenError {
    let path = path.to_owned();
    |source| OpenError::Io { path, source }
}

/// Why a verification or repair could not be completed. The original files are kept, in
/// `repair.swap/` if the swap had begun.
#[derive(Debug, thiserror::Error)]
pub enum SalvageError {
    #[error(
        "the keyspace names in keyspaces/0 of a state database are lost and cannot be inferred"
    )]
    CatalogLost,
    #[error(
        "the disk returned different data on a second read; copy the directory to a healthy disk"
    )]
    Unstable,
    #[error("the data belongs to user {0}; run the repair as that user")]
    OtherOwner(u32),
    #[error(transparent)]
    Dir(#[from] DirError),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Engine(#[from] fjall::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_disk_in_a_worker_is_not_corruption() {
        let os = io::Error::from_raw_os_error;
        let is_corrupt = [os(28), os(2), io::ErrorKind::UnexpectedEof.into()].map(|e| {
            let line = format!("Worker #0 crashed: {:?}", fjall::Error::Io(e));
            matches!(OpenError::from_worker("state".as_ref(), &line), OpenError::Corrupt { .. })
        });
        assert_eq!(is_corrupt, [false, true, true]);
    }
}
