//! Tracks, on a channel's leader, the recipients that lack a command cursor (see
//! [`crate::shard::channel`]).

use super::channel::Channel;
use crate::{model::id::Name, settings::Settings, util::map::Set};

/// Limits on the cursors created by one command: their number, and the bytes of their uids.
const OPENED_COUNT_MAX: usize = 4_000;
const OPENED_SIZE_MAX: usize = 512 << 10;

/// The recipients of a channel that are not known to have a command cursor.
#[derive(Debug, Default)]
pub(crate) struct MissingCursors {
    missing: Set<Name>,
    /// The subset whose cursor was deferred to the entry of their own command message. That is
    /// tried only once.
    deferred: Set<Name>,
    /// The subset whose cursor is being created, and that have remained members since.
    opening: Set<Name>,
}

impl MissingCursors {
    /// Records an added member.
    pub(crate) fn join(&mut self, uid: Name) {
        self.opening.swap_remove(&uid);
        self.missing.insert(uid);
    }

    /// Records a removed member.
    pub(crate) fn leave(&mut self, uid: &Name) {
        for uids in [&mut self.missing, &mut self.deferred, &mut self.opening] {
            uids.swap_remove(uid);
        }
    }

    /// The approximate size in bytes.
    pub(crate) fn size(&self) -> usize {
        64 + 48 * (self.missing.len() + self.deferred.len() + self.opening.len())
    }
}

/// The cursors that must exist before a command message is stored.
pub(crate) struct NeededCursors {
    /// The users whose cursors must be created now.
    pub(crate) uids: Vec<Name>,
    /// Whether the message's entry creates the sender's cursor.
    pub(crate) creates_sender_cursor: bool,
}

impl Channel {
    /// The cursors needed for a command message from `sender`, sorted and limited to one entry's
    /// worth.
    pub(crate) fn needed_cursors(&mut self, settings: &Settings, sender: &Name) -> NeededCursors {
        let cursors = if let Some(cursors) = &mut self.missing_cursors {
            cursors
        } else {
            let missing = self.recipients().into_iter().collect();
            self.missing_cursors
                .insert(Box::new(MissingCursors { missing, ..MissingCursors::default() }))
        };
        let creates_sender_cursor =
            cursors.missing.contains(sender) && cursors.deferred.insert(sender.clone());
        let missing =
            cursors.missing.iter().filter(|uid| !(creates_sender_cursor && *uid == sender));
        NeededCursors { uids: next_batch(settings, missing), creates_sender_cursor }
    }

    /// Marks these users' cursors as being created.
    pub(crate) fn begin_cursors(&mut self, uids: &[Name]) {
        if let Some(cursors) = &mut self.missing_cursors {
            cursors.opening = uids.iter().cloned().collect();
        }
    }

    /// Whether cursors are being created.
    pub(crate) fn is_creating_cursors(&self) -> bool {
        self.missing_cursors.as_ref().is_some_and(|cursors| !cursors.opening.is_empty())
    }

    /// Finishes cursor creation. On success, those users are no longer missing.
    pub(crate) fn end_cursors(&mut self, is_done: bool) {
        if let Some(cursors) = &mut self.missing_cursors {
            let opened = std::mem::take(&mut cursors.opening);
            for uid in opened.iter().filter(|_| is_done) {
                cursors.leave(uid);
            }
            if cursors.missing.len() <= OPENED_COUNT_MAX {
                cursors.missing.shrink_to_fit();
            }
        }
    }
}

impl MissingCursors {
    /// The users that became recipients during cursor creation, limited to one entry's worth.
    pub(crate) fn late(&self, settings: &Settings) -> Vec<Name> {
        if self.missing.len() <= self.deferred.len() {
            return Vec::new();
        }
        next_batch(settings, self.missing.iter().filter(|uid| !self.deferred.contains(*uid)))
    }

    /// Lets a replayed lookup defer the sender's cursor to the entry again.
    pub(crate) fn reset_deferred(&mut self, sender: &Name) {
        self.deferred.swap_remove(sender);
    }
}

/// As many uids as fit in one entry, sorted.
fn next_batch<'a>(settings: &Settings, uids: impl Iterator<Item = &'a Name>) -> Vec<Name> {
    let mut size = 0;
    let fitting = uids.take(settings.capped(OPENED_COUNT_MAX)).take_while(|uid| {
        size += uid.len();
        size <= OPENED_SIZE_MAX.max(uid.len())
    });
    let mut batch: Vec<Name> = fitting.cloned().collect();
    batch.sort_unstable();
    batch
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursors_of_late_members_are_limited_in_bytes() {
        let mut cursors = MissingCursors::default();
        (0..200).for_each(|n| cursors.join(format!("{n:4096}").into()));
        assert_eq!(cursors.late(&Settings::default()).len(), OPENED_SIZE_MAX / 4_096);
    }
}
