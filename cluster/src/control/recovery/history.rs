//! Which process wrote which positions of each node's disk: the evidence for fork detection.
//!
//! A position ([`super::disk_rollback`]) is written once. If two runs of a node have both taken part in commits at the same
//! positions, its disk was rolled back between them, and the nodes that witnessed one run may hold entries that
//! contradict those of the other. Raft cannot detect this, because both sides may use the same terms and indexes.
//!
//! A missing span can only hide a fork, never invent one. So spans are persisted lazily, and old ones are dropped.

use std::{cmp::Reverse, collections::BTreeMap};

use serde::{Deserialize, Serialize};

/// Spans that are kept for each node.
const NODE_SPANS_MAX: usize = 16;
/// Spans in a handshake, whose frames are limited to 4 KiB.
const ENCODED_SPANS_MAX: usize = 128;
const SPAN_SIZE: usize = 26;

/// One process on one disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::control) struct Run {
    /// Changes when the disk is replaced or its rollback is handled. Only runs of one lineage are comparable.
    pub(in crate::control) lineage: u32,
    /// Random.
    pub(in crate::control) id: u32,
    /// The position at which it started.
    pub(in crate::control) start: u64,
}

impl Run {
    /// Its form in a ping.
    pub(in crate::control) fn to_words(self) -> [u64; 2] {
        [u64::from(self.lineage) << 32 | u64::from(self.id), self.start]
    }

    #[expect(clippy::cast_possible_truncation, reason = "the ID is the lower half")]
    pub(in crate::control) fn from_words([ids, start]: [u64; 2]) -> Self {
        Self { lineage: (ids >> 32) as u32, id: ids as u32, start }
    }

    /// Whether both are different runs on the same disk, or on copies of it.
    pub(in crate::control) fn is_sibling_of(self, other: Self) -> bool {
        self.lineage == other.lineage && self.id != other.id
    }
}

/// A run has written the positions after its start, at least up to `end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::control) struct Span {
    pub(in crate::control) node: u16,
    pub(in crate::control) run: Run,
    pub(in crate::control) end: u64,
}

/// Spans that are consistent with each other, by node, newest first.
#[derive(Debug, Default)]
pub(in crate::control) struct History(BTreeMap<u16, Vec<Span>>);

impl History {
    /// Whether another run has written some of the span's positions.
    pub(in crate::control) fn contradicts(&self, span: &Span) -> bool {
        self.0.get(&span.node).into_iter().flatten().any(|known| {
            known.run.is_sibling_of(span.run)
                && known.run.start.max(span.run.start) < known.end.min(span.end)
        })
    }

    /// Adds or extends a span, unless it is empty or belongs to the other side of a fork.
    pub(in crate::control) fn insert(&mut self, span: Span) {
        if span.end <= span.run.start || self.contradicts(&span) {
            return;
        }
        let spans = self.0.entry(span.node).or_default();
        if let Some(known) = spans.iter_mut().find(|known| known.run == span.run) {
            known.end = known.end.max(span.end);
        } else {
            spans.push(span);
            spans.sort_by_key(|span| Reverse(span.run.start));
            spans.truncate(NODE_SPANS_MAX);
        }
    }

    /// The newest span of every node, then the second newest, and so on.
    pub(in crate::control) fn spans(&self) -> Vec<Span> {
        let of_age = |age: usize| self.0.values().filter_map(move |spans| spans.get(age).copied());
        (0..NODE_SPANS_MAX).flat_map(of_age).collect()
    }
}

/// Encodes as many spans as fit a handshake.
pub(in crate::control) fn encode(spans: &[Span]) -> Vec<u8> {
    let mut out = Vec::new();
    for span in spans.iter().take(ENCODED_SPANS_MAX) {
        out.extend(span.node.to_le_bytes());
        out.extend(span.run.to_words().into_iter().chain([span.end]).flat_map(u64::to_le_bytes));
    }
    out
}

/// Inserts a content epoch after the spans.
pub(in crate::control) fn with_epoch(encoded: &[u8], epoch: u64) -> Vec<u8> {
    let (spans, rest) = encoded.as_chunks::<SPAN_SIZE>();
    [spans.as_flattened(), &epoch.to_le_bytes(), rest].concat()
}

pub(in crate::control) fn epoch(encoded: &[u8]) -> Option<u64> {
    encoded.as_chunks::<SPAN_SIZE>().1.first_chunk().copied().map(u64::from_le_bytes)
}

/// Decodes the complete spans.
pub(in crate::control) fn decode(bytes: &[u8]) -> Vec<Span> {
    let span = |bytes: &[u8]| {
        let (node, words) = bytes.split_first_chunk()?;
        let words: [[u8; 8]; 3] = words.as_chunks().0.try_into().ok()?;
        let [ids, start, end] = words.map(u64::from_le_bytes);
        Some(Span { node: u16::from_le_bytes(*node), run: Run::from_words([ids, start]), end })
    };
    bytes.chunks(SPAN_SIZE).take(ENCODED_SPANS_MAX).filter_map(span).collect()
}

/// What follows the complete spans.
pub(in crate::control) fn trailer(bytes: &[u8]) -> &[u8] {
    bytes.as_chunks::<SPAN_SIZE>().1
}

/// Any input round-trips, and leaves a history that does not contradict itself.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz(bytes: &[u8]) {
    let spans = decode(bytes);
    assert!(bytes.starts_with(&encode(&spans)));
    let mut history = History::default();
    spans.into_iter().for_each(|span| history.insert(span));
    assert!(history.spans().iter().all(|span| !history.contradicts(span)));
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn span(node: u16, lineage: u32, id: u32, start: u64, end: u64) -> Span {
        Span { node, run: Run { lineage, id, start }, end }
    }

    #[test]
    fn only_overlapping_runs_of_one_lineage_contradict() {
        let mut history = History::default();
        history.insert(span(1, 7, 1, 10, 50));
        assert!(history.contradicts(&span(1, 7, 2, 10, 11)), "a copy of the stopped node");
        assert!(history.contradicts(&span(1, 7, 2, 49, 900)), "a snapshot of the running node");
        assert!(!history.contradicts(&span(1, 7, 1, 10, 60)), "progress");
        assert!(!history.contradicts(&span(1, 7, 2, 50, 60)), "a restart");
        assert!(!history.contradicts(&span(1, 8, 2, 1, 60)), "a new disk");
        assert!(!history.contradicts(&span(2, 7, 2, 10, 50)), "another node");
    }

    #[test]
    fn handshake_carries_the_newest_span_of_every_node() {
        let mut history = History::default();
        for (node, id) in (1..=100).flat_map(|node| (1..=40).map(move |id| (node, id))) {
            history.insert(span(node, 7, id, id.into(), u64::from(id) + 1));
        }
        assert_eq!(history.spans().len(), 100 * NODE_SPANS_MAX);
        let bytes = encode(&history.spans());
        assert!(bytes.len() < 3_500);
        assert_eq!(decode(&bytes).iter().filter(|span| span.run.id == 40).count(), 100);
    }

    proptest! {
        #[test]
        fn any_input_leaves_a_consistent_history(
            fields in prop::collection::vec((0..2_u16, 0..2_u32, 0..4_u32, 0..30_u64, 0..30_u64), 0..40),
            garbage in prop::collection::vec(any::<u8>(), 0..80),
        ) {
            let spans: Vec<_> = fields.into_iter().map(|(a, b, c, d, e)| span(a, b, c, d, e)).collect();
            prop_assert_eq!(&decode(&encode(&spans)), &spans);
            fuzz(&[encode(&spans), garbage].concat());
        }
    }
}
