//! Webhooks, moderation hooks and plugins.

mod change_notifications;
mod hooks;
pub(crate) mod plugin_upload;
mod plugins;
pub(crate) mod webhooks;
