//! Merges the matches of all channels, and keeps only those of the requested pages.
//!
//! A match ranks by the lowest timestamp and ID among it and its channel's higher seqs. That keeps
//! each channel in descending seq even if its timestamps are not, so the dropped matches are always
//! a channel's last ones, and one position describes what remains.

use std::collections::BTreeMap;

use jindou_core::model::message::Message;

use super::scope::Chat;

/// The size of the kept matches, and of a response. One message always fits.
pub(super) const SIZE_MAX: usize = 8 << 20;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    time: (i64, i64),
    /// The index of its [`Chat`].
    chat: usize,
    seq: u64,
}

pub(super) struct Ranking {
    pub(super) count_max: usize,
    kept: BTreeMap<Rank, Message>,
    size: usize,
    /// The highest rank that was dropped.
    cutoff: Option<Rank>,
    /// Whether a match was dropped because of [`SIZE_MAX`].
    pub(super) is_shortened: bool,
}

impl Ranking {
    pub(super) fn new(count_max: usize) -> Self {
        Self { count_max, kept: BTreeMap::new(), size: 0, cutoff: None, is_shortened: false }
    }

    /// Adds a channel's next match.
    pub(super) fn add(&mut self, chats: &mut [Chat], index: usize, message: Message) {
        let Some(chat) = chats.get_mut(index) else { return };
        chat.found += 1;
        chat.oldest = chat.oldest.min((message.timestamp, message.id));
        let rank = Rank { time: chat.oldest, chat: index, seq: message.seq };
        if Some(rank) < self.cutoff {
            return self.postpone(chats, rank);
        }
        self.size += size_of(&message);
        self.kept.insert(rank, message);
        while (self.kept.len() > self.count_max || (self.size > SIZE_MAX && self.kept.len() > 1))
            && let Some((rank, dropped)) = self.kept.pop_first()
        {
            self.size -= size_of(&dropped);
            self.is_shortened |= self.kept.len() < self.count_max;
            self.postpone(chats, rank);
        }
    }

    /// Removes the highest match.
    pub(super) fn pop(&mut self) -> Option<(Rank, Message)> {
        self.kept.pop_last()
    }

    /// Leaves a match to the next request.
    pub(super) fn postpone(&mut self, chats: &mut [Chat], rank: Rank) {
        self.cutoff = self.cutoff.max(Some(rank));
        if let Some(chat) = chats.get_mut(rank.chat) {
            chat.postponed = chat.postponed.max(rank.seq);
        }
    }
}

fn size_of(message: &Message) -> usize {
    message.payload.len() + message.from.len() + message.client_msg_no.len() + message.topic.len()
}
