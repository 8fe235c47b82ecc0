//! Fuzzes the storage decoders, with the input as a row of each keyspace and as each file.
#![no_main]

use jindou_storage::fuzzing;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let Some((&key_size, rest)) = data.split_first() else {
        return;
    };
    let (key, value) = rest.split_at(usize::from(key_size).min(rest.len()));
    fuzzing::row(key, value);
    jindou_core::history::fuzz_row(key, value);
    fuzzing::file(rest);
});
