//! The options of the state's keyspaces.

use fjall::{
    CompressionType, KeyspaceCreateOptions, KvSeparationOptions,
    config::{BlockSizePolicy, CompressionPolicy, FilterPolicy},
};

use super::Partition;
use crate::keyspace::{Table, message};

/// The flush scheduler seals memtables, and the state thread syncs.
pub(super) fn base_options() -> KeyspaceCreateOptions {
    KeyspaceCreateOptions::default().manual_journal_persist(true).max_memtable_size(u64::MAX)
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
