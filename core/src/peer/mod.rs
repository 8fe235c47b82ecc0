//! Messages between shards, and their encoding on links between nodes.

pub(crate) mod capabilities;
pub mod envelope;
pub mod link;
