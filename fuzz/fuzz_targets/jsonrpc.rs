//! Fuzzes the JSON-RPC scanner, decoders and payload embedding, and the JSON of rooms.
#![no_main]

use jindou_core::protocol::{
    frame::RecvHead,
    jsonrpc::{Dialect, Scan, Scanner, decode, decode_reply, encode_error, encode_recv},
    room::{Intent, is_command},
};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let mut scanner = Scanner::default();
    let mut rest = data;
    loop {
        let (object, end) = match scanner.scan(rest) {
            Scan::Blank | Scan::Partial { .. } => break,
            Scan::Garbage { skip, error } => {
                assert!(!error.message.is_empty());
                (None, skip)
            }
            Scan::Complete { skip, end } => (rest.get(skip..end), end),
        };
        assert!(end > 0);
        rest = rest.get(end..).expect("within the slice");
        let Some(object) = object else {
            continue;
        };
        let _ = decode_reply(object);
        if let Err(error) = decode(object) {
            assert!(!error.message.is_empty());
            let mut reply = Vec::new();
            encode_error(&mut reply, error.id.as_deref(), 0, &error.message);
            // The error response must be one complete, decodable object.
            let whole = Scan::Complete { skip: 0, end: reply.len() };
            assert_eq!(Scanner::default().scan(&reply), whole);
            decode_reply(&reply).expect("an encoded error decodes");
        }
    }
    let _ = decode(data);
    let _ = Intent::decode(0, &String::from_utf8_lossy(data));
    assert!(Intent::from_payload(data).is_none() || is_command(data));
    // With any payload, a recv must be one complete object in UTF-8.
    let mut recv = Vec::new();
    encode_recv(&mut recv, Dialect::V3, &RecvHead::default(), data);
    assert_eq!(Scanner::default().scan(&recv), Scan::Complete { skip: 0, end: recv.len() });
    decode_reply(&recv).expect("an encoded recv decodes");
    assert!(std::str::from_utf8(&recv).is_ok());
});
