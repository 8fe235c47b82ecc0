//! Deliveries to Raft groups whose leader has changed or is unknown. They are reclaimed, queued,
//! and sent to the next leader ahead of any later delivery.

use std::{collections::VecDeque, sync::Arc};

use super::{
    Delivery,
    parcels::{Kept, again},
};
use crate::{
    budget::Queue,
    envelope::{Content, Envelope, Epoch, Except, Part, Receipt, Uids},
    id::{ChannelId, ShardAddr, SlotId},
    message::SharedMessage,
    shard::{
        context::Context,
        routing::{KEPT_MS, RETRY_MS, RETRY_MS_MAX},
        task::Completion,
    },
};

/// Queue limits per Raft group, in messages and in bytes.
const COUNT_MAX: usize = 8_192;
const SIZE_MAX: usize = 8 << 20;
/// A full queue applies backpressure for as long as a failover may take, before its sessions are
/// closed.
const FAILOVER_MS: u64 = 5_000;
/// Small chats have no window, so they can keep a full queue growing meanwhile.
const FAILOVER_COUNT_MAX: usize = 8 * COUNT_MAX;

/// A delivery whose presence owner is unknown, or a fan-out whose base channel has no leader.
#[derive(Debug)]
struct Unrouted {
    message: SharedMessage,
    to: To,
    except: Except,
    completion: Completion,
    since_ms: u64,
}

#[derive(Debug)]
pub(super) enum To {
    Uids(Uids),
    Base(ChannelId),
}

/// The deliveries waiting for one Raft group's leader, in order.
#[derive(Debug, Default)]
pub(super) struct Line {
    queue: VecDeque<Unrouted>,
    size: usize,
}

impl To {
    /// The size in bytes, excluding memory shared with the preceding target.
    fn size(&self, before: Option<&Self>) -> usize {
        match (self, before) {
            (Self::Uids(Uids::List(uids)), Some(Self::Uids(Uids::List(same))))
                if Arc::ptr_eq(uids, same) =>
            {
                0
            }
            // Shared with the channel.
            (Self::Uids(Uids::Set(_)), _) => 0,
            (Self::Uids(uids), _) => uids.size(),
            (Self::Base(base), _) => base.id.len(),
        }
    }
}

impl Line {
    fn push(&mut self, unrouted: Unrouted) {
        let before = self.queue.back().map(|last| &last.to);
        self.size += unrouted.message.size() + unrouted.to.size(before);
        self.queue.push_back(unrouted);
    }

    fn is_full(&self) -> bool {
        self.queue.len() > COUNT_MAX || self.size > SIZE_MAX
    }

    /// Whether the oldest delivery has timed out, or the queue exceeds its limit by more than
    /// `overdraft` bytes.
    fn is_given_up(&self, now_ms: u64, overdraft: usize) -> bool {
        let timeout_ms = if self.is_full() { FAILOVER_MS } else { KEPT_MS };
        self.size.saturating_sub(SIZE_MAX) > overdraft
            || self.queue.len() > FAILOVER_COUNT_MAX
            || self.queue.front().is_some_and(|first| first.since_ms + timeout_ms <= now_ms)
    }

    pub(super) fn size(&self) -> usize {
        self.size
    }
}

impl Delivery {
    /// Reroutes a delivery whose target Raft group this shard does not lead.
    pub(super) fn not_here(
        &mut self,
        ctx: &mut Context,
        slot: SlotId,
        message: SharedMessage,
        to: To,
        except: Except,
        completion: Completion,
    ) {
        match completion {
            Completion::Parcel(receipt) => self.give_back(ctx, receipt, vec![slot]),
            Completion::None
            | Completion::Entry(..)
            | Completion::Message(_)
            | Completion::Callers(..)
            | Completion::Ended(_) => {
                self.keep_unrouted(ctx, slot, message, to, except, completion);
            }
        }
    }

    pub(super) fn give_back(&mut self, ctx: &mut Context, receipt: Receipt, slots: Vec<SlotId>) {
        let Receipt { from, epoch, number, .. } = receipt;
        for slot in &slots {
            self.refused.insert((*slot, from), epoch);
            ctx.tell_leader(*slot, from);
        }
        let by = ctx.me();
        ctx.send_to(from, Envelope::NotHome { by, epoch, number, slots });
    }

    /// Handles a returned batch: reroutes it and all later deliveries to these Raft groups.
    pub(crate) fn on_not_home(
        &mut self,
        ctx: &mut Context,
        by: ShardAddr,
        epoch: Epoch,
        slots: &[SlotId],
    ) {
        let incarnation = ctx.incarnation;
        let Some(outgoing) = self.outgoing.get_mut(&by) else {
            return;
        };
        if epoch != (Epoch { incarnation, count: outgoing.epoch }) {
            return;
        }
        let due_ms = ctx.now.mono_ms + RETRY_MS;
        outgoing.due_ms = Some(outgoing.due_ms.map_or(due_ms, |due| due.min(due_ms)));
        ctx.routing.due_at(due_ms);
        for slot in slots {
            self.take_back(ctx, by, *slot);
            if ctx.routing.shard_of(*slot) != Some(by) {
                self.send_unrouted(ctx, *slot);
            }
        }
    }

    /// After a leader change, reclaims a Raft group's unacknowledged batches for the new leader.
    pub(crate) fn take_back_parcels(&mut self, ctx: &mut Context, slot: SlotId) {
        let home = ctx.routing.shard_of(slot);
        let targets: Vec<ShardAddr> = self.outgoing.keys().copied().collect();
        for target in targets {
            if home != Some(target) {
                self.take_back(ctx, target, slot);
            }
        }
    }

    pub(super) fn take_back(&mut self, ctx: &mut Context, target: ShardAddr, slot: SlotId) {
        let slot_count = ctx.settings.slot_count;
        let Some(outgoing) = self.outgoing.get_mut(&target) else {
            return;
        };
        let mut taken = Vec::new();
        let empty = outgoing.extract(|kept| {
            let Kept { content, completion, kept_ms, .. } = kept;
            match content {
                Content::Deliver { message, parts, except } => {
                    for part in parts.iter().filter(|part| part.slot == slot) {
                        let to = To::Uids(part.uids.clone());
                        taken.push((message.clone(), to, again(*except, *kept_ms), *completion));
                    }
                    parts.retain(|part| part.slot != slot);
                    parts.is_empty()
                }
                Content::FanOut { message, base, except } if base.slot(slot_count) == slot => {
                    let to = To::Base(base.clone());
                    taken.push((message.clone(), to, again(*except, *kept_ms), *completion));
                    true
                }
                Content::FanOut { .. }
                | Content::Push { .. }
                | Content::Kick { .. }
                | Content::EndSessions { .. }
                | Content::SendBan { .. }
                | Content::DeviceNamed { .. }
                | Content::Systems { .. }
                | Content::BulkPush { .. }
                | Content::DeliverCached { .. }
                | Content::Members(_)
                | Content::ForgetMembers { .. }
                | Content::FindOnline { .. }
                | Content::FindOnlineCached { .. } => false,
            }
        });
        for (message, to, except, completion) in taken {
            self.keep_unrouted(ctx, slot, message, to, except, completion);
        }
        for kept in empty {
            self.release_parcel(ctx, &kept);
        }
    }

    /// Called when this shard loses presence ownership. Unacknowledged or missed pushes from its
    /// own entries also go to the next owner, ahead of any later delivery.
    pub(crate) fn take_back_pushes(&mut self, ctx: &mut Context, slot: SlotId) {
        let mut taken = Vec::new();
        for outgoing in self.outgoing.values_mut() {
            outgoing.extract(|kept| {
                if let Content::Push { message, .. } | Content::BulkPush { message, .. } =
                    &kept.content
                    && let Some((parts, except)) = &mut kept.of
                    && let Some(place) = parts.iter().position(|part| part.slot == slot)
                {
                    let (uids, except) =
                        (parts.swap_remove(place).uids, again(*except, kept.kept_ms));
                    taken.push((message.clone(), uids, except, kept.completion));
                }
                false
            });
        }
        let went_by = self.completions.endings.take_entries(slot);
        taken.extend(
            went_by.iter().map(|one| {
                (one.message.clone(), one.part.uids.clone(), one.except, one.completion)
            }),
        );
        // One message may have been pushed to several shards. Restore seq order within each
        // channel.
        taken.sort_by_key(|(message, ..)| (message.seq, message.id));
        taken.dedup_by(|a, b| Arc::ptr_eq(&a.0, &b.0) && a.1 == b.1);
        for (message, uids, except, completion) in taken {
            self.keep_unrouted(ctx, slot, message, To::Uids(uids), except, completion);
        }
        for one in went_by {
            self.completions.release(ctx, one.completion);
        }
    }

    pub(super) fn keep_unrouted(
        &mut self,
        ctx: &mut Context,
        slot: SlotId,
        message: SharedMessage,
        to: To,
        except: Except,
        completion: Completion,
    ) {
        // A leaderless Raft group must not close the window of every channel that has a member in
        // it.
        let completion = if self.unrouted.get(&slot).is_some_and(Line::is_full) {
            completion
        } else {
            self.completions.outside_window(ctx, &message, completion)
        };
        self.completions.hold(completion);
        let except = again(except, ctx.now.clock_ms());
        let unrouted = Unrouted { message, to, except, completion, since_ms: ctx.now.mono_ms };
        self.unrouted.entry(slot).or_default().push(unrouted);
        self.count += 1;
        self.unrouted_count += 1;
        self.give_up_unrouted(ctx, slot);
        ctx.routing.due_at(ctx.now.mono_ms + RETRY_MS);
    }

    /// Drops a queue that has overflowed or timed out. The affected sessions are closed, so that
    /// their clients resync.
    fn give_up_unrouted(&mut self, ctx: &mut Context, slot: SlotId) {
        let overdraft = ctx.settings.budget.limit(Queue::Delivery);
        if !self
            .unrouted
            .get(&slot)
            .is_some_and(|line| line.is_given_up(ctx.now.mono_ms, overdraft))
        {
            return;
        }
        // The rest is for the same sessions. Dropping it too closes them once rather than once per message.
        let lost = self.unrouted.swap_remove(&slot).unwrap_or_default().queue;
        self.count -= lost.len();
        self.unrouted_count -= lost.len();
        for unrouted in lost {
            ctx.vars.shed += 1;
            self.completions.release(ctx, unrouted.completion);
        }
        for shard in ctx.routing.shards_known() {
            self.miss(ctx, shard, Vec::new(), vec![slot]);
        }
    }

    /// Retries all unrouted deliveries.
    pub(super) fn send_due_unrouted(&mut self, ctx: &mut Context) {
        let slots: Vec<SlotId> = self.unrouted.keys().copied().collect();
        for slot in slots {
            self.send_unrouted(ctx, slot);
            self.give_up_unrouted(ctx, slot);
        }
        if !self.unrouted.is_empty() {
            ctx.routing.due_at(ctx.now.mono_ms + RETRY_MS_MAX);
        }
    }

    /// Sends a Raft group's unrouted deliveries, if its leader is now known.
    pub(crate) fn send_unrouted(&mut self, ctx: &mut Context, slot: SlotId) {
        if ctx.routing.living_shard_of(slot).is_none() {
            return;
        }
        let Some(waiting) = self.unrouted.swap_remove(&slot) else {
            return;
        };
        self.count -= waiting.queue.len();
        self.unrouted_count -= waiting.queue.len();
        for Unrouted { message, to, except, completion, .. } in waiting.queue {
            match to {
                To::Uids(uids) => {
                    self.deliver_parts(ctx, &message, &[Part { slot, uids }], except, completion);
                }
                To::Base(base) => self.deliver_to_base(ctx, message, base, except, completion),
            }
            self.completions.release(ctx, completion);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{id::Name, message::Message};

    #[test]
    fn what_waits_for_a_home_is_bounded_with_its_recipients() {
        let uid: Name = "u".repeat(4_096).into();
        let list = || -> Arc<[Name]> { vec![uid.clone(); 256].into() };
        let waiting = |next: &dyn Fn() -> Arc<[Name]>| {
            let mut line = Line::default();
            for _ in 0..100 {
                line.push(Unrouted {
                    message: Arc::new(Message::example()),
                    to: To::Uids(Uids::List(next())),
                    except: Except::None,
                    completion: Completion::None,
                    since_ms: 0,
                });
                if line.is_given_up(FAILOVER_MS, usize::MAX) {
                    return line.queue.len() - 1;
                }
            }
            line.queue.len()
        };
        assert_eq!(waiting(&list), 7, "each list takes 1 MiB");
        let members = list();
        assert_eq!(waiting(&|| members.clone()), 100, "a shared list counts once");
    }
}
