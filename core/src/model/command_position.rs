//! A device's position in a channel's command messages.

use rkyv::{Archive, Deserialize, Serialize};

/// The command messages that a device has acknowledged: a prefix, plus one later range that was
/// pushed before the gap was fetched.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct CommandPosition {
    /// Everything up to this seq is acknowledged.
    pub read_to: u64,
    /// The exclusive start of the pushed range.
    pub pushed_after: u64,
    /// The inclusive end of the pushed range; 0 if there is none.
    pub pushed_to: u64,
    /// The end of the last unacknowledged fetch; 0 if there is none.
    pub fetched_to: u64,
}

impl CommandPosition {
    /// A position without a pushed range.
    pub fn at(read_to: u64) -> Self {
        Self { read_to, ..Self::default() }
    }

    /// Whether the device has acknowledged this seq.
    pub fn has(&self, seq: u64) -> bool {
        seq <= self.read_to || (self.pushed_after < seq && seq <= self.pushed_to)
    }

    /// Acknowledges a pushed message. Only the newest range is tracked; messages in a dropped range
    /// are fetched again.
    #[must_use]
    pub fn acknowledge(self, seq: u64) -> Self {
        if self.has(seq) {
            return self;
        }
        let before = seq - 1;
        if before == self.read_to {
            self.read(seq)
        } else if before == self.pushed_to {
            Self { pushed_to: seq, ..self }
        } else if seq == self.pushed_after {
            Self { pushed_after: before, ..self }.read(self.read_to)
        } else if seq > self.pushed_to {
            Self { pushed_after: before, pushed_to: seq, ..self }
        } else {
            self
        }
    }

    /// Marks everything up to `seq` as read.
    #[must_use]
    pub fn read(self, seq: u64) -> Self {
        let read_to = self.read_to.max(seq);
        if self.pushed_after > read_to {
            return Self { read_to, ..self };
        }
        let read_to = read_to.max(self.pushed_to);
        Self { read_to, pushed_after: 0, pushed_to: 0, ..self }
    }

    /// Marks the last fetch as read.
    #[must_use]
    pub fn ack_fetched(self) -> Self {
        Self { fetched_to: 0, ..self.read(self.fetched_to) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(seqs: &[u64]) -> (u64, u64, u64) {
        let position =
            seqs.iter().fold(CommandPosition::at(3), |position, seq| position.acknowledge(*seq));
        (position.read_to, position.pushed_after, position.pushed_to)
    }

    #[test]
    fn in_order_acks_advance_position() {
        assert_eq!(after(&[4, 5, 6]), (6, 0, 0));
        assert_eq!(after(&[1, 3, 4, 4]), (4, 0, 0));
    }

    #[test]
    fn gap_before_push_stays_unread() {
        let position =
            [9, 10, 11].into_iter().fold(CommandPosition::at(3), |p, n| p.acknowledge(n));
        let missing: Vec<u64> = (1..=13).filter(|seq| !position.has(*seq)).collect();
        assert_eq!(missing, [4, 5, 6, 7, 8, 12, 13]);
        assert_eq!(position.read(7).read_to, 7);
        assert_eq!(position.read(8), CommandPosition::at(11));
    }

    #[test]
    fn acks_may_arrive_out_of_order() {
        assert_eq!(after(&[6, 5, 4]), (6, 0, 0));
        assert_eq!(after(&[5, 7, 6]), (3, 5, 7), "the older range is dropped");
        assert_eq!(after(&[9, 6]), (3, 8, 9));
    }

    #[test]
    fn fetch_is_acknowledged_once() {
        let fetched = CommandPosition { fetched_to: 8, ..CommandPosition::at(3) };
        assert_eq!(fetched.ack_fetched(), CommandPosition::at(8));
        assert_eq!(CommandPosition::at(9).ack_fetched(), CommandPosition::at(9));
    }
}
