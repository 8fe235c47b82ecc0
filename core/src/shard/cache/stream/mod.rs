//! The state machine of one stream (docs/reference/http-api.md#append-an-event): a pure function of its state
//! and the event.
//!
//! A substream caches only the state needed for the next event. Its text is stored in parts, and
//! only the last part is in memory, to be rewritten as it grows. Each part holds digests of its
//! events. Those of the latest parts detect duplicates from backend retries and from retransmission
//! after a failover.
//!
//! Event IDs are not reliably unique: backends restart numbering in each conversation turn, reuse a
//! model response's ID, or use a timestamp in seconds. So an event is a duplicate only if its ID,
//! type and payload match the substream's last event, and a delta only if IDs have been distinct so
//! far. Retransmissions within the cluster are detected by request digest. For entries before
//! format 3, a match with any retained event is a duplicate.

mod substream;

use std::collections::BTreeMap;

use self::substream::{SubstreamState, TextPart, digest, row_of, size_of};
use crate::model::{
    id::{ChannelId, Name, SYSTEM_UID},
    import::ImportedSubstream,
    stream::{
        CLAIM_TTL_MS, DEDUPE_PARTS, EventAck, EventAction, EventDigest, STREAM_SIZE_MAX,
        SUBSTREAM_COUNT_MAX, StreamAppend, StreamDelta, StreamError, StreamEvent, StreamHead,
        StreamPart, Substream, SubstreamStatus, TEXT_SIZE_MAX, is_private,
    },
};

/// A stream in memory.
#[derive(Debug, Default)]
pub(crate) struct Stream {
    pub(crate) head: StreamHead,
    head_changed: bool,
    substreams: BTreeMap<Name, SubstreamState>,
    /// Rows that are final and not yet written.
    pending: Vec<StreamPart>,
}

/// Whether and how an event is pushed to clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PushMode {
    /// Not pushed: clients already have it.
    None,
    /// Pushed, ordered by this version.
    Next(u64),
    /// Pushed although nothing changed, as in WuKongIM v2.
    Repeat,
}

/// The result of applying an event.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Applied {
    pub(crate) position: EventAck,
    pub(crate) message_id: i64,
    /// The bytes of the substream's text that precede the event, if it is pushed.
    pub(crate) text_offset: u64,
    pub(crate) push: PushMode,
}

impl Stream {
    /// Restores a stream from its head, its substreams and at least the last parts of each text.
    pub(crate) fn new(rows: Vec<StreamPart>) -> Self {
        let mut this = Self::default();
        for row in rows {
            match row {
                StreamPart::Head(head) => this.head = head,
                StreamPart::Substream { key, substream } => {
                    this.substreams.entry(key).or_default().substream = substream;
                }
                StreamPart::Text { key, number, events, text } => {
                    let parts = &mut this.substreams.entry(key).or_default().parts;
                    if let Some(last) = parts.back_mut() {
                        last.text = String::new();
                    }
                    parts.push_back(TextPart { number, events, text });
                    if parts.len() > DEDUPE_PARTS {
                        parts.pop_front();
                    }
                }
                StreamPart::Content { .. } => {}
            }
        }
        this
    }

    /// The approximate size in bytes.
    pub(crate) fn size(&self) -> usize {
        let substream_size = |(key, state): (&Name, &SubstreamState)| {
            let parts =
                state.parts.iter().map(|part| 64 + 16 * part.events.len() + part.text.len());
            256 + key.len() + state.substream.error.len() + parts.sum::<usize>()
        };
        256 + self.head.from.len() + self.substreams.iter().map(substream_size).sum::<usize>()
    }

    /// Links the stream to its stored message. The latest message with its client message number
    /// wins.
    pub(crate) fn anchor(&mut self, from: &Name, message_id: i64) {
        self.head.from = from.clone();
        self.head.message_id = message_id;
        if self.head.is_removed() {
            self.head.size = 0;
        }
        self.head_changed = true;
    }

    /// Records the time of the last event, now and for all later ones. Returns whether that is new.
    pub(crate) fn start_timing(&mut self, time_ms: i64) -> bool {
        let head = &mut self.head;
        let starts = head.updated_ms == 0 && head.version > 0 && !head.is_removed();
        if starts {
            (head.updated_ms, self.head_changed) = (time_ms.max(1), true);
        }
        starts
    }

    /// What remains after its message is removed. The counters continue if a new message takes over
    /// the client message number.
    pub(crate) fn to_removed(&self) -> Self {
        let head = StreamHead { size: StreamHead::REMOVED, ..self.head.clone() };
        Self { head, head_changed: true, ..Self::default() }
    }

    /// Tries to claim a client message number for `channel`. The head then names the owner.
    pub(crate) fn claim(&mut self, channel: &ChannelId, from: &Name, replaces: bool, ms: i64) {
        let head = &mut self.head;
        let is_free = head.claimed_ms == 0
            || head.owner == *channel
            || head.claimed_ms.saturating_add(CLAIM_TTL_MS) < ms;
        if !(is_free || replaces) {
            return;
        }
        if head.owner != *channel || replaces || head.from.is_empty() {
            head.from = from.clone();
        }
        head.owner = channel.clone();
        head.claimed_ms = ms.max(1);
        self.head_changed = true;
    }

    /// Overwrites a substream with imported state.
    pub(crate) fn import(&mut self, new: ImportedSubstream) -> Result<(), StreamError> {
        let old = self.substreams.get(&new.key).map(|state| &state.substream);
        if old.is_none() && self.substreams.len() >= SUBSTREAM_COUNT_MAX {
            return Err(StreamError::TooManySubstreams);
        }
        let removed = old.map_or(0, |old| old.text_size + old.live_size + old.stored_size);
        let added = size_of(&new.snapshot) + size_of(new.text.as_bytes());
        let size = self.head.size.saturating_sub(removed).saturating_add(added);
        if size > STREAM_SIZE_MAX {
            return Err(StreamError::TooLarge);
        }
        (self.head.size, self.head_changed) = (size, true);
        self.head.seq = self.head.seq.max(new.state.seq);
        self.substreams.entry(new.key.clone()).or_default().import(new, &mut self.pending);
        Ok(())
    }

    /// Applies an event from an entry before format 3. `time_ms` is the entry's timestamp.
    pub(crate) fn apply(
        &mut self,
        event: &StreamEvent,
        time_ms: i64,
    ) -> Result<Applied, StreamError> {
        self.apply_event((event, digest(event)), None, time_ms)
    }

    /// Applies an event from an entry of format 3 or later.
    pub(crate) fn append(
        &mut self,
        append: &StreamAppend,
        time_ms: i64,
    ) -> Result<Applied, StreamError> {
        self.apply_event((&append.event, digest(&append.event)), Some(append), time_ms)
    }

    /// Like [`Self::append`], but skips the seqs up to `offset`, which a lost event may have had (G2).
    pub(crate) fn append_above(
        &mut self,
        offset: u64,
        append: &StreamAppend,
        time_ms: i64,
    ) -> Result<Applied, StreamError> {
        let (stored, raised) = (self.head.seq, self.head.seq.max(offset));
        self.head.seq = raised;
        let applied = self.append(append, time_ms);
        // An event that takes no seq may not write the head either.
        if self.head.seq == raised {
            self.head.seq = stored;
        }
        applied
    }

    /// See [`StreamDelta::joined`].
    pub(crate) fn join(&self, delta: &StreamDelta) -> StreamAppend {
        let state = self.substreams.get(&delta.append.event.substream);
        delta.joined(state.and_then(SubstreamState::held_surrogate))
    }

    /// Applies a delta of format 11. `joined` is the result of [`Self::join`].
    pub(crate) fn append_delta(
        &mut self,
        delta: &StreamDelta,
        joined: &StreamAppend,
        time_ms: i64,
    ) -> Result<Applied, StreamError> {
        // A retry is joined differently, so the digest is that of the delta as it was sent.
        let event = &delta.append.event;
        let applied = self.apply_event((&joined.event, digest(event)), Some(joined), time_ms)?;
        if let PushMode::Next(_) = applied.push
            && let Some(state) = self.substreams.get_mut(&event.substream)
        {
            if let Some(high) = delta.surrogates.high {
                state.hold_surrogate(high);
            }
            if is_private(&event.visibility) {
                state.substream.visibility = event.visibility.clone();
            }
        }
        Ok(applied)
    }

    /// Makes a delta, or an event without a visibility, private if its substream is. A note that
    /// reveals no content stays public.
    pub(crate) fn inherit_visibility(&self, event: &mut StreamEvent) {
        if (event.visibility.is_empty() || event.action.is_delta())
            && let Some(SubstreamState { substream, .. }) = self.substreams.get(&event.substream)
            && is_private(&substream.visibility)
            && (event.action != EventAction::Note
                || [substream.text_size, substream.live_size, substream.stored_size] != [0; 3])
        {
            event.visibility = substream.visibility.clone();
        }
    }

    fn apply_event(
        &mut self,
        (event, digest): (&StreamEvent, EventDigest),
        append: Option<&StreamAppend>,
        time_ms: i64,
    ) -> Result<Applied, StreamError> {
        if self.head.is_removed() {
            return Err(StreamError::Closed);
        }
        let is_delta = event.action.is_delta();
        if let Some(state) = self.substreams.get(&event.substream) {
            let duplicate = match append {
                Some(append) => state.check_duplicate(append, digest),
                None => state.check_duplicate_legacy(event, digest),
            };
            if let Some(push) = duplicate {
                let status =
                    if is_delta { state.substream.status.name() } else { stored_status(state) };
                return Ok(self.applied(event, state.substream.seq, status, push));
            }
            if state.substream.status.is_terminal() {
                if is_delta {
                    return Err(StreamError::Closed);
                }
                let Substream { seq, status, .. } = &state.substream;
                return Ok(self.applied(event, *seq, status.name(), PushMode::Repeat));
            }
        } else if self.substreams.len() >= SUBSTREAM_COUNT_MAX {
            return Err(StreamError::TooManySubstreams);
        }
        let state = self.substreams.get(&event.substream);
        let old = state.map_or_else(Substream::default, |state| state.substream.clone());
        let size = size_after(self.head.size, &old, event, append)?;
        let head = &mut self.head;
        let state = self.substreams.entry(event.substream.clone()).or_default();
        (head.size, self.head_changed) = (size, true);
        head.version += 1;
        if head.from.is_empty() {
            head.from = event.from.clone();
        }
        if head.message_id == 0 {
            head.message_id = event.message_id;
        }
        if event.claimed {
            head.claimed_ms = time_ms.max(1);
        }
        if head.updated_ms > 0 {
            head.updated_ms = time_ms.max(1);
        }
        state.add_text(event, append, digest, &mut self.pending);
        state.add_content(event, append, &mut self.pending);
        let substream = &mut state.substream;
        if !is_delta {
            head.seq = head.seq.saturating_add(1);
            substream.seq = head.seq;
            substream.event_id = event.event_id.clone();
            substream.event_type = event.kind.trim().to_lowercase().into();
            substream.visibility = event.visibility.clone();
            substream.occurred_ms =
                if event.occurred_ms == 0 { time_ms } else { event.occurred_ms };
        }
        let (seq, push) = (substream.seq, PushMode::Next(head.version));
        let status = if is_delta { SubstreamStatus::Open.name() } else { stored_status(state) };
        Ok(self.applied(event, seq, status, push))
    }

    fn applied(&self, event: &StreamEvent, seq: u64, status: &str, push: PushMode) -> Applied {
        let from = [&event.from, &self.head.from].into_iter().find(|from| !from.is_empty());
        let from = from.cloned().unwrap_or_else(|| SYSTEM_UID.into());
        let message_id =
            if event.message_id == 0 { self.head.message_id } else { event.message_id };
        let position = EventAck { seq, status: status.into(), from };
        let end = self.substreams.get(&event.substream).map_or(0, |it| it.substream.text_size);
        let text_offset = match &event.action {
            EventAction::Append(text) => end.saturating_sub(size_of(text.as_bytes())),
            EventAction::Snapshot => 0,
            EventAction::Replace | EventAction::End { .. } | EventAction::Note => end,
        };
        Applied { position, message_id, text_offset, push }
    }

    /// Takes the rows changed since the last call.
    pub(crate) fn take_rows(&mut self) -> Vec<StreamPart> {
        let mut rows = std::mem::take(&mut self.pending);
        if std::mem::take(&mut self.head_changed) {
            rows.push(StreamPart::Head(self.head.clone()));
        }
        for (key, state) in &mut self.substreams {
            if std::mem::take(&mut state.changed) {
                rows.extend(state.parts.back().map(|part| row_of(key, part)));
                rows.push(StreamPart::Substream {
                    key: key.clone(),
                    substream: state.substream.clone(),
                });
            }
        }
        rows
    }
}

/// The status reported for a stored event; empty if the substream has not ended.
fn stored_status(state: &SubstreamState) -> &'static str {
    if state.substream.status.is_terminal() { state.substream.status.name() } else { "" }
}

/// The stream's size after an event, or an error if it would exceed a limit.
fn size_after(
    size: u64,
    substream: &Substream,
    event: &StreamEvent,
    append: Option<&StreamAppend>,
) -> Result<u64, StreamError> {
    let payload = size_of(&event.payload);
    let (added, removed) = match &event.action {
        EventAction::Append(text) => {
            let added = size_of(text.as_bytes());
            if substream.text_size + added > TEXT_SIZE_MAX {
                return Err(StreamError::TooLarge);
            }
            (added, 0)
        }
        EventAction::Replace => (payload, substream.live_size),
        EventAction::Snapshot => match append {
            Some(append) => {
                let text = append.text.as_ref().map_or(0, |text| size_of(text.as_bytes()));
                (payload + text, substream.text_size + substream.live_size + substream.stored_size)
            }
            None => (payload, substream.stored_size),
        },
        EventAction::End { snapshot: Some(json), .. }
            if substream.text_size == 0 && substream.live_size == 0 =>
        {
            (size_of(json), substream.stored_size)
        }
        EventAction::End { .. } | EventAction::Note => (0, 0),
    };
    let size = size.saturating_sub(removed).saturating_add(added);
    if added > 0 && size > STREAM_SIZE_MAX { Err(StreamError::TooLarge) } else { Ok(size) }
}

#[cfg(test)]
mod tests;
