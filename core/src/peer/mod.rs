//! Messages between shards, and their encoding and capability negotiation on links between nodes.

pub(crate) mod capabilities;
pub mod envelope;
pub mod link;
