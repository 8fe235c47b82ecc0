//! Fuzzes the word filter, with the input as a list file and a payload.
#![no_main]

use jindou_integrations::hooks::word_filter::fuzzing;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let Some((&list_size, rest)) = data.split_first() else {
        return;
    };
    let (list, payload) = rest.split_at(usize::from(list_size).min(rest.len()));
    fuzzing::check(list, payload);
});
