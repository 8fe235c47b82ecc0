//! Row formats of the log database. Each generation's keyspace holds all four kinds.

pub(crate) mod log_entry;
pub(crate) mod log_generation;
pub(crate) mod log_meta;
pub(crate) mod log_relocated;
