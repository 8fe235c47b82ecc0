//! What can go wrong below the lanes.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::dir::DirError;

/// Why a request was not performed. Cheap to clone: one failure may answer many requests.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StorageError {
    /// A write or an fsync failed. Nothing is known about what reached the disk, so the database
    /// takes nothing more until the process has been started again (guarantee G1): the process
    /// must stop acknowledging.
    #[error("the {database} database failed and takes nothing more: {reason}")]
    Poisoned {
        /// `log` or `state`.
        database: &'static str,
        /// What the first failure said.
        reason: Arc<str>,
    },
    /// Stored bytes do not hold what their keyspace says. Nothing was changed.
    #[error("keyspace {keyspace}: {reason}")]
    Corrupt {
        keyspace: &'static str,
        /// What is wrong.
        reason: Arc<str>,
    },
    /// The disk reports an error, or a file does not hold what was written to it. The node must end
    /// ([`OnFatal`](crate::OnFatal)).
    #[error("what was stored can't be read back: {0}")]
    Damaged(Arc<str>),
    /// A read failed for want of something. Nothing was changed; it may be tried again.
    #[error("read failed: {0}")]
    Read(Arc<str>),
    /// A chunk of a snapshot is not what its sender wrote, or not the next one. The install is
    /// given up and the slot's rows are what they were before.
    #[error("snapshot chunk refused: {0}")]
    Chunk(Arc<str>),
    /// The lane has stopped because the process is about to end.
    #[error("the storage is closed")]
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
/// What the system answers when the process or the machine has too little of something: interrupted,
/// again, no memory, too many files in the system, in the process.
const PASSING: [i32; 5] = [4, 11, 12, ENFILE, EMFILE];

/// What a failed read of a database means.
pub(crate) fn read_error(e: fjall::Error) -> StorageError {
    let reason = e.to_string().into();
    let code = io_error(&e).and_then(io::Error::raw_os_error);
    if code.is_some_and(|code| PASSING.contains(&code)) {
        StorageError::Read(reason)
    } else {
        StorageError::Damaged(reason)
    }
}

/// What the system said, if it was the system.
fn io_error(e: &fjall::Error) -> Option<&io::Error> {
    if let fjall::Error::Io(e) | fjall::Error::Storage(fjall::LsmError::Io(e)) = e {
        Some(e)
    } else {
        None
    }
}

impl OpenError {
    /// Why fjall did not open a database: it can't now, or its files are not what it wrote.
    pub(crate) fn of(path: &Path, e: fjall::Error) -> Self {
        let (path, reason) = (path.to_owned(), e.to_string());
        let is_whole = match io_error(&e).map(io::Error::kind) {
            Some(kind) => !matches!(kind, io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof),
            None => matches!(e, fjall::Error::Locked),
        };
        if is_whole { Self::Database { path, reason } } else { Self::Damaged { path, reason } }
    }

    /// What a first look into an open database found.
    pub(crate) fn found(path: &Path, e: StorageError) -> Self {
        if matches!(e, StorageError::Damaged(_)) {
            Self::Damaged { path: path.to_owned(), reason: e.to_string() }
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
    /// The disk has lost or changed what was synced: votes and acknowledged messages may be gone,
    /// so the node must not take part in anything. All files are as they were.
    #[error(
        "{path} is damaged: {reason}; the node does not start without what it had promised to keep. \
         Run `jindou data repair` to see what can be recovered, or restore a backup (docs/disks.md)"
    )]
    Damaged {
        /// The file, or the database of which one is missing.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// The database did not open.
    #[error("the database {path} does not open: {reason}")]
    Database {
        /// Its directory.
        path: PathBuf,
        /// What the engine says.
        reason: String,
    },
    /// What the database holds is not as it must be.
    #[error(transparent)]
    Storage(StorageError),
    /// A file beside the databases can't be used.
    #[error("{path}: {source}")]
    Io {
        /// The file.
        path: PathBuf,
        /// What the file system says.
        source: io::Error,
    },
    /// A thread could not be started.
    #[error("starting a thread: {source}")]
    Thread {
        /// What the system says.
        source: io::Error,
    },
}
