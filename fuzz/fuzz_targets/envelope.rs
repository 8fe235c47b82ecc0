//! Fuzzes envelope decoding, with the input as a batch and as the archive of one record. Decoded
//! envelopes must round-trip.
#![no_main]

use jindou_core::peer::link;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    check(data);
    let mut record = vec![link::VERSION];
    record.extend_from_slice(
        &u32::try_from(data.len()).expect("input length fits in u32").to_le_bytes(),
    );
    record.extend_from_slice(data);
    check(&record);
});

fn check(bytes: &[u8]) {
    if let Ok(envelopes) = link::decode(&bytes.to_vec().into()) {
        let again = link::encode(&envelopes).expect("decoded envelopes re-encode");
        assert_eq!(link::decode(&again.into()).expect("encoded envelopes decode"), envelopes);
    }
}
