//! Selects the JSON strings that people read. A string is exempt only if both its key and its value
//! suggest machine data, so no formatting exempts the text of a message.

use std::ops::Range;

use super::decode::unescape;

/// Keys are classified by their last word, in the singular.
const TEXT_KEYS: &[&str] = &[
    "address",
    "body",
    "caption",
    "content",
    "desc",
    "description",
    "message",
    "msg",
    "name",
    "nickname",
    "remark",
    "summary",
    "text",
    "title",
];
const RESOURCE_KEYS: &[&str] = &[
    "avatar",
    "cover",
    "href",
    "icon",
    "image",
    "img",
    "link",
    "path",
    "placeholder",
    "src",
    "thumb",
    "thumbnail",
    "uri",
    "url",
    "waveform",
];
const IDENTIFIER_KEYS: &[&str] = &[
    "category",
    "cmd",
    "creator",
    "ext",
    "extension",
    "format",
    "hash",
    "id",
    "inviter",
    "key",
    "lat",
    "latitude",
    "lng",
    "longitude",
    "md5",
    "mid",
    "mime",
    "no",
    "token",
    "type",
    "uid",
    "uuid",
    "vercode",
];
/// Shorter strings in the base64 alphabet may be words.
const BASE64_SIZE_MIN: usize = 64;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Field {
    Text,
    Resource,
    Identifier,
    /// The SDKs' `entities`, each with a uid or a link in `value`.
    Entities,
    #[default]
    Unknown,
}

impl Field {
    fn of(key: &str, parent: Self) -> Self {
        let word = last_word(key).to_ascii_lowercase();
        let singular = word.strip_suffix('s').unwrap_or(&word);
        let is_in = |keys: &[&str]| keys.iter().any(|key| *key == word || *key == singular);
        match key {
            "entities" => Self::Entities,
            "value" if parent == Self::Entities => Self::Identifier,
            _ if is_in(TEXT_KEYS) => Self::Text,
            _ if is_in(RESOURCE_KEYS) => Self::Resource,
            _ if is_in(IDENTIFIER_KEYS) => Self::Identifier,
            _ => Self::Unknown,
        }
    }

    fn exempts(self, json: &[u8], range: Range<usize>) -> bool {
        if self == Self::Text {
            return false;
        }
        let value = unescape(json, range);
        // Apps embed JSON text in fields such as `ext`.
        let is_one_word = !value.contains([' ', '"']);
        match self {
            // File names may contain spaces.
            Self::Resource => is_one_word || value.contains(['/', '\\', '.']),
            Self::Identifier => is_one_word,
            Self::Text | Self::Entities | Self::Unknown => is_one_word && is_url_or_base64(&value),
        }
    }
}

/// The last word of a key in snake, kebab or camel case.
fn last_word(key: &str) -> &str {
    let key = key.rsplit(['_', '-']).next().unwrap_or(key);
    let is_hump = |pair: &[u8]| matches!(pair, [b'a'..=b'z', b'A'..=b'Z']);
    key.as_bytes().windows(2).rposition(is_hump).and_then(|at| key.get(at + 1..)).unwrap_or(key)
}

fn is_url_or_base64(value: &str) -> bool {
    // A path may have letters of any script.
    let ends_url = |c: char| !(c.is_ascii_graphic() || c.is_alphanumeric());
    let is_base64 = |byte: u8| byte.is_ascii_alphanumeric() || b"+/-_=\r\n".contains(&byte);
    value.starts_with("data:") && value.is_ascii()
        || ["http://", "https://"].iter().any(|scheme| value.starts_with(scheme))
            && !value.contains(ends_url)
        || value.lines().next().is_some_and(|line| line.len() >= BASE64_SIZE_MIN)
            && value.bytes().all(is_base64)
}

/// The ranges of the strings to filter in well-formed JSON, without their quotes. Every occurrence
/// of a duplicate key counts, because parsers disagree on which one wins.
pub(super) fn text_ranges(json: &[u8]) -> Vec<Range<usize>> {
    let (mut text, mut exempt_content) = (Vec::new(), Vec::new());
    // Array elements inherit the field; `parents` has the field of each open object.
    let (mut field, mut parents) = (Field::Unknown, Vec::new());
    let (mut at, mut is_in_content, mut is_text_message) = (0, false, false);
    while let Some(byte) = json.get(at) {
        at += 1;
        match byte {
            b'{' => parents.push(field),
            b'}' => field = parents.pop().unwrap_or_default(),
            b'"' => {
                let range = at..string_end(json, at);
                at = range.end + 1;
                let rest = json.get(at..).unwrap_or_default().trim_ascii_start();
                if let Some(value) = rest.strip_prefix(b":") {
                    let key = unescape(json, range.clone());
                    field = Field::of(&key, parents.last().copied().unwrap_or_default());
                    if parents.len() == 1 {
                        is_in_content = key == "content";
                        is_text_message |= key == "type" && is_text_type(value);
                        continue;
                    }
                } else if !field.exempts(json, range.clone()) {
                    text.push(range);
                    continue;
                }
                if is_in_content {
                    exempt_content.push(range);
                }
            }
            _ => {}
        }
    }
    // Android displays an object in the content of a text message as its JSON text.
    if is_text_message {
        text.append(&mut exempt_content);
    }
    text
}

/// The position of the closing quote.
fn string_end(json: &[u8], mut at: usize) -> usize {
    loop {
        match json.get(at) {
            None | Some(b'"') => return at,
            Some(b'\\') => at += 2,
            Some(_) => at += 1,
        }
    }
}

/// Whether a client that coerces the leading JSON value to an integer gets 1, the text type.
fn is_text_type(json: &[u8]) -> bool {
    let size = json.iter().take_while(|byte| !b",}".contains(byte)).count();
    let number = unescape(json, 0..size).replace('"', "").trim().parse();
    number.is_ok_and(|number: f64| (1.0..2.0).contains(&number))
}
