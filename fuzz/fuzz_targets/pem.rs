//! Certificate and key files.

#![no_main]

use jindou_net::{ClientTls, PemFile};

const KEY: &[u8] = include_bytes!("../../net/tests/fixtures/p521.key");

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let file = PemFile { name: "file", bytes };
    for key in [file, PemFile { bytes: KEY, ..file }] {
        if let Err(error) = ClientTls::new(file, key) {
            assert!(error.to_string().starts_with("file"));
        }
    }
});
