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
    shard::{context::Context, memory::Charge, message_id::ms_between, routing::RETENTION_MS},
    util::map::Map,
};

/// The number of channels tracked regardless of age and memory. Further ones are tracked while their
/// messages may be redelivered, and count against the memory budget.
const CHANNELS_MIN: usize = 256;
/// The bytes charged for a channel in addition to its ID, including spare capacity.
const CHANNEL_OVERHEAD: usize = 256;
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
    /// A newer message of its channel has been pushed, and there is no record of this one.
    Late,
    /// There is no memory to track its channel, and forgetting another could reorder that (G6).
    Full,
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
    /// The bytes of the channels beyond [`CHANNELS_MIN`].
    charge: Option<Charge>,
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
        ctx: &Context,
    ) -> Order {
        let now_ms = ctx.now.mono_ms;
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
            if !self.make_room(order, ctx) {
                return Order::Full;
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

    /// Returns whether another channel fits, and charges for it if it is beyond the reserve.
    fn make_room(&mut self, channel: &ChannelId, ctx: &Context) -> bool {
        let account = &ctx.memory.push_history;
        if self.charge.is_none() && account.is_full() {
            self.forget_old_channels(ctx);
        }
        if self.channels.len() < ctx.settings.capped(CHANNELS_MIN) {
            return true;
        }
        if account.is_full() {
            return false;
        }
        self.charge = Some(account.charge(self.charged_size() + size_of_channel(channel)));
        true
    }

    /// Forgets the channels whose messages are too old to be redelivered, if there are many.
    pub(super) fn forget_old_channels(&mut self, ctx: &Context) {
        let reserve = ctx.settings.capped(CHANNELS_MIN);
        if self.channels.len() < reserve {
            return;
        }
        self.channels.retain(|_, pushed| ctx.now.mono_ms <= pushed.last_ms + RETENTION_MS);
        self.channels.shrink_to(2 * self.channels.len());
        let charged = self.channels.keys().skip(reserve);
        let size: usize = charged.map(size_of_channel).sum();
        self.charge = (size > 0).then(|| ctx.memory.push_history.charge(size));
    }

    /// The bytes that it has charged to the budget.
    pub(super) fn charged_size(&self) -> usize {
        self.charge.as_ref().map_or(0, Charge::size)
    }

    /// Records that the session has changed from a room's member to its viewer.
    pub(super) fn mark_former_member(&mut self, now_ms: u64) {
        (self.is_live_member, self.last_ms) = (true, now_ms);
    }

    /// Whether a message for a room's viewers is in order with those for its members. Records it if so.
    #[inline]
    pub(super) fn broadcast(&mut self, uid: &Name, message: &Message, ctx: &Context) -> bool {
        if !self.is_live_member || message.seq == 0 || message.is_notification() {
            // After a failover, the new leader does not know which session sent a message.
            return !self.has_sent(message.id);
        }
        let order = ordering_key(message);
        let is_next = self.push(uid, message, &order, ctx) == Order::Next;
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

fn size_of_channel(channel: &ChannelId) -> usize {
    CHANNEL_OVERHEAD + channel.id.len()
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

    use std::{collections::BTreeSet, sync::Arc};

    use proptest::prelude::*;

    use super::*;
    use crate::{memory_budget::Budget, model::id::ShardId, settings::Settings};

    /// A history with its shard's context.
    struct Fixture {
        history: PushHistory,
        ctx: Context,
    }

    impl Fixture {
        fn new(budget: Budget) -> Self {
            let settings = Arc::new(Settings { budget, ..Settings::default() });
            Self {
                history: PushHistory::default(),
                ctx: Context::new(ShardId(0), settings, [0; 32]),
            }
        }

        fn push_as(&mut self, uid: &str, message: &Message) -> Order {
            self.history.push(&uid.into(), message, &ordering_key(message), &self.ctx)
        }

        fn push(&mut self, channel: &str, seq: u64) -> Order {
            self.push_as("b", &message(channel, seq, i64::try_from(seq).unwrap()))
        }
    }

    fn message(channel: &str, seq: u64, id: i64) -> Message {
        Message { id, seq, channel: ChannelId::new(channel, 2), ..Message::example() }
    }

    #[test]
    fn channels_are_independent() {
        let mut fixture = Fixture::new(Budget::default());
        assert_eq!(fixture.push("g", 9), Order::Next);
        assert_eq!(fixture.push("h", 3), Order::Next);
        assert_eq!(fixture.push("g", 8), Order::BeforeFirst);
        assert_eq!(fixture.push("h", 3), Order::Skip);
    }

    #[test]
    fn own_and_unstored_messages_dedupe_by_id() {
        let mut fixture = Fixture::new(Budget::default());
        fixture.history.mark_sent(7, 0);
        assert_eq!(fixture.push_as("a", &message("g", 4, 7)), Order::Skip);
        assert_eq!(fixture.push_as("a", &message("g", 0, 8)), Order::Next);
        assert_eq!(fixture.push_as("a", &message("g", 0, 8)), Order::Skip);
        fixture.history.mark_seen(9, 0);
        assert_eq!(fixture.push_as("a", &message("g", 5, 9)), Order::Skip);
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
        let mut fixture = Fixture::new(Budget::default());
        for number in 0..10_000 {
            assert_eq!(fixture.push(&format!("g{number}"), 5), Order::Next);
        }
        fixture.ctx.now.mono_ms += RETENTION_MS;
        fixture.history.forget_old_channels(&fixture.ctx);
        assert_eq!([fixture.push("g0", 5), fixture.push("g1", 6)], [Order::Skip, Order::Next]);
        fixture.ctx.now.mono_ms += 1;
        fixture.history.forget_old_channels(&fixture.ctx);
        assert_eq!(fixture.history.channels.len(), 1);
        assert_eq!(fixture.ctx.memory.push_history.used(), 0);
    }

    #[test]
    fn g18_full_history_forgets_nothing_and_leaves_others_their_reserve() {
        let mut fixture = Fixture::new(Budget(1 << 20));
        let fill = |fixture: &mut Fixture| {
            (0..).take_while(|number| fixture.push(&format!("g{number}"), 5) == Order::Next).count()
        };
        let count_max = CHANNELS_MIN + fixture.ctx.memory.push_history.limit() / CHANNEL_OVERHEAD;
        assert!((CHANNELS_MIN + 1..=count_max).contains(&fill(&mut fixture)));
        assert_eq!([fixture.push("g0", 5), fixture.push("h", 5)], [Order::Skip, Order::Full]);
        let full = std::mem::take(&mut fixture.history);
        assert_eq!(fill(&mut fixture), CHANNELS_MIN);
        fixture.ctx.now.mono_ms += RETENTION_MS + 1;
        assert_eq!(fixture.push("h", 5), Order::Next, "old channels take no place in the reserve");
        drop(full);
        assert_eq!(fixture.ctx.memory.push_history.used(), 0);
    }

    proptest! {
        /// Accepted seqs strictly increase, none is pushed twice, and a higher seq is never held
        /// back.
        #[test]
        fn pushes_leave_in_seq_order(seqs in prop::collection::vec(1_u64..4_000, 0..400)) {
            let mut fixture = Fixture::new(Budget::default());
            let mut out = BTreeSet::new();
            for seq in seqs {
                let highest = out.last().copied().unwrap_or(0);
                match fixture.push("g", seq) {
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
                    Order::Full => prop_assert!(false, "one channel needs no budget"),
                }
                out.insert(seq);
            }
        }
    }
}
