//! Read views of streams.

use bytes::Bytes;
use rkyv::{Archive, Deserialize, Serialize};

use super::{
    FINISH_SUBSTREAM, MAIN_SUBSTREAM, SnapshotSource, StreamHead, StreamPart, Substream,
    is_private, text_of,
};
use crate::model::{id::Name, message::Message};

/// A complete stream, assembled from its rows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct StreamView {
    pub head: StreamHead,
    /// Sorted by key.
    pub substreams: Vec<SubstreamView>,
    /// When its leader read it, in Unix ms; 0 if that leader does not time events yet.
    #[rkyv(with = rkyv::with::Skip)]
    pub read_ms: i64,
}

/// Streams with the times that their released encoding omits.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct TimedStreams {
    /// Each with its [`StreamHead::updated_ms`].
    views: Vec<(StreamView, i64)>,
    read_ms: i64,
}

impl TimedStreams {
    pub(crate) fn new(views: Vec<StreamView>, read_ms: i64) -> Self {
        let with_time = |mut view: StreamView| {
            let updated_ms = std::mem::take(&mut view.head.updated_ms);
            (view, updated_ms)
        };
        Self { views: views.into_iter().map(with_time).collect(), read_ms }
    }

    pub(crate) fn into_views(self) -> Vec<StreamView> {
        let restore = |(mut view, updated_ms): (StreamView, i64)| {
            (view.head.updated_ms, view.read_ms) = (updated_ms, self.read_ms);
            view
        };
        self.views.into_iter().map(restore).collect()
    }
}

/// A substream with its text and contents.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct SubstreamView {
    pub key: String,
    pub state: Substream,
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

impl SubstreamView {
    /// The stored snapshot, which lags behind the deltas of an open substream.
    pub fn stored_snapshot(&self) -> Option<Snapshot<'_>> {
        match self.state.snapshot {
            SnapshotSource::None => None,
            SnapshotSource::Text => Some(Snapshot::Text(&self.text)),
            SnapshotSource::Live => Some(Snapshot::Json(&self.live)),
            SnapshotSource::Stored => Some(Snapshot::Json(&self.stored)),
        }
    }

    /// The latest snapshot, including deltas while the substream is open.
    pub fn snapshot(&self) -> Option<Snapshot<'_>> {
        if self.state.status.is_terminal() {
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
    pub fn from_parts(parts: impl IntoIterator<Item = StreamPart>) -> Self {
        let mut view = Self::default();
        for part in parts {
            view.add(part);
        }
        view
    }

    fn add(&mut self, part: StreamPart) {
        match part {
            StreamPart::Head(head) => self.head = head,
            StreamPart::Substream { key, substream } => self.substream_mut(&key).state = substream,
            StreamPart::Text { key, text, .. } => self.substream_mut(&key).text.push_str(&text),
            StreamPart::Content { key, is_live: true, json } => {
                self.substream_mut(&key).live = json
            }
            StreamPart::Content { key, is_live: false, json } => {
                self.substream_mut(&key).stored = json
            }
        }
    }

    fn substream_mut(&mut self, key: &str) -> &mut SubstreamView {
        let index = match self.substreams.binary_search_by(|substream| (*substream.key).cmp(key)) {
            Ok(index) => index,
            Err(index) => {
                self.substreams.insert(
                    index,
                    SubstreamView { key: key.to_owned(), ..SubstreamView::default() },
                );
                index
            }
        };
        #[expect(clippy::indexing_slicing, reason = "the index was found or inserted above")]
        &mut self.substreams[index]
    }

    fn substream(&self, key: &str) -> Option<&SubstreamView> {
        self.substreams.iter().find(|substream| substream.key == key)
    }

    /// Whether `stream.finish` has arrived, or the main substream has ended.
    fn has_ended(&self) -> bool {
        self.substream(FINISH_SUBSTREAM).is_some()
            || self.substream(MAIN_SUBSTREAM).is_some_and(|main| main.state.status.is_terminal())
    }

    /// Whether readers of this message should stop waiting for its next event.
    pub fn is_stalled(&self, message: &Message) -> bool {
        self.read_ms > 0
            && !message.is_tombstone()
            && !self.has_ended()
            && self.head.is_idle(message, self.read_ms)
    }

    /// The text that readers see once the stream has ended.
    pub(crate) fn final_text(&self) -> Option<Name> {
        let main = self.substream(MAIN_SUBSTREAM)?;
        if !self.has_ended() || is_private(&main.state.visibility) {
            return None;
        }
        match main.snapshot()? {
            Snapshot::Text(text) => Some(text.into()),
            Snapshot::Json(json) => text_of(json),
        }
    }

    /// The approximate size in bytes.
    pub fn size(&self) -> usize {
        let substream_size = |substream: &SubstreamView| {
            256 + substream.text.len() + substream.live.len() + substream.stored.len()
        };
        128 + self.substreams.iter().map(substream_size).sum::<usize>()
    }
}
