//! What one user has removed for themselves: a floor, and single (hidden) messages.

use std::ops::RangeInclusive;

use super::{
    Abort, Store, StoreResult,
    draft::Draft,
    keys::{self, Part, UserIndex},
    limits::HIDDEN_MAX,
    values::{User, Value},
    view::View,
};
use crate::model::{
    change::{Change, ChangeError, ChangeKind},
    id::ChannelId,
    message::SharedMessage,
};

/// The user's own floor, or 0. The channel's may be higher.
///
/// # Errors
/// The read failed, or the row is corrupt.
pub fn user_floor(store: &dyn Store, channel: &ChannelId, uid: &str) -> StoreResult<u64> {
    store.extra(channel, &keys::user(uid))?.map_or(Ok(0), |user| Ok(User::decode(&user)?.floor))
}

/// Those of `seqs` that the user has deleted for themselves, in ascending order.
///
/// # Errors
/// A read failed, or a row is corrupt.
pub fn hidden_seqs(
    store: &dyn Store,
    channel: &ChannelId,
    uid: &str,
    seqs: RangeInclusive<u64>,
) -> StoreResult<Vec<u64>> {
    let from = UserIndex::Hidden.key(uid, *seqs.start());
    let to = UserIndex::Hidden.key(uid, seqs.end().saturating_add(1));
    if from >= to {
        return Ok(Vec::new());
    }
    store.extras(channel, &from, &to).map(|row| keys::last_number(&row?.0)).collect()
}

impl View<'_> {
    /// Whether the user has deleted the message for themselves.
    pub(super) fn is_hidden(&self, uid: &str, seq: u64) -> StoreResult<bool> {
        Ok(self.get::<u64>(&UserIndex::Hidden.key(uid, seq))?.is_some())
    }
}

impl Draft<'_> {
    pub(super) fn clear(&mut self, change: &Change, through: u64) -> StoreResult<()> {
        let (mut user, last_seq) = (self.view.user(&change.actor)?, self.view.last_seq()?);
        let floor = through.min(last_seq);
        if floor <= user.floor.max(self.view.state.floor) {
            return Ok(());
        }
        let counter = self.reserve(1);
        user.floor = floor;
        if floor == last_seq {
            user.floor_counter = counter;
        }
        self.view.state.has_user_views = true;
        self.put(keys::user(&change.actor), &user);
        self.report_floor(change, ChangeKind::ClearForUser, floor);
        Ok(())
    }

    pub(super) fn hide(
        &mut self,
        change: &Change,
        messages: &[SharedMessage],
    ) -> Result<(), Abort> {
        let uid = &*change.actor;
        let mut user = self.view.user(uid)?;
        let floor = user.floor.max(self.view.state.floor);
        let mut shown = Vec::new();
        for message in messages {
            if message.seq > floor
                && !message.is_deleted()
                && !message.is_expired(self.view.time.quorum_ms)
                && !self.view.is_hidden(uid, message.seq)?
            {
                shown.push(message);
            }
        }
        if shown.is_empty() {
            return Ok(());
        }
        user.hidden_count = user.hidden_count.saturating_add(shown.len() as u64);
        if user.hidden_count > HIDDEN_MAX {
            // Rows at or below a floor do not count.
            let mut rows = self.view.user_rows(UserIndex::Hidden, uid, floor);
            if rows.try_fold(shown.len() as u64, |count, row| row.map(|_| count + 1))? > HIDDEN_MAX
            {
                return Err(ChangeError::Exhausted.into());
            }
        }

        for message in shown {
            let counter = self.reserve(1);
            self.put(Part::Hidden(uid).key(message.seq), &counter);
            self.put(UserIndex::Hidden.key(uid, message.seq), &counter);
            self.put(UserIndex::Extras.key(uid, counter), &message.seq);
            self.report(change, ChangeKind::DeleteForUser, message);
        }
        self.view.state.has_user_views = true;
        self.put(keys::user(uid), &user);
        Ok(())
    }

    /// Deletes the rows that hide a message from a user.
    pub(super) fn delete_hidden(&mut self, uid: &str, seq: u64, counter: u64) -> StoreResult<()> {
        self.delete(Part::Hidden(uid).key(seq));
        self.delete(UserIndex::Hidden.key(uid, seq));
        self.delete(UserIndex::Extras.key(uid, counter));
        let mut user = self.view.user(uid)?;
        user.hidden_count = user.hidden_count.saturating_sub(1);
        self.set(keys::user(uid), &user);
        Ok(())
    }
}
