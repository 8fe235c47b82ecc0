//! The mapping of slots to Raft groups.

use super::id::RaftGroupId;

/// Maps slots, the hash buckets that the API shows, to Raft groups. Several slots may share a
/// group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotLayout {
    pub group_count: u16,
    /// A multiple of `group_count`.
    pub slot_count: u16,
}

impl SlotLayout {
    /// One Raft group per slot.
    pub fn one_to_one(group_count: u16) -> Self {
        Self { group_count, slot_count: group_count }
    }

    /// Divides the slots evenly among at least `groups_min` Raft groups, or one group per slot if
    /// there are too few slots.
    pub fn shared(slot_count: u16, groups_min: u16) -> Self {
        let divides = |count: &u16| slot_count.is_multiple_of(*count);
        let group_count = (groups_min.max(1)..slot_count).find(divides).unwrap_or(slot_count);
        Self { group_count, slot_count }
    }

    /// The Raft group of a channel ID or uid.
    pub fn group_of(self, id: &str) -> RaftGroupId {
        RaftGroupId::of(id, self.group_count)
    }

    /// The slot of a channel ID or uid.
    pub fn slot_of(self, id: &str) -> u16 {
        RaftGroupId::of(id, self.slot_count).0
    }

    /// The Raft group of a slot, or `None` if the slot is out of range.
    pub fn group_of_slot(self, number: u16) -> Option<RaftGroupId> {
        (number < self.slot_count).then(|| RaftGroupId(number % self.group_count.max(1)))
    }

    /// The slots of a Raft group.
    pub fn slots_in(self, raft_group: RaftGroupId) -> impl Iterator<Item = u16> {
        (raft_group.0..self.slot_count).step_by(self.group_count.max(1).into())
    }

    /// Describes a Raft group to operators by listing its slots.
    pub fn describe(self, raft_group: RaftGroupId) -> String {
        let numbers: Vec<String> =
            self.slots_in(raft_group).map(|number| number.to_string()).collect();
        let noun = if numbers.len() == 1 { "slot" } else { "slots" };
        format!("{noun} {}", numbers.join(", "))
    }

    pub fn slots_per_group(self) -> u16 {
        self.slot_count / self.group_count.max(1)
    }
}
