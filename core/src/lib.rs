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

pub mod budget;
pub mod channel_info;
pub mod code;
pub mod disk_space;
pub mod durations;
pub mod effect;
pub mod entry;
pub mod envelope;
pub mod forwarded;
pub mod go_json;
pub mod home;
pub mod hook;
pub mod id;
pub mod import;
pub mod link;
pub mod map;
pub mod members;
pub mod message;
pub mod networks;
pub mod notice;
pub mod position;
mod prefetch;
pub mod refusals;
pub mod request;
pub mod row;
pub mod scan;
pub mod secret;
pub mod settings;
pub mod shard;
pub mod stream;
pub mod token;
pub mod trace;
pub mod wire;
