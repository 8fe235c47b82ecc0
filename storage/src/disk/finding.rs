//! Corruption found by offline verification.

use std::path::{Path, PathBuf};

use super::bad_blocks::is_data_loss;
use crate::error::OpenError;

/// A corrupt or missing file.
#[derive(Clone, Debug)]
pub struct Finding {
    pub path: PathBuf,
    pub reason: String,
}

impl Finding {
    pub(crate) fn new(path: &Path, reason: impl Into<String>) -> Self {
        Self { path: path.to_owned(), reason: reason.into() }
    }

    /// Records corruption reported by a startup check, and propagates other errors.
    pub(crate) fn catch<T>(
        result: Result<T, OpenError>,
        findings: &mut Vec<Self>,
    ) -> Result<Option<T>, OpenError> {
        match result {
            Err(OpenError::Corrupt { path, reason }) => findings.push(Self { path, reason }),
            Err(OpenError::Io { path, source }) if is_data_loss(&source) => {
                findings.push(Self { path, reason: source.to_string() });
            }
            other => return other.map(Some),
        }
        Ok(None)
    }
}
