//! Fuzzes the decoding of Raft entries and outbox rows from disk or a peer.
#![no_main]

use libfuzzer_sys::fuzz_target;

#[path = "../../core/tests/from_bytes/commands.rs"]
mod commands;
#[path = "../../core/tests/from_bytes/entry.rs"]
mod entry;
#[path = "../../core/tests/from_bytes/input.rs"]
mod input;
#[path = "../../core/tests/from_bytes/values.rs"]
mod values;

fuzz_target!(|data: &[u8]| entry::play(data));
