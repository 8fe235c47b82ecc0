//! Checks delivery order and classifies duplicate RECVs. A server retransmits only after waiting at
//! least one second for the RECVACK. A duplicate therefore violates the protocol if it arrives
//! sooner, or after the PONG to a PING that was sent after the RECVACK.

/// Minimum retransmission delay, in ns.
const RETRANSMIT_DELAY_MIN: u64 = 1_000_000_000;
/// Time resolution of [`SeqTracker`], in ns.
const RESOLUTION: u64 = RETRANSMIT_DELAY_MIN / 2;

/// The seqs that one connection has received from one channel. Times are in ns.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SeqTracker {
    /// Highest seq.
    top: u32,
    /// Highest seq before `since`.
    before: u32,
    since: u64,
    /// The user's last reconnect, and the highest seq before it.
    login: (u64, u32),
}

/// Read and acknowledgement progress of a connection.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ConnectionTiming {
    /// Earliest time at which unread input may have arrived.
    pub(crate) unread_since: u64,
    /// The server has read all RECVACKs sent before this time.
    pub(crate) acked_until: u64,
}

/// The classification of a duplicate delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DuplicateKind {
    /// The message was stored again with a new seq.
    Stored,
    /// The protocol does not allow this duplicate.
    Spurious,
    /// The server may have missed the RECVACK.
    Retransmitted,
}

impl SeqTracker {
    /// Notes the time of the user's last reconnect. A new connection may repeat earlier messages.
    pub(crate) fn set_login(&mut self, time: u64) {
        if self.login.0 != time {
            self.login = (time, self.top);
        }
    }

    /// Records a first delivery. Returns false if it is out of order.
    pub(crate) fn record_first(&mut self, seq: u32, now: u64) -> bool {
        if now >= self.since + RESOLUTION {
            (self.before, self.since) = (self.top, now);
        }
        let is_next = seq > self.top;
        self.top = seq.max(self.top);
        is_next
    }

    /// Records and classifies a duplicate delivery.
    pub(crate) fn record_duplicate(
        &mut self,
        seq: u32,
        now: u64,
        timing: ConnectionTiming,
    ) -> DuplicateKind {
        if seq > self.top {
            self.top = seq;
            return DuplicateKind::Stored;
        }
        // A stalled generator reads the original and the retransmission together.
        let was_stalled = now.saturating_sub(timing.unread_since) >= RESOLUTION;
        let is_soon = seq > self.before && now < self.since + RETRANSMIT_DELAY_MIN && !was_stalled;
        let was_acked = seq <= self.before && self.since <= timing.acked_until;
        let is_spurious = (is_soon || was_acked) && seq > self.login.1;
        if is_spurious { DuplicateKind::Spurious } else { DuplicateKind::Retransmitted }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: u64 = 1_000_000_000;

    /// Messages 1 to 10, ten a second.
    fn seen() -> SeqTracker {
        let mut seen = SeqTracker::default();
        for seq in 1..=10 {
            assert!(seen.record_first(seq, u64::from(seq) * S / 10));
        }
        seen
    }

    fn timing(unread_since: u64, acked_until: u64) -> ConnectionTiming {
        ConnectionTiming { unread_since, acked_until }
    }

    #[test]
    fn early_duplicate_is_spurious_unless_generator_stalled() {
        assert_eq!(seen().record_duplicate(10, S + S / 10, timing(S, 0)), DuplicateKind::Spurious);
        assert_eq!(
            seen().record_duplicate(10, S + S / 10, timing(S / 2, 0)),
            DuplicateKind::Retransmitted
        );
        assert_eq!(seen().record_duplicate(11, S + S / 10, timing(S, 0)), DuplicateKind::Stored);
    }

    #[test]
    fn late_duplicate_is_spurious_after_confirmed_ack() {
        let mut seen = seen();
        assert!(seen.record_first(11, 50 * S));
        for (acked_until, expected) in [
            (0, DuplicateKind::Retransmitted),
            (49 * S, DuplicateKind::Retransmitted),
            (60 * S, DuplicateKind::Spurious),
        ] {
            assert_eq!(seen.record_duplicate(3, 61 * S, timing(61 * S, acked_until)), expected);
        }
        // The last one may have been acknowledged just before the PING, or just after.
        assert_eq!(
            seen.record_duplicate(11, 111 * S, timing(111 * S, 60 * S)),
            DuplicateKind::Retransmitted
        );
    }

    #[test]
    fn new_connection_may_repeat_only_earlier_messages() {
        let mut seen = seen();
        seen.set_login(S);
        assert!(seen.record_first(11, S));
        seen.set_login(S);
        let kinds = [10, 11].map(|seq| seen.record_duplicate(seq, S, timing(S, 0)));
        assert_eq!(kinds, [DuplicateKind::Retransmitted, DuplicateKind::Spurious]);
    }

    #[test]
    fn detects_out_of_order_seq() {
        let mut seen = seen();
        assert!(
            seen.record_first(12, 2 * S)
                && !seen.record_first(11, 2 * S)
                && seen.record_first(13, 2 * S)
        );
    }
}
