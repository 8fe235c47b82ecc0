//! Clients for external services: webhooks, moderation hooks, JWT key sources and the datasource.
//! They run on their own threads, so shards never block on them.

pub mod api_client;
pub mod backoff;
pub mod datasource;
mod error;
pub mod file_stamp;
pub mod hooks;
pub mod http_client;
pub mod jwt;
pub mod operator;
pub mod redact;
pub mod shards;
mod signing;
pub mod trust_roots;
pub mod webhook;
pub mod worker;

pub use error::StartError;
