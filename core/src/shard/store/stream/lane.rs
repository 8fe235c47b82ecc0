//! One substream: its event digests, and the text and content built from its events.

use std::{collections::VecDeque, hash::Hasher as _};

use bytes::Bytes;
use siphasher::sip::SipHasher13;

use super::Push;
use crate::{
    id::Name,
    stream::{
        EventAction, EventDigest, Lane, PARTS_REMEMBERED, Source, StreamAppend, StreamEvent,
        StreamPart,
    },
};

/// A text part is sealed at this many bytes or events.
const PART_SIZE: usize = 1 << 10;
const PART_EVENTS: usize = 64;

/// A substream and the tail of its text.
#[derive(Debug, Default)]
pub(super) struct LaneState {
    pub(super) lane: Lane,
    pub(super) changed: bool,
    /// The last parts; only the last one has its text.
    pub(super) parts: VecDeque<Part>,
}

/// One part of a substream's text.
#[derive(Debug, Default)]
pub(super) struct Part {
    pub(super) number: u32,
    pub(super) events: Vec<EventDigest>,
    pub(super) text: String,
}

impl Part {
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

impl LaneState {
    fn digests(&self) -> impl DoubleEndedIterator<Item = &EventDigest> {
        self.parts.iter().flat_map(|part| &part.events)
    }

    /// Detects a duplicate event under the rules of format 3, and returns how to push it.
    pub(super) fn has_again(&self, append: &StreamAppend, digest: EventDigest) -> Option<Push> {
        if append.request != 0
            && self.digests().any(|known| *known == EventDigest::of_request(append.request))
        {
            return Some(Push::None);
        }
        let last = self.digests().rev().find(|known| known.is_event());
        if last != Some(&digest) {
            return None;
        }
        if !append.event.action.is_delta() {
            return Some(Push::Again);
        }
        self.ids_differ().then_some(Push::None)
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
    pub(super) fn has_any_again(&self, event: &StreamEvent, digest: EventDigest) -> Option<Push> {
        if event.action.is_delta() {
            return self.knows(digest).then_some(Push::None);
        }
        // A stored event that repeats the last ID is a duplicate, regardless of its payload.
        let is_known = self.lane.event_id == event.event_id || self.knows(digest);
        is_known.then_some(Push::Again)
    }

    /// Whether this ID has been seen, and only with this content.
    fn knows(&self, event: EventDigest) -> bool {
        let mut contents =
            self.digests().filter(|known| known.id == event.id).map(|known| known.content);
        contents.next().is_some_and(|first| {
            first == event.content && contents.all(|content| content == event.content)
        })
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
        let Part { number, mut events, .. } = last;
        events.retain(|event| event.start().is_none());
        events.insert(0, EventDigest::of_start(number));
        self.parts.push_back(Part { number, events, text: String::new() });
        self.lane.text_size = 0;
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
                self.clear_text(&event.lane, pending);
                append.text.as_deref().unwrap_or_default()
            }
            _ => "",
        };
        self.add(&event.lane, digest, text, pending);
        if let Some(append) = append.filter(|append| append.request != 0)
            && let Some(part) = self.parts.back_mut()
        {
            part.events.push(EventDigest::of_request(append.request));
        }
    }

    /// Applies an event to the JSON content, and selects the snapshot's source.
    pub(super) fn add_content(
        &mut self,
        event: &StreamEvent,
        append: Option<&StreamAppend>,
        pending: &mut Vec<StreamPart>,
    ) {
        let lane = &mut self.lane;
        let mut write = |is_live, json: &Bytes| {
            let (key, size) = (event.lane.clone(), size_of(json));
            pending.push(StreamPart::Content { key, is_live, json: json.clone() });
            size
        };
        match &event.action {
            EventAction::Append(_) | EventAction::Note => {}
            EventAction::Replace => lane.live_size = write(true, &event.payload),
            EventAction::Snapshot => {
                lane.stored_size = write(false, &event.payload);
                lane.snapshot = Source::Stored;
                if append.is_some() && lane.live_size > 0 {
                    lane.live_size = write(true, &Bytes::new());
                }
            }
            EventAction::End { status, snapshot, end_reason, error } => {
                let is_newest = append.is_some() && lane.snapshot == Source::Stored;
                if is_newest && (lane.text_size > 0 || snapshot.is_none()) {
                    // No delta has followed the stored snapshot, so keep it.
                } else if lane.text_size > 0 {
                    lane.snapshot = Source::Text;
                } else if lane.live_size > 0 {
                    lane.snapshot = Source::Live;
                } else if let Some(json) = snapshot {
                    lane.stored_size = write(false, json);
                    lane.snapshot = Source::Stored;
                }
                (lane.status, lane.end_reason) = (*status, *end_reason);
                lane.error = error.clone();
            }
        }
        let says_something = lane.text_size > 0 || lane.live_size > 0;
        if append.is_some()
            && event.action.is_delta()
            && lane.snapshot == Source::Stored
            && says_something
        {
            lane.snapshot = if lane.text_size > 0 { Source::Text } else { Source::Live };
        }
    }

    /// Records an event's digest and appends its text, sealing the last part first if it is full.
    fn add(&mut self, key: &Name, event: EventDigest, text: &str, pending: &mut Vec<StreamPart>) {
        if self.parts.back().is_none_or(Part::is_full) {
            let start = self.start().map(EventDigest::of_start);
            if let Some(last) = self.parts.back_mut() {
                if self.changed {
                    pending.push(row_of(key, last));
                }
                last.text = String::new();
            }
            if self.parts.len() >= PARTS_REMEMBERED {
                self.parts.pop_front();
            }
            let events = start.into_iter().collect();
            let part = Part { number: self.lane.part_count, events, text: String::new() };
            self.lane.part_count += 1;
            self.parts.push_back(part);
        }
        if let Some(part) = self.parts.back_mut() {
            part.events.push(event);
            part.text.push_str(text);
        }
        self.lane.text_size += size_of(text.as_bytes());
        self.changed = true;
    }
}

pub(super) fn row_of(key: &Name, part: &Part) -> StreamPart {
    StreamPart::Text {
        key: key.clone(),
        number: part.number,
        events: part.events.clone(),
        text: part.text.clone(),
    }
}
