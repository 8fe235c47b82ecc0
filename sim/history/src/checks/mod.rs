//! The checks, with one module per group of guarantees.

pub(crate) mod access;
pub(crate) mod availability;
pub(crate) mod changes;
pub(crate) mod channel_log;
pub(crate) mod conversation_list;
pub(crate) mod delivery;
pub(crate) mod erasure;
pub(crate) mod forced_recovery;
pub(crate) mod health;
pub(crate) mod offline;
pub(crate) mod presence;
pub(crate) mod room;
pub(crate) mod send_order;
pub(crate) mod sessions;
pub(crate) mod sightings;
pub(crate) mod stream;
pub(crate) mod unread;
pub(crate) mod webhook;
