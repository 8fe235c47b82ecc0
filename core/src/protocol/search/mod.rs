//! Matches and highlights the text in JSON payloads (docs/develop/search.md#matching).

mod fold;
mod highlight;
mod path;
#[cfg(test)]
mod tests;

use memchr::memmem::Finder;

pub use self::fold::is_invisible;
use self::{
    fold::fold,
    path::{Member, Walk, members_of},
};
use super::{command::has_command_type, jsonrpc::value::text};
use crate::model::search::{FieldQuery, SearchFilter};

/// The field that a stream's text continues.
const STREAM_FIELD: &str = "content";

/// The compiled conditions on a payload.
pub struct Matcher {
    fields: Vec<Field>,
    types: Vec<i64>,
}

struct Field {
    path: String,
    /// Folded. If folding leaves none, nothing matches.
    terms: Vec<Finder<'static>>,
}

impl Field {
    /// `None` if the query is blank.
    fn new(FieldQuery { path, query }: &FieldQuery) -> Option<Self> {
        let folded = fold(query);
        let mut terms: Vec<&str> = folded.split_whitespace().collect();
        terms.sort_unstable();
        terms.dedup();
        let terms: Vec<_> = terms.into_iter().map(|term| Finder::new(term).into_owned()).collect();
        (!query.trim().is_empty()).then(|| Self { path: path.clone(), terms })
    }

    fn matches(
        &self,
        members: &[Member<'_>],
        streamed: Option<&str>,
        extra_size: &mut usize,
    ) -> bool {
        let (mut folded, mut size) = (String::new(), 0);
        let visit = |value| {
            let Some(text) = text(value) else { return };
            size += text.len();
            if folded.is_empty() {
                folded = fold(&text);
            } else {
                folded.extend([" ", &fold(&text)]);
            }
        };
        *extra_size += Walk { duplicates_max: 1, visit }.run(members, &self.path);
        if let Some(text) = streamed.filter(|_| self.path == STREAM_FIELD) {
            size += text.len();
            folded.extend([" ", &fold(text)]);
        }
        *extra_size += folded.len().saturating_sub(size);
        !self.terms.is_empty()
            && self.terms.iter().all(|term| term.find(folded.as_bytes()).is_some())
    }
}

impl Matcher {
    pub fn new(filter: &SearchFilter) -> Self {
        let fields = filter.fields.iter().filter_map(Field::new).collect();
        Self { fields, types: filter.types.clone() }
    }

    /// Whether the text of a stream can affect [`Self::matches`].
    pub(crate) fn searches_stream_text(&self) -> bool {
        self.fields.iter().any(|field| field.path == STREAM_FIELD)
    }

    /// Whether the payload is a JSON object that meets the conditions, and not a command. With the
    /// `streamed` text of its message, any other payload counts as an empty object.
    ///
    /// Adds to `extra_size` the bytes that it processes beyond the payload's own: nested objects
    /// and lists are parsed again, and folding can turn one character into 18.
    pub fn matches(&self, payload: &[u8], streamed: Option<&str>, extra_size: &mut usize) -> bool {
        let members = str::from_utf8(payload).ok().and_then(members_of);
        let Some(members) = members.or_else(|| streamed.map(|_| Default::default())) else {
            return false;
        };
        let kind = || members.iter().rfind(|(key, _)| key == "type")?.1.get().parse::<i64>().ok();
        (self.types.is_empty() || kind().is_some_and(|kind| self.types.contains(&kind)))
            && (self.fields.is_empty()
                || self.fields.iter().any(|field| field.matches(&members, streamed, extra_size)))
            && !has_command_type(&members)
    }
}
