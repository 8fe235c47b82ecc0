//! Clients for external services: webhooks, moderation hooks, JWT key sources and the datasource.
//! They run on their own threads, so shards never block on them.

pub(crate) mod datasource;
pub(crate) mod hooks;
pub(crate) mod jwt;
pub(crate) mod trust_roots;
pub(crate) mod webhook;
