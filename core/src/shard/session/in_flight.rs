//! The bytes of unacknowledged sends that delay new ones.
//!
//! A send that later ones have overtaken is *stuck*, for example in a throttled channel or a leaderless Raft group. It
//! delays nobody, and must not fill a [window](super::window).

use std::collections::{BTreeMap, btree_map::Entry};

/// How much later an overtaking send was admitted.
const OVERTAKEN_US: u64 = 300_000;
/// The resolution of admission times.
const PERIOD_US: u64 = 50_000;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct InFlight {
    /// By the period of their admission. No value is 0.
    sizes: BTreeMap<u64, usize>,
}

impl InFlight {
    pub(super) fn add(&mut self, size: usize, admitted_us: u64) {
        if size > 0 {
            *self.sizes.entry(admitted_us / PERIOD_US).or_default() += size;
        }
    }

    pub(super) fn remove(&mut self, size: usize, admitted_us: u64) {
        if let Entry::Occupied(mut total) = self.sizes.entry(admitted_us / PERIOD_US) {
            *total.get_mut() -= size;
            if *total.get() == 0 {
                total.remove();
            }
        }
    }

    /// The bytes that are not stuck, given that a send admitted at `stored_us` has been stored.
    pub(super) fn size(&self, stored_us: u64) -> usize {
        let first_period = stored_us.saturating_sub(OVERTAKEN_US) / PERIOD_US;
        self.sizes.range(first_period..).map(|(_, size)| size).sum()
    }
}
