//! Fuzzes the credential headers and bodies of the client API.
#![no_main]

use jindou_api::fuzz_client_request;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| fuzz_client_request(data));
