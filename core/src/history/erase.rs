//! Finding and removing a user's data in channels.

use super::{
    Abort, Candidates, ChannelSet, Store, StoreResult,
    draft::Draft,
    erase_streams::IN_STREAMS,
    keys::{self, UserIndex},
    limits::{PAGE_SIZE_FULL, SCAN_CHANNELS_MAX, TRACE_USERS_MAX, WORK_MAX},
    store::next_channels,
    values::{Skipped, User},
    view::View,
};
use crate::model::{
    change::{ChangeError, ChangeTime, ChannelScan, ChatSettings, Page, Trace},
    channel_info::List,
    id::Name,
    room::Room,
};

/// Reactions, hidden messages and sent messages per step, each.
const STEP_ROWS_MAX: usize = 256;

pub(super) fn traces(
    store: &dyn Store,
    scan: &ChannelScan,
    uids: &[Name],
    time: ChangeTime,
) -> Result<Page, Abort> {
    if !(1..=TRACE_USERS_MAX).contains(&uids.len()) {
        return Err(ChangeError::Invalid.into());
    }
    let count = SCAN_CHANNELS_MAX.min(4 * SCAN_CHANNELS_MAX / uids.len());
    let wanted = Candidates::TracesOf(uids);
    let page = next_channels(store, wanted, ChannelSet::All, scan.after.as_ref(), count)?;
    let (mut traces, mut size, mut stream_work) = (Vec::new(), 0, 0);
    for channel in &page {
        let view = View::open(store, channel, time)?;
        let streaming = view.stream_senders(uids)?;
        stream_work += view.work();
        for uid in uids {
            let mut lists = Vec::new();
            for list in [List::Members, List::Recipients, List::Allow] {
                lists.extend(store.is_listed(channel, list, uid)?.then_some(list));
            }
            if !lists.is_empty() || streaming.contains(uid) || view.has_data_of(uid)? {
                traces.push(Trace { channel: channel.clone(), uid: uid.clone(), lists });
                size += channel.id.len() + uid.len();
            }
        }
        if size >= PAGE_SIZE_FULL || stream_work >= WORK_MAX {
            return Ok(Page::Traces { traces, next: Some(channel.clone()) });
        }
    }
    Ok(Page::Traces { traces, next: page.get(count - 1).cloned() })
}

impl View<'_> {
    /// No list keeps a uid out of a channel that names it, so a floor must hide the history from
    /// the uid's next owner. 0 if none is needed.
    fn floor_of_next_owner(&self, uid: &str) -> StoreResult<u64> {
        let last_seq = if self.channel.names(uid) { self.last_seq()? } else { 0 };
        Ok(if last_seq > self.state.floor { last_seq } else { 0 })
    }

    /// Tombstones count, so this may stay true after an erasure. [`Candidates::TracesOf`] must
    /// cover every case.
    fn has_data_of(&self, uid: &str) -> StoreResult<bool> {
        let first_reaction = || self.user_rows(UserIndex::Reactions, uid, self.state.swept).next();
        Ok(self.store.last_sent(self.channel, uid)? > self.state.swept
            || self.floor_of_next_owner(uid)? > 0
            || (self.state.counter > 0 && self.user(uid)? != User::default())
            || self.settings(uid)? != ChatSettings::default()
            || Room::has_stored_bar(self.store, self.channel, uid)?
            || (self.head.reactions > 0 && first_reaction().transpose()?.is_some()))
    }
}

impl Draft<'_> {
    /// Erases the user from a range of seqs above `after`, and finally from the streams. Returns
    /// the next position, if any.
    pub(super) fn erase(
        &mut self,
        uid: &str,
        keep_messages: bool,
        after: u64,
    ) -> StoreResult<Option<u64>> {
        if after == IN_STREAMS {
            let cursor = self.view.get::<String>(&keys::stream_cursor(uid))?;
            return self.erase_streams(uid, keep_messages, cursor.map(Name::from));
        }
        let after = after.max(self.view.state.swept);
        let rows_of = |index| -> StoreResult<Vec<(u64, u64)>> {
            self.view.user_rows(index, uid, after).take(STEP_ROWS_MAX).collect()
        };
        let (reactions, hidden) = (rows_of(UserIndex::Reactions)?, rows_of(UserIndex::Hidden)?);
        let end_of =
            |rows: &[(u64, u64)]| rows.get(STEP_ROWS_MAX - 1).map_or(u64::MAX, |row| row.0);
        let mut through = end_of(&reactions).min(end_of(&hidden));
        if !keep_messages {
            through = self.erase_messages(uid, after, through)?;
        }
        for (seq, slot) in reactions.into_iter().filter(|(seq, _)| *seq <= through) {
            self.erase_reaction(uid, seq, slot)?;
        }
        if !hidden.is_empty() || (through == u64::MAX && self.view.user(uid)?.receipt > 0) {
            self.reserve(1);
            self.mark_unpublished();
        }
        for (seq, counter) in hidden.into_iter().filter(|(seq, _)| *seq <= through) {
            self.delete_hidden(uid, seq, counter)?;
        }
        if through < u64::MAX {
            return Ok(Some(through));
        }
        // The count is not 0 if a backend has hidden messages behind the cursor meanwhile.
        let user = self.view.user(uid)?;
        let mut erased = User { hidden_count: user.hidden_count, ..User::default() };
        erased.floor = self.view.floor_of_next_owner(uid)?;
        if erased.floor > user.floor {
            erased.floor_counter = self.reserve(1);
            self.view.state.has_user_views = true;
        } else if erased.floor > 0 {
            erased.floor_counter = user.floor_counter;
        }
        if user != erased {
            self.set(keys::user(uid), &erased);
        }
        if self.view.get::<Skipped>(&keys::skipped_receipts(uid))?.is_some() {
            self.delete(keys::skipped_receipts(uid));
        }
        self.erase_settings(uid)?;
        self.erase_streams(uid, keep_messages, None)
    }

    /// Returns the seq, at most `through`, up to which the user's messages are deleted.
    fn erase_messages(&mut self, uid: &str, after: u64, mut through: u64) -> StoreResult<u64> {
        let view = &self.view;
        let last_sent = view.store.last_sent(view.channel, uid)?;
        let (mut sent, work_end) = (Vec::new(), view.work() + WORK_MAX);
        for message in view.messages(after, through.min(last_sent)) {
            let message = message?;
            let seq = message.seq;
            if &*message.from == uid && !message.is_deleted() {
                sent.push(message);
            }
            if sent.len() == STEP_ROWS_MAX || view.work() >= work_end {
                through = seq;
                break;
            }
        }
        for message in sent {
            if message.seq > self.view.state.floor {
                self.remove(&message, None)?;
            } else {
                // Webhook events can delay the sweep.
                self.expire(&message)?;
            }
            if self.is_full() {
                return Ok(message.seq);
            }
        }
        Ok(through)
    }
}
