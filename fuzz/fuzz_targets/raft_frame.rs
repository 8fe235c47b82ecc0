//! Fuzzes the decoding of Raft frames and log records that have a valid checksum.
#![no_main]

use jindou_cluster::fuzzing;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    fuzzing::frame(data);
    fuzzing::record(data);
});
