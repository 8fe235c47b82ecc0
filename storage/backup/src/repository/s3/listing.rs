//! Parses a page of a listing. Services disagree about its namespace, so only local names count.

use std::collections::BTreeMap;

use jiff::Timestamp;
use xmlparser::{ElementEnd, Reference, Stream, Token, Tokenizer};

use crate::repository::ObjectInfo;

const ROOT: &str = "ListBucketResult";

/// The start of the next page.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cursor {
    Token(String),
    /// From a service that only has the first version of the listing API.
    Marker(String),
}

pub(super) struct Page {
    pub(super) objects: Vec<ObjectInfo>,
    /// What a delimiter has grouped: names that end with a slash.
    pub(super) directories: Vec<String>,
    pub(super) next: Option<Cursor>,
}

/// The text of an element's children, by name.
type Fields<'a> = BTreeMap<&'a str, String>;

/// Rejects the page if any object is invalid, because pruning must never see a partial listing.
pub(super) fn parse(xml: &str, prefix: &str, dir: &str) -> Option<Page> {
    let (mut root, contents) = elements(xml)?;
    let (mut objects, mut directories, mut last_key) = (Vec::new(), Vec::new(), None);
    let name =
        |key: &str| Some(key.strip_prefix(prefix).filter(|n| n.starts_with(dir))?.to_owned());
    for mut fields in contents {
        if !fields.contains_key("Key") {
            directories.push(name(fields.get("Prefix")?)?);
            continue;
        }
        let key = last_key.insert(fields.remove("Key")?);
        // Consoles represent a folder as an object whose key ends with a slash.
        if key.ends_with('/') {
            continue;
        }
        let modified: Timestamp = fields.get("LastModified")?.trim().parse().ok()?;
        let modified_ms = u64::try_from(modified.as_millisecond()).ok()?;
        let size = fields.get("Size")?.trim().parse().ok()?;
        objects.push(ObjectInfo { name: name(key)?, size, modified_ms });
    }
    let mut field = |name| root.remove(name).filter(|text| !text.is_empty());
    let token = field("NextContinuationToken").map(Cursor::Token);
    let marker = field("NextMarker").or(last_key).map(Cursor::Marker);
    let next = match field("IsTruncated").as_deref().map(str::trim) {
        Some("false") => None,
        Some("true") => Some(token.or(marker)?),
        Some(_) => return None,
        None => token,
    };
    Some(Page { objects, directories, next })
}

/// The fields of the root and of each entry, if the document is complete.
fn elements(xml: &str) -> Option<(Fields<'_>, Vec<Fields<'_>>)> {
    let (mut root, mut contents) = (Fields::new(), Vec::<Fields<'_>>::new());
    let (mut path, mut text) = (Vec::new(), String::new());
    for token in Tokenizer::from(xml) {
        let token = token.ok()?;
        if let Token::ElementStart { local, .. } = token {
            path.push(local.as_str());
            text.clear();
            if matches!(path.as_slice(), [ROOT, "Contents" | "CommonPrefixes"]) {
                contents.push(Fields::new());
            }
        } else if let Token::Text { text: escaped } = token {
            unescape(&escaped, &mut text)?;
        } else if let Token::Cdata { text: literal, .. } = token {
            text.push_str(&literal);
        } else if let Token::ElementEnd { end, .. } = token {
            let name = match end {
                ElementEnd::Open => continue,
                ElementEnd::Close(_, local) => path.pop().filter(|name| *name == local.as_str())?,
                ElementEnd::Empty => path.pop()?,
            };
            let text = std::mem::take(&mut text);
            match path.as_slice() {
                [] => return (name == ROOT).then_some((root, contents)),
                [ROOT] => root.insert(name, text),
                [ROOT, "Contents" | "CommonPrefixes"] => contents.last_mut()?.insert(name, text),
                _ => None,
            };
        }
    }
    None
}

fn unescape(mut escaped: &str, text: &mut String) -> Option<()> {
    while let Some((plain, rest)) = escaped.find('&').and_then(|at| escaped.split_at_checked(at)) {
        let mut stream = Stream::from(rest);
        let Reference::Char(character) = stream.consume_reference().ok()? else { return None };
        text.push_str(plain);
        text.push(character);
        escaped = rest.get(stream.pos()..)?;
    }
    text.push_str(escaped);
    Some(())
}
