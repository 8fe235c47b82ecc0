//! Tracks the acknowledgement and deliveries of each message of one sender. Settled entries are
//! removed, so the ledger's size is proportional to the messages in flight.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use crate::client::{OUTCOME_UNKNOWN, SUCCESS};

/// The messages of one sender, by client seq from 1.
#[derive(Debug)]
pub(crate) struct Ledger {
    /// Client seq of the first entry.
    first: u32,
    entries: VecDeque<Entry>,
    /// Entries before `first` with an unknown outcome. They may still be delivered, once to each receiver.
    uncertain: BTreeMap<u32, Entry>,
}

#[derive(Debug)]
struct Entry {
    /// Scheduled send time in ns.
    intended: u64,
    ack: Ack,
    receivers: u32,
    /// Receivers still awaiting delivery.
    missing: u32,
    received: BitSet,
}

/// The server's response to a send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ack {
    None,
    Stored,
    /// Definitely not stored.
    Rejected,
    /// Possibly stored.
    Unknown,
}

impl Ack {
    /// Classifies the reason code of a SENDACK.
    pub(crate) fn from_reason(reason: u8) -> Ack {
        match reason {
            SUCCESS => Ack::Stored,
            OUTCOME_UNKNOWN => Ack::Unknown,
            _ => Ack::Rejected,
        }
    }
}

/// The result of recording a SENDACK or RECV.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The first occurrence of this event.
    First {
        /// Scheduled send time in ns.
        intended: u64,
        /// No acknowledgement or delivery is outstanding.
        complete: bool,
        /// It was the RECV of the last receiver.
        is_last: bool,
    },
    /// The event was already recorded.
    Duplicate,
    /// No such message.
    Unknown,
}

/// Messages unresolved at the end of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Unresolved {
    /// Acknowledged but not delivered to every receiver: a violation.
    pub(crate) undelivered: u64,
    /// No SENDACK arrived, so the outcome is unknown.
    pub(crate) unanswered: u64,
    /// Rejected but delivered: a violation.
    pub(crate) phantoms: u64,
}

impl Ledger {
    pub(crate) fn new() -> Ledger {
        Ledger { first: 1, entries: VecDeque::new(), uncertain: BTreeMap::new() }
    }

    /// Client seq of the next message.
    pub(crate) fn next(&self) -> u32 {
        self.first.wrapping_add(u32::try_from(self.entries.len()).unwrap_or(u32::MAX))
    }

    /// Adds the next message and returns its client seq.
    pub(crate) fn open(&mut self, intended: u64, receivers: u32) -> u32 {
        let seq = self.next();
        self.entries.push_back(Entry {
            intended,
            ack: Ack::None,
            receivers,
            missing: receivers,
            received: BitSet::default(),
        });
        seq
    }

    /// Records a SENDACK.
    pub(crate) fn record_ack(&mut self, seq: u32, ack: Ack) -> Outcome {
        let Some(entry) = self.entry(seq) else {
            return self.settled(seq);
        };
        if entry.ack != Ack::None {
            return Outcome::Duplicate;
        }
        entry.ack = ack;
        let complete = ack != Ack::Stored || entry.missing == 0;
        let intended = entry.intended;
        self.settle();
        Outcome::First { intended, complete, is_last: false }
    }

    /// Records a RECV at `receiver`.
    pub(crate) fn deliver(&mut self, seq: u32, receiver: u32) -> Outcome {
        let Some(entry) = self.entry(seq) else {
            return self.settled(seq);
        };
        if !entry.received.set(receiver) {
            return Outcome::Duplicate;
        }
        entry.missing = entry.missing.saturating_sub(1);
        let is_last = entry.missing == 0;
        let complete = is_last && entry.ack == Ack::Stored;
        let intended = entry.intended;
        self.settle();
        Outcome::First { intended, complete, is_last }
    }

    /// Stops expecting deliveries to a disconnected receiver. `number` maps a seq to that
    /// receiver's index, if it is a recipient. Returns the number of messages it missed and how
    /// many of those are now complete.
    pub(crate) fn remove_receiver(&mut self, number: impl Fn(u32) -> Option<u32>) -> (u64, u64) {
        let (mut missed, mut complete) = (0, 0);
        for (seq, entry) in (self.first..).zip(&mut self.entries) {
            if number(seq).is_some_and(|receiver| entry.received.set(receiver)) {
                entry.receivers -= 1;
                entry.missing -= 1;
                // Rejected messages have no expected deliveries.
                missed += u64::from(matches!(entry.ack, Ack::None | Ack::Stored));
                complete += u64::from(entry.missing == 0 && entry.ack == Ack::Stored);
            }
        }
        self.settle();
        (missed, complete)
    }

    /// Whether all messages are settled.
    pub(crate) fn is_settled(&self) -> bool {
        self.entries.is_empty()
    }

    /// Number of messages awaiting acknowledgement or delivery.
    pub(crate) fn pending(&self) -> usize {
        let settled = |entry: &&Entry| match entry.ack {
            Ack::None => true,
            Ack::Stored => entry.missing > 0,
            Ack::Rejected | Ack::Unknown => false,
        };
        self.entries.iter().filter(settled).count()
    }

    /// Whether all messages that were due up to `time` are settled.
    pub(crate) fn is_settled_until(&self, time: u64) -> bool {
        self.entries.front().is_none_or(|entry| entry.intended > time)
    }

    /// Scheduled times of the messages without a SENDACK.
    pub(crate) fn unanswered(&self) -> impl Iterator<Item = u64> {
        self.entries.iter().filter(|e| e.ack == Ack::None).map(|e| e.intended)
    }

    /// Counts unresolved messages. Excludes phantoms that were already settled and reported through
    /// [`Outcome`].
    pub(crate) fn unresolved(&self) -> Unresolved {
        let mut rest = Unresolved::default();
        for entry in &self.entries {
            match entry.ack {
                Ack::None => rest.unanswered += 1,
                Ack::Stored if entry.missing > 0 => rest.undelivered += 1,
                Ack::Rejected if entry.missing < entry.receivers => rest.phantoms += 1,
                Ack::Stored | Ack::Rejected | Ack::Unknown => {}
            }
        }
        rest
    }

    fn entry(&mut self, seq: u32) -> Option<&mut Entry> {
        match seq.checked_sub(self.first) {
            Some(index) => self.entries.get_mut(usize::try_from(index).ok()?),
            None => self.uncertain.get_mut(&seq),
        }
    }

    fn settled(&self, seq: u32) -> Outcome {
        if seq >= 1 && seq < self.first { Outcome::Duplicate } else { Outcome::Unknown }
    }

    /// Removes settled entries from the front. A rejected entry is removed once all earlier ones
    /// are; a later RECV for it counts as a duplicate.
    fn settle(&mut self) {
        while let Some(entry) = self.entries.front() {
            let done = match entry.ack {
                Ack::None => false,
                Ack::Stored => entry.missing == 0,
                // Keep a rejected message that was delivered, to report it as a phantom.
                Ack::Rejected => entry.missing == entry.receivers,
                Ack::Unknown => true,
            };
            if !done {
                return;
            }
            if let Some(entry) = self.entries.pop_front()
                && entry.ack == Ack::Unknown
                && entry.missing > 0
            {
                self.uncertain.insert(self.first, entry);
            }
            self.first = self.first.wrapping_add(1);
        }
    }
}

/// A bit set that stores the first 64 bits inline.
#[derive(Debug, Default)]
pub(crate) struct BitSet {
    low: u64,
    high: Vec<u64>,
}

impl BitSet {
    pub(crate) fn count(&self) -> u64 {
        self.high.iter().chain([&self.low]).map(|word| u64::from(word.count_ones())).sum()
    }

    pub(crate) fn has(&self, n: u32) -> bool {
        let word = match (n as usize / 64).checked_sub(1) {
            None => self.low,
            Some(index) => self.high.get(index).copied().unwrap_or(0),
        };
        word & (1 << (n % 64)) != 0
    }

    /// Inserts `n`. Returns false if it was already present.
    pub(crate) fn set(&mut self, n: u32) -> bool {
        let word = match usize::try_from(n / 64).unwrap_or(usize::MAX) {
            0 => &mut self.low,
            index => {
                if self.high.len() < index {
                    self.high.resize(index, 0);
                }
                match self.high.get_mut(index - 1) {
                    Some(word) => word,
                    None => return false,
                }
            }
        };
        let bit = 1u64 << (n % 64);
        let fresh = *word & bit == 0;
        *word |= bit;
        fresh
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first(intended: u64, complete: bool, is_last: bool) -> Outcome {
        Outcome::First { intended, complete, is_last }
    }

    #[test]
    fn complete_when_acked_and_fully_delivered() {
        let mut ledger = Ledger::new();
        assert_eq!((ledger.open(10, 2), ledger.open(20, 2)), (1, 2));
        assert_eq!(ledger.deliver(1, 0), first(10, false, false));
        assert_eq!(ledger.deliver(1, 0), Outcome::Duplicate);
        assert_eq!(ledger.record_ack(1, Ack::Stored), first(10, false, false));
        assert_eq!(ledger.record_ack(1, Ack::Stored), Outcome::Duplicate);
        assert_eq!(ledger.pending(), 2);
        assert_eq!(ledger.deliver(1, 1), first(10, true, true));
        assert_eq!(ledger.deliver(1, 1), Outcome::Duplicate);
        assert_eq!(ledger.deliver(3, 0), Outcome::Unknown);
        assert_eq!(ledger.deliver(0, 0), Outcome::Unknown);
        assert_eq!(ledger.unresolved(), Unresolved { unanswered: 1, ..Unresolved::default() });
        assert_eq!(ledger.open(30, 2), 3);
    }

    #[test]
    fn delivery_may_precede_ack() {
        let mut ledger = Ledger::new();
        ledger.open(7, 1);
        assert_eq!(ledger.deliver(1, 0), first(7, false, true));
        assert_eq!(ledger.record_ack(1, Ack::Stored), first(7, true, false));
    }

    #[test]
    fn violations_remain_unresolved() {
        let mut ledger = Ledger::new();
        for at in 0..3 {
            ledger.open(at, 1);
        }
        assert!(matches!(
            ledger.record_ack(1, Ack::Stored),
            Outcome::First { complete: false, .. }
        ));
        assert!(matches!(
            ledger.record_ack(2, Ack::Rejected),
            Outcome::First { complete: true, .. }
        ));
        ledger.deliver(2, 0);
        assert_eq!(ledger.unresolved(), Unresolved { undelivered: 1, unanswered: 1, phantoms: 1 });
        assert_eq!(ledger.pending(), 2);
    }

    #[test]
    fn unknown_outcome_allows_one_delivery_or_none() {
        let mut ledger = Ledger::new();
        (0..3).for_each(|at| _ = ledger.open(at, 1));
        ledger.deliver(1, 0);
        (1..=3).for_each(|seq| _ = ledger.record_ack(seq, Ack::from_reason(15)));
        assert!(ledger.is_settled());
        assert_eq!(ledger.deliver(2, 0), first(1, false, true));
        assert_eq!([1, 2].map(|seq| ledger.deliver(seq, 0)), [Outcome::Duplicate; 2]);
        assert_eq!(ledger.unresolved(), Unresolved::default());
    }

    #[test]
    fn disconnected_receiver_is_not_awaited() {
        let mut ledger = Ledger::new();
        (0..4).for_each(|at| _ = ledger.open(at, 2));
        ledger.record_ack(1, Ack::Stored);
        ledger.record_ack(2, Ack::Rejected);
        ledger.deliver(1, 0);
        ledger.deliver(3, 1);
        // It has received one message, one was rejected, and the last is not addressed to it.
        assert_eq!(ledger.remove_receiver(|seq| (seq < 4).then_some(1)), (1, 1));
        assert_eq!((ledger.first, ledger.entries.len()), (3, 2));
        assert_eq!(ledger.unresolved(), Unresolved { unanswered: 2, ..Unresolved::default() });
    }

    #[test]
    fn ack_completes_message_without_receivers() {
        let mut ledger = Ledger::new();
        let seq = ledger.open(5, 0);
        assert_eq!(ledger.record_ack(seq, Ack::Stored), first(5, true, false));
        assert_eq!((ledger.pending(), ledger.entries.len()), (0, 0));
    }

    #[test]
    fn tracks_many_receivers() {
        let mut ledger = Ledger::new();
        let seq = ledger.open(1, 200);
        ledger.record_ack(seq, Ack::Stored);
        for n in 0..199 {
            assert_eq!(ledger.deliver(seq, n), first(1, false, false));
            assert_eq!(ledger.deliver(seq, n), Outcome::Duplicate);
        }
        assert_eq!(ledger.deliver(seq, 199), first(1, true, true));
        assert_eq!(ledger.unresolved(), Unresolved::default());
    }
}
