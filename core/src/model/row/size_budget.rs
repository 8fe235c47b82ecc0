//! Size limits of read responses, which every state store applies.

/// Size limit of a [`Read::Messages`](super::Read::Messages) response: payload bytes
/// plus 64 per message. The first message may exceed it.
pub const MESSAGES_SIZE_MAX: usize = 16 << 20;

/// Size limit of the messages in a [`Read::Summaries`](super::Read::Summaries) response.
/// Later summaries omit messages that do not fit. One request may read all Raft groups at once.
pub const SUMMARIES_SIZE_MAX: usize = 8 << 20;

/// Size limit of the streams in one response, which must fit in a link frame.
pub const STREAMS_SIZE_MAX: usize = 8 << 20;

/// Size limit of the webhook events and their messages in one response.
pub const WEBHOOK_EVENTS_SIZE_MAX: usize = 1 << 20;

/// The remaining size of a response. The first message always fits.
pub struct SizeBudget {
    left: usize,
    untouched: bool,
}

impl SizeBudget {
    pub fn new(size_max: usize) -> Self {
        Self { left: size_max, untouched: true }
    }

    /// Reserves space for a message, if it fits.
    pub fn take(&mut self, payload_size: usize) -> bool {
        // Include a per-message overhead.
        let size = payload_size.saturating_add(64);
        let fits = self.untouched || size <= self.left;
        self.untouched = false;
        if fits {
            self.left = self.left.saturating_sub(size);
        }
        fits
    }
}
