//! TLS for client connections and for links between nodes.

mod chain;
pub(crate) mod client;
pub(crate) mod client_session;
pub(crate) mod expiry;
pub(crate) mod link_config;
pub(crate) mod pem_file;
mod pem_text;
mod server_key;
pub(crate) mod session;
#[cfg(test)]
mod tests;
pub(crate) mod validity;

/// The cryptography of all TLS connections.
#[must_use]
#[expect(
    deprecated,
    reason = "ring lacks post-quantum key exchange, but builds for every platform of our packages"
)]
pub fn tls_provider() -> rustls::crypto::CryptoProvider {
    rustls::crypto::ring::default_provider()
}
