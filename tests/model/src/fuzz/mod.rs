//! Turns arbitrary bytes into log entries and into event sequences for a node.

mod changes;
mod commands;
pub mod entry;
mod input;
pub mod node;
mod users;
mod values;
