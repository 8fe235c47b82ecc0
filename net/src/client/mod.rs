//! Client connections: shard affinity, the connection table, reads, writes and backpressure.

pub(crate) mod batch_io;
mod proxy_header;
pub(crate) mod read_quota;
pub(crate) mod readiness;
pub(crate) mod shard_affinity;
pub(crate) mod socket_io;
pub(crate) mod table;
