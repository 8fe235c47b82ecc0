//! The latest sends that this shard has rejected, for the message trace. They are only in memory.
//!
//! A sender that is rejected in a loop must not displace everyone else, so each sender has a short
//! list. Senders are kept in two generations: once the current one is full, the older one is dropped
//! whole, which needs no search for the oldest sender.

use std::{cmp::Reverse, collections::VecDeque};

use crate::{
    model::{
        id::Name,
        rejection::{RejectedSend, RejectedSends, RejectionFilter},
    },
    util::map::Map,
};

const PER_SENDER_MAX: usize = 8;
const SENDERS_PER_GENERATION: usize = 256;
/// Clients choose the channel ID and `client_msg_no`. Longer ones are truncated.
const NAME_SIZE_MAX: usize = 512;
const REPLY_COUNT_MAX: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct RecentRejections {
    current: Map<Name, Sender>,
    older: Map<Name, Sender>,
    /// When the shard began to accept sends, or the newest rejection of a dropped generation.
    complete_since_ms: Option<i64>,
}

#[derive(Debug, Default)]
struct Sender {
    /// Oldest first.
    sends: VecDeque<RejectedSend>,
    /// The time of the newest rejection that did not fit.
    dropped_ms: i64,
}

fn truncate(name: &mut Name) {
    if name.len() > NAME_SIZE_MAX {
        *name = name.get(..name.floor_char_boundary(NAME_SIZE_MAX)).unwrap_or_default().into();
    }
}

impl RecentRejections {
    /// Notes that the shard accepts sends. Only the first call counts.
    pub(crate) fn begin(&mut self, unix_ms: i64) {
        self.complete_since_ms.get_or_insert(unix_ms);
    }

    pub(crate) fn push(&mut self, mut send: RejectedSend) {
        truncate(&mut send.client_msg_no);
        if let Some(channel) = &mut send.channel {
            truncate(&mut channel.id);
        }
        if self.current.len() >= SENDERS_PER_GENERATION && !self.current.contains_key(&send.from) {
            let dropped = std::mem::replace(&mut self.older, std::mem::take(&mut self.current));
            let times = dropped.values().filter_map(|sender| sender.sends.back());
            self.complete_since_ms = self.complete_since_ms.max(times.map(|it| it.time_ms).max());
        }
        let sender = self.current.entry(send.from.clone()).or_default();
        if sender.sends.len() == PER_SENDER_MAX
            && let Some(oldest) = sender.sends.pop_front()
        {
            sender.dropped_ms = oldest.time_ms;
        }
        sender.sends.push_back(send);
    }

    pub(crate) fn find(&self, filter: &RejectionFilter, now_ms: i64) -> RejectedSends {
        let mut complete_since_ms = self.complete_since_ms.unwrap_or(now_ms);
        let mut sends = Vec::new();
        for (uid, sender) in self.current.iter().chain(&self.older) {
            if filter.from.as_ref().is_none_or(|from| from == uid) {
                complete_since_ms = complete_since_ms.max(sender.dropped_ms);
                sends.extend(sender.sends.iter().rev().filter(|send| filter.matches(send)));
            }
        }
        sends.sort_by_key(|send| Reverse(send.time_ms));
        if let Some(first_omitted) = sends.get(REPLY_COUNT_MAX) {
            complete_since_ms = complete_since_ms.max(first_omitted.time_ms);
        }
        let sends = sends.into_iter().take(REPLY_COUNT_MAX).cloned().collect();
        RejectedSends { sends, complete_since_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::id::ChannelId;

    const START_MS: i64 = 1_000;

    fn started() -> RecentRejections {
        let mut record = RecentRejections::default();
        record.begin(START_MS);
        record.begin(START_MS + 1);
        record
    }

    fn send(from: &str, time_ms: i64) -> RejectedSend {
        RejectedSend {
            message_id: time_ms,
            from: from.into(),
            channel: Some(ChannelId::new("g", 2)),
            client_msg_no: "n".into(),
            reason: 3,
            is_from_hook: false,
            time_ms,
        }
    }

    /// The times of a sender's rejections, and since when they are complete.
    fn times(record: &RecentRejections, from: &str) -> (Vec<i64>, i64) {
        let filter = RejectionFilter { from: Some(from.into()), ..RejectionFilter::default() };
        let found = record.find(&filter, i64::MAX);
        (found.sends.iter().map(|send| send.time_ms).collect(), found.complete_since_ms)
    }

    #[test]
    fn flooding_sender_displaces_only_its_own_rejections() {
        let mut record = started();
        record.push(send("ann", 2_000));
        (3_000..=9_000).for_each(|time_ms| record.push(send("bot", time_ms)));
        assert_eq!(times(&record, "ann"), (vec![2_000], START_MS));
        assert_eq!(times(&record, "bot"), ((8_993..=9_000).rev().collect(), 8_992));
    }

    #[test]
    fn dropped_senders_make_earlier_times_incomplete() {
        let mut record = started();
        (2_000..4_000).for_each(|time_ms| record.push(send(&format!("u{time_ms}"), time_ms)));
        assert!(record.current.len() + record.older.len() <= 2 * SENDERS_PER_GENERATION);
        for time_ms in 2_000..4_000 {
            let (found, complete_since_ms) = times(&record, &format!("u{time_ms}"));
            assert_eq!(found.is_empty(), time_ms <= complete_since_ms, "{time_ms}");
        }
        let all = record.find(&RejectionFilter::default(), 0);
        assert_eq!((all.sends.len(), all.complete_since_ms), (REPLY_COUNT_MAX, 3_935));
    }

    #[test]
    fn long_names_are_truncated_between_characters() {
        let (mut record, name) = (started(), Name::from("群".repeat(10_000)));
        let channel = Some(ChannelId::new(name.clone(), 2));
        record.push(RejectedSend { channel, client_msg_no: name, ..send("ann", 2_000) });
        let short = Name::from("群".repeat(170));
        let channel = Some(ChannelId::new(short.clone(), 2));
        let expected = RejectedSend { channel, client_msg_no: short, ..send("ann", 2_000) };
        assert_eq!(record.find(&RejectionFilter::default(), 0).sends, [expected]);
    }
}
