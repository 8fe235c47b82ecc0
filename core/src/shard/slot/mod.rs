//! The slots of this shard: what is proposed, what is committed and not yet applied, what other
//! slots still have to take over. Channels and users are in the store.

mod apply;
mod changes;
mod dedupe;
mod deltas;
mod keys;
mod notices;
mod outbox;
mod propose;
mod undelivered;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use bytes::Bytes;

pub use self::keys::SYSTEM_UID_PREFIX;
use self::{
    apply::LaterEntries,
    changes::Changes,
    dedupe::Dedupe,
    deltas::Deltas,
    keys::is_of_device,
    outbox::{Incoming, LaterRows},
    undelivered::Recent,
};
pub(crate) use self::{
    dedupe::{digest, digest_of_request},
    keys::{DEVICE_PREFIX, device_of},
    undelivered::Kept,
};
use super::{CLUSTER_SLOT, context::Context, routing::Caller, task::Task};
use crate::{
    code::Code,
    effect::{Committed, Effect},
    entry::{Command, ConversationChange, EntryHead, NewMessage},
    envelope::{Epoch, SendTask},
    id::{ChannelId, LogId, SlotId},
    map::{Map, Set, SlotMap},
    notice::NoticeHead,
    request::{Failure, Reply},
    row::SlotRows,
};

/// The slots of this shard. Never knows a socket or a session.
#[derive(Debug)]
pub(crate) struct Slots {
    by_id: SlotMap<Slot>,
    /// Slots whose accumulator may be flushed at the end of this step.
    dirty: Set<SlotId>,
    deltas: Deltas,
    /// Marks this shard's own entries, see [`crate::entry::EntryHead`].
    proposer: u64,
    changes: Changes,
    later_rows: LaterRows,
    later_entries: LaterEntries,
    /// Bytes handed to the store's writer that it has not taken over.
    state_queue_size: usize,
}

/// Who waits for one command of an entry.
#[derive(Debug)]
pub(crate) enum Waiter {
    /// Nobody here.
    Nobody,
    /// Who keeps this send, and which time it was sent.
    Send(Arc<SendTask>, Epoch),
    /// A caller of the API.
    Api(Caller),
    /// Another slot's outbox.
    Outbox { source: SlotId, target: SlotId, index: u64 },
    /// Commands of a base channel, until recipients have a row for their position.
    Cursors { base: ChannelId },
}

impl Waiter {
    /// What it is told of a command that has taken effect, by a replica that leads no more. Only leaders know when other
    /// slots have heard of it: a send goes to the next one.
    fn told_by_follower(&self, outcome: Outcome) -> Outcome {
        let is_send = matches!(self, Self::Send(..));
        if is_send { Outcome::Failed(Failure::NoLeader) } else { outcome }
    }
}

/// What became of a command.
#[derive(Debug, Clone)]
pub(crate) enum Outcome {
    Done,
    /// A message's place (the first one's for a repeated client number).
    Sent {
        message_id: i64,
        seq: u64,
    },
    /// It will not be, or nobody knows.
    Failed(Failure),
    /// Carried out, or refused by a rule, with this answer.
    Replied(Box<Reply>),
}

impl Outcome {
    /// The answer for a caller of the API.
    pub(crate) fn into_reply(self) -> Reply {
        match self {
            Self::Done => Reply::Done,
            Self::Sent { message_id, seq } => Reply::Sent { message_id, seq, code: Code::Success },
            Self::Failed(failure) => Reply::Failed(failure),
            Self::Replied(reply) => *reply,
        }
    }
}

/// Commands that go into one entry.
#[derive(Debug, Default)]
struct Batch {
    commands: Vec<Command>,
    waiters: Vec<Waiter>,
}

/// An entry that was offered to the group and is not applied yet.
#[derive(Debug)]
struct Proposal {
    number: u64,
    batch: Batch,
    /// When it was proposed, `Now::mono_us`.
    since_us: u64,
    /// When the callers are told that it is unknown, `Now::mono_ms`.
    deadline_ms: u64,
}

/// The entry that is being applied: decoded, maybe waiting for rows.
#[derive(Debug)]
struct Applying {
    log_id: LogId,
    head: EntryHead,
    batch: Batch,
    /// Rows that must come before it is worth looking again: one look per row would ask each of
    /// the others to wake the slot once more, and double with every row.
    missing: usize,
    /// Whether the rows that it needs are kept in memory until it is applied.
    pinned: bool,
}

/// Answers that wait until other slots have committed what an entry sent them, and sessions know of
/// it.
#[derive(Debug, Default)]
struct Held {
    /// Channels whose first message is among the answers: later ones do not overtake it.
    channels: Vec<ChannelId>,
    targets: Vec<SlotId>,
    /// Whether sessions have yet to know.
    awaits_sessions: bool,
    /// When the callers are told that it is unknown, `Now::mono_ms`.
    deadline_ms: u64,
    answers: Vec<(Waiter, Outcome)>,
}

#[derive(Debug)]
pub(crate) struct Slot {
    /// The index of the last applied entry.
    applied: u64,
    recent: Recent,
    dedupe: Dedupe,
    /// By source slot: how far its outbox is taken over. State.
    received: Map<SlotId, u64>,
    /// By (target, index): what the target has not confirmed. State.
    outbox: BTreeMap<(SlotId, u64), Bytes>,
    /// By target: the row under way and when it is sent again. Leader only.
    sending: Map<SlotId, (u64, u64)>,
    /// By target: how far it has confirmed the rows. Leader only.
    confirmed: Map<SlotId, u64>,
    /// The same, as far as no entry was proposed yet that deletes the rows.
    taken: Map<SlotId, u64>,
    /// By source: the row that has come before this replica led, though its node was to lead.
    early: Map<SlotId, (u64, Vec<ConversationChange>)>,
    /// By source: the row that is proposed when its users are in memory. Leader only.
    incoming: Map<SlotId, Incoming>,
    /// Webhook events that wait for their receiver. State.
    notices: NoticeHead,
    /// Those up to this number are taken, with its total; the rows have yet to go.
    notices_done: Option<(u64, u64)>,
    /// Cluster keys; group 0 only. State.
    cluster: BTreeMap<String, Bytes>,
    committed: VecDeque<(LogId, Committed)>,
    applying: Option<Applying>,
    accumulator: Batch,
    accumulated_size: usize,
    /// How many commands the last entry had: the next one gets room for as many at once.
    proposed_count: usize,
    /// From when on no next entry is expected that tells followers what is delivered.
    quiet_ms: u64,
    proposals: VecDeque<Proposal>,
    next_proposal: u64,
    held: BTreeMap<u64, Held>,
    /// Those that wait for sessions only, whatever becomes of other slots.
    held_for_sessions: BTreeMap<u64, Held>,
}

impl Slot {
    fn new(rows: SlotRows) -> Self {
        Self {
            applied: rows.applied.map_or(0, |id| id.index),
            recent: Recent::default(),
            dedupe: Dedupe::new(rows.dedupe),
            received: rows.received.into_iter().collect(),
            outbox: rows
                .outbox
                .into_iter()
                .map(|(slot, index, row)| ((slot, index), row))
                .collect(),
            sending: Map::default(),
            confirmed: Map::default(),
            taken: Map::default(),
            early: Map::default(),
            incoming: Map::default(),
            notices: rows.notices,
            notices_done: None,
            cluster: rows.cluster.into_iter().filter(|(_, value)| !value.is_empty()).collect(),
            committed: VecDeque::new(),
            applying: None,
            accumulator: Batch::default(),
            accumulated_size: 0,
            proposed_count: 0,
            quiet_ms: 0,
            proposals: VecDeque::new(),
            next_proposal: 0,
            held: BTreeMap::new(),
            held_for_sessions: BTreeMap::new(),
        }
    }

    /// The next outbox row for `target` that is neither under way nor confirmed.
    fn next_outbox(&self, target: SlotId) -> Option<(u64, &Bytes)> {
        if self.sending.contains_key(&target) {
            return None;
        }
        self.next_untaken(target)
    }

    /// The first outbox row for `target` that is not confirmed.
    fn next_untaken(&self, target: SlotId) -> Option<(u64, &Bytes)> {
        let after = self.confirmed.get(&target).map_or(0, |index| index + 1);
        let ((found, index), row) = self.outbox.range((target, after)..).next()?;
        (*found == target).then_some((*index, row))
    }

    /// Targets that have outbox rows.
    fn outbox_targets(&self) -> Vec<SlotId> {
        let mut targets: Vec<SlotId> = self.outbox.keys().map(|(target, _)| *target).collect();
        targets.dedup();
        targets
    }

    /// The index of the last applied entry.
    pub(crate) fn applied(&self) -> u64 {
        self.applied
    }

    /// Webhook events that wait for their receiver.
    pub(crate) fn notices(&self) -> &NoticeHead {
        &self.notices
    }

    /// Up to which number they are taken, while their rows have yet to go.
    pub(crate) fn notices_done(&self) -> Option<u64> {
        self.notices_done.map(|(up_to, _)| up_to)
    }

    /// Whether anybody waits for something here. Whoever waited for a proposal of before, when this
    /// replica led, was told; and what a follower has not applied it applies when it comes again.
    fn is_idle(&self, leads: bool) -> bool {
        let proposed = self.proposals.iter().all(|proposal| proposal.batch.waiters.is_empty());
        let applied = self.applying.is_none() && self.committed.is_empty();
        let answered = self.held.is_empty() && self.held_for_sessions.is_empty();
        let idle = self.accumulator.commands.is_empty() && answered;
        idle && if leads { self.proposals.is_empty() && applied } else { proposed }
    }
}

impl Slots {
    /// `proposer` must differ at each start.
    pub(crate) fn new(proposer: u64) -> Self {
        Self {
            by_id: SlotMap::default(),
            dirty: Set::default(),
            deltas: Deltas::default(),
            proposer,
            changes: Changes::default(),
            later_rows: LaterRows::default(),
            later_entries: LaterEntries::default(),
            state_queue_size: 0,
        }
    }

    /// A slot is ready to take entries. Everything known of it before is void.
    pub(crate) fn open(&mut self, ctx: &mut Context, slot: SlotId, rows: SlotRows) {
        if slot == CLUSTER_SLOT {
            let keys = rows.cluster.iter();
            let keys = keys.filter(|(key, value)| !value.is_empty() && !is_of_device(key));
            let tell = |(key, value): &(String, Bytes)| Effect::ClusterKey {
                key: key.clone(),
                value: value.clone(),
            };
            ctx.out.effects.extend(keys.map(tell));
        }
        let mut opened = Slot::new(rows);
        // Entries of before may still be committed: no number is given twice.
        opened.next_proposal = self.by_id.get(&slot).map_or(0, |old| old.next_proposal);
        self.by_id.insert(slot, opened);
    }

    pub(crate) fn get(&self, slot: SlotId) -> Option<&Slot> {
        self.by_id.get(&slot)
    }

    fn all(&self) -> impl Iterator<Item = (SlotId, &Slot)> {
        self.by_id.iter().map(|(slot, state)| (*slot, state))
    }

    /// The slots that this shard leads.
    pub(crate) fn led(&self, ctx: &Context) -> impl Iterator<Item = (SlotId, &Slot)> {
        self.all().filter(|(slot, _)| ctx.leads(*slot))
    }

    /// Whether there is work that needs no event.
    pub(crate) fn has_work(&self) -> bool {
        !self.dirty.is_empty() || self.later_rows.any() || self.later_entries.any()
    }

    /// Whether anything must be looked after though nothing happens, given when that was done last.
    pub(crate) fn is_busy(&self, looked_ms: u64) -> bool {
        self.by_id.values().any(|slot| {
            !slot.proposals.is_empty()
                || !slot.sending.is_empty()
                || !slot.taken.is_empty()
                || looked_ms < slot.quiet_ms
        })
    }

    /// Whether nobody waits for anything here.
    pub(crate) fn are_idle(&self, ctx: &Context) -> bool {
        self.all().all(|(slot, state)| state.is_idle(ctx.leads(slot)))
    }

    /// What waits, for the log.
    pub(crate) fn unfinished(&self, ctx: &Context) -> String {
        let busy = self.all().filter(|(slot, state)| !state.is_idle(ctx.leads(*slot)));
        let busy = busy.map(|(slot, state)| {
            format!(
                "{slot}: {} gathered, {} proposed, {} to apply, {} held{}",
                state.accumulator.commands.len(),
                state.proposals.len(),
                state.committed.len() + usize::from(state.applying.is_some()),
                state.held.len() + state.held_for_sessions.len(),
                if ctx.leads(slot) { ", leads" } else { "" },
            )
        });
        busy.collect::<Vec<String>>().join("; ")
    }

    pub(crate) fn state_queue_size(&self) -> usize {
        self.state_queue_size
    }

    /// The store's writer has taken over so many bytes.
    pub(crate) fn on_persisted(&mut self, size: usize) {
        self.state_queue_size = self.state_queue_size.saturating_sub(size);
    }
}

/// Tells whoever waits for a command what became of it, in its turn.
fn complete(ctx: &mut Context, slot: SlotId, waiter: Waiter, outcome: Outcome) {
    if !matches!(waiter, Waiter::Nobody) {
        ctx.local.push_back(Task::Complete { slot, waiter, outcome });
    }
}

fn message_size(message: &NewMessage) -> usize {
    160 + message.payload.len() + message.channel.id.len() + message.from.len()
}

/// About how many bytes a command takes in an entry.
pub(crate) fn command_size(command: &Command) -> usize {
    let changes_size = |changes: &[ConversationChange]| {
        changes.iter().map(|c| 64 + c.uid.len() + c.channel.id.len()).sum::<usize>()
    };
    match command {
        Command::Message(m) => message_size(m),
        Command::MessageTo { message, recipients } => {
            message_size(message) + recipients.iter().map(|u| 12 + u.len()).sum::<usize>()
        }
        Command::ChangeList { uids, .. }
        | Command::ReviseList { uids, .. }
        | Command::ChangeSystems { uids, .. }
        | Command::OpenCommandsAfter { uids, .. }
        | Command::OpenCommands { uids, .. } => {
            96 + uids.iter().map(|u| 12 + u.len()).sum::<usize>()
        }
        Command::FromOutbox { changes, .. } => 64 + changes_size(changes),
        Command::Conversation(change) => changes_size(std::slice::from_ref(change)),
        Command::SetToken { token, uid, .. } => 64 + token.len() + uid.len(),
        Command::SetClusterKey { key, value } | Command::WriteClusterKey { key, value } => {
            64 + key.len() + value.len()
        }
        Command::AppendClusterKey { list, value, .. } => 64 + list.len() + value.len(),
        Command::StreamEvent(event) => event.size(),
        Command::AppendEvent(append) => append.size(),
        Command::ClaimStream(claim) => {
            96 + claim.client_msg_no.len() + claim.channel.id.len() + claim.from.len()
        }
        Command::MarkFetched { positions, .. } => {
            96 + positions.iter().map(|(channel, _)| 32 + channel.id.len()).sum::<usize>()
        }
        Command::Device(change) => change.size(),
        Command::TellStatus { item } => 64 + item.len(),
        Command::TellPresence { item, uid, .. } => 80 + item.len() + uid.len(),
        Command::Import(import) => import.size(),
        Command::SwapClusterKeys { swap, .. } => swap.size(),
        Command::AckFetched { .. }
        | Command::SetFlag { .. }
        | Command::SetInfo { .. }
        | Command::Disband { .. }
        | Command::NoticesDone { .. }
        | Command::Once { .. }
        | Command::Changed { .. }
        | Command::OutboxDone { .. }
        | Command::Delivered { .. } => 96,
    }
}
