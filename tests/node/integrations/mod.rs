//! Webhooks, moderation hooks and plugins.

mod hooks;
mod plugin_upload;
mod plugins;
mod webhooks;
