//! Rewrites the named fields of a payload as HTML, and copies all its other bytes.

use std::{collections::BTreeMap, iter, ops::Range};

use memchr::memmem::Finder;
use serde_json::{Deserializer, Value, value::RawValue};

use super::{
    Matcher,
    fold::{fold, fold_segments, take_prefix},
    path::{Walk, members_of},
    text,
};

/// The bytes of a payload's normalized text in which matches are marked. This runs on a shard.
const MARKED_SIZE_MAX: usize = 16 << 10;

impl Matcher {
    /// HTML-escapes the fields at these paths, and marks each field's own terms.
    ///
    /// The sender controls the payload, so duplicate members and the strings within
    /// objects are escaped too: a reader may display any of them.
    pub fn highlight(&self, payload: &str, paths: &[String]) -> String {
        // By position, so that no string is escaped twice.
        let mut replaced: BTreeMap<usize, (&str, &[Finder<'static>])> = BTreeMap::new();
        let members = members_of(payload).unwrap_or_default();
        for path in paths {
            let field = self.fields.iter().find(|field| field.path == *path);
            let visit = |value| {
                for string in strings(value) {
                    let position = string.as_ptr().addr() - payload.as_ptr().addr();
                    let entry = replaced.entry(position).or_insert((string, &[]));
                    if let Some(field) = field.filter(|_| value.starts_with('"')) {
                        entry.1 = &field.terms;
                    }
                }
            };
            Walk { duplicates_max: usize::MAX, visit }.run(&members, path);
        }
        let (mut json, mut copied) = (String::with_capacity(payload.len()), 0);
        let mut room = MARKED_SIZE_MAX;
        for (position, (string, terms)) in replaced {
            json.push_str(payload.get(copied..position).unwrap_or_default());
            let text = text(string).unwrap_or_default();
            let marked = if terms.is_empty() { "" } else { take_prefix(&text, &mut room) };
            let html = to_html(&text, marked_ranges(marked, terms));
            json.push_str(&Value::String(html).to_string());
            copied = position + string.len();
        }
        json + payload.get(copied..).unwrap_or_default()
    }
}

/// The strings within valid JSON, with their quotes.
fn strings(mut json: &str) -> impl Iterator<Item = &str> {
    iter::from_fn(move || {
        let rest = json.get(json.find('"')?..)?;
        let string = Deserializer::from_str(rest).into_iter::<&RawValue>().next()?.ok()?.get();
        json = rest.get(string.len()..)?;
        Some(string)
    })
}

fn to_html(text: &str, marked: Vec<Range<usize>>) -> String {
    let (mut html, mut copied) = (String::with_capacity(text.len()), 0);
    for range in marked {
        push_escaped(&mut html, text.get(copied..range.start));
        copied = range.end;
        html.push_str("<mark>");
        push_escaped(&mut html, text.get(range));
        html.push_str("</mark>");
    }
    push_escaped(&mut html, text.get(copied..));
    html
}

/// The parts of the text that fold to a term, in order. Overlapping and adjacent ones are merged.
fn marked_ranges(text: &str, terms: &[Finder<'static>]) -> Vec<Range<usize>> {
    let mut ranges: Vec<Range<usize>> = Vec::new();
    if text.is_empty() {
        return ranges;
    }
    let folded = fold(text);
    let mut is_marked = vec![false; folded.len()];
    for term in terms {
        // Unlike `find_iter`, this also finds a term that overlaps itself.
        let find = |from: usize| Some(from + term.find(folded.as_bytes().get(from..)?)?);
        for start in iter::successors(find(0), |start| find(start + 1)) {
            is_marked.get_mut(start..start + term.needle().len()).unwrap_or_default().fill(true);
        }
    }
    fold_segments(text, |original, segment| {
        if is_marked.get(segment).is_some_and(|marks| marks.contains(&true)) {
            let previous = ranges.pop_if(|last| last.end == original.start);
            ranges.push(previous.map_or(original.start, |last| last.start)..original.end);
        }
    });
    ranges
}

fn push_escaped(html: &mut String, text: Option<&str>) {
    for c in text.unwrap_or_default().chars() {
        match c {
            '&' => html.push_str("&amp;"),
            '<' => html.push_str("&lt;"),
            '>' => html.push_str("&gt;"),
            '"' => html.push_str("&#34;"),
            '\'' => html.push_str("&#39;"),
            _ => html.push(c),
        }
    }
}
