//! Library part of the `jindou` binary: the CLI, configuration, logging, backups and node wiring.
//!
//! It is a library only so that tests can use it.

// The standard macros panic on a broken pipe, as in `jindou -d | head -1`. Use those of anstream.
#![warn(clippy::print_stdout, clippy::print_stderr)]

pub mod backup;
pub mod cli;
pub mod config;
pub mod logging;
pub mod node;
mod request_pool;
mod systemd;
pub mod time_zone;
