//! Keeps a shard's deduplication windows within its memory (docs/operate/sizing.md#deduplication-window).
//!
//! All replicas hold the same records, so followers report a shortage, and the leader acts on the
//! worst. It first shortens the window to its minimum. If that is not enough, it lets each sender add
//! only as many records as are free, which throttles the heaviest senders and leaves room for the rest.

use crate::{
    model::id::{Name, RaftGroupId},
    peer::envelope::{DedupeHeadroom, Envelope},
    release::format,
    settings::{DEDUPE_RECORD_SIZE, Settings},
    shard::{context::Context, replica::Replicas},
    util::map::Map,
};

/// How long a follower's report is valid. It is repeated by every housekeeping pass.
const REPORT_MS: u64 = 2_000;
/// The maximum number of senders that are counted per period.
const SENDER_COUNT_MAX: usize = 32_768;

#[derive(Debug, Default)]
pub(crate) struct DedupeMemory {
    /// The size of all windows on this shard.
    size: usize,
    /// The worst recent report from a Raft group's followers.
    reports: Map<RaftGroupId, Report>,
    /// The sends of each sender that were admitted during a shortage, in this period.
    current_sends: Map<Name, u64>,
    /// The same for the previous period. A period is the minimum window, so a send is counted until
    /// its record can be evicted.
    previous_sends: Map<Name, u64>,
    period_end_ms: u64,
}

/// A follower's shortage.
#[derive(Debug)]
struct Report {
    headroom: DedupeHeadroom,
    /// `Now::mono_ms`.
    expiry_ms: u64,
}

impl DedupeMemory {
    pub(crate) fn size(&self) -> usize {
        self.size
    }

    /// Records a change in the size of one window.
    pub(crate) fn resize(&mut self, before: usize, after: usize) {
        self.size = self.size + after - before;
    }

    fn own_headroom(&self, settings: &Settings) -> DedupeHeadroom {
        if self.size > settings.dedupe_size_max / 2 {
            let free = settings.dedupe_size_max.saturating_sub(self.size) / DEDUPE_RECORD_SIZE;
            DedupeHeadroom::Scarce(free as u64)
        } else if self.size > settings.dedupe_size_target {
            DedupeHeadroom::Limited
        } else {
            DedupeHeadroom::Ample
        }
    }

    /// The headroom of the Raft group's fullest replica.
    #[inline]
    fn headroom(&self, settings: &Settings, raft_group: RaftGroupId) -> DedupeHeadroom {
        let own = self.own_headroom(settings);
        self.reports.get(&raft_group).map_or(own, |report| own.min(report.headroom))
    }

    /// The age at which the Raft group's records are evicted.
    pub(crate) fn window_ms(&self, settings: &Settings, raft_group: RaftGroupId) -> u64 {
        match self.headroom(settings, raft_group) {
            DedupeHeadroom::Ample => settings.dedupe_ms.max(settings.dedupe_ms_min()),
            DedupeHeadroom::Limited | DedupeHeadroom::Scarce(_) => settings.dedupe_ms_min(),
        }
    }

    /// Whether a replica of the Raft group has no room for another record.
    pub(crate) fn is_full(&self, settings: &Settings, raft_group: RaftGroupId) -> bool {
        self.headroom(settings, raft_group) == DedupeHeadroom::Scarce(0)
    }

    /// Whether the sender may add a record. If so, it is counted.
    #[inline]
    pub(crate) fn admit(&mut self, ctx: &Context, raft_group: RaftGroupId, sender: &Name) -> bool {
        match self.headroom(&ctx.settings, raft_group) {
            DedupeHeadroom::Scarce(free) => self.admit_within(ctx, sender, free),
            DedupeHeadroom::Limited | DedupeHeadroom::Ample => true,
        }
    }

    #[cold]
    fn admit_within(&mut self, ctx: &Context, sender: &Name, free: u64) -> bool {
        self.rotate_senders(ctx);
        let sends_in = |period: &Map<Name, u64>| period.get(sender).copied().unwrap_or(0);
        if sends_in(&self.current_sends) + sends_in(&self.previous_sends) >= free {
            return false;
        }
        let current = &mut self.current_sends;
        if current.len() >= SENDER_COUNT_MAX {
            // Forget the lighter half, so that a flood of senders does not free the heavy ones.
            let mut counts: Vec<u64> = current.values().copied().collect();
            let (_, median, _) = counts.select_nth_unstable(SENDER_COUNT_MAX / 2);
            current.retain(|_, count| *count > *median);
        }
        *current.entry(sender.clone()).or_default() += 1;
        true
    }

    fn rotate_senders(&mut self, ctx: &Context) {
        let (now_ms, period_ms) = (ctx.now.mono_ms, ctx.settings.dedupe_ms_min());
        if self.period_end_ms <= now_ms {
            let ended = std::mem::take(&mut self.current_sends);
            let is_recent = now_ms < self.period_end_ms + period_ms;
            self.previous_sends = if is_recent { ended } else { Map::default() };
            self.period_end_ms = now_ms + period_ms;
        }
    }

    pub(crate) fn needs_housekeeping(&self, settings: &Settings) -> bool {
        !self.reports.is_empty() || self.own_headroom(settings) != DedupeHeadroom::Ample
    }

    /// Handles a follower's report.
    pub(crate) fn on_report(
        &mut self,
        now_ms: u64,
        raft_group: RaftGroupId,
        headroom: DedupeHeadroom,
    ) {
        if self.reports.get(&raft_group).is_none_or(|worst| headroom <= worst.headroom) {
            self.reports.insert(raft_group, Report { headroom, expiry_ms: now_ms + REPORT_MS });
        }
    }
}

impl Replicas {
    /// Reports a shortage to the leaders. Idle leaders respond to one with an empty entry, because
    /// only entries evict.
    pub(crate) fn maintain_dedupe(&mut self, ctx: &mut Context) {
        let (memory, now_ms) = (&mut self.dedupe_memory, ctx.now.mono_ms);
        memory.reports.retain(|_, report| report.expiry_ms > now_ms);
        memory.rotate_senders(ctx);
        if !memory.needs_housekeeping(&ctx.settings) {
            return;
        }
        let headroom = memory.own_headroom(&ctx.settings);
        let reports = headroom != DedupeHeadroom::Ample && ctx.format >= format::RELEASE_0_6;
        for (&raft_group, state) in self.by_id.iter_mut() {
            state.dedupe.mark(now_ms);
            if ctx.has_lease(raft_group) {
                let window_ms = memory.window_ms(&ctx.settings, raft_group);
                if state.proposals.is_empty() && state.dedupe.has_aged(window_ms, now_ms) {
                    state.needs_entry = true;
                    self.dirty.insert(raft_group);
                }
            } else if reports && state.dedupe.size() > 0 && ctx.routing.can_reach(raft_group) {
                ctx.send_to_leader(raft_group, Envelope::DedupeShortage { raft_group, headroom });
            }
        }
    }

    /// Frees the window of a replica that has moved to another node. Reopening loads it again.
    pub(crate) fn on_closed(&mut self, raft_group: RaftGroupId) {
        if let Some(state) = self.by_id.get_mut(&raft_group) {
            self.dedupe_memory.resize(std::mem::take(&mut state.dedupe).size(), 0);
        }
    }

    pub(crate) fn check_dedupe_size(&self) {
        let size: usize = self.by_id.values().map(|state| state.dedupe.size()).sum();
        assert_eq!(self.dedupe_memory.size, size, "bytes of deduplication windows");
    }
}
