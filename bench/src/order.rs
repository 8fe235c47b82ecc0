//! Checks delivery order and classifies duplicate RECVs. A server retransmits only after waiting at
//! least one second for the RECVACK. A duplicate therefore violates the protocol if it arrives
//! sooner, or after the PONG to a PING that was sent after the RECVACK.

/// Minimum retransmission delay, in ns.
const REPEAT_MIN: u64 = 1_000_000_000;
/// Time resolution of [`SeqTracker`], in ns.
const SPAN: u64 = REPEAT_MIN / 2;

/// The seqs that one connection has received from one channel. Times are in ns.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Seen {
    /// Highest seq.
    top: u32,
    /// Highest seq before `since`.
    before: u32,
    since: u64,
}

/// Read and acknowledgement progress of a connection.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Heard {
    /// Earliest time at which unread input may have arrived.
    pub(crate) unread_since: u64,
    /// The server has read all RECVACKs sent before this time.
    pub(crate) acked_until: u64,
}

/// The classification of a duplicate delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Again {
    /// The message was stored again with a new seq.
    Stored,
    /// The protocol does not allow this duplicate.
    Doubled,
    /// The server may have missed the RECVACK.
    Repeated,
}

impl Seen {
    /// Records a first delivery. Returns false if it is out of order.
    pub(crate) fn is_next(&mut self, seq: u32, now: u64) -> bool {
        if now >= self.since + SPAN {
            (self.before, self.since) = (self.top, now);
        }
        let is_next = seq > self.top;
        self.top = seq.max(self.top);
        is_next
    }

    /// Records and classifies a duplicate delivery.
    pub(crate) fn again(&mut self, seq: u32, now: u64, heard: Heard) -> Again {
        if seq > self.top {
            self.top = seq;
            return Again::Stored;
        }
        // A stalled generator reads the original and the retransmission together.
        let was_away = now.saturating_sub(heard.unread_since) >= SPAN;
        let is_soon = seq > self.before && now < self.since + REPEAT_MIN && !was_away;
        let was_acked = seq <= self.before && self.since <= heard.acked_until;
        if is_soon || was_acked { Again::Doubled } else { Again::Repeated }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: u64 = 1_000_000_000;

    /// Messages 1 to 10, ten a second.
    fn seen() -> Seen {
        let mut seen = Seen::default();
        for seq in 1..=10 {
            assert!(seen.is_next(seq, u64::from(seq) * S / 10));
        }
        seen
    }

    fn heard(unread_since: u64, acked_until: u64) -> Heard {
        Heard { unread_since, acked_until }
    }

    #[test]
    fn what_comes_again_at_once_was_doubled_unless_the_generator_was_away() {
        assert_eq!(seen().again(10, S + S / 10, heard(S, 0)), Again::Doubled);
        assert_eq!(seen().again(10, S + S / 10, heard(S / 2, 0)), Again::Repeated);
        assert_eq!(seen().again(11, S + S / 10, heard(S, 0)), Again::Stored);
    }

    #[test]
    fn what_comes_again_much_later_was_doubled_if_the_server_had_its_acknowledgement() {
        let mut seen = seen();
        assert!(seen.is_next(11, 50 * S));
        for (acked_until, meant) in
            [(0, Again::Repeated), (49 * S, Again::Repeated), (60 * S, Again::Doubled)]
        {
            assert_eq!(seen.again(3, 61 * S, heard(61 * S, acked_until)), meant);
        }
        // The last one may have been acknowledged just before the PING, or just after.
        assert_eq!(seen.again(11, 111 * S, heard(111 * S, 60 * S)), Again::Repeated);
    }

    #[test]
    fn order_is_that_of_seqs() {
        let mut seen = seen();
        assert!(seen.is_next(12, 2 * S) && !seen.is_next(11, 2 * S) && seen.is_next(13, 2 * S));
    }
}
