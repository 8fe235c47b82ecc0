//! A session's history of recent messages, kept in a cluster and for live channels. After a leader
//! or presence owner change, a message may be pushed twice or after a newer one (G6, G8).
//!
//! A session's first push of a channel sets its starting point. It then gets every later message,
//! even one that committed before its login, and no earlier one.

use std::{borrow::Cow, collections::VecDeque};

use crate::{
    model::{
        channel_info::kind,
        id::{ChannelId, Name},
        message::Message,
    },
    settings::Settings,
    shard::{message_id::ms_between, routing::RETENTION_MS},
    util::map::Map,
};

/// The number of channels tracked regardless of age. Further ones are tracked while their messages
/// may be redelivered.
const CHANNELS_MIN: usize = 256;
/// A session is closed if half as many are recent, because forgetting one could reorder it (G6).
const CHANNELS_MAX: usize = 131_072;
/// The maximum number of IDs tracked for messages without a seq.
const IDS_MAX: usize = 256;
/// The number of the session's own messages tracked regardless of age. Further ones are tracked
/// while they may be redelivered.
const SENT_MIN: usize = 2_048;

/// The position of a push relative to those that the session has received.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    /// No newer message of its channel has been pushed.
    Next,
    /// The message was already pushed to, or sent by, this session, or predates it.
    Skip,
    /// It precedes the first push of its channel. Every path repeats undelivered messages before it
    /// carries later ones, so this is a repeat for other sessions.
    BeforeFirst,
    /// A newer message of its channel has been pushed, and there is no record of this one. Or the
    /// history is full.
    Late,
}

/// The number of seqs per bitmap block.
const BLOCK: u64 = 128;
/// The number of blocks retained before the newest. They cover more than a channel's window.
const OLDER_MAX: usize = 13;

/// A sliding bitmap of the seqs pushed for one channel.
#[derive(Debug)]
struct Pushed {
    first: u64,
    highest: u64,
    /// The block containing `highest`. Bit `seq % BLOCK` is set if that seq was pushed.
    last: u128,
    /// The blocks before it, the newest at the end.
    older: VecDeque<u128>,
    /// When `highest` was pushed (`Now::mono_ms`).
    last_ms: u64,
}

impl Pushed {
    fn new(seq: u64, last_ms: u64) -> Self {
        Self { first: seq, highest: seq, last: 1 << (seq % BLOCK), older: VecDeque::new(), last_ms }
    }

    /// Whether `seq`, which must not exceed `highest`, was pushed.
    fn has(&self, seq: u64) -> bool {
        let block = match usize::try_from(self.highest / BLOCK - seq / BLOCK) {
            Ok(0) => Some(&self.last),
            Ok(back) => self.older.len().checked_sub(back).and_then(|index| self.older.get(index)),
            Err(_) => None,
        };
        block.is_some_and(|block| block >> (seq % BLOCK) & 1 != 0)
    }

    /// Records a `seq` greater than `highest`.
    fn add(&mut self, seq: u64, now_ms: u64) {
        let ahead = usize::try_from(seq / BLOCK - self.highest / BLOCK).unwrap_or(usize::MAX);
        if ahead > OLDER_MAX {
            self.older.clear();
            self.last = 0;
        } else {
            for _ in 0..ahead {
                if self.older.len() == OLDER_MAX {
                    self.older.pop_front();
                }
                self.older.push_back(std::mem::take(&mut self.last));
            }
        }
        self.last |= 1 << (seq % BLOCK);
        (self.highest, self.last_ms) = (seq, now_ms);
    }
}

/// The recent messages of one session.
#[derive(Debug, Default)]
pub(super) struct PushHistory {
    channels: Map<ChannelId, Pushed>,
    /// The number of channels that were left when old ones were last forgotten.
    retained_count: usize,
    /// IDs of seen messages that no bitmap covers.
    known: VecDeque<i64>,
    /// IDs of this session's recent sends, ascending. A redelivery may not identify the sending
    /// session.
    sent: VecDeque<i64>,
    /// The time of the last update (`Now::mono_ms`).
    last_ms: u64,
    /// Whether the session is or was a member of a live channel, which it may also watch.
    is_live_member: bool,
}

impl PushHistory {
    /// Classifies a message within its ordering key (see [`ordering_key`]), and records it as
    /// pushed if it is in order.
    pub(super) fn push(
        &mut self,
        uid: &Name,
        message: &Message,
        order: &ChannelId,
        (settings, now_ms): (&Settings, u64),
    ) -> Order {
        self.last_ms = now_ms;
        let own = message.from == *uid && self.has_sent(message.id);
        if own || self.known.contains(&message.id) {
            return Order::Skip;
        }
        let seq = message.seq;
        if seq == 0 {
            self.mark_seen(message.id, now_ms);
            return Order::Next;
        }
        let Some(pushed) = self.channels.get_mut(order) else {
            if message.is_before_login() {
                return Order::Skip;
            }
            self.is_live_member |= order.kind == kind::LIVE;
            if !self.make_room(settings, now_ms) {
                return Order::Late;
            }
            self.channels.insert(order.clone(), Pushed::new(seq, now_ms));
            return Order::Next;
        };
        if seq <= pushed.highest {
            return if pushed.has(seq) || message.is_before_login() {
                Order::Skip
            } else if seq < pushed.first {
                Order::BeforeFirst
            } else {
                Order::Late
            };
        }
        pushed.add(seq, now_ms);
        Order::Next
    }

    /// Forgets old channels whenever their number has doubled. Returns whether another one fits.
    fn make_room(&mut self, settings: &Settings, now_ms: u64) -> bool {
        let due_count =
            (2 * self.retained_count).clamp(settings.capped(CHANNELS_MIN), CHANNELS_MAX);
        if self.channels.len() >= due_count {
            self.channels.retain(|_, pushed| now_ms <= pushed.last_ms + RETENTION_MS);
            self.retained_count = self.channels.len();
            // Near the limit, every further channel would need another scan.
            return self.retained_count < CHANNELS_MAX / 2;
        }
        true
    }

    /// Records that the session has changed from a room's member to its viewer.
    pub(super) fn mark_former_member(&mut self, now_ms: u64) {
        (self.is_live_member, self.last_ms) = (true, now_ms);
    }

    /// Whether a message for a room's viewers is in order with those for its members. Records it if so.
    #[inline]
    pub(super) fn broadcast(
        &mut self,
        uid: &Name,
        message: &Message,
        at: (&Settings, u64),
    ) -> bool {
        if !self.is_live_member || message.seq == 0 || message.is_notification() {
            // After a failover, the new leader does not know which session sent a message.
            return !self.has_sent(message.id);
        }
        let order = ordering_key(message);
        let is_next = self.push(uid, message, &order, at) == Order::Next;
        // It may have overtaken a push that the session is owed.
        if let Some(pushed) = self.channels.get_mut(&*order) {
            pushed.first = 0;
        }
        is_next
    }

    /// The highest seq of a channel that was recently pushed, or 0.
    pub(super) fn highest(&self, channel: &ChannelId) -> u64 {
        self.channels.get(channel).map_or(0, |pushed| pushed.highest)
    }

    /// Records a message that the client has learned of without a push.
    pub(super) fn mark_seen(&mut self, message_id: i64, now_ms: u64) {
        self.last_ms = now_ms;
        if self.known.len() >= IDS_MAX {
            self.known.pop_front();
        }
        self.known.push_back(message_id);
    }

    /// Records a message sent by this session.
    pub(super) fn mark_sent(&mut self, message_id: i64, now_ms: u64) {
        self.last_ms = now_ms;
        let is_old = |first: &mut i64| ms_between(*first, message_id) > RETENTION_MS;
        while self.sent.len() >= SENT_MIN && self.sent.pop_front_if(is_old).is_some() {}
        self.sent.push_back(message_id);
    }

    /// Whether this session sent the message recently.
    pub(super) fn has_sent(&self, message_id: i64) -> bool {
        self.sent.binary_search(&message_id).is_ok()
    }

    /// Whether all recorded messages are too old to be redelivered.
    pub(super) fn is_expired(&self, now_ms: u64) -> bool {
        self.last_ms + RETENTION_MS < now_ms
    }
}

/// The key under which a message's order is tracked, identical for all recipients. It is the
/// channel, except that each stream orders its events separately, under an ID that no channel can
/// have.
pub(super) fn ordering_key(message: &Message) -> Cow<'_, ChannelId> {
    let (channel, client_msg_no) = (&message.channel, &message.client_msg_no);
    if message.is_event() {
        let id = format!("{}\n{client_msg_no}\n", channel.id);
        Cow::Owned(ChannelId::new(id, channel.kind))
    } else {
        Cow::Borrowed(channel)
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn message(channel: &str, seq: u64, id: i64) -> Message {
        Message { id, seq, channel: ChannelId::new(channel, 2), ..Message::example() }
    }

    fn push(history: &mut PushHistory, channel: &str, seq: u64) -> Order {
        let message = message(channel, seq, i64::try_from(seq).unwrap());
        history.push(&"b".into(), &message, &ordering_key(&message), (&Settings::default(), 0))
    }

    #[test]
    fn channels_are_independent() {
        let mut history = PushHistory::default();
        assert_eq!(push(&mut history, "g", 9), Order::Next);
        assert_eq!(push(&mut history, "h", 3), Order::Next);
        assert_eq!(push(&mut history, "g", 8), Order::BeforeFirst);
        assert_eq!(push(&mut history, "h", 3), Order::Skip);
    }

    #[test]
    fn own_and_unstored_messages_dedupe_by_id() {
        let mut history = PushHistory::default();
        history.mark_sent(7, 0);
        let own = |history: &mut PushHistory, seq, id| {
            let message = message("g", seq, id);
            history.push(&"a".into(), &message, &ordering_key(&message), (&Settings::default(), 0))
        };
        assert_eq!(own(&mut history, 4, 7), Order::Skip);
        assert_eq!(own(&mut history, 0, 8), Order::Next);
        assert_eq!(own(&mut history, 0, 8), Order::Skip);
        history.mark_seen(9, 0);
        assert_eq!(own(&mut history, 5, 9), Order::Skip);
    }

    #[test]
    fn own_messages_are_tracked_while_redeliverable() {
        let mut history = PushHistory::default();
        (1..10_000).for_each(|id| history.mark_sent(id, 0));
        assert!(history.has_sent(1));
        history.mark_sent(i64::MAX, 0);
        assert_eq!(history.sent.len(), SENT_MIN);
    }

    #[test]
    fn channels_are_tracked_while_redeliverable() {
        let mut history = PushHistory::default();
        let mut push_at = |number: usize, now_ms| {
            let message = message(&format!("g{number}"), 5, 5);
            let at = (&Settings::default(), now_ms);
            (history.push(&"b".into(), &message, &message.channel, at), history.channels.len())
        };
        for number in 0..10_000 {
            assert_eq!(push_at(number, 0).0, Order::Next);
        }
        assert_eq!(push_at(0, RETENTION_MS), (Order::Skip, 10_000));
        let later = (10_000..20_000).map(|number| push_at(number, RETENTION_MS + 1));
        assert_eq!(later.collect::<Vec<_>>().last(), Some(&(Order::Next, 10_000)));
    }

    #[test]
    fn full_history_forgets_nothing() {
        let mut history = PushHistory::default();
        let is_next = |number: &usize| push(&mut history, &format!("g{number}"), 5) == Order::Next;
        assert_eq!((0..=CHANNELS_MAX).take_while(is_next).count(), CHANNELS_MAX / 2);
        assert_eq!(push(&mut history, "g0", 5), Order::Skip);
    }

    proptest! {
        /// Accepted seqs strictly increase, none is pushed twice, and a higher seq is never held
        /// back.
        #[test]
        fn pushes_leave_in_seq_order(seqs in prop::collection::vec(1_u64..4_000, 0..400)) {
            let mut history = PushHistory::default();
            let mut out = BTreeSet::new();
            for seq in seqs {
                let highest = out.last().copied().unwrap_or(0);
                match push(&mut history, "g", seq) {
                    Order::Next => prop_assert!(seq > highest),
                    Order::Skip => prop_assert!(out.contains(&seq)),
                    Order::BeforeFirst => {
                        prop_assert!(out.first().is_some_and(|first| seq < *first));
                        continue;
                    }
                    Order::Late => {
                        prop_assert!(seq < highest);
                        prop_assert!(!out.contains(&seq) || highest - seq >= 13 * BLOCK);
                        continue;
                    }
                }
                out.insert(seq);
            }
        }
    }
}
