#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use bytes::Bytes;
use jindou_core::protocol::go_json::{Scanner, SyntaxError, decode_base64, first_value};
use proptest::prelude::*;

use super::{Base64, Field, ParseError, Quoted, Verbatim, to_json};
use crate::router::fuzz::fuzz_body;

fn read<T: Field + Default>(body: &[u8]) -> Result<T, ParseError> {
    super::read(body, 100)
}

body! {
    Inner { flag: i64, name: String, }
}

body! {
    Outer {
        uid: String,
        kind: u8,
        count: u64,
        expire: u32,
        signed: i64,
        header: Inner,
        list: Vec<String>,
        inners: Vec<Inner>,
        payload: Bytes,
        maybe: Option<Vec<String>>,
    }
}

fn outer(text: &str) -> Outer {
    read(text.as_bytes()).unwrap()
}

fn parse_error(text: &str) -> String {
    read::<Outer>(text.as_bytes()).unwrap_err().to_string()
}

#[test]
fn trailing_data_is_ignored() {
    assert_eq!(outer(r#"{"uid":"a"} trailing"#).uid, "a");
    assert_eq!(outer(" \t\r\n{\"uid\":\"a\"}{").uid, "a");
    assert_eq!(outer("null"), Outer::default());
    assert_eq!(outer("{}"), Outer::default());
}

#[test]
fn keys_are_case_insensitive_and_last_wins() {
    assert_eq!(outer(r#"{"UID":"a","uId":"b"}"#).uid, "b");
    assert_eq!(outer(r#"{"\u0075id":"a"}"#).uid, "a");
    assert_eq!(outer("{\"li\u{17f}t\":[\"a\"],\"\u{212a}ind\":3}").list, ["a"]);
    assert_eq!(outer("{\"\u{212a}ind\":3}").kind, 3);
    assert_eq!(outer(r#"{"uid ":"a","ui":"b","zzz":{"a":[1,{"uid":5}]}}"#).uid, "");
    let both = outer(r#"{"header":{"flag":1},"header":{"name":"x"}}"#).header;
    assert_eq!((both.flag, both.name.as_str()), (1, "x"));
}

#[test]
fn null_keeps_scalars_and_clears_lists() {
    let read =
        outer(r#"{"uid":"a","uid":null,"kind":null,"list":["a"],"list":null,"header":null}"#);
    assert_eq!((read.uid.as_str(), read.kind, read.list.len()), ("a", 0, 0));
    assert_eq!(outer(r#"{"list":["a",null]}"#).list, ["a", ""]);
    assert_eq!(outer(r#"{"maybe":[]}"#).maybe, Some(Vec::new()));
    assert_eq!(outer(r#"{"maybe":["a"],"maybe":null}"#).maybe, None);
    assert_eq!(outer(r#"{"payload":"YQ==","payload":null}"#).payload, "");
}

#[test]
fn integers_have_the_range_of_their_field() {
    assert_eq!(outer(r#"{"kind":255}"#).kind, 255);
    assert_eq!(outer(r#"{"count":18446744073709551615}"#).count, u64::MAX);
    assert_eq!(outer(r#"{"signed":-9223372036854775808}"#).signed, i64::MIN);
    assert_eq!(outer(r#"{"signed":-0}"#).signed, 0);
    for bad in [
        r#"{"kind":256}"#,
        r#"{"kind":-1}"#,
        r#"{"kind":-0}"#,
        r#"{"kind":2.0}"#,
        r#"{"kind":2e0}"#,
        r#"{"kind":"2"}"#,
        r#"{"kind":true}"#,
        r#"{"kind":[]}"#,
        r#"{"count":18446744073709551616}"#,
        r#"{"expire":4294967296}"#,
        r#"{"signed":9223372036854775808}"#,
        r#"{"signed":99999999999999999999}"#,
        r#"{"uid":5}"#,
        r#"{"list":"a"}"#,
        r#"{"list":[1]}"#,
        r#"{"list":{}}"#,
        r#"{"header":[0]}"#,
        r#"{"header":{"flag":true}}"#,
        r#"{"inners":["x"]}"#,
        r#"{"payload":7}"#,
        r#"{"payload":{"a":1}}"#,
        r#"{"payload":[256]}"#,
        r#"{"payload":["a"]}"#,
    ] {
        let text = parse_error(bad);
        assert!(text.starts_with("json: cannot unmarshal "), "{bad}: {text}");
    }
    assert_eq!(
        parse_error(r#"{"header":{"flag":1.5}}"#),
        "json: cannot unmarshal number 1.5 into field header.flag of type int"
    );
    assert_eq!(parse_error("[]"), "json: cannot unmarshal array into value of type Outer");
    assert_eq!(
        parse_error(r#"{"kind":256,"uid":5,"payload":"*"}"#),
        "json: cannot unmarshal number 256 into field kind of type uint8",
        "the first error is reported"
    );
}

#[test]
fn only_the_first_value_is_read() {
    assert_eq!(
        parse_error("{bad}"),
        "invalid character 'b' looking for beginning of object key string"
    );
    assert_eq!(read::<i64>(b"01"), Ok(0));
    assert_eq!(read::<i64>(b"12x"), Ok(12));
    assert_eq!(read::<Option<Vec<String>>>(b"nullx"), Ok(None));
}

#[test]
fn strings_are_decoded_as_go_does() {
    let text = |json: &str| read::<String>(json.as_bytes()).unwrap();
    assert_eq!(text(r#""\"\\\/\b\f\n\r\t""#), "\"\\/\u{8}\u{c}\n\r\t");
    assert_eq!(text(r#""\u7fa4\ud83d\ude00""#), "群😀");
    assert_eq!(text(r#""\ud83dx\ude00\ud83d\u0041""#), "\u{fffd}x\u{fffd}\u{fffd}A");
    assert_eq!(read::<String>(b"\"a\xffb\""), Ok("a\u{fffd}b".to_owned()));
    assert_eq!(read::<String>(b"\"\\n\xff\""), Ok("\n\u{fffd}".to_owned()));
}

#[test]
fn depth_is_bounded_and_no_stack_is_used() {
    let deep = |depth: usize| {
        format!("{{\"zzz\":{}{},\"uid\":\"a\"}}", "[".repeat(depth), "]".repeat(depth))
    };
    assert_eq!(outer(&deep(9_999)).uid, "a");
    assert_eq!(parse_error(&deep(10_000)), "invalid character '[' exceeded max depth");
    assert_eq!(parse_error(&"[".repeat(1_000_000)), "invalid character '[' exceeded max depth");
    assert_eq!(
        parse_error(&"{\"a\":".repeat(1_000_000)),
        "invalid character '{' exceeded max depth"
    );
}

#[test]
fn bytes_are_base64_or_numbers() {
    assert_eq!(parse_error(r#"{"payload":"e3*="}"#), "illegal base64 data at input byte 2");
    assert_eq!(outer(r#"{"payload":"bT\nE="}"#).payload, "m1");
    assert_eq!(outer(r#"{"payload":[109,51]}"#).payload, "m3");
}

#[test]
fn escaping_matches_go() {
    assert_eq!(
        to_json("<a & b>\u{2028}\u{2029}\"\\\n\u{1}群/"),
        r#""\u003ca \u0026 b\u003e\u2028\u2029\"\\\n\u0001群/""#
    );
}

/// Generates arbitrary JSON values.
fn any_json() -> impl Strategy<Value = serde_json::Value> {
    let leaf = prop_oneof![
        Just(serde_json::Value::Null),
        any::<bool>().prop_map(Into::into),
        any::<i64>().prop_map(Into::into),
        any::<f64>().prop_map(Into::into),
        any::<String>().prop_map(Into::into),
    ];
    leaf.prop_recursive(4, 32, 6, |inner| {
        // Real field names, to exercise their parsers.
        let known = prop::sample::select(vec![
            "uid",
            "list",
            "header",
            "payload",
            "channel_id",
            "channel_type",
            "subscribers",
            "uids",
            "limit",
            "channels",
            "exclude_channel_types",
            "last_msg_seqs",
            "Red_Dot",
            "kind",
        ]);
        let key = prop_oneof![4 => known.prop_map(str::to_owned), 1 => ".*"];
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..6).prop_map(Into::into),
            prop::collection::vec((key, inner), 0..6)
                .prop_map(|members| serde_json::Value::Object(members.into_iter().collect())),
        ]
    })
}

#[test]
fn serde_types_serialize() {
    #[derive(serde::Serialize)]
    enum Kind {
        Plain,
        With(u8),
    }
    #[derive(serde::Serialize)]
    struct Pair(i8, char);

    let json = Verbatim(r#"{ "a": "<" }"#);
    let all = (None::<u8>, Some(-5_i64), (), Kind::Plain, Kind::With(7), Pair(-1, '"'), json);
    assert_eq!(to_json(&all), r#"[null,-5,null,"Plain",{"With":7},[-1,"\""],{ "a": "<" }]"#);
    let others = (Quoted(i64::MIN), u64::MAX, 0.5_f32, f64::NAN, Base64(b"m1"), [[0_u8; 0]; 2]);
    assert_eq!(
        to_json(&others),
        r#"["-9223372036854775808",18446744073709551615,0.5,null,"bTE=",[[],[]]]"#
    );
}

proptest! {
    #[test]
    fn output_matches_serde_except_for_go_escapes(json in any_json()) {
        let mut expected = serde_json::to_string(&json).unwrap();
        for ch in ['<', '>', '&', '\u{2028}', '\u{2029}'] {
            expected = expected.replace(ch, &format!("\\u{:04x}", u32::from(ch)));
        }
        prop_assert_eq!(to_json(&json), expected);
    }

    #[test]
    fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        fuzz_body(&bytes);
    }

    #[test]
    fn corrupt_json_never_panics(json in any_json(), cut in any::<prop::sample::Index>(), byte: u8) {
        let mut text = json.to_string().into_bytes();
        let offset = cut.index(text.len());
        text[offset] = byte;
        fuzz_body(&text);
        fuzz_body(&text[..offset]);
    }

    #[test]
    fn valid_json_is_accepted(json in any_json(), blank in "[ \t\r\n]{0,3}", rest in ".*") {
        let text = serde_json::to_string_pretty(&json).unwrap();
        let padded = format!("{blank}{text} {rest}");
        prop_assert_eq!(first_value(padded.as_bytes(), usize::MAX), Ok(text.as_bytes()));
    }

    #[test]
    fn incremental_scan_matches_full_scan(
        text in r#"[\[\]{}:,"\\a0-9e.+\- tn]{1,12}"#,
        size in 1..5_usize,
    ) {
        let in_parts = || {
            let mut scanner = Scanner::new(text.as_bytes(), 3)?;
            while !scanner.advance(size)? {}
            scanner.text()
        };
        prop_assert_eq!(in_parts(), first_value(text.as_bytes(), 3));
    }

    #[test]
    fn syntax_errors_match_serde(text in r#"[\[\]{}:,"\\a0-9e.+\- tn]{0,12}"#) {
        // Not `Value`, which rejects numbers outside the float range.
        let whole: Result<serde::de::IgnoredAny, _> = serde_json::from_str(&text);
        let first = first_value(text.as_bytes(), usize::MAX);
        if whole.is_ok() {
            prop_assert_eq!(first, Ok(text.trim().as_bytes()));
        } else if let Ok(value) = first {
            prop_assert!(value.len() < text.trim_end().len(), "something follows it");
        }
    }

    #[test]
    fn strings_survive_a_round_trip(text: String) {
        prop_assert_eq!(read::<String>(&to_json(&text)), Ok(text));
    }

    #[test]
    fn bytes_survive_a_round_trip(bytes: Vec<u8>, at in any::<prop::sample::Index>()) {
        let json = to_json(&Base64(&bytes));
        prop_assert_eq!(read::<Bytes>(&json), Ok(Bytes::from(bytes.clone())));
        // A line break takes another code path but decodes the same.
        let mut text = json[1..json.len() - 1].to_vec();
        text.insert(at.index(text.len() + 1), b'\n');
        prop_assert_eq!(decode_base64(&text), Ok(bytes));
    }
}

#[test]
fn bom_and_php_empty_objects_are_accepted() {
    assert_eq!(outer("\u{feff}{\"uid\":\"a\"}").uid, "a");
    assert_eq!(outer(r#"{"uid":"a","header":[]}"#), outer(r#"{"uid":"a"}"#));
    for text in ["[]", r#"{"header":[1]}"#, r#"{"header":""}"#] {
        assert!(read::<Outer>(text.as_bytes()).is_err(), "{text}");
    }
}

#[test]
fn php_sparse_lists_are_accepted() {
    let inners = |list: &str| outer(&format!("{{\"inners\":{list}}}")).inners;
    assert_eq!(inners(r#"{"0":{},"2":{}}"#), inners("[{},{}]"));
    assert_eq!(read::<Vec<String>>(br#"{"1":"a","3":"b"}"#).unwrap(), ["a", "b"]);
    for text in ["{}", r#"{"uids":["a"]}"#, r#"{"0":"a","x":"b"}"#, r#"{"":"a"}"#] {
        assert!(read::<Vec<String>>(text.as_bytes()).is_err(), "{text}");
    }
}

#[test]
fn list_length_is_limited() {
    let list = |element: &str, count: usize, end: &str| {
        read::<Outer>(
            format!("{{\"inners\":[{}{end}", [element].repeat(count).join(",")).as_bytes(),
        )
    };
    assert_eq!(list("{}", 100, "]}").unwrap().inners.len(), 100);
    // The invalid JSON after the limit is never scanned.
    assert_eq!(list("{}", 101, ",#").unwrap_err(), SyntaxError::TooMany { max: 100 }.into());
    let members = ["\"a\":0"; 101].join(",");
    assert!(read::<Outer>(format!("{{{members}}}").as_bytes()).is_err());
    let bytes = format!("{{\"payload\":[{}]}}", ["7"; 5_000].join(","));
    assert_eq!(outer(&bytes).payload.len(), 5_000);
}
