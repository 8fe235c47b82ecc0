//! Library part of the `jindou` binary: the CLI, configuration, logging and node wiring.
//!
//! It is a library only so that tests can use it.

pub mod admin;
pub mod cli;
pub mod config;
pub mod daemon;
pub mod data;
pub mod import;
pub mod log;
pub mod memory;
pub mod node;
pub mod plugins;
mod systemd;
mod trust;
pub mod welcome;
pub mod zone;
