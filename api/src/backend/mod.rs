//! Handlers for application backends, one module per resource, and webhook payloads.

pub(crate) mod admission;
pub(crate) mod change;
pub(crate) mod channel;
pub(crate) mod client_addresses;
pub(crate) mod connection;
pub(crate) mod conversation;
pub(crate) mod ids;
pub(crate) mod import;
pub(crate) mod message;
pub(crate) mod plugin;
pub(crate) mod presence;
pub(crate) mod read_access;
pub(crate) mod room;
pub(crate) mod stream;
pub(crate) mod sync;
pub(crate) mod system_routes;
pub(crate) mod tag;
pub(crate) mod user;
pub(crate) mod webhook;
