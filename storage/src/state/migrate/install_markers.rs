//! Format 3: a file name, instead of a marker row, identifies a committed snapshot.

use jindou_core::model::id::RaftGroupId;

use crate::{
    error::{StorageError, read_error},
    fjall_internals::database::delete_keyspace,
    keyspace::legacy_install,
    state::{keyspace_options::base_options, store::StateStore},
};

/// Calls `commit` for each marked snapshot, then deletes the markers.
pub(in crate::state) fn convert(
    store: &StateStore,
    commit: impl Fn(RaftGroupId) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let database = store.database();
    if !database.keyspace_exists(legacy_install::NAME) {
        return Ok(());
    }
    let markers = database.keyspace(legacy_install::NAME, base_options).map_err(read_error)?;
    for marker in markers.iter() {
        let (key, value) = marker.into_inner().map_err(read_error)?;
        legacy_install::decode(&value)?;
        commit(legacy_install::parse_key(&key)?)?;
    }
    delete_keyspace(database, markers).map_err(read_error)
}
