//! TLS for client connections and for links between nodes.

pub(crate) mod client;
mod server_key;
pub(crate) mod session;
