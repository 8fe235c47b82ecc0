//! The errors of all operations.

use serde::{Deserialize, Serialize};

use crate::{SinkError, SourceError, repository};

/// A failed operation.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Repository(repository::Error),
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error("failed to write the restored data: {0}")]
    Sink(SinkError),
    #[error("cancelled")]
    Cancelled,
    #[error("the destination has no complete backup")]
    NoBackup,
    #[error("the destination has no backup {0:?}")]
    UnknownBackup(String),
    /// No backup and archive reach the requested point.
    #[error("{0}")]
    NotRestorable(String),
    #[error(
        "the destination holds backups of cluster {stored}, but this is cluster {current}; \
         use another destination"
    )]
    OtherCluster { stored: String, current: String },
    /// The oldest backup's time.
    #[error(
        "the clock is far behind the oldest backup, of {0}; correct it, or use another destination"
    )]
    ClockBehind(String),
    /// Running the operation again may succeed.
    #[error("interrupted: {0}")]
    Interrupted(&'static str),
    #[error("failed to start a thread: {0}")]
    Thread(std::io::Error),
}

/// A corrupt or missing object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    pub object: String,
    pub reason: String,
}

impl From<repository::Error> for Error {
    fn from(error: repository::Error) -> Self {
        if error == repository::Error::Cancelled {
            Self::Cancelled
        } else {
            Self::Repository(error)
        }
    }
}

impl Error {
    pub(crate) fn corrupt(name: &str, reason: &'static str) -> Self {
        repository::Error::Corrupt { name: name.into(), reason }.into()
    }

    pub(crate) fn repository(&self) -> Option<&repository::Error> {
        if let Self::Repository(error) = self { Some(error) } else { None }
    }

    /// The stored object that caused this error, if any.
    pub(crate) fn problem(&self) -> Option<Problem> {
        if let Self::Repository(repository::Error::Missing(name)) = self {
            Some(Problem { object: name.clone(), reason: "missing".into() })
        } else if let Self::Repository(repository::Error::Corrupt { name, reason }) = self {
            Some(Problem { object: name.clone(), reason: (*reason).into() })
        } else {
            None
        }
    }
}
