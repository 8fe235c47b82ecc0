//! Completion tracking: counts the outstanding work of each delivery, and notifies its owner when
//! none is left.

use std::{collections::VecDeque, sync::Arc};

use super::{
    batches::{exclude_newer_sessions, is_bulk},
    jobs::Job,
    member_cache::MemberCache,
    outgoing::window_of,
    pending_close::{MissedMessage, PendingCloses},
    routes::Routes,
};
use crate::{
    model::{
        id::{NodeId, RaftGroupId, ShardAddr},
        message::{Message, SharedMessage},
    },
    peer::envelope::{BatchContent, Envelope, Epoch, Part, Receipt},
    shard::{
        context::Context,
        invariants::Audit,
        task::{Completion, Task},
    },
    util::map::Map,
};

/// Credit is returned after at most this many bytes: a quarter of the smallest default window.
const CREDIT_STEP: usize = 16 << 10;

/// Reference counts of all in-flight deliveries.
#[derive(Debug, Default)]
pub(crate) struct Completions {
    entries: Map<RaftGroupId, Undelivered>,
    callers: Map<(RaftGroupId, u64), u32>,
    messages: Map<u64, Windowed>,
    last_message: u64,
    batches: Map<ShardAddr, IncomingStream>,
    /// The shards that are owed a receipt, oldest first.
    owed: Map<ShardAddr, OwedReceipt>,
    /// The number of batches that those receipts cover.
    owed_count: usize,
    /// Whether a caller or a channel window is waiting for one of these receipts.
    is_urgent: bool,
    /// Deliveries waiting for other shards to close sessions.
    pub(super) pending_closes: PendingCloses,
    pub(super) routes: Routes,
}

/// The completed batches of one shard that it has not been notified of.
#[derive(Debug)]
struct OwedReceipt {
    /// When the first completed (`Now::mono_ms`).
    since_ms: u64,
    count: usize,
    /// The numbers of those that completed out of order.
    later: Vec<u64>,
}

/// The incomplete batches received from one shard.
#[derive(Debug)]
struct IncomingStream {
    epoch: Epoch,
    first: u64,
    /// Each batch's reference count, and whether its receipt is urgent.
    counts: VecDeque<(u32, bool)>,
    /// Bytes received since credit was last returned.
    uncredited: usize,
    members: MemberCache,
}

impl IncomingStream {
    fn next_number(&self) -> u64 {
        self.first.wrapping_add(self.counts.len() as u64)
    }

    fn send_credit(&mut self, ctx: &mut Context, to: ShardAddr) {
        if to.node != ctx.settings.node {
            self.uncredited = 0;
            let (by, number) = (ctx.me(), self.next_number().wrapping_sub(1));
            ctx.send_to(to, Envelope::Credit { by, number });
        }
    }
}

/// A message that occupies its channel's window.
#[derive(Debug)]
struct Windowed {
    message: SharedMessage,
    count: u32,
    parent: Completion,
}

/// The entries that a leader has applied but not yet delivered. This outlives leadership, because
/// deliveries in flight continue.
#[derive(Debug, Default)]
struct Undelivered {
    /// Entry indexes in ascending order, with their reference counts.
    entries: VecDeque<(u64, u32)>,
    /// The last entry that needed delivery.
    last: u64,
    /// The delivered index last reported to followers.
    reported: u64,
}

impl Completions {
    /// Counts a message against its channel's window until the returned completion, held once, is released.
    pub(crate) fn enter_window(
        &mut self,
        ctx: &mut Context,
        message: &SharedMessage,
        recipients: usize,
        parent: Completion,
    ) -> Completion {
        self.hold(parent);
        ctx.flow.begin_delivery(message, recipients, ctx.now.mono_ms);
        self.last_message += 1;
        self.messages
            .insert(self.last_message, Windowed { message: message.clone(), count: 1, parent });
        Completion::Message(self.last_message)
    }

    /// The completion with which a message entered its window; any other is its own parent.
    pub(super) fn parent_of(&self, completion: Completion) -> Completion {
        if let Completion::Routed { number, .. } = completion {
            return Completion::Routed { number, is_in_window: false };
        }
        let Completion::Message(number) = completion else {
            return completion;
        };
        self.messages.get(&number).map_or(Completion::None, |windowed| windowed.parent)
    }

    /// Adds one unit of outstanding work.
    pub(crate) fn hold(&mut self, completion: Completion) {
        match completion {
            Completion::None | Completion::SessionsClosed(_) => {}
            Completion::Entry(raft_group, index) => {
                self.entries.entry(raft_group).or_default().hold(index)
            }
            Completion::Callers(raft_group, index) => {
                *self.callers.entry((raft_group, index)).or_default() += 1;
            }
            Completion::Message(number) => {
                if let Some(windowed) = self.messages.get_mut(&number) {
                    windowed.count += 1;
                }
            }
            Completion::Routed { number, .. } => {
                self.routes.hold(number);
                self.hold(self.routes.resolve(completion));
            }
            Completion::Batch(receipt) => {
                if let Some((count, _)) = self.count_of(&receipt) {
                    *count += 1;
                }
            }
        }
    }

    /// Completes one unit of work.
    pub(crate) fn release(&mut self, ctx: &mut Context, completion: Completion) {
        match completion {
            Completion::None => {}
            Completion::Entry(raft_group, index) => {
                if let Some(undelivered) = self.entries.get_mut(&raft_group) {
                    undelivered.release(index);
                }
            }
            Completion::Callers(raft_group, index) => {
                let key = (raft_group, index);
                let Some(count) = self.callers.get_mut(&key) else {
                    return;
                };
                *count -= 1;
                if *count == 0 {
                    self.callers.swap_remove(&key);
                    ctx.tasks.push_back(Task::SessionsUpdated { raft_group, index });
                }
            }
            Completion::Message(number) => {
                let Some(windowed) = self.messages.get_mut(&number) else {
                    return;
                };
                windowed.count -= 1;
                if windowed.count == 0
                    && let Some(done) = self.messages.swap_remove(&number)
                {
                    ctx.flow.end_delivery(&done.message, ctx.now.mono_ms);
                    self.release(ctx, done.parent);
                }
            }
            Completion::Routed { number, .. } => {
                self.release(ctx, self.routes.resolve(completion));
                self.routes.release(number);
            }
            Completion::Batch(receipt) => self.release_batch(&receipt, ctx.now.mono_ms),
            Completion::SessionsClosed(number) => {
                for missed in self.pending_closes.end(number) {
                    self.release(ctx, missed.completion);
                }
            }
        }
    }

    /// After delivery to the known sessions of a Raft group's users, keeps the message incomplete
    /// until the unknown sessions are closed. Beyond the budget for that, it slows the senders.
    pub(super) fn await_closes(&mut self, ctx: &mut Context, job: &Job, part: &Part) {
        let Job { message, except, completion, .. } = job;
        if self.pending_closes.awaited_by(part.raft_group).next().is_none() {
            return;
        }
        let is_stalled = !ctx.memory.stalled.is_full();
        let completion =
            if is_stalled { self.outside_window(ctx, message, *completion) } else { *completion };
        let account = if is_stalled { &ctx.memory.stalled } else { &ctx.memory.direct };
        let except = exclude_newer_sessions(*except, ctx.now.clock_ms());
        let mut count = 0;
        for missed in self.pending_closes.awaited_by(part.raft_group) {
            // All closes, and the parts of one job, share the message.
            let is_shared =
                count > 0 || missed.last().is_some_and(|last| Arc::ptr_eq(&last.message, message));
            let message_size = if is_shared { 0 } else { message.size() };
            let charge = account.charge(size_of::<MissedMessage>() + message_size);
            let (message, part) = (message.clone(), part.clone());
            missed.push(MissedMessage { message, part, except, completion, charge, is_stalled });
            count += 1;
        }
        (0..count).for_each(|_| self.hold(completion));
    }

    fn release_batch(&mut self, receipt: &Receipt, now_ms: u64) {
        let Some((count, is_urgent)) = self.count_of(receipt) else {
            return;
        };
        *count = count.saturating_sub(1);
        if *count > 0 {
            return;
        }
        self.is_urgent |= *is_urgent;
        self.owed_count += 1;
        let first = || OwedReceipt { since_ms: now_ms, count: 0, later: Vec::new() };
        let owed = self.owed.entry(receipt.from).or_insert_with(first);
        owed.count += 1;
        let Some(incoming) = self.batches.get_mut(&receipt.from) else {
            return;
        };
        if receipt.number != incoming.first {
            owed.later.push(receipt.number);
            return;
        }
        while incoming.counts.front().is_some_and(|(count, _)| *count == 0) {
            incoming.counts.pop_front();
            incoming.first = incoming.first.wrapping_add(1);
        }
    }

    /// Registers an incoming batch. Returns whether it is next in its sender's sequence.
    pub(super) fn accept(
        &mut self,
        ctx: &mut Context,
        receipt: &Receipt,
        content: &BatchContent,
    ) -> bool {
        let Receipt { from, epoch, begin, number } = *receipt;
        let fresh = || IncomingStream {
            epoch,
            first: begin,
            counts: VecDeque::new(),
            uncredited: 0,
            members: MemberCache::default(),
        };
        let incoming = self.batches.entry(from).or_insert_with(fresh);
        if incoming.epoch != epoch {
            if epoch.is_at_or_before(incoming.epoch) {
                return false;
            }
            *incoming = fresh();
        }
        // After a gap, the sender retransmits the missing batches and then this one.
        if number != incoming.next_number() {
            return false;
        }
        incoming.counts.push_back((1, content.channel().is_none() || is_bulk(ctx, content)));
        if from.node != ctx.settings.node {
            incoming.uncredited += content.size();
            if incoming.uncredited >= CREDIT_STEP.min(window_of(&ctx.settings) / 4) {
                incoming.send_credit(ctx, from);
            }
        }
        true
    }

    /// The oldest incomplete batch of each sender.
    pub(super) fn oldest_incomplete(&self) -> Vec<Receipt> {
        let busy = self.batches.iter().filter(|(_, incoming)| !incoming.counts.is_empty());
        busy.map(|(&from, &IncomingStream { epoch, first, .. })| Receipt {
            from,
            epoch,
            begin: first,
            number: first,
        })
        .collect()
    }

    /// The member sets that a shard has sent in the current epoch.
    pub(super) fn members_from(&mut self, from: ShardAddr) -> Option<&mut MemberCache> {
        self.batches.get_mut(&from).map(|incoming| &mut incoming.members)
    }

    /// Confirms the arrival of unfinished batches to their senders, so that slow work is not
    /// retransmitted.
    pub(super) fn send_keepalives(&mut self, ctx: &mut Context) {
        for (from, incoming) in &mut self.batches {
            if !incoming.counts.is_empty() {
                incoming.send_credit(ctx, *from);
            }
        }
    }

    pub(super) fn forget_node(&mut self, node: NodeId) {
        self.batches.retain(|from, _| from.node != node);
    }

    pub(super) fn take_urgency(&mut self) -> bool {
        std::mem::take(&mut self.is_urgent)
    }

    pub(super) fn has_urgent_receipts(&self) -> bool {
        self.is_urgent
    }

    fn count_of(&mut self, receipt: &Receipt) -> Option<&mut (u32, bool)> {
        let incoming = self.batches.get_mut(&receipt.from)?;
        if incoming.epoch != receipt.epoch {
            return None;
        }
        let position = usize::try_from(receipt.number.wrapping_sub(incoming.first)).ok()?;
        incoming.counts.get_mut(position)
    }

    /// Sends the receipts that `should_send` selects by their receiver and their age in ms. Each
    /// covers all batches up to a number, plus individual later ones.
    pub(super) fn send_receipts(
        &mut self,
        ctx: &mut Context,
        should_send: impl Fn(&Context, ShardAddr, u64) -> bool,
    ) {
        self.owed.retain(|to, owed| {
            if !should_send(ctx, *to, ctx.now.mono_ms.saturating_sub(owed.since_ms)) {
                return true;
            }
            self.owed_count -= owed.count;
            if let Some(incoming) = self.batches.get(to) {
                let (number, later) =
                    (incoming.first.wrapping_sub(1), std::mem::take(&mut owed.later));
                ctx.send_to(*to, Envelope::Delivered { by: ctx.me(), number, later });
            }
            false
        });
    }

    /// When the oldest batch that needs a receipt completed (`Now::mono_ms`).
    pub(super) fn owed_since_ms(&self) -> Option<u64> {
        self.owed.first().map(|(_, owed)| owed.since_ms)
    }

    /// The number of batches that need a receipt.
    pub(super) fn owed_count(&self) -> usize {
        self.owed_count
    }

    /// Forgets the callers and reports of a Raft group that was reopened. Its deliveries continue,
    /// and hold the delivered index back if this replica leads again.
    pub(crate) fn forget_raft_group(&mut self, raft_group: RaftGroupId) {
        if let Some(undelivered) = self.entries.get_mut(&raft_group) {
            (undelivered.last, undelivered.reported) = (0, 0);
        }
        self.callers.retain(|(recipients, _), _| *recipients != raft_group);
    }

    /// Schedules a report of the delivered index when a potential follower appears. Entries applied
    /// in single-node mode were delivered without a report, so new followers would redeliver them.
    pub(crate) fn on_new_follower(&mut self, raft_group: RaftGroupId, applied: u64) {
        let undelivered = self.entries.entry(raft_group).or_default();
        undelivered.last = undelivered.last.max(applied);
    }

    /// Returns the index up to which all entries are delivered, if it has advanced since the last
    /// report to followers.
    pub(crate) fn report_delivered(
        &mut self,
        raft_group: RaftGroupId,
        applied: u64,
    ) -> Option<u64> {
        self.entries.entry(raft_group).or_default().report(applied)
    }

    /// Like [`Self::report_delivered`], but only if followers would otherwise redeliver a message,
    /// or the group's state still says that one is pending.
    pub(crate) fn report_delivered_if_needed(
        &mut self,
        raft_group: RaftGroupId,
        applied: u64,
        is_pending: bool,
    ) -> Option<u64> {
        let undelivered = self.entries.entry(raft_group).or_default();
        let is_unreported = is_pending || undelivered.reported < undelivered.last.min(applied);
        (is_unreported && undelivered.entries.is_empty()).then(|| {
            undelivered.reported = applied;
            applied
        })
    }

    /// The messages that occupy a channel's window.
    pub(crate) fn windowed(&self) -> impl Iterator<Item = &Message> {
        self.messages.values().map(|windowed| &*windowed.message)
    }

    /// Compares the reference counts with the holds in `audit`. Those of callers and
    /// batches may be lower, because a snapshot or a new epoch discards them.
    pub(super) fn check_invariants(&self, audit: &mut Audit) {
        audit.holds.extend(self.pending_closes.messages().map(|missed| missed.completion));
        audit.holds.extend(self.messages.values().map(|windowed| windowed.parent));
        self.routes.check_invariants(&mut audit.holds);
        let mut holds: Map<Completion, u32> = Map::default();
        for mut completion in audit.holds.drain(..) {
            if let Completion::Batch(receipt) = &mut completion {
                // The epoch determines it.
                receipt.begin = 0;
            }
            *holds.entry(completion).or_default() += 1;
        }
        let holds_of = |completion: Completion| holds.get(&completion).copied().unwrap_or(0);
        for (number, windowed) in &self.messages {
            assert_eq!(windowed.count, holds_of(Completion::Message(*number)), "holds of a window");
        }
        let check = |completion: Completion, count: u32| {
            assert!(count <= holds_of(completion), "{completion:?} will never complete");
        };
        for (raft_group, undelivered) in &self.entries {
            for (index, count) in &undelivered.entries {
                check(Completion::Entry(*raft_group, *index), *count);
            }
        }
        for ((raft_group, index), count) in &self.callers {
            check(Completion::Callers(*raft_group, *index), *count);
        }
        for (from, IncomingStream { epoch, first, counts, .. }) in &self.batches {
            for (offset, (count, _)) in (0..).zip(counts) {
                let number = first.wrapping_add(offset);
                check(
                    Completion::Batch(Receipt { from: *from, epoch: *epoch, begin: 0, number }),
                    *count,
                );
            }
        }
        let owed_count: usize = self.owed.values().map(|owed| owed.count).sum();
        assert_eq!(self.owed_count, owed_count, "owed receipts");
    }
}

impl Undelivered {
    fn position(&self, index: u64) -> Result<usize, usize> {
        // Nearly always the last or the first.
        match self.entries.back() {
            Some((last, _)) if *last == index => Ok(self.entries.len() - 1),
            Some((last, _)) if *last < index => Err(self.entries.len()),
            None => Err(0),
            Some(_) => self.entries.binary_search_by_key(&index, |(index, _)| *index),
        }
    }

    fn hold(&mut self, index: u64) {
        self.last = self.last.max(index);
        match self.position(index) {
            Ok(position) => {
                if let Some((_, count)) = self.entries.get_mut(position) {
                    *count += 1;
                }
            }
            Err(position) => self.entries.insert(position, (index, 1)),
        }
    }

    fn release(&mut self, index: u64) {
        if let Ok(position) = self.position(index)
            && let Some((_, count)) = self.entries.get_mut(position)
        {
            *count = count.saturating_sub(1);
        }
        while self.entries.front().is_some_and(|(_, count)| *count == 0) {
            self.entries.pop_front();
        }
    }

    fn report(&mut self, applied: u64) -> Option<u64> {
        let done = self.entries.front().map_or(applied, |(index, _)| index.saturating_sub(1));
        (done > self.reported).then(|| {
            self.reported = done;
            done
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{model::id::ShardId, settings::Settings};

    const RAFT_GROUP: RaftGroupId = RaftGroupId(3);

    fn context() -> Context {
        Context::new(ShardId(0), Arc::new(Settings::default()), [0; 32])
    }

    /// Otherwise a node with more shards than its peer would run out of credit before any is returned.
    #[test]
    fn credit_step_fits_the_window_of_every_shard_count() {
        for shard_count in 1..=1_024 {
            let window = window_of(&Settings { shard_count, ..Settings::default() });
            assert!(CREDIT_STEP <= window / 4, "{shard_count} shards have {window} bytes");
        }
    }

    #[test]
    fn single_node_reports_delivered_index_to_first_follower() {
        let mut completions = Completions::default();
        assert_eq!(completions.report_delivered_if_needed(RAFT_GROUP, 40, false), None);
        completions.on_new_follower(RAFT_GROUP, 40);
        assert_eq!(completions.report_delivered_if_needed(RAFT_GROUP, 40, false), Some(40));
        completions.on_new_follower(RAFT_GROUP, 40);
        assert_eq!(completions.report_delivered_if_needed(RAFT_GROUP, 40, false), None);
    }

    #[test]
    fn delivered_index_waits_for_earlier_entries() {
        let (mut ctx, mut completions) = (context(), Completions::default());
        let entry = |index| Completion::Entry(RAFT_GROUP, index);
        for index in [3, 3, 5] {
            completions.hold(entry(index));
        }
        assert_eq!(completions.report_delivered(RAFT_GROUP, 5), Some(2));
        completions.release(&mut ctx, entry(5));
        completions.release(&mut ctx, entry(3));
        assert_eq!(completions.report_delivered(RAFT_GROUP, 6), None);
        completions.release(&mut ctx, entry(3));
        assert_eq!(completions.report_delivered_if_needed(RAFT_GROUP, 6, false), Some(6));
        assert_eq!(completions.report_delivered(RAFT_GROUP, 6), None);
    }

    #[test]
    fn callers_wait_for_all_session_updates() {
        let (mut ctx, mut completions) = (context(), Completions::default());
        let callers = Completion::Callers(RAFT_GROUP, 7);
        completions.hold(callers);
        completions.hold(callers);
        completions.release(&mut ctx, callers);
        assert!(ctx.tasks.is_empty());
        completions.release(&mut ctx, callers);
        assert!(matches!(
            ctx.tasks.pop_front(),
            Some(Task::SessionsUpdated { raft_group: RAFT_GROUP, index: 7 })
        ));
        completions.release(&mut ctx, callers);
        assert!(ctx.tasks.is_empty());
    }
}
