//! Recomputes the counts and bytes of deliveries in flight.

use super::Delivery;
use crate::shard::{
    invariants::Audit,
    memory::{Charge, Memory},
};

impl Delivery {
    /// `audit` must have the holds of all other components.
    pub(crate) fn check_invariants(&self, memory: &Memory, audit: &mut Audit) {
        let jobs = self.jobs.iter().chain(self.held.values().flatten());
        audit.holds.extend(jobs.map(|job| job.completion));
        audit.holds.extend(self.arrivals.iter().map(|arrival| arrival.completion));

        self.pushes.check_invariants();
        let untracked = self.pushes.iter().filter(|push| push.source().is_none()).count();
        assert_eq!(self.untracked_pushes, untracked, "pushes outside any window");
        audit.holds.extend(self.pushes.iter().map(|push| push.completion));

        let (mut count, mut direct, mut stalled) = (0, 0, 0);
        for outgoing in self.outgoing.values() {
            outgoing.check_invariants();
            for retained in outgoing.retained() {
                count += 1;
                direct += retained.direct.as_ref().map_or(0, Charge::size);
                stalled += retained.stalled.as_ref().map_or(0, Charge::size);
                audit.holds.push(retained.completion);
            }
        }
        for missed in self.completions.pending_closes.messages() {
            *if missed.is_stalled { &mut stalled } else { &mut direct } += missed.charge.size();
        }
        assert_eq!(self.retained_count, count, "retained batches");
        assert_eq!(memory.direct.used(), direct, "bytes of direct batches");
        assert_eq!(memory.stalled.used(), stalled, "bytes of stalled batches");

        let unrouted: usize = self.unrouted.values().map(|queue| queue.audit(audit)).sum();
        assert_eq!(memory.unrouted.used(), unrouted, "bytes of unrouted deliveries");

        self.completions.check_invariants(audit);
    }
}
