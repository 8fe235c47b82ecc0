//! Plugins: separate processes that use WuKongIM v2.2.5's plugin protocol (docs/develop/plugins.md).
//!
//! `host` supervises the processes and owns their connections and queues. `service` connects the
//! host to the shards, hooks, webhooks and HTTP API. [`protocol`] is the wire format.

mod error;
mod host;
pub mod protocol;
mod service;

pub use self::{
    error::PluginError,
    host::{PluginCounters, RegistryError, Settings, upload::UploadError},
    service::PluginService,
};
