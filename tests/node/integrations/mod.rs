//! Webhooks, moderation hooks and plugins.

mod hooks;
pub(crate) mod plugin_upload;
mod plugins;
pub(crate) mod webhooks;
