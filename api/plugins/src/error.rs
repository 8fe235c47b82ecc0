//! Errors of the plugin service.

use std::{io, path::PathBuf, sync::Arc};

use crate::host::{RegistryError, upload::UploadError};

/// A failure to start the plugin host or to manage a plugin.
#[derive(Debug, thiserror::Error)]
pub enum PluginError {
    #[error("plugin directory {path}: {error}")]
    Directory { path: PathBuf, error: io::Error },
    /// The host failed to start with this error.
    #[error("{0}")]
    Disabled(Arc<PluginError>),
    #[error("failed to spawn plugin thread: {0}")]
    Spawn(io::Error),
    #[error("the plugin worker exited unexpectedly")]
    WorkerExited,
    #[error(transparent)]
    Registry(#[from] RegistryError),
    #[error(transparent)]
    Upload(#[from] UploadError),
    /// The request body could not be read.
    #[error("{0}")]
    UploadBody(Box<dyn std::error::Error + Send + Sync>),
    #[error("upload timed out")]
    UploadTimeout,
}
