//! State common to clients of all protocols: index, login status, counters and output buffer.

use crate::client::{Profile, Sink, Tally};

pub(crate) struct Talk {
    /// The client's index.
    pub(crate) at: usize,
    pub(crate) is_live: bool,
    pub(crate) tally: Tally,
    /// Bytes to be written.
    pub(crate) out: Vec<u8>,
    received: u64,
}

impl Talk {
    pub(crate) fn new(at: usize) -> Talk {
        Talk { at, is_live: false, tally: Tally::default(), out: Vec::new(), received: 0 }
    }

    /// Records a successful login.
    pub(crate) fn begin(&mut self, sink: &mut impl Sink) {
        self.is_live = true;
        sink.live(self.at);
    }

    /// Counts a received message. `is_valid` is called only for sampled messages.
    pub(crate) fn receive(&mut self, profile: &Profile, is_right: impl FnOnce() -> bool) {
        if profile.verify != 0 && self.received.is_multiple_of(profile.verify) {
            self.tally.verified += 1;
            self.tally.wrong += u64::from(!is_right());
        }
        self.received += 1;
    }
}
