//! Fuzzes a node with arbitrary event sequences: client bytes, requests, commits, losses and clock
//! ticks.
#![no_main]

use libfuzzer_sys::fuzz_target;

#[path = "../../core/tests/from_bytes/input.rs"]
mod input;
#[path = "../../core/tests/from_bytes/node/mod.rs"]
mod node;
#[path = "../../core/tests/from_bytes/values.rs"]
mod values;

fuzz_target!(|data: &[u8]| node::play(data));
