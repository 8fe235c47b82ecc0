//! Fuzzes the recognition of command payloads against a strict JSON parser.
#![no_main]

use jindou_core::protocol::command::{ClientCommands, is_command};
use libfuzzer_sys::fuzz_target;
use serde_json::Value;

fuzz_target!(|data: &[u8]| {
    assert_eq!(ClientCommands::Only(Vec::new()).allows(data), !is_command(data));
    let Ok(read) = serde_json::from_slice::<Value>(data) else { return };
    if read["type"].as_f64() == Some(99.0) {
        let is_allowed = ClientCommands::Only(vec!["a".to_owned()]).allows(data);
        assert!(is_command(data) && (!is_allowed || read["cmd"] == "a"));
        let text = String::from_utf8_lossy(data);
        assert!(is_command(&text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>()));
    }
});
