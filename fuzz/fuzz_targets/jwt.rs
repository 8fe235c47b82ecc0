//! Fuzzes the JWT parsers, with the input as a key set and as a token.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| jindou_integrations::jwt::fuzzing::check(data));
