//! Streams: every acknowledged event appears once regardless of its ID, and a close event closes
//! the substream (docs/messages.md#streams).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Findings, History};

/// A stream with one token per event: the backend's appends and the final reads.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Stream {
    pub channel: String,
    pub client_msg_no: String,
    /// Event IDs are unique, except that the first and last are equal.
    pub ids_differ: bool,
    /// In send order.
    pub appends: Vec<Append>,
    pub seen: Vec<StreamSeen>,
}

/// An event that was retried until acknowledged.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Append {
    pub words: Words,
    pub tries: u32,
    /// Whether the last attempt was acknowledged.
    pub is_answered: bool,
}

/// The kind and content of a stream event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Words {
    Open,
    Delta(String),
    /// Replaces everything before.
    Snapshot(String),
    Close,
}

/// A stream as read from one node's channel history.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StreamSeen {
    pub node: u16,
    pub text: String,
    pub is_closed: bool,
}

pub(super) fn check(history: &History, found: &mut Findings) {
    for stream in &history.streams {
        let wanted = Wanted::new(stream);
        for seen in &stream.seen {
            if let Some(wrong) = wanted.wrong_with(seen) {
                let (number, node) = (&stream.client_msg_no, seen.node);
                found.add("stream", format!("{number} at {node}: {wrong}: {:?}", seen.text));
            }
        }
    }
}

/// The expected final state of a stream.
struct Wanted<'a> {
    /// The required deltas, in order.
    words: Vec<&'a str>,
    /// Unacknowledged attempts, which may be applied at any later time.
    more: BTreeMap<&'a str, u32>,
    /// False if a snapshot may have been applied twice or never, which leaves the content
    /// undetermined.
    is_certain: bool,
    /// Whether the cluster can detect consecutive duplicates.
    knows_repeats: bool,
    is_closed: bool,
}

impl<'a> Wanted<'a> {
    fn new(stream: &'a Stream) -> Self {
        let mut wanted = Self {
            words: Vec::new(),
            more: BTreeMap::new(),
            is_certain: true,
            knows_repeats: stream.ids_differ,
            is_closed: false,
        };
        for Append { words, tries, is_answered } in &stream.appends {
            let is_single = *tries == 1 && *is_answered;
            match words {
                Words::Open => wanted.knows_repeats &= is_single,
                Words::Delta(word) => {
                    wanted.words.extend(is_answered.then_some(word.as_str()));
                    *wanted.more.entry(word).or_default() += tries - u32::from(*is_answered);
                }
                Words::Snapshot(word) => {
                    wanted.words = vec![word];
                    wanted.is_certain &= is_single;
                }
                Words::Close => wanted.is_closed = *is_answered,
            }
        }
        wanted
    }

    fn wrong_with(&self, seen: &StreamSeen) -> Option<String> {
        if self.is_closed && !seen.is_closed {
            return Some("still open after an acknowledged close".to_owned());
        }
        if !self.is_certain {
            return None;
        }
        let words: Vec<&str> = seen.text.split_whitespace().collect();
        let mut next = self.words.iter().peekable();
        let mut more = self.more.clone();
        for word in &words {
            if next.next_if_eq(&word).is_some() {
                continue;
            }
            match more.get_mut(word) {
                Some(left) if *left > 0 => *left -= 1,
                _ => return Some(format!("found {word}, expected {:?}", next.peek())),
            }
        }
        if let Some(missing) = next.peek() {
            return Some(format!("{missing} was acknowledged but is missing"));
        }
        let again = doubled(&words).filter(|_| self.knows_repeats);
        again.map(|word| format!("{word} is duplicated"))
    }
}

/// The first duplicate delta, if it is consecutive. A delayed retry counts as new, after which IDs
/// are no longer unique.
fn doubled<'a>(words: &[&'a str]) -> Option<&'a str> {
    let mut known = BTreeSet::new();
    let again = words.iter().position(|word| !known.insert(*word))?;
    (words[again - 1] == words[again]).then_some(words[again])
}
