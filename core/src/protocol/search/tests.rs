#![expect(clippy::unwrap_used, reason = "tests")]

use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;

fn matcher(fields: &[(&str, &str)], types: &[i64]) -> Matcher {
    let field =
        |&(path, query): &(&str, &str)| FieldQuery { path: path.into(), query: query.into() };
    let (fields, types) = (fields.iter().map(field).collect(), types.to_vec());
    Matcher::new(&SearchFilter { fields, types, ..SearchFilter::default() })
}

fn naive_fold(text: &str) -> String {
    fold::fold_chars(text).collect()
}

/// A payload whose content is written entirely with `\u` escapes.
fn escaped_payload(text: &str) -> String {
    let units: Vec<String> = text.encode_utf16().map(|unit| format!("\\u{unit:04x}")).collect();
    format!(r#"{{"content":"{}"}}"#, units.concat())
}

fn highlighted(query: &str, text: &str) -> String {
    let paths = ["content".to_owned()];
    let json = matcher(&[("content", query)], &[]).highlight(&escaped_payload(text), &paths);
    let payload: Value = serde_json::from_str(&json).unwrap();
    payload.get("content").unwrap().as_str().unwrap().to_owned()
}

#[test]
fn terms_match_as_normalized_substrings() {
    for (query, text, expected) in [
        ("北京", "你是北京大学的吗", Some("你是<mark>北京</mark>大学的吗")),
        ("大学\u{3000}北京", "北京的大学", Some("<mark>北京</mark>的<mark>大学</mark>")),
        ("北京 上海", "北京大学", None),
        ("hel", "ＨＥＬＬＯ", Some("<mark>ＨＥＬ</mark>ＬＯ")),
        ("café", "CAFE\u{301}!", Some("<mark>CAFE\u{301}</mark>!")),
        ("cafe", "cafés", Some("<mark>café</mark>s")),
        ("STRASSE", "Hauptstraße 5", Some("Haupt<mark>straße</mark> 5")),
        ("ㅋㅋ", "ㅋㅋㅠㅠ", Some("<mark>ㅋㅋ</mark>ㅠㅠ")),
        ("큐", "ㅋㅠ", None),
        ("as", "Maße", Some("M<mark>aß</mark>e")),
        ("ab", "\u{200b}a\u{ad}b c", Some("\u{200b}<mark>a\u{ad}b</mark> c")),
        ("❤ 👍", "❤\u{fe0f} 👍🏽", Some("<mark>❤\u{fe0f}</mark> <mark>👍🏽</mark>")),
        ("\u{200b}", "text", None),
        ("g", "5㎏", Some("5<mark>㎏</mark>")),
        ("ガ", "ｶﾞｽ", Some("<mark>ｶﾞ</mark>ｽ")),
        ("οδος", "ΟΔΟΣ", Some("<mark>ΟΔΟΣ</mark>")),
        ("abc bcd", "abcde", Some("<mark>abcd</mark>e")),
        ("aa", "aaab", Some("<mark>aaa</mark>b")),
        ("👍", "ok👍", Some("ok<mark>👍</mark>")),
        ("<b", "<b>&'\"", Some("<mark>&lt;b</mark>&gt;&amp;&#39;&#34;")),
        ("amp", "a&b", None),
        (" ", "<i>", Some("&lt;i&gt;")),
    ] {
        let is_match = matcher(&[("content", query)], &[]).matches(
            escaped_payload(text).as_bytes(),
            None,
            &mut 0,
        );
        assert_eq!(is_match.then(|| highlighted(query, text)).as_deref(), expected, "{query}");
    }
}

#[test]
fn spelling_variants_fold_alike() {
    for variants in [
        "istanbul İstanbul ISTANBUL",
        "ışık Işık isik",
        "straße STRASSE STRAẞE",
        "χρώματα ΧΡΩΜΑΤΑ",
        "don't don’t don´t donʼt",
        "Đường duong",
        "Łódź lodz",
        "ещё ЕЩЕ",
        "Й и\u{306}",
        "مُحَمَّد محمد محـمد",
        "أحمد احمد",
        "مدرسة مدرسه",
        "على علي علی",
        "کتاب كتاب",
        "٤٢ ۴۲ 42",
        "שָׁלוֹם שלום",
        "word w\u{200b}o\u{2060}r\u{3164}d\u{feff}",
        "が か\u{200d}\u{3099}",
    ] {
        let mut folded: Vec<String> = variants.split(' ').map(fold).collect();
        folded.dedup();
        assert_eq!(folded.len(), 1, "{folded:?}");
    }
}

#[test]
fn distinct_letters_stay_distinct() {
    for pair in [
        "か が",
        "ハ パ",
        "バ パ",
        "つ っ",
        "가 각",
        "ขาว ข้าว",
        "ปา ป่า",
        "कल कुल",
        "जरा ज़रा",
        "हस हंस",
        "мои мой",
        "= ≠",
    ] {
        let (a, b) = pair.split_once(' ').unwrap();
        assert!(!fold(a).contains(&fold(b)) && !fold(b).contains(&fold(a)), "{pair}");
    }
}

#[test]
fn every_character_folds_as_defined_and_only_once() {
    for text in ('\0'..='\u{1ffff}').map(String::from) {
        let folded = fold(&text);
        assert_eq!([&naive_fold(&text), &fold(&folded)], [&folded; 2], "{text:?}");
    }
}

#[test]
fn paths_reach_into_lists() {
    let matcher = matcher(&[("ops.text", "ab c")], &[]);
    // `%` marks the highlights.
    for (ops, is_match) in [
        (r#"[{"text":"%ab%"},7,"ab",{"link":"c"},{"text":"x %c%"}]"#, true),
        (r#"[[[{"text":["%c%","%ab%"]}]]]"#, true),
        (r#"[{"text":"%c% a"},{"text":"b"}]"#, false),
        (r#"[[[[[{"text":"ab c <"}]]]]]"#, false),
    ] {
        let marked = format!(r#"{{"ops":{ops}}}"#);
        let (payload, mut extra_size) = (marked.replace('%', ""), 0);
        assert_eq!(matcher.matches(payload.as_bytes(), None, &mut extra_size), is_match, "{ops}");
        assert!(extra_size > payload.len());
        let html = matcher.highlight(&payload, &["ops.text".to_owned()]);
        assert_eq!(
            html.replace("<mark>", "%").replace("</mark>", "%"),
            marked.replace('<', "&lt;")
        );
    }
    let deep = format!(r#"{{"ops":{}{}}}"#, "[".repeat(100_000), "]".repeat(100_000));
    assert!(!matcher.matches(deep.as_bytes(), None, &mut 0));
}

#[test]
fn fields_types_and_commands() {
    let any_field = matcher(&[("content", "x"), ("file.name", "y z"), ("empty", "")], &[]);
    let typed = matcher(&[], &[1, 8]);
    for (payload, expected) in [
        (r#"{"type":1,"content":"x"}"#, (true, true)),
        (r#" {"type":8,"file":{"name":"zy"}} "#, (true, true)),
        (r#"{"type":2,"content":"y z","file":{"name":"y"},"empty":""}"#, (false, false)),
        (r#"{"file.name":"yz","content":{"a":"x"},"type":"1"}"#, (false, false)),
        (r#"{"content":"x","content":"other"}"#, (false, false)),
        (r#"{"c\u006fntent":"\ud800x"}"#, (true, false)),
        (r#"{"type":99,"content":"x"}"#, (false, false)),
        (r#"{"type":1,"content":"x""#, (false, false)),
        (r#"["x"]"#, (false, false)),
    ] {
        let found = (
            any_field.matches(payload.as_bytes(), None, &mut 0),
            typed.matches(payload.as_bytes(), None, &mut 0),
        );
        assert_eq!(found, expected, "{payload}");
    }
    assert!(!any_field.matches(b"{\"content\":\"x\xff\"}", None, &mut 0));
}

#[test]
fn every_string_of_a_named_field_is_escaped_once() {
    let paths = ["a", "a", "b.c", "b", "list", "absent"].map(str::to_owned);
    let payload =
        r#"{"a":"<x", "a":"\u003c","b":{"c":"x&"},"list":[1,"\"x",{"<":">"}],"d":"<x","n":1e400}"#;
    let expected = concat!(
        r#"{"a":"&lt;<mark>x</mark>", "a":"&lt;","b":{"c":"<mark>x</mark>&amp;"},"#,
        r#""list":[1,"&#34;<mark>x</mark>",{"&lt;":"&gt;"}],"d":"<x","n":1e400}"#
    );
    let matcher = matcher(&[("a", "x"), ("b.c", "x"), ("list", "x"), ("d", "x")], &[]);
    assert_eq!(matcher.highlight(payload, &paths), expected);
}

#[test]
fn long_text_is_escaped_whole_but_marked_only_at_its_start() {
    // The ligature has 3 bytes, and 33 when it is normalized.
    for filler in ["京".repeat(6_000), "\u{fdfa}".repeat(500)] {
        let html = highlighted("x", &format!("x{filler}<x"));
        assert!(html == format!("<mark>x</mark>{filler}&lt;x"));
    }
}

/// Characters that compose, reorder, expand or change case.
const TEXT: &str = "[aeA <&\"北京ΣςİÅ㎏①ｶﾞカ가ㅏ¨ำ\u{301}\u{323}\u{1100}\u{1161}\u{11a8}\u{b47}\u{b3e}👍🏽ßИ\u{306}\u{200b}\u{3164}\u{623}\u{640}]{0,10}";

proptest! {
    #[test]
    fn folding_by_segment_equals_folding_the_whole(text in prop_oneof![TEXT, ".{0,12}"]) {
        prop_assert_eq!(fold(&text), naive_fold(&text));
    }

    #[test]
    fn matches_and_highlights_agree_with_a_naive_model(text in TEXT, other in TEXT, skip in 0..8_usize) {
        let part: String = text.chars().skip(skip).take(2).collect();
        for query in [part, other.chars().take(2).collect()] {
            let (folded, terms) = (naive_fold(&text), naive_fold(&query));
            let is_match = terms.trim().is_empty() == query.trim().is_empty() && terms.split_whitespace().all(|term| folded.contains(term));
            let matcher = matcher(&[("content", query.as_str())], &[]);
            for payload in [escaped_payload(&text), json!({"content": text}).to_string()] {
                prop_assert_eq!(matcher.matches(payload.as_bytes(), None, &mut 0), is_match);
            }
            let html = highlighted(&query, &text).replace("</mark>", "<mark>");
            let unescape = |part: &str| {
                assert!(!part.contains(['<', '"']));
                part.replace("&lt;", "<").replace("&#34;", "\"").replace("&amp;", "&")
            };
            let parts: Vec<String> = html.split("<mark>").map(unescape).collect();
            prop_assert_eq!(&parts.concat(), &text);
            for (index, part) in parts.iter().enumerate() {
                let has_term = terms.split_whitespace().any(|term| naive_fold(part).contains(term));
                prop_assert_eq!(has_term, index % 2 == 1, "{:?}", parts);
            }
        }
    }
}
