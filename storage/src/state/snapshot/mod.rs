//! Raft snapshots: the chunk format, export and crash-safe installation.

pub(crate) mod chunk;
pub(crate) mod export;
pub(crate) mod install;
mod replacement;
