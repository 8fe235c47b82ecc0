//! A user's total unread count, as shown on an app badge (`webhook.unreadOn`).
//!
//! Each offline event needs the total, but computing it reads all of the user's conversations. So
//! the API computes it once, and the user's leader caches it with each conversation's *end*: its
//! last seq and read position. Offline events, conversation changes and the user's own messages
//! then adjust it in constant time. Messages received while online or in hidden conversations are
//! not observed, so the count is invalidated by a login and expires after a timeout.
//!
//! For example, chat A is read to seq 1 of 3 and chat B to 4 of 5, so the total is 3. An offline
//! event for seq 4 of A makes it 4, and a repeat of that event changes nothing. The user's own
//! message in A marks that chat as read, which leaves 1.
//!
//! Once channels may have seq gaps, which are unknown here, a difference of seqs is no longer a
//! message count. An event that skips a seq, or a changed conversation, then invalidates the count.

use super::User;
use crate::{
    model::{
        id::ChannelId,
        row::{Conversation, UnreadRange},
    },
    util::map::Map,
};

/// The lifetime of a cached count.
const TTL_MS: u64 = 30_000;

/// The conditions under which a count is cached or read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UnreadStamp {
    /// `Now::mono_ms`.
    pub(crate) now_ms: u64,
    /// The term of the user's leader. A count is valid for only one term, because other leaders
    /// observe other messages.
    pub(crate) term: u64,
    /// Whether channels may have seq gaps.
    pub(crate) has_gaps: bool,
}

/// A cached total and its per-conversation inputs.
#[derive(Debug, Default)]
pub(super) struct Unread {
    /// By conversation: the last seq, and a lower bound on the read position.
    ends: Map<ChannelId, (u64, u64)>,
    total: u64,
    /// False while the API computes it. `ends` then collects own messages that it may miss.
    is_counted: bool,
    until_ms: u64,
    term: u64,
    has_gaps: bool,
}

impl Unread {
    /// The approximate size in bytes.
    pub(super) fn size(&self) -> usize {
        64 + 64 * self.ends.len()
    }
}

fn unread((last, read): (u64, u64), row: Option<&Conversation>) -> u64 {
    let row = row.filter(|row| !row.is_hidden());
    row.map_or(0, |row| last.saturating_sub(read.max(row.read_position())))
}

impl User {
    /// The cached count, updated for the `new` message; `None` if it must be computed.
    pub(crate) fn unread(
        &mut self,
        stamp: UnreadStamp,
        new: Option<&(ChannelId, u64)>,
    ) -> Option<u64> {
        let UnreadStamp { now_ms, term, has_gaps } = stamp;
        let may_cross_gap = |count: &Unread| {
            let last = |channel| count.ends.get(channel).map_or(0, |end| end.0);
            !count.has_gaps
                || new.is_some_and(|(channel, seq)| seq.saturating_sub(last(channel)) > 1)
        };
        self.unread.take_if(|count| {
            count.until_ms <= now_ms
                || count.term != term
                || (has_gaps && count.is_counted && may_cross_gap(count))
        });
        let count = self.unread.get_or_insert_default();
        if !count.is_counted {
            (count.until_ms, count.term) = (now_ms + TTL_MS, term);
            return None;
        }
        let Some((channel, seq)) = new else {
            return Some(count.total);
        };
        let row = self.conversations.get(channel);
        let end = count.ends.entry(channel.clone()).or_default();
        let before = unread(*end, row);
        end.0 = end.0.max(*seq);
        count.total = count.total.saturating_sub(before) + unread(*end, row);
        // The conversation that this message creates may not exist yet.
        Some(count.total + u64::from(row.is_none_or(Conversation::has_left)))
    }

    /// Caches a computed count. Concurrent computations may each have seen different messages, so
    /// they are merged.
    pub(crate) fn cache_unread(&mut self, stamp: UnreadStamp, ends: Vec<UnreadRange>) {
        let UnreadStamp { now_ms, term, has_gaps } = stamp;
        let mut count = self.unread.take().filter(|count| count.term == term).unwrap_or_default();
        for UnreadRange { channel, last_seq, read_to } in ends {
            let end = count.ends.entry(channel).or_default();
            *end = (end.0.max(last_seq), end.1.max(read_to));
        }
        let all = count.ends.iter();
        count.total = all.map(|(channel, end)| unread(*end, self.conversations.get(channel))).sum();
        (count.until_ms, count.term, count.has_gaps) = (now_ms + TTL_MS, term, has_gaps);
        count.is_counted = true;
        self.unread = Some(count);
    }

    /// Sending a message marks it and all earlier ones as read.
    pub(crate) fn count_own_message(&mut self, channel: ChannelId, seq: u64) {
        if let (Some(count), Some(row)) = (&mut self.unread, self.conversations.get(&channel)) {
            let end = count.ends.entry(channel).or_default();
            let before = unread(*end, Some(row));
            *end = (end.0.max(seq), end.1.max(seq));
            count.total = count.total.saturating_sub(before) + unread(*end, Some(row));
        }
    }

    /// Invalidates the count when the user comes online and stops getting offline events.
    pub(crate) fn invalidate_unread(&mut self) {
        self.unread = None;
    }

    /// Adjusts the count when a conversation is changed or deleted.
    pub(super) fn adjust_unread(
        &mut self,
        channel: &ChannelId,
        old: Option<&Conversation>,
        new: Option<&Conversation>,
    ) {
        self.unread.take_if(|count| count.has_gaps && channel.command_base().is_none());
        let was_hidden = old.is_some_and(|old| old.is_hidden() && !old.has_left());
        if was_hidden && new.is_some_and(|new| !new.is_hidden()) {
            // Messages that arrived while the conversation was hidden were not counted.
            self.unread = None;
        } else if let Some(count) = &mut self.unread
            && let Some(end) = count.ends.get(channel)
        {
            count.total = count.total.saturating_sub(unread(*end, old)) + unread(*end, new);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{entry::ConversationAction, model::row::UserRows};

    const TERM: u64 = 7;

    fn stamp_at(now_ms: u64, term: u64) -> UnreadStamp {
        UnreadStamp { now_ms, term, has_gaps: false }
    }

    fn channel(id: &str) -> ChannelId {
        ChannelId::new(id, 2)
    }

    fn end(id: &str, last_seq: u64, read_to: u64) -> UnreadRange {
        UnreadRange { channel: channel(id), last_seq, read_to }
    }

    fn change(user: &mut User, id: &str, action: ConversationAction) {
        user.change(&channel(id), action, 1, &mut Vec::new());
    }

    /// A member of two group channels, with one message read in `a`, none in `b`, and a cached
    /// count.
    fn counted() -> User {
        let mut user = User::new("u".into(), UserRows::default());
        for (id, read_to) in [("a", 1), ("b", 0)] {
            change(&mut user, id, ConversationAction::Join { read_to });
        }
        user.cache_unread(stamp_at(0, TERM), vec![end("a", 3, 1), end("b", 5, 4)]);
        user
    }

    fn total(user: &mut User, new: Option<(&str, u64)>) -> Option<u64> {
        let new = new.map(|(id, seq)| (channel(id), seq));
        user.unread(stamp_at(1, TERM), new.as_ref())
    }

    #[test]
    fn count_tracks_messages_and_conversations() {
        use ConversationAction::{DeleteTo, Hide, Join, Leave, ReadTo};
        let mut user = counted();
        assert_eq!(total(&mut user, None), Some(3));
        assert_eq!(total(&mut user, Some(("a", 4))), Some(4));
        assert_eq!(total(&mut user, Some(("a", 4))), Some(4), "duplicate event");
        assert_eq!(
            total(&mut user, Some(("new", 1))),
            Some(5),
            "the conversation does not exist yet"
        );
        change(&mut user, "new", ConversationAction::OpenIfAbsent { read_to: 0 });
        assert_eq!(total(&mut user, None), Some(5));
        let steps = [
            ("a", ReadTo { read_to: 2 }, 4),
            ("a", DeleteTo { seq: 4 }, 2),
            ("b", Hide, 1),
            ("b", Leave, 1),
        ];
        for (id, action, left) in steps {
            change(&mut user, id, action);
            assert_eq!(total(&mut user, None), Some(left), "{id}: {action:?}");
        }
        assert_eq!(
            total(&mut user, Some(("b", 6))),
            Some(2),
            "a rejoined user has no conversation yet"
        );
        change(&mut user, "b", Join { read_to: 5 });
        assert_eq!(total(&mut user, None), Some(2));
    }

    #[test]
    fn new_conversation_counts_once_created() {
        let mut user = counted();
        user.cache_unread(stamp_at(0, TERM), vec![end("new", 1, 0)]);
        assert_eq!(total(&mut user, None), Some(3));
        change(&mut user, "new", ConversationAction::OpenIfAbsent { read_to: 0 });
        assert_eq!(total(&mut user, None), Some(4));
    }

    #[test]
    fn showing_hidden_conversation_invalidates_count() {
        use ConversationAction::{Hide, Show};
        let mut user = counted();
        change(&mut user, "b", Hide);
        assert_eq!(total(&mut user, None), Some(2));
        change(&mut user, "b", Show);
        assert_eq!(total(&mut user, None), None, "hidden messages raised no offline events");

        let mut user = counted();
        change(&mut user, "b", Hide);
        user.invalidate_unread();
        user.cache_unread(stamp_at(0, TERM), vec![end("a", 3, 1)]);
        assert_eq!(total(&mut user, None), Some(2));
        change(&mut user, "b", Show);
        assert_eq!(total(&mut user, None), None, "the hidden conversation was not counted");
    }

    #[test]
    fn count_is_not_carried_across_a_possible_gap() {
        let stamp = UnreadStamp { has_gaps: true, ..stamp_at(0, TERM) };
        assert_eq!(counted().unread(stamp, None), None, "it was cached before the loss");
        let cached = || {
            let mut user = counted();
            user.cache_unread(stamp, Vec::new());
            user
        };
        for (id, seq, total) in [("a", 4, Some(4)), ("a", 900, None), ("new", 900, None)] {
            assert_eq!(cached().unread(stamp, Some(&(channel(id), seq))), total);
        }
        let mut user = cached();
        change(&mut user, "a", ConversationAction::ReadTo { read_to: 2 });
        assert_eq!(user.unread(stamp, None), None);
    }

    #[test]
    fn own_message_is_not_lost_to_a_concurrent_count() {
        for has_gaps in [false, true] {
            let (mut user, stamp) = (counted(), UnreadStamp { has_gaps, ..stamp_at(0, TERM) });
            user.invalidate_unread();
            assert_eq!(user.unread(stamp, None), None);
            user.count_own_message(channel("a"), 4);
            assert_eq!(user.unread(stamp, None), None);
            user.cache_unread(stamp, vec![end("a", 3, 1), end("b", 5, 4)]);
            assert_eq!(user.unread(stamp, Some(&(channel("a"), 5))), Some(2));
            user.count_own_message(channel("a"), 2);
            assert_eq!(user.unread(stamp, None), Some(2), "a late report changes nothing");
        }
    }

    #[test]
    fn concurrent_counts_are_merged() {
        let mut user = counted();
        user.cache_unread(stamp_at(0, TERM), vec![end("a", 2, 1), end("b", 7, 4)]);
        assert_eq!(total(&mut user, None), Some(5));
    }

    #[test]
    fn timeout_term_change_and_login_invalidate_count() {
        assert_eq!(counted().unread(stamp_at(TTL_MS - 1, TERM), None), Some(3));
        assert_eq!(counted().unread(stamp_at(TTL_MS, TERM), None), None);
        assert_eq!(counted().unread(stamp_at(1, TERM + 1), None), None);
        let mut user = counted();
        user.invalidate_unread();
        assert_eq!(total(&mut user, None), None);
    }
}
