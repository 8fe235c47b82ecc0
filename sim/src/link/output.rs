//! The send buffer of a link with bounded bandwidth: one FIFO queue per traffic class.

use std::collections::VecDeque;

use jindou_core::peer::envelope::{Envelope, ShardRequest, ShardResponse};

use super::connection::Frame;

/// The limits of all links in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Capacity {
    /// Bytes per second from one node to another, shared by all their links.
    pub bandwidth: u64,
    /// Bytes of envelopes that may wait on one link; more resets it. Raft frames do not count, because their own
    /// limits are not scaled down.
    pub buffer_size: usize,
}

/// How a buffer treats an envelope.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handling {
    Normal,
    /// Only pings may overtake it (`src/node/executor.rs`).
    Fenced,
    /// It does not count against the buffer: its producer has a fixed limit, which fits a real buffer but not a
    /// scaled-down one.
    Unscaled,
}

impl Handling {
    pub fn of(envelope: &Envelope) -> Self {
        match envelope {
            Envelope::Missed { .. } => Self::Fenced,
            Envelope::Request { request, .. }
                if matches!(**request, ShardRequest::Offline { .. }) =>
            {
                Self::Unscaled
            }
            Envelope::Response { response, .. } if matches!(**response, ShardResponse::Uids(_)) => {
                Self::Unscaled
            }
            _ => Self::Normal,
        }
    }
}

fn counted_size(frame: &Frame) -> usize {
    if matches!(frame, Frame::Envelope(_, Handling::Unscaled)) { 0 } else { frame.size() }
}

/// Frames that wait for the wire.
#[derive(Default)]
pub(super) struct Output {
    pings: VecDeque<Frame>,
    requests: VecDeque<Frame>,
    envelopes: VecDeque<Frame>,
    envelopes_size: usize,
    /// Envelopes that must be sent before the next request.
    fenced: usize,
}

impl Output {
    pub(super) fn push(&mut self, frame: Frame) {
        match frame {
            Frame::Ping(..) | Frame::Pong(_) => self.pings.push_back(frame),
            Frame::RaftRequest { .. } | Frame::ControlRequest { .. } | Frame::Response { .. } => {
                self.requests.push_back(frame);
            }
            Frame::Envelope(_, handling) => {
                self.envelopes_size += counted_size(&frame);
                self.envelopes.push_back(frame);
                if handling == Handling::Fenced {
                    self.fenced = self.envelopes.len();
                }
            }
        }
    }

    /// The oldest frame of the most urgent class.
    pub(super) fn pop(&mut self) -> Option<Frame> {
        self.pings.pop_front().or_else(|| self.requests.pop_front_if(|_| self.fenced == 0)).or_else(
            || {
                self.fenced = self.fenced.saturating_sub(1);
                self.envelopes
                    .pop_front()
                    .inspect(|frame| self.envelopes_size -= counted_size(frame))
            },
        )
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pings.is_empty() && self.requests.is_empty() && self.envelopes.is_empty()
    }

    pub(super) fn envelopes_size(&self) -> usize {
        self.envelopes_size
    }
}
