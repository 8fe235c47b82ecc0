use proptest::{prelude::*, test_runner::RngSeed};
use serde_json::{Value, json};

use super::*;

fn typing_only() -> ClientCommands {
    ClientCommands::Only(vec!["typing".to_owned()])
}

/// The text in UTF-16 and UTF-32 of both byte orders, with and without a byte order mark.
fn wide_encodings(text: &str) -> Vec<Vec<u8>> {
    let encode = |text: String| -> [Vec<u8>; 4] {
        [
            text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            text.chars().map(u32::from).flat_map(u32::to_le_bytes).collect(),
            text.chars().map(u32::from).flat_map(u32::to_be_bytes).collect(),
        ]
    };
    [text.to_owned(), format!("\u{feff}{text}")].into_iter().flat_map(encode).collect()
}

#[test]
fn every_conversion_to_99_is_a_command() {
    let numbers = "99 9.9e1 99.5 98.99999999999999999 4294967395 -4294967197";
    let strings = "99 +099 \\t99\\u0020 \\u0039\\u0039 99d 99e5 .99e2f 0x63 0x1.8cp6 0b1100011 0o143 \
                   -0xFFFFFFFFFFFFFF9D 4294967395 \u{ff19}\u{ff19} \u{feff}99";
    let arrays = r#"[99] [["99"]]"#;
    let quoted = strings.split(' ').map(|text| format!(r#""{text}""#));
    for value in numbers.split(' ').chain(arrays.split(' ')).map(str::to_owned).chain(quoted) {
        let payload = format!(r#"{{"type":{value},"cmd":"x"}}"#);
        assert_eq!(classify(payload.as_bytes()), Kind::Command("x".to_owned()), "{payload}");
    }
}

#[test]
fn command_without_one_clear_name_is_never_allowed() {
    let texts = [
        r#"{"type":99}"#,
        r#"{"type":99,"cmd":["typing"]}"#,
        r#"{"type":99,"cmd":"typing","cmd":"x"}"#,
        r#"{"type":99,"c\u006dd":"x","cmd":"typing"}"#,
        r#"{"type":99,"cmd":"typing","\ufeffcmd":"x"}"#,
        r#"{"type":99,"CMD":"typing"}"#,
        r#"{"\u0074ype":99,"\ud800":0}"#,
        r#"{"\ufefftype":99}"#,
        r#"{"type":1,"type":99}"#,
        r#"{"type":99,"type":1}"#,
        r#"{"ty\pe":0x63}"#,
        r#"{"\u+074ype":99}"#,
        "{\"\\u\u{ff10}\u{ff10}74ype\":99}",
        "/**/{type:99}",
        "{type/**/:99}",
        "{'type' => 99}",
        "{type:0143}",
        "{type:9.9e1}",
        "{type:9\\9}",
        "{type:1,type:99}",
        "#\n{type=0143;cmd:'typing'}",
        "\u{feff}{\"type\":99}",
        r#"{"type":99,"cmd":"typing"} trailing"#,
    ];
    let invalid_utf8: [&[u8]; 4] = [
        b"{\"type\":99,\"x\":\"\xff\"}",
        b"{\"\xc1\xb4ype\":99}",
        b"\xe0\x81\xbb\"type\":99}",
        // Overlong quotation marks hide a second name.
        b"{\"type\":99,\"cmd\":\"typing\",\"x\":\"\xc0\xa2,cmd:\xc0\xa2x\"}",
    ];
    let narrow = texts.map(str::as_bytes).into_iter().chain(invalid_utf8).map(<[u8]>::to_vec);
    for payload in narrow.chain(wide_encodings(r#" {"type":99,"cmd":"typing"}"#)) {
        assert_eq!(classify(&payload), Kind::Ambiguous, "{}", payload.escape_ascii());
        assert!(!typing_only().allows(&payload) && ClientCommands::All.allows(&payload));
    }
}

#[test]
fn content_is_not_a_command() {
    let texts = [
        "",
        "99",
        "type {x} costs 99",
        r#"[{"type":99}]"#,
        r#"{"type":1,"cmd":"x","content":"{\"type\":99}","reply":{"type":99}}"#,
        r#"{"type":990}"#,
        r#"{"type":"990"}"#,
        r#"{"type":"box"}"#,
        r#"{"type":"3d_box"}"#,
        r#"{"type":null}"#,
        // Not valid JSON, but no parser reads 99.
        "{\"type\":1,\"content\":\"raw\nline, \\u003cb\\u003e\"}",
        "\u{feff}{\"type\": 1 }",
        "{\"type\":1,\"content\":\"C string\"}\0",
        "# Which type of {x} is it?",
    ];
    let binary: [&[u8]; 4] = [
        b"\x08\x63\x12\x04type\0",
        b"{\"type\":1,\"content\":\"\xc4\xe3\"}",
        // Protobuf, with a field length that is also `#`.
        b"\x0a\x23{\"type\":1,\"content\":\"hello, world\"}\x10\x01",
        b"{\x9c\xe1\\u",
    ];
    for payload in texts.map(str::as_bytes).into_iter().chain(binary) {
        assert_eq!(classify(payload), Kind::Content, "{}", payload.escape_ascii());
    }
}

/// The text as a JSON string, with the characters in `mask` escaped.
fn escaped(text: &str, mask: u16) -> String {
    let escape = |(index, c): (usize, char)| match mask >> index & 1 {
        0 => c.to_string(),
        _ => format!("\\u{:04x}", u32::from(c)),
    };
    format!("\"{}\"", text.chars().enumerate().map(escape).collect::<String>())
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(161), ..ProptestConfig::default() })]

    /// Only a command with the listed name and no other is allowed, however it is spelled.
    #[test]
    fn spelling_and_order_do_not_matter(
        members in prop::collection::vec((0_usize..5, any::<u16>()), 0..6),
    ) {
        let member = |&(kind, mask): &(usize, u16)| match kind {
            0 => format!("{}:99", escaped("type", mask)),
            1 => format!("{} : 1", escaped("type", mask)),
            2 => format!("{}:{}", escaped("cmd", mask), escaped("typing", mask >> 3)),
            3 => format!("{}:{}", escaped("cmd", mask), escaped("erase", mask >> 3)),
            _ => r#""param":{"type":99,"cmd":"typing"}"#.to_owned(),
        };
        let payload = format!("{{{}}}", members.iter().map(member).collect::<Vec<_>>().join(","));
        let count = |wanted| members.iter().filter(|(kind, _)| *kind == wanted).count();
        prop_assert_eq!(is_command(payload.as_bytes()), count(0) > 0);
        let is_allowed = count(0) == 0 || (count(2), count(3)) == (1, 0);
        prop_assert_eq!(typing_only().allows(payload.as_bytes()), is_allowed);
        for wide in wide_encodings(&payload) {
            prop_assert!(count(0) == 0 || !typing_only().allows(&wide));
        }
    }

    /// What is allowed after corruption is no other command to a strict parser either.
    #[test]
    fn corrupted_command_is_not_misread(changes in prop::collection::vec((0_usize..48, any::<u8>()), 0..3)) {
        let mut payload = br#"{"type":99,"cmd":"typing","cme":"erase","x":[1]}"#.to_vec();
        for (index, byte) in changes {
            payload.splice(index..=index, [byte]);
        }
        let read = serde_json::from_slice::<Value>(&payload).unwrap_or_default();
        if read.get("type") == Some(&json!(99)) && typing_only().allows(&payload) {
            prop_assert_eq!(read.get("cmd"), Some(&json!("typing")));
        }
    }

    /// Ciphertext is allowed even if it begins like an object.
    #[test]
    fn random_bytes_are_allowed(bytes in prop::collection::vec(any::<u8>(), 0..2_048)) {
        let like_object = [b"{", &bytes[..]].concat();
        prop_assert!(!is_command(&bytes) && !is_command(&like_object));
    }

    #[test]
    fn other_types_are_allowed(kind in -1_000..100_000, quote in "\"?", space in "[ \n]?") {
        let payload = format!(r#"{{"type"{space}:{space}{quote}{kind}{quote}{space},"cmd":"x"}}"#);
        prop_assert_eq!(is_command(payload.as_bytes()), kind == 99);
    }

    #[test]
    fn text_messages_are_always_allowed(content in r#"(type|99|cmd|\x00|[{}":\\u]|.){0,20}"#) {
        let payload = json!({"type": 1, "content": content}).to_string();
        prop_assert!(ClientCommands::Only(Vec::new()).allows(payload.as_bytes()));
    }
}
