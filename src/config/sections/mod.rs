//! Typed settings, grouped by the component that uses them.

pub(crate) mod client_jwt;
pub(crate) mod cluster;
pub(crate) mod general;
pub(crate) mod hooks;
pub(crate) mod limits;
pub(crate) mod listen;
pub(crate) mod manager_users;
pub(crate) mod plugins;
pub mod webhook_events;
