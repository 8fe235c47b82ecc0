//! Data migrations, one per file (docs/internals/storage-formats.md).
//!
//! They run at every startup, after the directory's format version has been raised. Each must
//! therefore detect from the data whether it is needed, and tolerate a crash at any point.

pub(super) mod install_markers;
pub(super) mod message_index;
mod prefix_filter;

use super::store::StateStore;
use crate::error::StorageError;

/// Migrates the state database. [`install_markers`] follows when the snapshot directory is opened.
pub(super) fn run(store: &mut StateStore) -> Result<(), StorageError> {
    message_index::build(store)?;
    prefix_filter::build(store)
}
