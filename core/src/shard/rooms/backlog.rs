//! A room's most recent stored messages. Its leader and each subscribed shard keep a copy, so that
//! a join needs no storage read and the messages cross the network only once.

use std::collections::BTreeMap;

use crate::model::{message::SharedMessage, room::BACKLOG_MAX};

/// Far below a connection's output limit. Older messages beyond it are omitted.
const SIZE_MAX: usize = 512 << 10;

#[derive(Debug, Default)]
pub(super) struct Backlog {
    by_seq: BTreeMap<u64, SharedMessage>,
    size: usize,
    /// The highest seq that was evicted. Nothing at or below it is kept, so there are no gaps.
    evicted_seq: u64,
}

impl Backlog {
    /// Adds a message, or replaces the one with its seq.
    pub(super) fn insert(&mut self, message: SharedMessage) {
        if message.seq <= self.evicted_seq {
            return;
        }
        self.size += message.size();
        self.size -= self.by_seq.insert(message.seq, message).map_or(0, |old| old.size());
        while (self.by_seq.len() > usize::from(BACKLOG_MAX) || self.size > SIZE_MAX)
            && let Some((seq, oldest)) = self.by_seq.pop_first()
        {
            (self.size, self.evicted_seq) = (self.size - oldest.size(), seq);
        }
    }

    /// Adds messages from storage. Those inserted since the read began are more recent.
    pub(super) fn fill(&mut self, messages: Vec<SharedMessage>) {
        for message in messages {
            if !self.by_seq.contains_key(&message.seq) {
                self.insert(message);
            }
        }
    }

    /// The messages above `seq`, oldest first, without tombstones and expired messages.
    pub(super) fn after(&self, seq: u64, quorum_ms: i64) -> Vec<SharedMessage> {
        let messages = self.by_seq.range(seq.saturating_add(1)..).map(|(_, message)| message);
        messages.filter(|m| !m.is_tombstone() && !m.is_expired(quorum_ms)).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::message::Message;

    fn message(seq: u64, size: usize) -> SharedMessage {
        Message { seq, payload: vec![0; size].into(), ..Message::example() }.into()
    }

    fn seqs(backlog: &Backlog) -> Vec<u64> {
        backlog.after(0, 0).iter().map(|message| message.seq).collect()
    }

    #[test]
    fn read_does_not_undo_a_removal_or_skip_a_large_message() {
        let mut backlog = Backlog::default();
        backlog.insert(message(2, 1).to_deleted().into());
        backlog.fill((1..=3).map(|seq| message(seq, 1)).collect());
        assert_eq!(seqs(&backlog), [1, 3]);

        let mut backlog = Backlog::default();
        backlog.insert(message(4, SIZE_MAX));
        backlog.insert(message(5, 1));
        backlog.fill((1..=3).map(|seq| message(seq, 1)).collect());
        assert_eq!(seqs(&backlog), [5]);
    }
}
