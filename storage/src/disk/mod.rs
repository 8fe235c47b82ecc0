//! Detection of disk faults: I/O errors, lost writes, silent corruption, stalls and low free space.

pub(crate) mod bad_blocks;
pub mod ballast;
pub(crate) mod fatal_error;
pub(crate) mod finding;
pub(crate) mod free_space;
pub mod reserve;
pub(crate) mod scrub;
pub mod stall;
pub(crate) mod sync_marker;
