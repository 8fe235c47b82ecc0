//! Fuzzes everything that is read from a backup destination.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    jindou_backup::repository::fuzz(data);
    jindou_backup::fuzzing::decode(data);
});
