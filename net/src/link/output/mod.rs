//! The output queues of a link, and the order in which they are sent.
//!
//! Pings and pongs go first, then the [`Class`]es in their order. The frames of each Raft group stay in order, as do the
//! envelopes for each shard.
//!
//! Raft gets ahead of waiting envelopes by at most [`RAFT_LEAD_SIZE`]; after that both share the bandwidth equally.
//! The same holds for control and bulk. Large frames are sent in fragments, so that they do not block the other classes.

#[cfg(test)]
mod tests;

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use jindou_core::util::map::Map;

use super::frame::{self, Frame, Kind};

/// A chunk of this size accepts no more frames.
const CHUNK_SIZE: usize = 128 << 10;
/// A frame of this size accepts no more envelopes.
pub(crate) const BATCH_SIZE: usize = 256 << 10;
/// Empty chunks kept for reuse.
const SPARE_COUNT_MAX: usize = 4;
/// Raft requests above this size are bulk traffic.
const BULK_SIZE: usize = 32 << 10;
const RAFT_LEAD_SIZE: isize = 256 << 10;
/// The frame header and the stream number.
const FRAGMENT_HEAD_SIZE: usize = frame::HEAD_SIZE + 1;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    /// Handshakes, control messages, responses and small Raft requests. Never fragmented.
    Control,
    /// Large Raft requests, and later requests of the same groups.
    Bulk,
    Envelopes,
}

/// Whole frames.
struct Chunk {
    bytes: Vec<u8>,
    created: Instant,
    /// In bulk: the [`Queue::end`] of the control frames that were queued before it, and may be of the same groups.
    control_end: usize,
}

#[derive(Default)]
struct Queue {
    chunks: VecDeque<Chunk>,
    /// Bytes of the first chunk that were sent as fragments.
    offset: usize,
    /// Chunks that were sent completely.
    sent_count: usize,
}

impl Queue {
    /// The value of `sent_count` once everything queued now is sent.
    fn end(&self) -> usize {
        self.sent_count + self.chunks.len()
    }

    /// Appends to the last chunk, or to a new one if that has reached `size_max`.
    fn append<T>(
        &mut self,
        size_max: usize,
        spare: &mut Vec<Vec<u8>>,
        write: impl FnOnce(&mut Vec<u8>) -> T,
    ) -> T {
        if let Some(last) = self.chunks.back_mut().filter(|last| last.bytes.len() < size_max) {
            return write(&mut last.bytes);
        }
        let mut bytes = spare.pop().unwrap_or_default();
        let result = write(&mut bytes);
        self.chunks.push_back(Chunk { bytes, created: Instant::now(), control_end: 0 });
        result
    }

    /// The chunk that was last at this [`Self::end`]. A frame cannot grow once its length has been sent.
    fn unsent(&mut self, end: usize) -> Option<&mut Vec<u8>> {
        let index =
            end.checked_sub(self.sent_count + 1).filter(|index| *index > 0 || self.offset == 0)?;
        Some(&mut self.chunks.get_mut(index)?.bytes)
    }

    fn pop(&mut self) -> Option<Vec<u8>> {
        let chunk = self.chunks.pop_front()?;
        self.offset = 0;
        self.sent_count += 1;
        Some(chunk.bytes)
    }
}

#[derive(Default)]
pub(super) struct Output {
    /// Whether the peer reads fragments. Set on dialled links after the handshake.
    pub(super) may_fragment: bool,
    pings: Vec<u8>,
    control: Queue,
    bulk: Queue,
    /// Each chunk is one frame.
    envelopes: Queue,
    /// By target (0, or the shard to relay to plus 1): the [`Queue::end`] of its last frame of envelopes.
    envelope_ends: Vec<usize>,
    /// By Raft group: the [`Queue::end`] of its last bulk request.
    bulk_ends: Map<u16, usize>,
    /// Envelopes go first up to this [`Queue::end`].
    fence: usize,
    /// Bytes by which the other classes are ahead of envelopes, since both have been waiting.
    raft_lead: isize,
    /// The same for control against bulk.
    control_lead: isize,
    size: usize,
    spare: Vec<Vec<u8>>,
}

impl Output {
    /// Queued bytes.
    pub(super) fn size(&self) -> usize {
        self.size
    }

    pub(super) fn has_bulk_of(&self, group: u16) -> bool {
        !self.bulk.chunks.is_empty()
            && self.bulk_ends.get(&group).is_some_and(|end| *end > self.bulk.sent_count)
    }

    /// How long the oldest envelope has waited.
    pub(super) fn envelope_delay(&self) -> Duration {
        self.envelopes.chunks.front().map_or(Duration::ZERO, |chunk| chunk.created.elapsed())
    }

    /// Only pings may overtake the envelopes queued so far.
    pub(super) fn fence(&mut self) {
        self.fence = self.envelopes.end();
    }

    pub(super) fn push(&mut self, frame: &Frame) {
        let encode = |out: &mut Vec<u8>| {
            let start = out.len();
            frame.encode(out);
            out.len() - start
        };
        if matches!(frame, Frame::Ping { .. } | Frame::Pong(_)) {
            self.size += encode(&mut self.pings);
        } else if let Frame::RaftRequest { group, body, .. } = frame
            && (body.len() > BULK_SIZE || self.has_bulk_of(*group))
        {
            self.size += self.bulk.append(CHUNK_SIZE, &mut self.spare, encode);
            self.bulk_ends.insert(*group, self.bulk.end());
            if let Some(chunk) = self.bulk.chunks.back_mut() {
                chunk.control_end = self.control.end();
            }
        } else {
            self.size += self.control.append(CHUNK_SIZE, &mut self.spare, encode);
        }
    }

    /// Adds an envelope unless it exceeds `size_max`. Returns its size, and whether it started a frame.
    pub(super) fn push_envelope(
        &mut self,
        relay_to: Option<u16>,
        size_max: usize,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> (usize, bool) {
        let write = |out: &mut Vec<u8>| {
            let before = out.len();
            if before == 0 {
                frame::begin(out, relay_to.map_or(Kind::Envelopes, |_| Kind::RelayEnvelopes));
                out.extend(relay_to.into_iter().flat_map(u16::to_le_bytes));
            }
            let start = out.len();
            encode(out);
            let size = out.len() - start;
            if size > size_max {
                out.truncate(before);
                return (size, false);
            }
            frame::finish(out, 0);
            self.size += out.len() - before;
            (size, before == 0)
        };
        let target = relay_to.map_or(0, |shard| usize::from(shard) + 1);
        if let Some(out) =
            self.envelope_ends.get(target).and_then(|end| self.envelopes.unsent(*end))
            && out.len() < BATCH_SIZE
        {
            return write(out);
        }
        let result = self.envelopes.append(0, &mut self.spare, write);
        self.envelope_ends.resize(self.envelope_ends.len().max(target + 1), 0);
        if let Some(end) = self.envelope_ends.get_mut(target) {
            *end = self.envelopes.end();
        }
        result
    }

    /// The frames for the next send: at most `size_max` bytes, unless a chunk cannot be fragmented.
    pub(super) fn pop(&mut self, size_max: usize) -> Option<Vec<u8>> {
        let mut out = std::mem::take(&mut self.pings);
        self.size -= out.len();
        while let Some(class) = self.next_class()
            && let Some(size) = self.take(class, size_max, &mut out)
        {
            self.size -= size;
            let size = size.cast_signed();
            self.raft_lead += if class == Class::Envelopes { -size } else { size };
            match class {
                Class::Control => self.control_lead += size,
                Class::Bulk => self.control_lead = (self.control_lead - size).max(0),
                Class::Envelopes => {}
            }
        }
        (!out.is_empty()).then_some(out)
    }

    fn next_class(&mut self) -> Option<Class> {
        let waiting = |queue: &Queue, class| (!queue.chunks.is_empty()).then_some(class);
        if self.bulk.chunks.front().is_none_or(|chunk| chunk.control_end > self.control.sent_count)
        {
            self.control_lead = 0;
        }
        let control =
            waiting(&self.control, Class::Control).filter(|_| self.control_lead < RAFT_LEAD_SIZE);
        let raft = control.or(waiting(&self.bulk, Class::Bulk));
        let envelopes = waiting(&self.envelopes, Class::Envelopes);
        if raft.is_none() || envelopes.is_none() {
            self.raft_lead = 0;
            return raft.or(envelopes);
        }
        let is_fenced = self.envelopes.sent_count < self.fence;
        if is_fenced || self.raft_lead >= RAFT_LEAD_SIZE { envelopes } else { raft }
    }

    /// Moves the first chunk of a class, or a fragment of it, to `out`. Returns the bytes taken; `None` if `out` is full.
    fn take(&mut self, class: Class, size_max: usize, out: &mut Vec<u8>) -> Option<usize> {
        let (queue, stream) = match class {
            Class::Control => (&mut self.control, None),
            Class::Bulk => (&mut self.bulk, Some(0)),
            Class::Envelopes => (&mut self.envelopes, Some(1)),
        };
        let rest = queue.chunks.front()?.bytes.get(queue.offset..)?;
        let size = rest.len();
        if !out.is_empty() && out.len() + FRAGMENT_HEAD_SIZE + size > size_max {
            return None;
        }
        let is_fragmented = self.may_fragment && (queue.offset > 0 || size > size_max);
        let chunk = if let Some(stream) = stream.filter(|_| is_fragmented) {
            let fragment = rest.get(..size_max - FRAGMENT_HEAD_SIZE).unwrap_or(rest);
            if out.is_empty() {
                *out = self.spare.pop().unwrap_or_default();
            }
            let start = frame::begin(out, Kind::Fragment);
            out.push(stream);
            out.extend_from_slice(fragment);
            frame::finish(out, start);
            if fragment.len() < size {
                queue.offset += fragment.len();
                return Some(fragment.len());
            }
            queue.pop()?
        } else if out.is_empty() {
            std::mem::replace(out, queue.pop()?)
        } else {
            out.extend_from_slice(rest);
            queue.pop()?
        };
        self.recycle(chunk);
        Some(size)
    }

    pub(super) fn recycle(&mut self, mut chunk: Vec<u8>) {
        if self.spare.len() < SPARE_COUNT_MAX && (1..=2 * CHUNK_SIZE).contains(&chunk.capacity()) {
            chunk.clear();
            self.spare.push(chunk);
        }
    }
}
