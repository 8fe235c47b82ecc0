//! A short log of the users whose sessions changed, from which online indexes are updated incrementally.

use std::collections::VecDeque;

use crate::model::id::Name;

const COUNT_MAX: usize = 1_024;

#[derive(Debug, Default)]
pub(crate) struct ChangeLog {
    uids: VecDeque<Name>,
    version: u64,
}

impl ChangeLog {
    pub(crate) fn push(&mut self, uid: Name) {
        if self.uids.len() == COUNT_MAX {
            self.uids.pop_front();
        }
        self.uids.push_back(uid);
        self.version += 1;
    }

    /// Any user's sessions may have changed.
    pub(crate) fn invalidate(&mut self) {
        self.uids.clear();
        self.version += 1;
    }

    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    /// The users changed after this version; `None` if the log does not reach back that far.
    pub(crate) fn since(&self, version: u64) -> Option<impl ExactSizeIterator<Item = &Name>> {
        let count = usize::try_from(self.version.checked_sub(version)?).ok()?;
        Some(self.uids.range(self.uids.len().checked_sub(count)?..))
    }
}
