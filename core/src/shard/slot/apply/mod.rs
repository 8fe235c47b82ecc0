//! Applies committed entries in order, identically on every replica.
//!
//! The rows that an entry needs are loaded first (ARCHITECTURE.md#across-slots). Later entries of
//! its Raft group wait meanwhile; other groups continue. The resulting state never depends on a
//! clock, a node-specific setting or another Raft group.

mod channels;
mod cluster_keys;
mod commands;
mod import;
mod later;
mod messages;
mod needed;
mod outbox;
mod streams;
mod users;

pub(super) use self::later::LaterEntries;
use self::{
    needed::{load_for, pin_for},
    streams::gather_streams,
};
use super::{Applying, Batch, Held, Outcome, Slots, Waiter, complete};
use crate::{
    effect::{Committed, Effect},
    entry::{self, Command, ConversationChange, Entry, EntryHead},
    envelope::{Except, Plan},
    id::{ChannelId, LogId, SlotId},
    map::Map,
    message::SharedMessage,
    notice::NewNotice,
    row::{Persist, Row},
    shard::{
        context::Context,
        store::Store,
        task::{News, Task},
    },
    stream::StreamKey,
};

/// An entry that is applied within this time of its proposal counts as prompt.
const PROMPT_MS: u64 = 500;

/// The output accumulated while applying one entry.
#[derive(Default)]
struct Gathered {
    rows: Vec<Row>,
    changes: Map<SlotId, Vec<ConversationChange>>,
    deliveries: Vec<Delivery>,
    answers: Vec<(Waiter, Outcome)>,
    held: Vec<(Waiter, Outcome)>,
    held_channels: Vec<ChannelId>,
    /// Whether some held results also wait for session updates.
    awaits_sessions: bool,
    /// Results that wait only for session updates.
    held_for_sessions: Vec<(Waiter, Outcome)>,
    /// Raft groups with unconfirmed outbox rows that a duplicate must wait for.
    unsettled: Vec<SlotId>,
    /// Streams that have changed.
    streams: Vec<StreamKey>,
    notices: Vec<NewNotice>,
    /// The number of following commands to skip as duplicates.
    repeated: u32,
    /// The next message's deduplication digest, if precomputed.
    digest: Option<u128>,
    /// The next message's digest before a hook changed it. It is recorded as well.
    original: Option<u128>,
    /// Updates that sessions must receive before the callers are answered.
    news: News,
}

struct Delivery {
    message: SharedMessage,
    /// The members at apply time, since the next command may change them. `None`: those of a
    /// command message's base channel.
    recipients: Option<Plan>,
    except: Except,
}

/// An entry's log position and proposal time.
#[derive(Clone, Copy)]
struct Place {
    slot: SlotId,
    index: u64,
    time_ms: i64,
}

impl Gathered {
    /// Preallocates for an entry with this many messages.
    fn with_room_for(messages: usize) -> Self {
        Self {
            // Two rows per message, and two for the deduplication window.
            rows: Vec::with_capacity(2 * messages + 2),
            deliveries: Vec::with_capacity(messages),
            answers: Vec::with_capacity(messages),
            ..Self::default()
        }
    }

    /// The number of changes in other Raft groups that results must wait for.
    fn changes_count(&self) -> usize {
        self.changes.values().map(Vec::len).sum::<usize>() + self.unsettled.len()
    }

    /// Queues the tasks that follow from an applied entry. Deliveries go first, so that they
    /// precede any login triggered by a reply.
    fn hand_on(self, ctx: &mut Context, slot: SlotId, index: u64) {
        for Delivery { message, recipients, except } in self.deliveries {
            ctx.local.push_back(Task::Deliver { message, recipients, except, slot, index });
        }
        if self.news.count() > 0 {
            ctx.local.push_back(Task::TellSessions { slot, index, news: self.news });
        }
        for (waiter, outcome) in self.answers {
            complete(ctx, slot, waiter, outcome);
        }
    }
}

impl Slots {
    /// Queues a committed entry, and applies it if possible.
    pub(crate) fn on_committed(
        &mut self,
        ctx: &mut Context,
        store: &mut Store,
        slot: SlotId,
        (log_id, body): (LogId, Committed),
    ) {
        if let Some(state) = self.by_id.get_mut(&slot) {
            state.committed.push_back((log_id, body));
            if state.applying.is_none() {
                self.apply_ready(ctx, store, slot);
            } else {
                self.later_entries.hurry(slot);
            }
        }
    }

    /// Applies the next entry if its rows are cached. The following entry waits until this one's
    /// tasks have run, so that its messages go to the current members.
    pub(crate) fn apply_ready(&mut self, ctx: &mut Context, store: &mut Store, slot: SlotId) {
        loop {
            let Some(state) = self.by_id.get_mut(&slot) else {
                return;
            };
            let Some(mut applying) = state.applying.take() else {
                if !self.begin_apply(ctx, slot) {
                    return;
                }
                continue;
            };
            applying.missing = load_for(ctx, store, slot, &applying.batch.commands);
            let commands = &applying.batch.commands;
            if applying.missing == 0 && !self.later_entries.postpone(slot, commands) {
                if applying.pinned {
                    pin_for(store, &applying.batch.commands, false);
                }
                self.finish_apply(ctx, store, slot, applying);
                if self.by_id.get(&slot).is_some_and(|state| !state.committed.is_empty()) {
                    ctx.local.push_back(Task::Apply { slot });
                }
            } else {
                if !applying.pinned {
                    pin_for(store, &applying.batch.commands, true);
                    applying.pinned = true;
                }
                if let Some(state) = self.by_id.get_mut(&slot) {
                    state.applying = Some(applying);
                }
            }
            return;
        }
    }

    /// Takes the next committed entry; `false` when there is none.
    fn begin_apply(&mut self, ctx: &mut Context, slot: SlotId) -> bool {
        let Some(state) = self.by_id.get_mut(&slot) else {
            return false;
        };
        let Some((log_id, body)) = state.committed.pop_front() else {
            return false;
        };
        let bytes = match body {
            Committed::Entry(bytes) => bytes,
            Committed::Blank => {
                self.persist(ctx, slot, log_id, Vec::new());
                return true;
            }
            Committed::Membership(bytes) => {
                self.persist(ctx, slot, log_id, vec![Row::Membership(bytes)]);
                return true;
            }
        };
        let own = EntryHead::decode(&bytes).filter(|head| head.proposer == self.proposer).and_then(
            |head| {
                let at = state.proposals.iter().position(|p| p.number == head.proposal)?;
                Some((head, state.proposals.remove(at)?))
            },
        );
        let (head, batch) = match own {
            Some((head, proposal)) => {
                // The deadline was set when it was proposed.
                let proposed_ms = proposal.deadline_ms - ctx.settings.request_ms;
                if ctx.now.mono_ms < proposed_ms + PROMPT_MS {
                    ctx.vars.proposals_prompt += 1;
                } else {
                    ctx.vars.proposals_late += 1;
                }
                ctx.vars.commits.count(ctx.now.mono_us.saturating_sub(proposal.since_us));
                (head, proposal.batch)
            }
            None => match Entry::decode(&bytes) {
                Ok(entry) => {
                    let waiters = entry.commands.iter().map(|_| Waiter::Nobody).collect();
                    (entry.head, Batch { commands: entry.commands, waiters })
                }
                Err(error) => {
                    // Every replica sees the same bytes and skips the same entry.
                    ctx.warn(format!("skipping undecodable entry raft_group={} index={} error=\"{error}\"", slot.0, log_id.index));
                    self.persist(ctx, slot, log_id, Vec::new());
                    return true;
                }
            },
        };
        if let Some(state) = self.by_id.get_mut(&slot) {
            state.applying = Some(Applying { log_id, head, batch, missing: 0, pinned: false });
        }
        true
    }

    /// Handles a loaded row that the current entry is waiting for.
    pub(crate) fn on_row_for_apply(&mut self, ctx: &mut Context, store: &mut Store, slot: SlotId) {
        let applying = self.by_id.get_mut(&slot).and_then(|state| state.applying.as_mut());
        if let Some(applying) = applying {
            applying.missing = applying.missing.saturating_sub(1);
            if applying.missing > 0 {
                return;
            }
        }
        self.apply_ready(ctx, store, slot);
    }

    fn finish_apply(
        &mut self,
        ctx: &mut Context,
        store: &mut Store,
        slot: SlotId,
        applying: Applying,
    ) {
        let Applying { log_id, head: EntryHead { time_ms, window, .. }, batch, .. } = applying;
        let place = Place { slot, index: log_id.index, time_ms };
        let mut gathered = Gathered::with_room_for(batch.commands.len());
        let digests = self.prepare_messages(slot, &batch);
        let waiters = batch.waiters.into_iter().chain(std::iter::repeat_with(|| Waiter::Nobody));
        for ((command, waiter), digest) in batch.commands.into_iter().zip(waiters).zip(digests) {
            gathered.digest = digest;
            self.apply_for(ctx, store, place, (command, waiter), &mut gathered);
        }
        gather_streams(store, &mut gathered);
        if !ctx.leads(slot) {
            self.limit_undelivered(ctx, slot);
            let held = std::mem::take(&mut gathered.held).into_iter();
            gathered.answers.extend(held.map(|(waiter, outcome)| {
                let outcome = waiter.told_by_follower(outcome);
                (waiter, outcome)
            }));
        }
        let targets: Vec<SlotId> = gathered.changes.keys().copied().collect();
        let mut notices = Vec::new();
        if let Some(state) = self.by_id.get_mut(&slot) {
            let rows = &mut gathered.rows;
            ctx.vars.dedupe_cut += state.dedupe.close_entry(log_id.index, time_ms, window, rows);
            state.dedupe.mark(ctx.now.mono_ms);
            for (target, changes) in std::mem::take(&mut gathered.changes) {
                if let Ok(row) = entry::encode_changes(&changes) {
                    state.outbox.insert((target, log_id.index), row.clone());
                    rows.push(Row::Outbox { target, index: log_id.index, changes: Some(row) });
                }
            }
            if !gathered.held.is_empty() {
                let answers = std::mem::take(&mut gathered.held);
                let channels = std::mem::take(&mut gathered.held_channels);
                let mut targets = targets.clone();
                targets.append(&mut gathered.unsettled);
                // Acknowledge stored messages before their senders time out, even if other Raft
                // groups lag.
                let are_sends = answers.iter().all(|(_, o)| matches!(o, Outcome::Sent { .. }));
                let patience_ms = ctx.settings.request_ms / if are_sends { 2 } else { 1 };
                let deadline_ms = ctx.now.mono_ms + patience_ms;
                let awaits_sessions = gathered.awaits_sessions;
                let held = Held { channels, targets, awaits_sessions, deadline_ms, answers };
                state.held.insert(log_id.index, held);
            }
            if !gathered.held_for_sessions.is_empty() {
                let answers = std::mem::take(&mut gathered.held_for_sessions);
                let deadline_ms = ctx.now.mono_ms + ctx.settings.request_ms;
                let held = Held { deadline_ms, answers, ..Held::default() };
                state.held_for_sessions.insert(log_id.index, held);
            }
            let new = std::mem::take(&mut gathered.notices);
            notices = state.notices.add(time_ms, new, &mut gathered.rows);
        }
        self.persist(ctx, slot, log_id, std::mem::take(&mut gathered.rows));
        gathered.hand_on(ctx, slot, log_id.index);
        // Queued last, so that sessions closed by this entry already count as offline.
        if !notices.is_empty() && ctx.leads(slot) {
            ctx.local.push_back(Task::NewNotices { slot, notices });
        }
        self.send_outbox(ctx, slot, &targets);
        self.mark_dirty(slot);
    }

    /// Deduplicates a request: the next `count` commands take effect only once.
    fn apply_once(&mut self, slot: SlotId, (digest, count): (u128, u32), gathered: &mut Gathered) {
        let Some(state) = self.by_id.get_mut(&slot) else {
            return;
        };
        if state.dedupe.find(digest).is_some() {
            gathered.repeated = count;
        } else {
            state.dedupe.insert(digest, (0, 0));
        }
    }

    /// Applies a command and records the result for its waiter.
    fn apply_for(
        &mut self,
        ctx: &mut Context,
        store: &mut Store,
        place: Place,
        (command, waiter): (Command, Waiter),
        gathered: &mut Gathered,
    ) {
        let (changes, news) = (gathered.changes_count(), gathered.news.count());
        if ctx.leads(place.slot) {
            gathered.news.note_token(&command);
        }
        let channel = match (&command, &waiter) {
            (Command::Message(new), Waiter::Send(..)) => Some(new.channel.clone()),
            (Command::MessageTo { message, .. }, Waiter::Send(..)) => Some(message.channel.clone()),
            _ => None,
        };
        let outcome = if gathered.repeated > 0 {
            gathered.repeated -= 1;
            self.await_outbox(place.slot, gathered);
            Outcome::Done
        } else {
            self.apply_command(ctx, store, place, (command, &waiter), gathered)
        };
        if matches!(waiter, Waiter::Nobody) {
            return;
        }
        let has_news = gathered.news.count() > news;
        if gathered.changes_count() > changes {
            gathered.awaits_sessions |= has_news;
            gathered.held_channels.extend(channel);
            gathered.held.push((waiter, outcome));
        } else if has_news {
            gathered.held_for_sessions.push((waiter, outcome));
        } else if let Some(channel) = &channel
            && gathered.held_channels.contains(channel)
        {
            gathered.held.push((waiter, outcome));
        } else {
            self.answer_in_order(place.slot, channel, (waiter, outcome), &mut gathered.answers);
        }
    }

    /// Holds a result behind those already held for its channel, so that acknowledgements stay in
    /// order.
    fn answer_in_order(
        &mut self,
        slot: SlotId,
        channel: Option<ChannelId>,
        answer: (Waiter, Outcome),
        answers: &mut Vec<(Waiter, Outcome)>,
    ) {
        if let Some(channel) = channel
            && let Some(state) = self.by_id.get_mut(&slot)
            && let Some(held) = state.held.values_mut().find(|h| h.channels.contains(&channel))
        {
            held.answers.push(answer);
        } else {
            answers.push(answer);
        }
    }

    /// Sends the rows and the applied index to the state writer, and notifies Raft.
    fn persist(&mut self, ctx: &mut Context, slot: SlotId, applied: LogId, rows: Vec<Row>) {
        let persist = Persist { slot, applied, rows };
        self.state_queue_size += crate::effect::Outbox::persist_size(&persist);
        if let Some(state) = self.by_id.get_mut(&slot) {
            state.applied = applied.index;
        }
        ctx.out.effects.push(Effect::Persist(persist));
        ctx.out.effects.push(Effect::Applied { slot, log_id: applied });
    }
}
