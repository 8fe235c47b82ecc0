//! Write rejection while the cluster is out of disk space (docs/operate/disk-space.md).
//!
//! The shard that receives a write rejects it before its first transmission, so the rejection is
//! definite (G5).

/// The disk space state of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskStatus {
    /// Bytes that the node keeps free.
    pub reserve: u64,
    /// This node has reached its reserve.
    pub is_low: bool,
    /// Too few nodes have space: writes that add data are rejected.
    pub rejects_writes: bool,
    /// This node stores no entries from other leaders.
    pub is_replication_paused: bool,
}
