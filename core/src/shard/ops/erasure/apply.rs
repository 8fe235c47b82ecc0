//! Applies the commands of an erasure.

use super::{
    super::{outbox::push_to_outbox, stream_cleanup::erase_claims},
    records::{self, DONE, EPOCH, RUNNING},
};
use crate::{
    entry::{Command, ConversationAction, ConversationChange},
    model::{
        channel_info::{List, ListChange, kind},
        erasure::{EPOCH_MIN, Erasure, ErasureCommand, ErasureReply, ErasureStep, Fence},
        id::{ChannelId, Name, SYSTEM_UID, pair_of},
        message::Message,
        row::Row,
        stream::StreamKey,
    },
    request::Reply,
    shard::{
        cache::Channel,
        context::Context,
        replica::{ApplyContext, ApplyOutput, Outcome, RowKey, system_account_key},
    },
};

/// The users that share one scan of the channels.
const BATCH_MAX: usize = 32;

/// Channels of a type that [`kind::opens_once`] have no other use for this list, so it holds the
/// erased users who need a conversation from the next message.
const DETACHED: List = List::Recipients;

pub(super) fn reads<'a>(command: &'a ErasureCommand, need: &mut impl FnMut(RowKey<'a>)) {
    use ErasureStep::{ClearLists, DeleteKeys, Detach, Seal, Unlist};
    match command {
        ErasureCommand::Start { uid, .. } | ErasureCommand::Finish { uid, .. } => {
            need(RowKey::User(uid));
        }
        ErasureCommand::Step(
            _,
            Unlist { channel, .. }
            | Detach { channel, .. }
            | ClearLists { channel }
            | ErasureStep::Unbar { channel, .. },
        ) => {
            need(RowKey::Channel(channel));
        }
        ErasureCommand::Step(_, ErasureStep::DeleteClaims { client_msg_nos, .. }) => {
            client_msg_nos.iter().for_each(|it| need(RowKey::Stream(StreamKey::claim(it.clone()))));
        }
        ErasureCommand::Step(_, DeleteKeys { .. } | Seal | ErasureStep::Demote { .. })
        | ErasureCommand::Claim { .. }
        | ErasureCommand::Advance { .. }
        | ErasureCommand::Prune { .. } => {}
    }
}

pub(super) fn apply(state: &mut ApplyContext<'_>, command: ErasureCommand) -> Outcome {
    let reply = match command {
        ErasureCommand::Start { uid, keep_messages } => {
            start(state, uid, keep_messages);
            None
        }
        ErasureCommand::Prune { before_ms } => {
            prune(state, before_ms);
            None
        }
        ErasureCommand::Claim { epoch_min } => Some(claim(state, epoch_min)),
        ErasureCommand::Step(fence, step) => apply_step(state, fence, step).err(),
        ErasureCommand::Advance { epoch, uids, groups_done } => {
            uids.iter().try_for_each(|uid| advance(state, epoch, uid, groups_done)).err()
        }
        ErasureCommand::Finish { epoch, uid } => finish(state, epoch, &uid).err(),
    };
    reply.map_or(Outcome::Done, |reply| Outcome::Replied(Reply::Erasure(reply.into()).into()))
}

fn start(state: &mut ApplyContext<'_>, uid: Name, keep_messages: bool) {
    state.cache.change_user(&uid, |user| user.erase_devices(&mut state.output.rows));
    let running = records::get(state.replica, RUNNING, &uid);
    // A running erasure starts over only to delete the messages that it was keeping.
    if running.is_none_or(|running| running.keep_messages && !keep_messages) {
        let started_ms = state.position.time_ms;
        let erasure =
            Erasure { uid, keep_messages, started_ms, finished_ms: None, groups_done: 0, epoch: 0 };
        records::put(state, &erasure);
    }
}

fn claim(state: &mut ApplyContext<'_>, epoch_min: u64) -> ErasureReply {
    let epoch = records::number(state.replica, EPOCH).saturating_add(1).max(epoch_min);
    records::put_number(state, EPOCH.into(), epoch);
    let mut erasures: Vec<Erasure> = records::all(state.replica, RUNNING).collect();
    erasures.sort_by_key(|erasure| erasure.started_ms);
    erasures.truncate(BATCH_MAX);
    for erasure in &mut erasures {
        if erasure.epoch < EPOCH_MIN && epoch_min >= EPOCH_MIN {
            erasure.groups_done = 0;
        }
        erasure.epoch = epoch;
        records::put(state, erasure);
    }
    ErasureReply::Claimed { epoch, erasures }
}

/// The user's running erasure, if this is its latest claim. Also closes the sessions that a failed
/// leader has missed.
fn claimed(state: &mut ApplyContext<'_>, epoch: u64, uid: &Name) -> Result<Erasure, ErasureReply> {
    let erasure = records::get(state.replica, RUNNING, uid).filter(|found| found.epoch == epoch);
    let erasure = erasure.ok_or(ErasureReply::Fenced { epoch_min: 0 })?;
    if state.ctx.leads(state.position.raft_group) {
        state.output.session_updates.closed.push(uid.clone());
    }
    Ok(erasure)
}

fn advance(
    state: &mut ApplyContext<'_>,
    epoch: u64,
    uid: &Name,
    groups_done: u16,
) -> Result<(), ErasureReply> {
    let mut erasure = claimed(state, epoch, uid)?;
    erasure.groups_done = erasure.groups_done.max(groups_done);
    records::put(state, &erasure);
    Ok(())
}

fn finish(state: &mut ApplyContext<'_>, epoch: u64, uid: &Name) -> Result<(), ErasureReply> {
    let mut erasure = claimed(state, epoch, uid)?;
    state.cache.change_user(uid, |user| {
        // An import may have added devices meanwhile.
        user.erase_devices(&mut state.output.rows);
        user.erase_conversations(&mut state.output.rows);
    });
    erasure.finished_ms = Some(state.position.time_ms);
    records::put(state, &erasure);
    Ok(())
}

fn prune(state: &mut ApplyContext<'_>, before_ms: i64) {
    let old = records::all(state.replica, DONE).filter(|done| done.finished_ms < Some(before_ms));
    for key in old.map(|done| [DONE, &done.uid].concat()).collect::<Vec<String>>() {
        records::delete_key(state, key);
    }
}

fn apply_step(
    state: &mut ApplyContext<'_>,
    fence: Fence,
    step: ErasureStep,
) -> Result<(), ErasureReply> {
    let next_epoch = fence.epoch.saturating_add(1);
    if let Some(epoch_min) = records::sealed(state.replica, fence)
        // A seal may be retransmitted.
        && (step != ErasureStep::Seal || epoch_min != next_epoch)
    {
        return Err(ErasureReply::Fenced { epoch_min });
    }
    match step {
        ErasureStep::Unlist { channel, list, uid } => unlist(state, channel, list, uid),
        ErasureStep::Demote { uid } => {
            let key = system_account_key(&uid);
            Command::ChangeSystemAccounts { add: false, uids: vec![uid] }.apply(state);
            // A removal leaves an empty row whose key has the uid.
            state.replica.cluster.remove(&key);
            state.output.rows.push(Row::DeleteClusterKey { key });
        }
        ErasureStep::Unbar { channel: id, uid } => {
            state.cache.change_channel(&id, |channel| {
                if let Some(room) = &mut channel.room {
                    room.delete_bar(&id, uid, &mut state.output.rows);
                }
            });
        }
        ErasureStep::DeleteClaims { uid, client_msg_nos, keep_messages } => {
            erase_claims(state, &uid, client_msg_nos, keep_messages);
        }
        ErasureStep::ClearLists { channel } => {
            for list in [List::Members, List::Deny, List::Allow] {
                let (channel, change, uids) = (channel.clone(), ListChange::Clear, Vec::new());
                Command::ChangeListV3 { channel, list, change, uids }.apply(state);
            }
        }
        ErasureStep::Detach { channel, uid } => detach(state, channel, uid),
        ErasureStep::DeleteKeys { prefix } => {
            let keys = state.replica.cluster_keys(&prefix).map(|(key, _)| key.clone());
            for key in keys.collect::<Vec<String>>() {
                records::delete_key(state, key);
            }
        }
        ErasureStep::Seal => {
            records::put_number(state, records::seal_key(fence.source), next_epoch);
            // An earlier claim's conversation changes must arrive before the erasure finishes.
            state.output.await_outbox(state.replica);
        }
    }
    Ok(())
}

fn unlist(state: &mut ApplyContext<'_>, channel: ChannelId, list: List, uid: Name) {
    if list == DETACHED && kind::opens_once(channel.kind) {
        return;
    }
    let listed = state.cache.loaded_channel(&channel).and_then(|channel| channel.list(list));
    let is_last = listed.is_some_and(|uids| uids.len() == 1 && uids.contains_key(&uid));
    let (change, uids) = if is_last && list == List::Allow && channel.kind != kind::PERSON {
        (ListChange::Set, vec![SYSTEM_UID.into()])
    } else {
        (ListChange::Remove, vec![uid])
    };
    Command::ChangeListV3 { channel, list, change, uids }.apply(state);
}

fn detach(state: &mut ApplyContext<'_>, channel: ChannelId, uid: Name) {
    let ApplyContext { ctx, cache, output, position, .. } = state;
    let pair = pair_of(&channel.command_base().as_ref().unwrap_or(&channel).id);
    let is_party = kind::is_pair(channel.kind) && pair.contains(&uid);
    if is_party || (channel.kind == kind::CUSTOMER_SERVICE && channel.names(&uid)) {
        let (uids, rows) = (std::slice::from_ref(&uid), &mut output.rows);
        cache.change_channel(&channel, |channel| {
            channel.change_list(DETACHED, ListChange::Add, uids, position.time_ms, rows);
        });
    }
    let action = ConversationAction::Remove;
    push_to_outbox(ctx, output, ConversationChange { uid, channel, action });
}

/// Recreates the conversations that an erasure deleted, starting at this message.
#[inline]
pub(in crate::shard::ops) fn reattach(
    ctx: &Context,
    channel: &mut Channel,
    message: &Message,
    output: &mut ApplyOutput,
) {
    let detached = channel.list(DETACHED).filter(|uids| !uids.is_empty());
    let Some(uids) = detached.filter(|_| kind::opens_once(channel.id.kind)) else { return };
    let mut uids: Vec<Name> = uids.keys().cloned().collect();
    // The cached order depends on when the channel was loaded (G16).
    uids.sort_unstable();
    channel.change_list(DETACHED, ListChange::Remove, &uids, 0, &mut output.rows);
    for uid in uids {
        let read_to = message.seq - u64::from(uid != message.from);
        let (channel, action) = (channel.id.clone(), ConversationAction::OpenIfAbsent { read_to });
        push_to_outbox(ctx, output, ConversationChange { uid, channel, action });
    }
}
