//! Library part of the `jindou` binary: the CLI, configuration, logging and node wiring.
//!
//! It is a library only so that tests can use it.

pub mod allocator;
pub mod cli;
pub mod config;
mod integrations;
pub mod logging;
pub mod node;
pub mod plugins;
mod systemd;
pub mod time_zone;
