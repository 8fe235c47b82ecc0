//! Drives shards without sockets, clocks or disks, for tests, fuzzing and benchmarks.
//!
//! [`nodes::Nodes`] is the engine: it steps the shards of any number of nodes, and executes and
//! checks their effects. [`world::World`] is its shorthand for a single node.

pub mod nodes;
pub mod world;

use jindou_core::settings::Settings;

/// The default settings, except that clients connect without tokens.
pub fn settings_without_tokens() -> Settings {
    Settings { token_auth: false, ..Settings::default() }
}
