//! Library part of the `jindou` binary: the CLI, configuration, logging and node wiring.
//!
//! It is a library only so that tests can use it.

pub mod backup;
pub mod cli;
pub mod config;
pub mod logging;
pub mod node;
mod systemd;
pub mod time_zone;
