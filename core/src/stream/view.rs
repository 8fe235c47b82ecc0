//! Read views of streams.

use bytes::Bytes;
use rkyv::{Archive, Deserialize, Serialize};

use super::{Head, Lane, Source, StreamPart};

/// A complete stream, assembled from its rows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct StreamView {
    pub head: Head,
    /// Sorted by key.
    pub lanes: Vec<LaneView>,
}

/// A substream with its text and contents.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct LaneView {
    pub key: String,
    pub lane: Lane,
    pub text: String,
    /// Its live content; empty: none.
    pub live: Bytes,
    /// Its stored content; empty: none.
    pub stored: Bytes,
}

/// A substream's accumulated output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Snapshot<'a> {
    Text(&'a str),
    Json(&'a [u8]),
}

impl LaneView {
    /// The stored snapshot, which lags behind the deltas of an open substream.
    pub fn stored_snapshot(&self) -> Option<Snapshot<'_>> {
        match self.lane.snapshot {
            Source::None => None,
            Source::Text => Some(Snapshot::Text(&self.text)),
            Source::Live => Some(Snapshot::Json(&self.live)),
            Source::Stored => Some(Snapshot::Json(&self.stored)),
        }
    }

    /// The latest snapshot, including deltas while the substream is open.
    pub fn snapshot(&self) -> Option<Snapshot<'_>> {
        if self.lane.status.is_end() {
            return self.stored_snapshot();
        }
        let json = [&self.live, &self.stored].into_iter().find(|json| !json.is_empty());
        if self.text.is_empty() {
            json.map(|json| Snapshot::Json(json))
        } else {
            Some(Snapshot::Text(&self.text))
        }
    }
}

impl StreamView {
    /// Assembles a stream from its rows. Text parts must be in order.
    pub fn of(parts: impl IntoIterator<Item = StreamPart>) -> Self {
        let mut view = Self::default();
        for part in parts {
            view.add(part);
        }
        view
    }

    fn add(&mut self, part: StreamPart) {
        match part {
            StreamPart::Head(head) => self.head = head,
            StreamPart::Lane { key, lane } => self.lane(&key).lane = lane,
            StreamPart::Text { key, text, .. } => self.lane(&key).text.push_str(&text),
            StreamPart::Content { key, is_live: true, json } => self.lane(&key).live = json,
            StreamPart::Content { key, is_live: false, json } => self.lane(&key).stored = json,
        }
    }

    fn lane(&mut self, key: &str) -> &mut LaneView {
        let place = match self.lanes.binary_search_by(|lane| (*lane.key).cmp(key)) {
            Ok(place) => place,
            Err(place) => {
                self.lanes.insert(place, LaneView { key: key.to_owned(), ..LaneView::default() });
                place
            }
        };
        #[expect(clippy::indexing_slicing, reason = "the index was found or inserted above")]
        &mut self.lanes[place]
    }

    /// The approximate size in bytes.
    pub fn size(&self) -> usize {
        let of_lane = |lane: &LaneView| 256 + lane.text.len() + lane.live.len() + lane.stored.len();
        128 + self.lanes.iter().map(of_lane).sum::<usize>()
    }
}
