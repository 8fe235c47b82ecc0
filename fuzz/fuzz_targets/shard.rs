//! Fuzzes a node with arbitrary event sequences: client bytes, requests, commits, losses and clock
//! ticks.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| jindou_model::fuzz::node::run(data));
