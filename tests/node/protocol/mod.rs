//! The client protocol: sessions, ordering, rooms, conformance and SDKs.

mod burst;
mod conformance;
mod ordering;
mod rooms;
pub(crate) mod sdk;
mod sessions;
mod shard_affinity;
