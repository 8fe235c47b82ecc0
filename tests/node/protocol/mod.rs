//! The client protocol: sessions, ordering, conformance and SDKs.

mod burst;
mod conformance;
mod ordering;
pub(crate) mod sdk;
mod sessions;
mod shard_affinity;
