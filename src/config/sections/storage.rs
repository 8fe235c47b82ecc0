//! State store and disk space settings.

use crate::config::{keys, parsing::reader::Reader};

/// Storage settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Storage {
    /// The minimum number of state partitions; `None`: derived from the shard count.
    pub partition_count: Option<u16>,
    /// Bytes to keep free; `None`: derived from the size of the file system.
    pub disk_reserve: Option<u64>,
}

impl Storage {
    pub(in crate::config) fn read(reader: &mut Reader<'_>) -> Storage {
        Storage {
            partition_count: u16::try_from(reader.number(&keys::STORE_PARTITIONS))
                .ok()
                .filter(|count| *count > 0),
            disk_reserve: Some(reader.number(&keys::DISK_RESERVE)).filter(|size| *size > 0),
        }
    }
}
