//! Message routes: sending, history, lookup and command sync.

pub(crate) mod command_sync;
pub(crate) mod history;
pub(crate) mod json_cache;
pub(crate) mod lookup;
pub(crate) mod object;
pub(crate) mod read;
pub(crate) mod routes;
pub(crate) mod send;
pub(crate) mod sync_messages;
