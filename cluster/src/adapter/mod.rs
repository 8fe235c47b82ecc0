//! Implementations of openraft's log store, state machine, network and runtime traits.

mod append_stream;
pub(crate) mod log_store;
pub(crate) mod network;
mod pacer;
mod prefetch;
pub(crate) mod proposal;
pub(crate) mod runtime;
pub(crate) mod state_machine;
pub(crate) mod storage_client;
#[cfg(test)]
mod tests;
pub(crate) mod wal;
