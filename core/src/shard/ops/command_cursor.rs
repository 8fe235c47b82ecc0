//! Cursors for missed command messages (docs/reference/http-api.md#command-message-sync).
//!
//! A device gets its own cursors once the backend names it in a request (`cache/user/devices.rs`).
//! Its sessions are notified, so that their acknowledgements advance the cursors. Other sessions
//! check once whether their device has cursors.

use super::{
    outbox::push_to_outbox,
    table::{Incoming, commands, requests},
    uids_size,
};
use crate::{
    entry::{Command, ConversationAction, ConversationChange, DeviceAction, DeviceChange},
    model::id::{ChannelId, Name, command_channel},
    protocol::reason_code::Code,
    release::format,
    request::Reply,
    shard::{
        Shard,
        cache::user::User,
        replica::{ApplyContext, Outcome, RowKey},
        routing::Caller,
    },
};

requests! {
    CommandConversations { uid } => {
        size: 0,
        adds_data: false,
        serve: |shard, incoming| shard.read_command_conversations(incoming, &uid),
    }
    MarkFetched { uid, positions } => {
        size: positions_size(positions),
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| shard.mark_fetched(caller, uid, positions),
    }
    AckFetched { uid } => {
        size: 0,
        adds_data: false,
        serve: |shard, incoming| shard.ack_fetched(incoming, uid),
    }
    AckCommand { uid, channel, seq } => {
        size: 0,
        adds_data: false,
        serve: |shard, incoming| shard.ack_command(incoming, (uid, channel, seq), ack_to),
    }
    AckNextCommand { uid, channel, seq } => {
        format: format::RELEASE_0_6,
        size: 0,
        adds_data: false,
        serve: |shard, incoming| {
            let ack = |uid, channel, seq| Command::AckNextCommand { uid, channel, seq };
            shard.ack_command(incoming, (uid, channel, seq), ack);
        },
    }
    CommandPositions { uid, device_id } => {
        size: 0,
        adds_data: false,
        serve: |shard, incoming| shard.read_command_positions(incoming, uid, device_id),
    }
    ChangeDevice(change) => {
        size: change.size(),
        adds_data: false,
        serve: |shard, incoming| shard.change_device(incoming, *change),
    }
}

commands! {
    AckNextCommand { uid, channel, seq } => {
        format: format::RELEASE_0_6,
        size: 96 + uid.len() + channel.id.len(),
        reads: |need| need(RowKey::User(uid)),
        apply: |state| {
            let mut is_next = false;
            state.cache.change_user(&uid, |user| {
                is_next = !user.reads_before(&channel, seq.saturating_sub(1));
            });
            if is_next { ack_to(uid, channel, seq).apply(state) } else { Outcome::Done }
        },
    }
    CreateCursors { base, uids } => {
        size: 96 + uids_size(uids),
        users_changed: uids.len(),
        reads: |_| (),
        apply: |state| {
            create_cursors(state, &base, uids, ConversationAction::OpenIfAbsent { read_to: 0 });
        },
    }
    CreateCursorsAfter { base, uids, read_to } => {
        size: 96 + uids_size(uids),
        users_changed: uids.len(),
        reads: |need| need(RowKey::Channel(base)),
        apply: |state| create_cursors_after(state, &base, uids, read_to),
    }
    MarkFetched { uid, positions } => {
        size: 96 + positions_size(positions),
        reads: |need| need(RowKey::User(uid)),
        apply: |state| {
            let rows = &mut state.output.rows;
            state.cache.change_user(&uid, |user| user.mark_fetched(&positions, rows));
        },
    }
    AckFetched { uid } => {
        size: 96,
        reads: |need| need(RowKey::User(uid)),
        apply: |state| {
            state.cache.change_user(&uid, |user| user.ack_fetched(&mut state.output.rows));
        },
    }
    Device(change) => {
        size: change.size(),
        reads: |need| need(RowKey::User(&change.uid)),
        apply: |state| apply_device(state, &change),
    }
}

impl Shard {
    fn read_command_conversations(&mut self, incoming: Incoming<'_>, uid: &Name) {
        self.reply_from_user(incoming, uid, |user| {
            Reply::Conversations(user.own_command_conversations())
        });
    }

    fn mark_fetched(&mut self, caller: Caller, uid: Name, positions: Vec<(ChannelId, u64)>) {
        let id = uid.clone();
        self.propose_for(caller, &id, vec![Command::MarkFetched { uid, positions }]);
    }

    fn ack_fetched(&mut self, incoming: Incoming<'_>, uid: Name) {
        let has_fetched = self.with_user(incoming, &uid, |user| user.has_fetched());
        let id = uid.clone();
        self.propose_if(incoming.caller, has_fetched, &id, Command::AckFetched { uid });
    }

    /// Advances a command cursor only if it exists (docs/concepts/messages.md#acknowledgements).
    fn ack_command(
        &mut self,
        incoming: Incoming<'_>,
        (uid, channel, seq): (Name, ChannelId, u64),
        ack: fn(Name, ChannelId, u64) -> Command,
    ) {
        let moves = |user: &mut User| user.reads_before(&channel, seq);
        let moves = self.with_user(incoming, &uid, moves);
        let id = uid.clone();
        self.propose_if(incoming.caller, moves, &id, ack(uid, channel, seq));
    }

    /// Reads a device's cursors. Unless the device was the last to sync, its access is recorded
    /// first.
    fn read_command_positions(&mut self, incoming: Incoming<'_>, uid: Name, device_id: Name) {
        let caller = incoming.caller;
        let positions = |user: &mut User| {
            user.synced_last(&device_id).then(|| user.command_positions(&device_id))
        };
        match self.with_user(incoming, &uid, positions) {
            Some(Some(positions)) => self.ctx.reply(caller, Reply::CommandPositions(positions)),
            Some(None) => {
                let change = DeviceChange { uid, device_id, action: DeviceAction::Register };
                self.propose_device_change(caller, change);
            }
            None => {}
        }
    }

    /// Updates a device's command cursors.
    fn change_device(&mut self, incoming: Incoming<'_>, change: DeviceChange) {
        let caller = incoming.caller;
        let DeviceChange { uid, device_id, action } = &change;
        let inspect = |user: &mut User| match action {
            DeviceAction::Acknowledge { channel, seq } if user.has_command_device(device_id) => {
                let has = user.device_has(device_id, channel, *seq);
                if has { Err(Reply::Done) } else { Ok(()) }
            }
            DeviceAction::Acknowledge { .. } => Err(Reply::Rejected(Code::SubscriberNotExist)),
            DeviceAction::Register
            | DeviceAction::MarkFetched { .. }
            | DeviceAction::Skip { .. }
            | DeviceAction::AckFetched => Ok(()),
        };
        match self.with_user(incoming, uid, inspect) {
            Some(Ok(())) => self.propose_device_change(caller, change),
            Some(Err(reply)) => self.ctx.reply(caller, reply),
            None => {}
        }
    }

    fn propose_device_change(&mut self, caller: Caller, change: DeviceChange) {
        let id = change.uid.clone();
        self.propose_for(caller, &id, vec![Command::Device(Box::new(change))]);
    }
}

fn ack_to(uid: Name, channel: ChannelId, seq: u64) -> Command {
    let action = ConversationAction::AckTo { read_to: seq };
    Command::Conversation(ConversationChange { uid, channel, action }.into())
}

fn positions_size(positions: &[(ChannelId, u64)]) -> usize {
    positions.iter().map(|(channel, _)| 32 + channel.id.len()).sum()
}

fn create_cursors_after(
    state: &mut ApplyContext<'_>,
    base: &ChannelId,
    mut uids: Vec<Name>,
    read_to: u64,
) {
    let channel = state.cache.loaded_channel(base);
    uids.retain(|uid| channel.as_ref().is_some_and(|c| c.has_recipient(uid)));
    create_cursors(state, base, uids, ConversationAction::CreateCursor { read_to });
}

/// Creates command cursors for users of a base channel.
fn create_cursors(
    state: &mut ApplyContext<'_>,
    base: &ChannelId,
    uids: Vec<Name>,
    action: ConversationAction,
) {
    let ApplyContext { ctx, output, .. } = state;
    let channel = command_channel(base);
    for uid in uids {
        let channel = channel.clone();
        push_to_outbox(ctx, output, ConversationChange { uid, channel, action });
    }
}

/// Updates a device's command cursors.
fn apply_device(state: &mut ApplyContext<'_>, change: &DeviceChange) {
    let time_ms = state.position.time_ms;
    let ApplyContext { cache, output, .. } = state;
    let DeviceChange { uid, device_id, .. } = change;
    cache.change_user(uid, |user| {
        let existed = user.has_command_device(device_id);
        user.change_device(change, time_ms, &mut output.rows);
        if !existed && user.has_command_device(device_id) {
            output.session_updates.devices.push((uid.clone(), device_id.clone()));
        }
    });
}
