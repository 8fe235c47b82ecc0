//! A shard's replicas by state: opening, open or closing.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use jindou_core::model::id::LogId;

use crate::{
    group::{Group, shared::GroupShared},
    types::{GroupId, RaftLogId},
};

#[derive(Default)]
pub(crate) struct Registry {
    open: RefCell<BTreeMap<GroupId, Rc<Group>>>,
    /// Groups being opened or closed, starting from the first disk read. A group is listed twice
    /// if it starts closing before its opener has returned.
    busy: RefCell<Vec<GroupId>>,
    /// Groups that are not open, but whose entries the shard applies: those that openraft replays
    /// on startup, and those dispatched before closing.
    applying: RefCell<BTreeMap<GroupId, Rc<GroupShared>>>,
    /// Closed groups that may have data.
    closed: RefCell<BTreeSet<GroupId>>,
    /// Groups that peers may not open, and whether each was open before.
    suspended: RefCell<BTreeMap<GroupId, bool>>,
    /// Each group's [`Group::own_commit`] when it was last closed, for a forced recovery.
    own_commits: RefCell<BTreeMap<GroupId, RaftLogId>>,
    is_shut_down: Cell<bool>,
}

/// Marks a group as being opened or closed until dropped.
pub(super) struct BusyGuard<'a>(&'a RefCell<Vec<GroupId>>, GroupId);

impl Drop for BusyGuard<'_> {
    fn drop(&mut self) {
        let mut busy = self.0.borrow_mut();
        if let Some(index) = busy.iter().position(|id| *id == self.1) {
            busy.swap_remove(index);
        }
    }
}

impl Registry {
    pub(crate) fn get(&self, id: GroupId) -> Option<Rc<Group>> {
        self.open.borrow().get(&id).cloned()
    }

    /// The open groups, in ID order.
    pub(crate) fn all(&self) -> Vec<Rc<Group>> {
        self.open.borrow().values().cloned().collect()
    }

    /// The number of open groups that match.
    pub(super) fn count(&self, matches: impl Fn(&Group) -> bool) -> usize {
        self.open.borrow().values().filter(|group| matches(group)).count()
    }

    pub(super) fn is_busy(&self, id: GroupId) -> bool {
        self.busy.borrow().contains(&id)
    }

    /// Reserves a closed group for opening. Returns `None` if it is open.
    pub(super) fn begin_open(&self, id: GroupId) -> Option<BusyGuard<'_>> {
        assert!(!self.is_busy(id), "{id} is already being opened or closed");
        self.forget_closed(id);
        self.get(id).is_none().then(|| self.mark_busy(id))
    }

    pub(super) fn finish_open(&self, group: Rc<Group>) {
        assert!(!self.is_shut_down(), "Raft group opened after shutdown");
        self.open.borrow_mut().insert(group.shared.group, group);
    }

    /// Removes an open group. The guard prevents reopening while the old replica may still write.
    pub(super) fn begin_close(&self, id: GroupId) -> Option<(Rc<Group>, BusyGuard<'_>)> {
        let group = self.open.borrow_mut().remove(&id)?;
        Some((group, self.mark_busy(id)))
    }

    pub(super) fn own_commit(&self, id: GroupId) -> Option<RaftLogId> {
        self.own_commits.borrow().get(&id).copied()
    }

    /// Call it once the group has stopped.
    pub(super) fn record_own_commit(&self, group: &Group) {
        let (id, mut commits) = (group.shared.group, self.own_commits.borrow_mut());
        if let Some(committed) = group.own_commit(commits.remove(&id)) {
            commits.insert(id, committed);
        }
    }

    pub(super) fn note_closed(&self, id: GroupId) {
        self.closed.borrow_mut().insert(id);
    }

    pub(super) fn forget_closed(&self, id: GroupId) {
        self.closed.borrow_mut().remove(&id);
    }

    /// The closed groups that may have data and are not busy.
    pub(super) fn closed(&self) -> Vec<GroupId> {
        self.closed.borrow().iter().copied().filter(|id| !self.is_busy(*id)).collect()
    }

    pub(super) fn suspend(&self, id: GroupId) {
        self.suspended.borrow_mut().entry(id).or_insert_with(|| self.get(id).is_some());
    }

    pub(super) fn is_suspended(&self, id: GroupId) -> bool {
        self.suspended.borrow().contains_key(&id)
    }

    /// Returns whether the group was open when it was suspended.
    pub(super) fn resume(&self, id: GroupId) -> bool {
        self.suspended.borrow_mut().remove(&id) == Some(true)
    }

    fn mark_busy(&self, id: GroupId) -> BusyGuard<'_> {
        self.busy.borrow_mut().push(id);
        BusyGuard(&self.busy, id)
    }

    /// Routes apply progress to a group that is not open, until [`Self::untrack_applied`].
    pub(super) fn track_applied(&self, shared: Rc<GroupShared>) {
        self.applying.borrow_mut().insert(shared.group, shared);
    }

    pub(super) fn untrack_applied(&self, id: GroupId) {
        self.applying.borrow_mut().remove(&id);
    }

    pub(super) fn on_applied(&self, id: GroupId, log_id: LogId) {
        if let Some(group) = self.get(id) {
            group.applied(log_id);
        } else if let Some(shared) = self.applying.borrow().get(&id) {
            shared.set_applied(log_id);
        }
    }

    /// Removes and returns all open groups. No group opens afterwards.
    pub(super) fn shut_down(&self) -> BTreeMap<GroupId, Rc<Group>> {
        self.is_shut_down.set(true);
        self.open.take()
    }

    pub(super) fn is_shut_down(&self) -> bool {
        self.is_shut_down.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closing_group_stays_busy_after_its_opener_returns() {
        let (registry, id) = (Registry::default(), GroupId(1));
        let opening = registry.begin_open(id);
        let closing = registry.mark_busy(id);
        drop(opening);
        assert!(registry.is_busy(id));
        drop(closing);
        assert!(!registry.is_busy(id));
    }

    #[test]
    fn cancelled_open_releases_the_group() {
        let (registry, id) = (Registry::default(), GroupId(1));
        let opening = registry.begin_open(id);
        assert!(registry.is_busy(id) && !registry.is_busy(GroupId(2)));
        drop(opening);
        assert!(registry.begin_open(id).is_some());
    }
}
