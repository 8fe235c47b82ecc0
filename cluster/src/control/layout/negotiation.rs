//! The layouts that an empty node may adopt from its peers.
//!
//! Nodes with different CPU counts choose different layouts, but a cluster has only one. A link
//! handshake reveals the peer's group count, and an empty node restarts with one that all can use.
//!
//! No message carries the slot count. It usually follows from the group count. If the cluster has
//! another, it rejects the join, and its settings fingerprint shows which: the fingerprint is a hash
//! that covers the slot count, so the node compares it with its own for each possible count.

use jindou_core::model::id::SlotLayout;

use super::{LayoutSettings, SLOT_COUNT_BASE, SLOT_COUNT_MAX, is_standard, with_default_slots};
use crate::control::PeerGroupCount;

#[derive(Debug)]
pub struct Negotiation {
    own: SlotLayout,
    /// `cluster.slotCount` is set, so only the group count may change.
    is_configured: bool,
    alternatives: Vec<Alternative>,
}

/// Another slot count that fits this node's groups.
#[derive(Debug)]
struct Alternative {
    slot_count: u16,
    /// The settings fingerprint that this node would have with it.
    fingerprint: u64,
}

impl Negotiation {
    /// `fingerprint` gives this node's settings fingerprint for a slot count.
    pub fn new(
        settings: LayoutSettings,
        own: SlotLayout,
        fingerprint: impl Fn(u16) -> u64,
    ) -> Self {
        let is_configured = settings.slot_count.is_some();
        let alternatives = (own.group_count..=SLOT_COUNT_MAX)
            .step_by(own.group_count.into())
            .filter(|slot_count| !is_configured && *slot_count != own.slot_count)
            .map(|slot_count| Alternative { slot_count, fingerprint: fingerprint(slot_count) })
            .collect();
        Self { own, is_configured, alternatives }
    }

    /// What a peer's different group count means for this node; `None`: it cannot be adopted.
    ///
    /// Initial nodes take the highest count that fits their slots, but add slots only as far as all
    /// need them: a peer with 64 may be held, configured so, or of the previous release.
    pub fn classify(&self, count: u16, is_member: bool) -> Option<PeerGroupCount> {
        let fits = self.own.slot_count.is_multiple_of(count);
        if !(1..=SLOT_COUNT_MAX).contains(&count) {
            None
        } else if is_member {
            (fits || !self.is_configured).then_some(PeerGroupCount::Fixed(count))
        } else if self.is_configured || self.own.group_count <= SLOT_COUNT_BASE {
            fits.then_some(PeerGroupCount::Negotiable(count))
        } else {
            let limit = PeerGroupCount::AtMost(count.max(SLOT_COUNT_BASE));
            is_standard(with_default_slots(count)).then_some(limit)
        }
    }

    /// The layout for a count from [`Self::classify`]. If the cluster has another slot count, it
    /// rejects the join, and [`Self::with_fingerprint`] corrects it.
    pub fn with_group_count(&self, group_count: u16) -> SlotLayout {
        match self.is_configured {
            true => SlotLayout { group_count, ..self.own },
            false => with_default_slots(group_count),
        }
    }

    /// The layout of a member with this node's group count, unless other settings differ too.
    pub fn with_fingerprint(&self, fingerprint: u64) -> Option<SlotLayout> {
        let found = self.alternatives.iter().find(|each| each.fingerprint == fingerprint)?;
        Some(SlotLayout { slot_count: found.slot_count, ..self.own })
    }
}
