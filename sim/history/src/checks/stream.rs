//! Streams: every acknowledged event appears once regardless of its ID, and a close event closes
//! the substream (docs/develop/streams.md).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{Findings, History};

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
    pub words: StreamOp,
    pub tries: u32,
    /// Whether the last attempt was acknowledged.
    pub is_answered: bool,
}

/// The kind and content of a stream event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StreamOp {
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

pub(crate) fn check(history: &History, findings: &mut Findings) {
    for stream in &history.streams {
        let expected = Expected::new(stream);
        for seen in &stream.seen {
            if let Some(wrong) = expected.mismatch(seen) {
                let (number, node) = (&stream.client_msg_no, seen.node);
                findings.add("stream", format!("{number} at {node}: {wrong}: {:?}", seen.text));
            }
        }
    }
}

/// The expected final state of a stream.
struct Expected<'a> {
    /// The required deltas, in order.
    deltas: Vec<&'a str>,
    /// Unacknowledged attempts, which may be applied at any later time.
    optional: BTreeMap<&'a str, u32>,
    /// False if a snapshot may have been applied twice or never, which leaves the content
    /// undetermined.
    is_certain: bool,
    /// Whether the cluster can detect consecutive duplicates.
    detects_duplicates: bool,
    is_closed: bool,
}

impl<'a> Expected<'a> {
    fn new(stream: &'a Stream) -> Self {
        let mut expected = Self {
            deltas: Vec::new(),
            optional: BTreeMap::new(),
            is_certain: true,
            detects_duplicates: stream.ids_differ,
            is_closed: false,
        };
        for Append { words, tries, is_answered } in &stream.appends {
            let is_single = *tries == 1 && *is_answered;
            match words {
                StreamOp::Open => expected.detects_duplicates &= is_single,
                StreamOp::Delta(word) => {
                    expected.deltas.extend(is_answered.then_some(word.as_str()));
                    *expected.optional.entry(word).or_default() += tries - u32::from(*is_answered);
                }
                StreamOp::Snapshot(word) => {
                    expected.deltas = vec![word];
                    expected.is_certain &= is_single;
                }
                StreamOp::Close => expected.is_closed = *is_answered,
            }
        }
        expected
    }

    fn mismatch(&self, seen: &StreamSeen) -> Option<String> {
        if self.is_closed && !seen.is_closed {
            return Some("still open after an acknowledged close".to_owned());
        }
        if !self.is_certain {
            return None;
        }
        let words: Vec<&str> = seen.text.split_whitespace().collect();
        let mut next = self.deltas.iter().peekable();
        let mut more = self.optional.clone();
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
        let again = doubled(&words).filter(|_| self.detects_duplicates);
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
