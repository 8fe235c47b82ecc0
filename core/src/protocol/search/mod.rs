//! Matches and highlights the text in JSON payloads (docs/develop/search.md#matching).

mod fold;
mod highlight;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use memchr::memmem::Finder;
use serde_json::value::RawValue;

use self::fold::fold;
use super::{
    command::has_command_type,
    jsonrpc::value::{Members, text},
};
use crate::model::search::{FieldQuery, SearchFilter};

type Member<'a> = (Cow<'a, str>, &'a RawValue);

/// The compiled conditions on a payload.
pub struct Matcher {
    fields: Vec<Field>,
    types: Vec<i64>,
}

struct Field {
    path: String,
    /// Folded, and never empty.
    terms: Vec<Finder<'static>>,
}

impl Field {
    /// `None` if the query has no terms.
    fn new(FieldQuery { path, query }: &FieldQuery) -> Option<Self> {
        let query = fold(query);
        let mut terms: Vec<&str> = query.split_whitespace().collect();
        terms.sort_unstable();
        terms.dedup();
        let terms: Vec<_> = terms.into_iter().map(|term| Finder::new(term).into_owned()).collect();
        (!terms.is_empty()).then(|| Self { path: path.clone(), terms })
    }

    fn matches(&self, members: &[Member<'_>], extra_size: &mut usize) -> bool {
        value_at(members, &self.path, extra_size).and_then(text).is_some_and(|text| {
            let folded = fold(&text);
            *extra_size += folded.len().saturating_sub(text.len());
            self.terms.iter().all(|term| term.find(folded.as_bytes()).is_some())
        })
    }
}

impl Matcher {
    pub fn new(filter: &SearchFilter) -> Self {
        let fields = filter.fields.iter().filter_map(Field::new).collect();
        Self { fields, types: filter.types.clone() }
    }

    /// Whether the payload is a JSON object that meets the conditions, and not a command.
    ///
    /// Adds to `extra_size` the bytes that it processes beyond the payload's own: nested objects
    /// are parsed again, and folding can turn one character into 18.
    pub fn matches(&self, payload: &[u8], extra_size: &mut usize) -> bool {
        let Some(members) = str::from_utf8(payload).ok().and_then(members_of) else { return false };
        let kind = || value_at(&members, "type", &mut 0)?.parse::<i64>().ok();
        (self.types.is_empty() || kind().is_some_and(|kind| self.types.contains(&kind)))
            && (self.fields.is_empty()
                || self.fields.iter().any(|field| field.matches(&members, extra_size)))
            && !has_command_type(&members)
    }
}

/// `None` unless the text is a JSON object.
fn members_of(json: &str) -> Option<Vec<Member<'_>>> {
    serde_json::from_str(json).ok().map(|Members(members)| members)
}

/// The JSON text at a path. Of members with the same name, the last counts.
fn value_at<'a>(members: &[Member<'a>], path: &str, extra_size: &mut usize) -> Option<&'a str> {
    let (name, rest) = split_path(path);
    let value: &'a RawValue = members.iter().rfind(|(key, _)| key == name)?.1;
    let Some(rest) = rest else { return Some(value.get()) };
    *extra_size += value.get().len();
    value_at(&members_of(value.get())?, rest, extra_size)
}

fn split_path(path: &str) -> (&str, Option<&str>) {
    path.split_once('.').map_or((path, None), |(name, rest)| (name, Some(rest)))
}
