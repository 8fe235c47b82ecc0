//! Messages between shards, and their encoding on links between nodes.

mod compatibility;
pub mod envelope;
pub mod link;
