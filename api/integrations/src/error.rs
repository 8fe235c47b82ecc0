//! Errors in starting an integration.

use std::{
    error::Error,
    io,
    path::{Path, PathBuf},
};

use jindou_net::link::TlsError;

/// A failure to start an integration. `setting` is the configuration key that names the file.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("cannot read {setting} {path}: {error}")]
    UnreadableFile { setting: &'static str, path: PathBuf, error: io::Error },
    #[error("{setting} {path}: {error}")]
    InvalidFile { setting: &'static str, path: PathBuf, error: Box<dyn Error + Send + Sync> },
    #[error("caFile {0}")]
    CaFile(TlsError),
    #[error("failed to load clientJwt.keys: {0}")]
    JwtKeys(Box<dyn Error + Send + Sync>),
    #[error("failed to spawn thread {name}: {error}")]
    Spawn { name: String, error: io::Error },
}

impl StartError {
    pub(crate) fn unreadable(setting: &'static str, path: &Path, error: io::Error) -> Self {
        Self::UnreadableFile { setting, path: path.to_owned(), error }
    }

    pub(crate) fn invalid(
        setting: &'static str,
        path: &Path,
        error: impl Error + Send + Sync + 'static,
    ) -> Self {
        Self::InvalidFile { setting, path: path.to_owned(), error: error.into() }
    }
}
