//! Format 2: the message index replaces two lookup rows per message.

use fjall::{Database, Readable as _};
use jindou_core::model::row::Row;

use crate::{
    error::{StorageError, read_error},
    fjall_internals::database::delete_keyspace,
    keyspace::{
        self, Stored, Table, commit,
        index::lookup::{self, IndexEntry},
    },
    state::{
        keyspace_options::{base_options, range_options},
        message_index::MessageIndex,
        messages,
        store::StateStore,
    },
};

/// Opens the message index. An incomplete one is deleted first, because a rebuild would duplicate
/// its entries under other keys.
pub(in crate::state) fn open(database: &Database) -> fjall::Result<MessageIndex> {
    let names = [lookup::NEW_NAME, lookup::NAME];
    let is_complete = database.keyspace_exists(lookup::NEW_NAME)
        && database.keyspace(lookup::NEW_NAME, base_options)?.contains_key(lookup::COMPLETE)?;
    for name in names.into_iter().filter(|name| !is_complete && database.keyspace_exists(name)) {
        delete_keyspace(database, database.keyspace(name, base_options)?)?;
    }
    Ok(MessageIndex {
        new: database.keyspace(lookup::NEW_NAME, base_options)?,
        sorted: database.keyspace(lookup::NAME, range_options)?,
    })
}

/// Entries per commit while building the index.
const INDEX_BUILD_BATCH: usize = 10_000;

/// Builds the message index if it is incomplete.
pub(super) fn build(store: &mut StateStore) -> Result<(), StorageError> {
    let new = store.tables().message_index.new.clone();
    if new.get(lookup::COMPLETE).map_err(read_error)?.is_some() {
        return Ok(());
    }
    let (mut index_entries, mut count) = (Vec::new(), 0);
    for row in
        store.snapshot().iter(store.tables().get(Table::Message)).flat_map(messages::expand_row)
    {
        let (key, value) = row?;
        if *key == commit::KEY {
            continue;
        }
        if let (raft_group, Stored::Row(Row::Message(message))) =
            keyspace::decode(Table::Message, &key, &value)?
        {
            index_entries.extend(IndexEntry::for_message(raft_group, &message));
            count += 1;
        }
        if index_entries.len() >= INDEX_BUILD_BATCH {
            store.commit_raw(store.batch(), 0, &index_entries).map_err(read_error)?;
            index_entries.clear();
        }
    }
    for name in lookup::LEGACY_NAMES {
        if store.database().keyspace_exists(name) {
            let old = store.database().keyspace(name, base_options).map_err(read_error)?;
            delete_keyspace(store.database(), old).map_err(read_error)?;
        }
    }
    let mut batch = store.batch();
    batch.insert(&new, lookup::COMPLETE, []);
    store.commit_raw(batch, 0, &index_entries).map_err(read_error)?;
    if count > 0 {
        tracing::info!(messages = count, "built the message index");
    }
    Ok(())
}
