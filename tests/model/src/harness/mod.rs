//! Drives shards without sockets, clocks or disks, for tests, fuzzing and benchmarks.
//!
//! [`nodes::Nodes`] is the engine: it steps the shards of any number of nodes, and executes and
//! checks their effects. [`world::World`] is its shorthand for a single node.

pub mod nodes;
pub mod world;
