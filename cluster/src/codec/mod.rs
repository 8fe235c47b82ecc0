//! Encodings of Raft frames, log records and memberships. All of them are released formats.

pub(crate) mod frame;
pub(crate) mod log_record;
pub(crate) mod wire;
