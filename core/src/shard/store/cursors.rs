//! Who lacks a command cursor in a channel, as far as its leader knows (see [`crate::shard::channel`]).

use super::channel::Channel;
use crate::{id::Name, map::Set};

/// Rows that one command makes, and bytes of their uids.
const OPENED_COUNT_MAX: usize = 4_000;
const OPENED_SIZE_MAX: usize = 512 << 10;

/// Which recipients of a channel have no cursor in its commands, as far as its leader knows.
#[derive(Debug, Default)]
pub(crate) struct MissingCursors {
    missing: Set<Name>,
    /// Of them, those whose row was left to the entry of a command of theirs, once.
    left: Set<Name>,
    /// Of them, those whose row is being made, and who have been members ever since.
    opening: Set<Name>,
}

impl MissingCursors {
    /// A member was added.
    pub(crate) fn join(&mut self, uid: Name) {
        self.opening.swap_remove(&uid);
        self.missing.insert(uid);
    }

    /// A member is gone.
    pub(crate) fn leave(&mut self, uid: &Name) {
        for uids in [&mut self.missing, &mut self.left, &mut self.opening] {
            uids.swap_remove(uid);
        }
    }

    /// About how many bytes it takes.
    pub(crate) fn size(&self) -> usize {
        64 + 48 * (self.missing.len() + self.left.len() + self.opening.len())
    }
}

/// What a command needs before it is stored.
pub(crate) struct Needed {
    /// Cursors to be made now.
    pub(crate) uids: Vec<Name>,
    /// The sender's is made by the entry.
    pub(crate) opens_sender: bool,
}

impl Channel {
    /// What a command of `sender` needs. Sorted, and no more than one entry takes.
    pub(crate) fn needed_cursors(&mut self, sender: &Name) -> Needed {
        let cursors = if let Some(cursors) = &mut self.missing_cursors {
            cursors
        } else {
            let missing = self.recipients().into_iter().collect();
            self.missing_cursors
                .insert(Box::new(MissingCursors { missing, ..MissingCursors::default() }))
        };
        let opens_sender = cursors.missing.contains(sender) && cursors.left.insert(sender.clone());
        let missing = cursors.missing.iter().filter(|uid| !(opens_sender && *uid == sender));
        Needed { uids: next_batch(missing), opens_sender }
    }

    /// These get their rows.
    pub(crate) fn begin_cursors(&mut self, uids: &[Name]) {
        if let Some(cursors) = &mut self.missing_cursors {
            cursors.opening = uids.iter().cloned().collect();
        }
    }

    /// Whether rows are being made.
    pub(crate) fn makes_cursors(&self) -> bool {
        self.missing_cursors.as_ref().is_some_and(|cursors| !cursors.opening.is_empty())
    }

    /// Those who were to get their rows have them.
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
    /// Who became a recipient while cursors were being made, at most as many as one entry takes.
    pub(crate) fn late(&self) -> Vec<Name> {
        if self.missing.len() <= self.left.len() {
            return Vec::new();
        }
        next_batch(self.missing.iter().filter(|uid| !self.left.contains(*uid)))
    }

    /// Asked again, the sender's cursor must be left to the entry once more.
    pub(crate) fn ask_again(&mut self, sender: &Name) {
        self.left.swap_remove(sender);
    }
}

/// As many of the uids as one entry takes, sorted.
fn next_batch<'a>(uids: impl Iterator<Item = &'a Name>) -> Vec<Name> {
    let mut size = 0;
    let fitting = uids.take(OPENED_COUNT_MAX).take_while(|uid| {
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
        assert_eq!(cursors.late().len(), OPENED_SIZE_MAX / 4_096);
    }
}
