//! The options of the state's keyspaces. fjall stores them when it creates a keyspace, so a change
//! reaches existing data only through `fjall_internals/catalog.rs`.

use fjall::{
    CompressionType, KeyspaceCreateOptions, KvSeparationOptions,
    config::{BlockSizePolicy, CompressionPolicy, FilterPolicy, PartitioningPolicy},
};

use super::Partition;
use crate::keyspace::{Table, message};

/// The flush scheduler seals memtables, and the state thread syncs. Indexes and filters are
/// partitioned even in L0, because a table can move to any level without being rewritten.
pub(super) fn base_options() -> KeyspaceCreateOptions {
    KeyspaceCreateOptions::default()
        .manual_journal_persist(true)
        .max_memtable_size(u64::MAX)
        .index_block_partitioning_policy(PartitioningPolicy::all(true))
        .filter_block_partitioning_policy(PartitioningPolicy::all(true))
}

/// Range reads do not use filters.
pub(super) fn range_options() -> KeyspaceCreateOptions {
    base_options().filter_policy(FilterPolicy::disabled())
}

pub(crate) fn table_options(table: Table, partition: Partition) -> KeyspaceCreateOptions {
    let options = match table {
        Table::Message => range_options()
            .data_block_size_policy(BlockSizePolicy::all(8 << 10))
            .with_kv_separation(Some(
                KvSeparationOptions::default().separation_threshold(message::SEPARATED_SIZE_MIN),
            )),
        Table::List
        | Table::Conversation
        | Table::Dedupe
        | Table::Outbox
        | Table::Received
        | Table::Cluster
        | Table::Stream
        | Table::CreationTime
        | Table::WebhookEvent => range_options(),
        Table::Sent | Table::Channel | Table::Device | Table::Applied | Table::History => {
            base_options()
        }
    };
    if partition == Partition::SOLE {
        return options;
    }
    // fjall compresses only when it merges into deep levels. Repartitioning writes sorted tables
    // that need no merge, and must not make the data larger.
    options.data_block_compression_policy(CompressionPolicy::all(CompressionType::Lz4))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use fjall::{AbstractTree as _, Database};

    use super::*;
    use crate::{fjall_internals::rewrite::unpartitioned_tables, tests::small_dir};

    #[test]
    fn cold_read_loads_only_small_blocks() {
        let dir = small_dir();
        let database = Database::builder(dir.path()).worker_threads(2).open().unwrap();
        let key = |n: u32| format!("{n:0200}");
        for table in [Table::Message, Table::Channel] {
            let options = || table_options(table, Partition::SOLE);
            let keyspace = database.keyspace(table.name(), options).unwrap();
            (0..10_000).for_each(|n| keyspace.insert(key(n), [0; 10]).unwrap());
            keyspace.tree.flush_active_memtable(0).unwrap();
            assert_eq!(unpartitioned_tables(&keyspace), [0; 0]);
            let before = database.cache_size();
            assert!(keyspace.contains_key(key(5_000)).unwrap());
            assert!((1..20_000).contains(&(database.cache_size() - before)));
        }
    }
}
