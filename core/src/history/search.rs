//! Reads channels backwards for the messages that match a user's search.

use super::{
    Store, StoreResult,
    keys::UserIndex,
    limits::{PAGE_SIZE_FULL, WORK_UNIT_SIZE},
    user_floor,
};
use crate::{
    model::{
        access::may_read,
        change::ChangeTime,
        message::{Message, flag, setting},
        search::{Search, SearchFilter, SearchRange, Searched},
    },
    protocol::search::Matcher,
};

/// The work after which a step ends, in the units of [`super::limits::WORK_MAX`].
const STEP_WORK_MAX: usize = 4_096;
/// The work that even an overdue step does, so that a search progresses on a busy machine.
const STEP_WORK_MIN: usize = 64;
/// The cost of checking access to a channel and seeking in it.
const CHANNEL_WORK: usize = 16;

/// The results of the first ranges, and at least of one.
pub(super) fn step(
    store: &dyn Store,
    search: &Search,
    time: ChangeTime,
) -> StoreResult<Vec<Searched>> {
    let matcher = Matcher::new(&search.filter);
    let mut step = Step { store, search, matcher, time, work: 0, reply_size: 0 };
    let mut results = Vec::new();
    for range in &search.ranges {
        results.push(step.channel(range)?);
        step.work += CHANNEL_WORK;
        if step.is_full() {
            break;
        }
    }
    Ok(results)
}

struct Step<'a> {
    store: &'a dyn Store,
    search: &'a Search,
    matcher: Matcher,
    time: ChangeTime,
    work: usize,
    reply_size: usize,
}

impl Step<'_> {
    fn is_full(&self) -> bool {
        self.work >= STEP_WORK_MAX
            || self.reply_size >= PAGE_SIZE_FULL
            || (self.work >= STEP_WORK_MIN && self.store.is_overdue())
    }

    fn channel(&mut self, range: &SearchRange) -> StoreResult<Searched> {
        let (store, search, channel) = (self.store, self.search, &range.channel);
        let (reader, mut result) = (&*search.reader, Searched::default());
        if !may_read(channel, reader, |list| store.is_listed(channel, list, reader))? {
            return Ok(result);
        }
        let state = store.state(channel)?;
        let own_floor = if state.has_user_views { user_floor(store, channel, reader)? } else { 0 };
        let floor = state.floor.max(own_floor);
        if floor >= range.last {
            return Ok(result);
        }
        let is_hidden = |seq| -> StoreResult<bool> {
            let key = UserIndex::Hidden.key(reader, seq);
            Ok(state.has_user_views && store.extra(channel, &key)?.is_some())
        };
        for message in store.messages(channel, floor + 1..=range.last).rev() {
            let message = message?;
            if self.is_full()
                || result.count >= range.count_max
                || result.size >= range.size_max
                || result.matches.len() as u64 >= range.matches_max
            {
                result.next = message.seq;
                break;
            }
            let mut extra_size = 0;
            let is_match = self.matches(&message, &mut extra_size)?;
            result.count += 1;
            result.size += (message.payload.len() + extra_size) as u64;
            self.work += 1 + (message.size() + extra_size) / WORK_UNIT_SIZE;
            if is_match && !is_hidden(message.seq)? {
                self.reply_size += message.size();
                result.matches.push(Message::clone(&message));
            }
        }
        Ok(result)
    }

    fn matches(&self, message: &Message, extra_size: &mut usize) -> StoreResult<bool> {
        let SearchFilter { from, topic, start_time, end_time, .. } = &self.search.filter;
        let is_candidate = !message.is_tombstone()
            && !message.is_expired(self.time.quorum_ms)
            && message.flags & flag::SYNC_ONCE == 0
            && message.setting & setting::SIGNAL == 0
            && (from.is_empty() || **from == *message.from)
            && (topic.is_empty() || **topic == *message.topic)
            && (*start_time == 0 || message.timestamp >= *start_time)
            && (*end_time == 0 || message.timestamp <= *end_time);
        if !is_candidate {
            return Ok(false);
        }
        let mut text = None;
        if message.is_stream() && self.matcher.searches_stream_text() {
            let stream = self.store.stream_view(&message.channel, &message.client_msg_no)?;
            *extra_size += stream.size();
            text = stream.final_text();
        }
        Ok(self.matcher.matches(&message.payload, text.as_deref(), extra_size))
    }
}
