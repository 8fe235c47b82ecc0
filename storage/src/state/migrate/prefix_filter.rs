//! Format 6: the Bloom filter of channels and users.

use fjall::Readable as _;

use crate::{
    error::{StorageError, read_error},
    keyspace::{Table, index::prefix_filter},
    state::{bloom_filter::DirtyWords, store::StateStore},
};

/// Builds the prefix filter if it is incomplete.
pub(super) fn build(store: &mut StateStore) -> Result<(), StorageError> {
    let (filter, view) = (&store.tables().filter, store.snapshot());
    if view.contains_key(&filter.keyspace, prefix_filter::COMPLETE).map_err(read_error)? {
        return Ok(());
    }
    if !view.is_empty(store.tables().get(Table::Message)).map_err(read_error)? {
        tracing::info!("building the channel and user Bloom filter");
    }
    let (mut batch, mut changed) = (store.batch(), DirtyWords::default());
    for table in prefix_filter::TABLES {
        filter.add_all(table, store.tables().get(table), &view, &mut changed)?;
    }
    let size = filter.write(changed, &mut batch);
    batch.insert(&filter.keyspace, prefix_filter::COMPLETE, []);
    store.write(batch, size).map_err(read_error)
}
