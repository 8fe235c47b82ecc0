//! The channel floor: explicit trims, policies, and the scan for channels that need maintenance.

use super::{
    Candidates, ChannelSet, Store, StoreResult, Triggers,
    draft::Draft,
    limits::{SCAN_CHANNELS_MAX, WORK_MAX},
    store::next_channels,
    view::View,
};
use crate::model::{
    change::{Change, ChangeKind, ChangeTime, Changed, ChannelScan, Due, Page, Policy},
    room::Room,
};

/// [`Triggers::of`] must foresee every condition here.
pub(super) fn due(
    store: &dyn Store,
    scan: &ChannelScan,
    cluster: Policy,
    time: ChangeTime,
) -> StoreResult<Page> {
    let inherited = cluster.effective(None);
    let set = match inherited {
        Policy { max_age: 0, max_count: 0 } => ChannelSet::Changed,
        Policy { max_age: 0, .. } => ChannelSet::WithHistory,
        Policy { .. } => ChannelSet::WithContent,
    };
    let wanted = Candidates::Due(Triggers::limits(inherited, time));
    let page = next_channels(store, wanted, set, scan.after.as_ref(), SCAN_CHANNELS_MAX)?;
    let mut next = page.get(SCAN_CHANNELS_MAX - 1);
    let (mut channels, mut work) = (Vec::new(), 0);
    for channel in &page {
        let view = View::open(store, channel, time)?;
        let policy = cluster.effective(view.state.policy);
        let due = view.preview(policy)?;
        if due.through > due.floor
            || view.can_sweep()?
            || view.has_timer_work()?
            || view.has_orphan_work(policy.max_age)?
            || Room::prune_time(store, channel)?.is_some_and(|at| at == 0 || view.has_reached(at))
        {
            channels.push(due);
        }
        work += view.work();
        if work >= WORK_MAX {
            next = Some(channel);
            break;
        }
    }
    Ok(Page::Due { channels, next: next.cloned() })
}

/// A message may have been stored at the very end of its timestamp's second.
pub(super) fn stored_before(timestamp: i64) -> u64 {
    timestamp.max(0).cast_unsigned() + 1
}

impl View<'_> {
    pub(super) fn is_older(&self, timestamp: i64, max_age: u64) -> bool {
        self.has_reached(stored_before(timestamp).saturating_add(max_age))
    }

    fn floor_by_count(&self, policy: Policy) -> StoreResult<u64> {
        Ok(if policy.max_count == 0 {
            0
        } else {
            self.gaps.seq_at(self.gaps.ordinal(self.last_seq()?).saturating_sub(policy.max_count))
        })
    }

    /// Finds the age limit by bisection. Where timestamps are out of order, the result may be
    /// higher than what [`Draft::maintain`] trims, but never lower.
    pub(super) fn preview(&self, policy: Policy) -> StoreResult<Due> {
        let floor = self.state.floor;
        let mut through = floor.max(self.floor_by_count(policy)?);
        let is_next_old = |after| -> StoreResult<bool> {
            let next = self.messages(after, u64::MAX).next().transpose()?;
            Ok(next.is_some_and(|message| self.is_older(message.timestamp, policy.max_age)))
        };
        if policy.max_age > 0 && is_next_old(through)? {
            through += 1;
            let mut highest = self.last_seq()?;
            while through < highest {
                let middle = through.midpoint(highest);
                if is_next_old(middle)? { through = middle + 1 } else { highest = middle }
            }
        }
        let floor = through - self.gaps.count(floor, through);
        Ok(Due { channel: self.channel.clone(), floor, through })
    }

    /// The end of the run of old messages above the floor, and whether the run may continue.
    fn floor_by_age(&self, max_age: u64, through: u64) -> StoreResult<(u64, bool)> {
        let (mut floor, work_end) = (self.state.floor, self.work() + WORK_MAX);
        for message in self.messages(floor, through) {
            let message = message?;
            if !self.is_older(message.timestamp, max_age) {
                break;
            }
            floor = message.seq;
            if self.work() >= work_end {
                return Ok((floor, true));
            }
        }
        Ok((floor, false))
    }
}

impl Draft<'_> {
    pub(super) fn trim(
        &mut self,
        change: &Change,
        through: u64,
        dry_run: bool,
    ) -> StoreResult<Changed> {
        let floor = through.min(self.view.last_seq()?).max(self.view.state.floor);
        let has_advanced = floor > self.view.state.floor;
        if has_advanced && !dry_run {
            self.view.state.floor = floor;
            self.reserve(1);
            self.report_floor(change, ChangeKind::Trim, floor);
        }
        Ok(Changed::Trimmed { floor, has_advanced })
    }

    /// Returns the swept seq if work remains.
    pub(super) fn maintain(&mut self, cluster: Policy, through: u64) -> StoreResult<Option<u64>> {
        let view = &mut self.view;
        let policy = cluster.effective(view.state.policy);
        view.state.floor = view.floor_by_count(policy)?.min(through).max(view.state.floor);
        let mut has_more = false;
        if policy.max_age > 0 {
            (view.state.floor, has_more) = view.floor_by_age(policy.max_age, through)?;
        }
        has_more |= self.sweep(policy.max_age)?;
        has_more |= self.run_timers()?;
        has_more = has_more || self.delete_orphans(policy.max_age)?;
        Ok(has_more.then_some(self.view.state.swept))
    }
}
