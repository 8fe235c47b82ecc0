//! Jindou's deterministic, sans-I/O core.
//!
//! This crate holds the messaging logic: wire formats, sessions, channels, presence, delivery and
//! conversations. It uses no sockets, files, clocks, threads or system randomness (enforced by this
//! crate's `clippy.toml`). Time and seeds are passed in, and I/O is returned as data; see
//! [`effect`].
//!
//! ```text
//!   events ──► Shard::step(now, inbox, outbox) ──► effects
//!   bytes, envelopes, requests,                    writes, envelopes, proposals,
//!   committed entries, rows                        rows to persist, replies
//! ```

pub mod disk_space;
pub mod effect;
pub mod entry;
pub mod history;
pub mod memory_budget;
pub mod model;
pub mod peer;
pub mod protocol;
pub mod release;
pub mod request;
pub mod settings;
pub mod shard;
pub mod shard_affinity;
pub mod util;
