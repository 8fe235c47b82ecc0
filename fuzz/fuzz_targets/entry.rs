//! Fuzzes the decoding of Raft entries and outbox rows from disk or a peer.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| jindou_model::fuzz::entry::run(data));
