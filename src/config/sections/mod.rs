//! Typed settings, grouped by the component that uses them.

pub(crate) mod admission;
pub(crate) mod backup;
pub(super) mod client_api;
pub(crate) mod client_jwt;
pub(crate) mod cluster;
pub(crate) mod hooks;
pub(crate) mod integrations;
pub(crate) mod limits;
pub(crate) mod listen;
pub(crate) mod logging;
pub(crate) mod manager_access;
pub(crate) mod manager_users;
pub(crate) mod memory;
pub(crate) mod messaging;
pub(crate) mod plugins;
pub(crate) mod retention;
pub(super) mod rotation;
pub(crate) mod runtime;
pub(crate) mod storage;
pub mod webhook_events;
