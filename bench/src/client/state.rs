//! State common to clients of all protocols: index, login status, counters and output buffer.

use crate::client::{ClientStats, Profile, Sink};

pub(crate) struct ClientState {
    /// The client's index.
    pub(crate) conn_id: usize,
    pub(crate) is_connected: bool,
    pub(crate) stats: ClientStats,
    /// Bytes to be written.
    pub(crate) out: Vec<u8>,
    received: u64,
}

impl ClientState {
    pub(crate) fn new(conn_id: usize) -> ClientState {
        ClientState {
            conn_id,
            is_connected: false,
            stats: ClientStats::default(),
            out: Vec::new(),
            received: 0,
        }
    }

    /// Records a successful login.
    pub(crate) fn set_connected(&mut self, sink: &mut impl Sink) {
        self.is_connected = true;
        sink.on_connected(self.conn_id);
    }

    /// Counts a received message. `is_valid` is called only for sampled messages.
    pub(crate) fn receive(&mut self, profile: &Profile, is_valid: impl FnOnce() -> bool) {
        if profile.verify != 0 && self.received.is_multiple_of(profile.verify) {
            self.stats.verified += 1;
            self.stats.wrong += u64::from(!is_valid());
        }
        self.received += 1;
    }
}
