//! The pure rules of Jindou.
//!
//! This crate owns what the node *decides*: the wire formats, sessions, channels, presence,
//! delivery, conversations, and [`effect`] — the seam at which decisions leave as data. It will
//! never know a socket, a file, a clock, a thread or dice: time and seeds are passed in, effects
//! are handed out (see `clippy.toml` beside this crate's manifest for how that is enforced).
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
