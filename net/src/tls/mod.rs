//! TLS for client connections and for links between nodes.

mod chain;
pub(crate) mod client;
pub(crate) mod client_session;
pub(crate) mod link_config;
pub(crate) mod pem_file;
mod pem_text;
mod server_key;
pub(crate) mod session;
#[cfg(test)]
mod tests;
pub(crate) mod validity;
