//! Finds the values at a field path. A list stands for each of its items.

use std::borrow::Cow;

use serde_json::value::RawValue;

use crate::protocol::jsonrpc::value::Members;

/// The nested lists that a path enters. Each one is parsed again.
const LIST_DEPTH_MAX: usize = 4;

pub(super) type Member<'a> = (Cow<'a, str>, &'a RawValue);

/// `None` unless the text is a JSON object.
pub(super) fn members_of(json: &str) -> Option<Vec<Member<'_>>> {
    serde_json::from_str(json).ok().map(|Members(members)| members)
}

pub(super) struct Walk<F> {
    /// How many members with the same name count, from the last.
    pub(super) duplicates_max: usize,
    /// Receives the JSON text of each value, and of each list on the path that is nested too deeply.
    pub(super) visit: F,
}

impl<'a, F: FnMut(&'a str)> Walk<F> {
    /// Returns the bytes that it parsed.
    pub(super) fn run(mut self, members: &[Member<'a>], path: &str) -> usize {
        self.object(members, path, 0)
    }

    fn object(&mut self, members: &[Member<'a>], path: &str, list_depth: usize) -> usize {
        let (name, rest) = path.split_once('.').map_or((path, None), |(a, b)| (a, Some(b)));
        let named = members.iter().rev().filter(|(key, _)| key == name).take(self.duplicates_max);
        named.map(|member| self.value(member.1, rest, list_depth)).sum()
    }

    fn value(&mut self, value: &'a RawValue, path: Option<&str>, list_depth: usize) -> usize {
        let json = value.get();
        match (json.as_bytes().first(), path) {
            (Some(b'['), _) if list_depth < LIST_DEPTH_MAX => {
                let items: Vec<&RawValue> = serde_json::from_str(json).unwrap_or_default();
                let sizes = items.into_iter().map(|item| self.value(item, path, list_depth + 1));
                json.len() + sizes.sum::<usize>()
            }
            (Some(b'{'), Some(path)) => {
                json.len() + self.object(&members_of(json).unwrap_or_default(), path, list_depth)
            }
            (Some(b'['), _) | (_, None) => {
                (self.visit)(json);
                0
            }
            _ => 0,
        }
    }
}
