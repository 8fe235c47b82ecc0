//! One substream: its event digests, and the text and content built from its events.

use std::{collections::VecDeque, hash::Hasher as _};

use bytes::Bytes;
use siphasher::sip::SipHasher13;

use super::PushMode;
use crate::model::{
    id::Name,
    import::ImportedSubstream,
    stream::{
        DEDUPE_PARTS, EventAction, EventDigest, SnapshotSource, StreamAppend, StreamEvent,
        StreamPart, Substream,
    },
};

/// A text part is sealed at this many bytes or events.
const PART_SIZE: usize = 1 << 10;
const PART_EVENTS: usize = 64;

/// A substream and the tail of its text.
#[derive(Debug, Default)]
pub(super) struct SubstreamState {
    pub(super) substream: Substream,
    pub(super) changed: bool,
    /// The last parts; only the last one has its text.
    pub(super) parts: VecDeque<TextPart>,
}

/// One part of a substream's text.
#[derive(Debug, Default)]
pub(super) struct TextPart {
    pub(super) number: u32,
    pub(super) events: Vec<EventDigest>,
    pub(super) text: String,
}

impl TextPart {
    fn is_full(&self) -> bool {
        let has_many =
            || self.events.iter().filter(|event| event.is_event()).count() >= PART_EVENTS;
        self.text.len() >= PART_SIZE || self.events.len() >= PART_EVENTS && has_many()
    }
}

/// The digest used to detect a duplicate event.
pub(super) fn digest(event: &StreamEvent) -> EventDigest {
    let of = |parts: &[&[u8]]| {
        let mut hasher = SipHasher13::new();
        for part in parts {
            hasher.write(part);
            hasher.write_u8(0xff);
        }
        hasher.finish()
    };
    let id = of(&[event.event_id.as_bytes()]);
    EventDigest { id, content: of(&[event.kind.as_bytes(), &event.payload]) }
}

pub(super) fn size_of(text: &[u8]) -> u64 {
    u64::try_from(text.len()).unwrap_or(u64::MAX)
}

impl SubstreamState {
    fn digests(&self) -> impl DoubleEndedIterator<Item = &EventDigest> {
        self.parts.iter().flat_map(|part| &part.events)
    }

    /// Detects a duplicate event under the rules of format 3, and returns how to push it.
    pub(super) fn check_duplicate(
        &self,
        append: &StreamAppend,
        digest: EventDigest,
    ) -> Option<PushMode> {
        if append.request != 0
            && self.digests().any(|known| *known == EventDigest::request_marker(append.request))
        {
            return Some(PushMode::None);
        }
        let last = self.digests().rev().find(|known| known.is_event());
        if last != Some(&digest) {
            return None;
        }
        if !append.event.action.is_delta() {
            return Some(PushMode::Repeat);
        }
        self.ids_differ().then_some(PushMode::None)
    }

    /// Whether there are several event IDs and all are distinct.
    fn ids_differ(&self) -> bool {
        let mut ids: Vec<u64> =
            self.digests().filter(|known| known.is_event()).map(|known| known.id).collect();
        let count = ids.len();
        ids.sort_unstable();
        ids.dedup();
        count > 1 && ids.len() == count
    }

    /// Detects a duplicate event under the rules before format 3.
    pub(super) fn check_duplicate_legacy(
        &self,
        event: &StreamEvent,
        digest: EventDigest,
    ) -> Option<PushMode> {
        if event.action.is_delta() {
            return self.has_seen(digest).then_some(PushMode::None);
        }
        // A stored event that repeats the last ID is a duplicate, regardless of its payload.
        let is_known = self.substream.event_id == event.event_id || self.has_seen(digest);
        is_known.then_some(PushMode::Repeat)
    }

    /// Whether this ID has been seen, and only with this content.
    fn has_seen(&self, event: EventDigest) -> bool {
        let mut contents =
            self.digests().filter(|known| known.id == event.id).map(|known| known.content);
        contents.next().is_some_and(|first| {
            first == event.content && contents.all(|content| content == event.content)
        })
    }

    /// The high surrogate that followed the current text.
    pub(super) fn held_surrogate(&self) -> Option<u16> {
        self.digests().rev().find_map(|known| known.surrogate_at(self.substream.text_size))
    }

    /// Call after adding the text that it follows.
    pub(super) fn hold_surrogate(&mut self, high: u16) {
        if let Some(part) = self.parts.back_mut() {
            part.events.push(EventDigest::surrogate_marker(high, self.substream.text_size));
        }
    }

    /// The part in which the text begins.
    fn start(&self) -> Option<u32> {
        self.parts.back()?.events.first()?.start()
    }

    /// Clears the text, which restarts in the last part.
    fn clear_text(&mut self, key: &Name, pending: &mut Vec<StreamPart>) {
        let first = self.start().unwrap_or(0);
        let Some(last) = self.parts.pop_back() else {
            return;
        };
        for number in first..last.number {
            let known = self.parts.iter().find(|part| part.number == number);
            let events = known.map_or_else(Vec::new, |part| part.events.clone());
            pending.push(StreamPart::Text {
                key: key.clone(),
                number,
                events,
                text: String::new(),
            });
        }
        let TextPart { number, mut events, .. } = last;
        events.retain(|event| event.start().is_none());
        events.insert(0, EventDigest::start_marker(number));
        self.parts.push_back(TextPart { number, events, text: String::new() });
        self.substream.text_size = 0;
        self.changed = true;
    }

    /// Replaces the text, the contents and the last event.
    pub(super) fn import(&mut self, new: ImportedSubstream, pending: &mut Vec<StreamPart>) {
        let ImportedSubstream { key, state, snapshot, text } = new;
        self.clear_text(&key, pending);
        if !text.is_empty() {
            // No event produced this text, and request 0 is never looked up.
            self.add(&key, EventDigest::request_marker(0), &text, pending);
        }
        if self.substream.live_size > 0 {
            pending.push(StreamPart::Content {
                key: key.clone(),
                is_live: true,
                json: Bytes::new(),
            });
        }
        self.substream = Substream {
            snapshot: if snapshot.is_empty() {
                SnapshotSource::None
            } else {
                SnapshotSource::Stored
            },
            text_size: self.substream.text_size,
            part_count: self.substream.part_count,
            live_size: 0,
            stored_size: size_of(&snapshot),
            ..state
        };
        pending.push(StreamPart::Content { key, is_live: false, json: snapshot });
        self.changed = true;
    }

    /// Applies an event to the text.
    pub(super) fn add_text(
        &mut self,
        event: &StreamEvent,
        append: Option<&StreamAppend>,
        digest: EventDigest,
        pending: &mut Vec<StreamPart>,
    ) {
        let text = match (&event.action, append) {
            (EventAction::Append(text), _) => &**text,
            (EventAction::Snapshot, Some(append)) => {
                self.clear_text(&event.substream, pending);
                append.text.as_deref().unwrap_or_default()
            }
            _ => "",
        };
        self.add(&event.substream, digest, text, pending);
        if let Some(append) = append.filter(|append| append.request != 0)
            && let Some(part) = self.parts.back_mut()
        {
            part.events.push(EventDigest::request_marker(append.request));
        }
    }

    /// Applies an event to the JSON content, and selects the snapshot's source.
    pub(super) fn add_content(
        &mut self,
        event: &StreamEvent,
        append: Option<&StreamAppend>,
        pending: &mut Vec<StreamPart>,
    ) {
        let substream = &mut self.substream;
        let mut write = |is_live, json: &Bytes| {
            let (key, size) = (event.substream.clone(), size_of(json));
            pending.push(StreamPart::Content { key, is_live, json: json.clone() });
            size
        };
        match &event.action {
            EventAction::Append(_) | EventAction::Note => {}
            EventAction::Replace => substream.live_size = write(true, &event.payload),
            EventAction::Snapshot => {
                substream.stored_size = write(false, &event.payload);
                substream.snapshot = SnapshotSource::Stored;
                if append.is_some() && substream.live_size > 0 {
                    substream.live_size = write(true, &Bytes::new());
                }
            }
            EventAction::End { status, snapshot, end_reason, error } => {
                let is_newest = append.is_some() && substream.snapshot == SnapshotSource::Stored;
                if is_newest && (substream.text_size > 0 || snapshot.is_none()) {
                    // No delta has followed the stored snapshot, so keep it.
                } else if substream.text_size > 0 {
                    substream.snapshot = SnapshotSource::Text;
                } else if substream.live_size > 0 {
                    substream.snapshot = SnapshotSource::Live;
                } else if let Some(json) = snapshot {
                    substream.stored_size = write(false, json);
                    substream.snapshot = SnapshotSource::Stored;
                }
                (substream.status, substream.end_reason) = (*status, *end_reason);
                substream.error = error.clone();
            }
        }
        let has_content = substream.text_size > 0 || substream.live_size > 0;
        if append.is_some()
            && event.action.is_delta()
            && substream.snapshot == SnapshotSource::Stored
            && has_content
        {
            substream.snapshot =
                if substream.text_size > 0 { SnapshotSource::Text } else { SnapshotSource::Live };
        }
    }

    /// Records an event's digest and appends its text, sealing the last part first if it is full.
    fn add(&mut self, key: &Name, event: EventDigest, text: &str, pending: &mut Vec<StreamPart>) {
        if self.parts.back().is_none_or(TextPart::is_full) {
            let start = self.start().map(EventDigest::start_marker);
            if let Some(last) = self.parts.back_mut() {
                if self.changed {
                    pending.push(row_of(key, last));
                }
                last.text = String::new();
            }
            if self.parts.len() >= DEDUPE_PARTS {
                self.parts.pop_front();
            }
            let events = start.into_iter().collect();
            let part = TextPart { number: self.substream.part_count, events, text: String::new() };
            self.substream.part_count += 1;
            self.parts.push_back(part);
        }
        if let Some(part) = self.parts.back_mut() {
            part.events.push(event);
            part.text.push_str(text);
        }
        self.substream.text_size += size_of(text.as_bytes());
        self.changed = true;
    }
}

pub(super) fn row_of(key: &Name, part: &TextPart) -> StreamPart {
    StreamPart::Text {
        key: key.clone(),
        number: part.number,
        events: part.events.clone(),
        text: part.text.clone(),
    }
}
