//! Tests of matching, payload formats and list files.

#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]
use proptest::prelude::*;

use unicode_normalization::UnicodeNormalization as _;

use super::{list::COUNT_MAX, *};

fn masked(words: &str, text: &str) -> String {
    let masked = WordFilter::parse(words.as_bytes()).unwrap().mask(text.as_bytes());
    masked.map_or_else(|| text.to_owned(), |masked| String::from_utf8(masked).unwrap())
}

#[test]
fn matches_whole_words_ignoring_case() {
    let words = "# insults\nass\ndarn*\n*wit\n\nbad word";
    for (text, expected) in [
        ("as\u{483}s\u{fe20}", "*****"),
        ("a classic pass", "a classic pass"),
        ("ASS! kick-ass", "***! kick-***"),
        ("darned, undarned", "****ed, undarned"),
        ("a nitwit's witty", "a nit***'s witty"),
        ("Bad Word badword", "******** badword"),
        ("a\u{200b}s\u{200b}s", "*****"),
    ] {
        assert_eq!(masked(words, text), expected);
    }
}

#[test]
fn unspaced_scripts_need_no_boundary() {
    assert_eq!(masked("笨蛋", "你是笨蛋吗"), "你是**吗");
    assert_eq!(masked("바보", "바보야"), "**야");
    assert_eq!(masked("ㅅㅂ", "ㅅㅂㅠㅠ"), "**ㅠㅠ");
    assert_eq!(masked("дурак", "ДУРАК дураки"), "***** дураки");
}

#[test]
fn masks_only_json_string_values() {
    let text = r#"{ "darn" : 1.50, "content":"d\u0061rn \"it\"", "a":["x","darn" ], "n":null}"#;
    let expected = r#"{ "darn" : 1.50, "content":"**** \"it\"", "a":["x","****" ], "n":null}"#;
    assert_eq!(masked("darn", text), expected);
    assert_eq!(masked("darn", r#""darn""#), r#""****""#);
}

#[test]
fn rejects_invalid_list() {
    assert!(matches!(WordFilter::parse(&[0xff]), Err(WordListError::Encoding(_))));
    let many = (0..=COUNT_MAX).map(|n| format!("w{n}\n")).collect::<String>();
    assert!(matches!(WordFilter::parse(many.as_bytes()), Err(WordListError::TooMany)));
    assert_eq!(WordFilter::parse(b"\n# a\n*\n").unwrap().count(), 0);
}

#[test]
fn matches_unicode_variants() {
    for (word, text) in [
        ("darn", "ＤＡＲＮ"),
        ("ｑｑ１", "QQ1"),
        ("darn", "𝐝ⓐ𝓻n"),
        ("café", "CAFE\u{301}"),
        ("cafe\u{301}", "café"),
        ("ệ", "e\u{302}\u{323}"),
        ("straße", "STRASSE"),
        ("κακός", "ΚΑΚΌΣ"),
        ("it", "İT"),
        ("バカ", "ﾊﾞｶ"),
        ("바", "\u{1107}\u{1161}"),
        ("darn", "d\u{fe0f}a\u{202c}r\u{e0020}n"),
        ("darn", "d\u{336}arn\u{336}"),
        ("darn", "da\u{3164}rn"),
        ("bad word", "bad\u{a0}\n word"),
    ] {
        assert_eq!(masked(word, text), "*".repeat(text.chars().count()), "{text}");
    }
    assert_eq!(masked("darn", "darn™ oh\u{3164}darn"), "****™ oh\u{3164}****");
    for (word, text) in [
        ("cafe", "cafe\u{301}"),
        ("바보", "바본"),
        ("㊣", "正"),
        ("kir", "kır"),
        ("ass", "cl\u{ad}ass"),
    ] {
        assert_eq!(masked(word, text), text);
    }
}

/// Asserts that exactly the word at each `%` is masked.
fn assert_masks(template: &[u8]) {
    let fill = |word: &[u8]| template.split(|byte| *byte == b'%').collect::<Vec<_>>().join(word);
    let masked = WordFilter::parse(b"darn").unwrap().mask(&fill(b"darn"));
    assert!(masked == Some(fill(b"****")), "{}", template.escape_ascii());
}

#[test]
fn malformed_payloads_are_filtered() {
    assert_masks(br#"{"a":"\ud83d","content":"\udc00%\ud83d\u0041","url":"darn","n":1e999}"#);
    assert_masks(b"\xef\xbb\xbf{\"content\":\"% \xf0\x9f\",\"url\":\"darn\"}");
    assert_masks(br#"{"content":"%","content":"x\n%"}"#);
    assert_masks(br#"{content:'x\n%', "#);
    assert_eq!(masked("darn\nnit", r"{\darn \nit"), r"{**** \***");
    assert_masks(b"\xff%");
    assert_masks(&[&br#"{"type":1,"content":"%"}"#[..], &[0xff; 99]].concat());
    let [open, close] = [r#"{"a":["#, "]}"].map(|part| part.repeat(10_000));
    assert_masks(format!(r#"{open}"%",{{"url":"darn"}}{close}"#).as_bytes());
    assert_eq!(masked("darn\n😀", r#"{"a":"d\u0061rn\ud83d\ude00",}"#), r#"{"a":"*****",}"#);
}

#[test]
fn binary_payloads_stay_readable() {
    assert_eq!(masked("笨蛋", "\x12\x06笨蛋"), "\x12\x06******");
    assert_eq!(WordFilter::parse(b"qq").unwrap().mask(b"\x9c\xf1\x03qq\xa0\xfe7"), None);
}

#[test]
fn machine_fields_stay_intact() {
    assert_masks(br#"{"url":"file\/darn 1.png","name":"%.png","coverLocalPath":"/darn"}"#);
    assert_masks(br#"{"type":1,"content":"%","mention":{"uids":["darn_1","darn"]}}"#);
    assert_masks(br#"{"entities":[{"value":"darn"},{"value":"darn"}],"value":"%"}"#);
    assert_masks(br#"{"reply":{"from_uid":"darn","from_name":"%","payload":{"content":"%"}}}"#);
    assert_masks(br#"{"type":99,"content":{"imageURLs":["darn.png"],"title":"%"}}"#);
    assert_masks(br#"{"waveform":"A+darn/\n","custom":"https://a/darn","paid":"%"}"#);
    assert_masks(format!(r#"{{"blob":"{0}/darn","content":"{0}/%"}}"#, "A".repeat(64)).as_bytes());
}

#[test]
fn text_cannot_pose_as_a_machine_field() {
    assert_masks(
        r#"{"a":"https://a.cn，%","b":"https://a.cn\n%","ext":"{\"text\":\"%\"}"}"#.as_bytes(),
    );
    assert_masks(br#"{"c\u006fntent":"https://%.example","uid":"% you","url":"% you"}"#);
    assert_masks(br#"{"content":[{"url":"a"},"https://%"]}"#);
    assert_masks(br#"{"content":{"url":"%","%":0},"type":"1","uid":"darn"}"#);
}

#[test]
fn reads_lists_as_people_write_them() {
    for list in [
        "darn,\r\n笨蛋，\r\n",
        "darn\r笨蛋",
        "\u{feff}# a\n\"darn\";;\n'笨蛋'|\t",
        "[\n\"darn\", \"笨蛋\"]",
        "darn\n笨蛋\nno, a",
        "darn\n\u{feff}*笨蛋",
    ] {
        assert_eq!(masked(list, "a darn 笨蛋"), "a **** **", "{list}");
    }
    assert_eq!(masked("\"oh, no\"\n\"#tag\"", "oh, no #tag"), "****** ****");
    assert_eq!(masked(";),", "ok (fine) ;)"), "ok (fine) **");
    for (list, reason) in [
        ("# a\ndarn,heck", "line 2 has several"),
        ("\"darn\",\"1\"", "line 1 has several"),
        ("darn\t1\nheck\t2", "columns"),
        (r#"{"words":[]}"#, "JSON array"),
        (&"a ".repeat(600), "entry 1 is longer"),
    ] {
        let error = WordFilter::parse(list.as_bytes()).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

proptest! {
    #[test]
    fn normalization_form_does_not_matter(word in "[a-zÀ-žΆ-ώẠ-ỹが-ぽ가-힣]{1,6}") {
        let text = format!("x{}", word.nfd());
        let masked = masked(&format!("x{word}"), &text);
        prop_assert_eq!(masked.trim_matches('*'), "");
    }

    #[test]
    fn masking_preserves_format(
        list in "[*nu8\"\\\\é\u{301},\r]{0,8}",
        text in r#"([nué{ \x{301}\x{323}]|\\[n"\\]|\\ud83d|\\ude00|","){0,12}"#,
        bytes in prop::collection::vec(any::<u8>(), 0..3),
    ) {
        let text = [text.as_bytes(), &bytes].concat();
        fuzzing::check(list.as_bytes(), &text);
        fuzzing::check(list.as_bytes(), &[b"[\"", &text[..], b"\"]"].concat());
    }

    #[test]
    fn masking_is_complete_and_preserves_length(text in "[aAbB *\u{200b}é你]{0,30}") {
        let words = WordFilter::parse("ab\n*b*\n你b".as_bytes()).unwrap();
        if let Some(masked) = words.mask(text.as_bytes()) {
            let masked = String::from_utf8(masked).unwrap();
            prop_assert_eq!(masked.chars().count(), text.chars().count());
            prop_assert!(words.mask(masked.as_bytes()).is_none());
        }
    }

    #[test]
    fn any_json_stays_json(text in ".{0,20}", word in "[a-z]{1,2}") {
        let json = serde_json::json!({ "k": text, "l": [text, 1] });
        let words = WordFilter::parse(format!("*{word}*").as_bytes()).unwrap();
        if let Some(masked) = words.mask(json.to_string().as_bytes()) {
            let masked: serde_json::Value = serde_json::from_slice(&masked).unwrap();
            prop_assert_eq!(&masked["l"][0], &masked["k"]);
            prop_assert_eq!(&masked["l"][1], &json["l"][1]);
        }
    }
}
