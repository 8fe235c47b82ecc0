//! Confines a channel's erasure to the time in which the channel is disbanded
//! (docs/operate/retention.md#erasing-a-channel). The leader never has a step and a reopening in
//! flight together, so the later one sees the result of the earlier. Additions of members are confined
//! to the remaining time, so that none follows the step that clears the list.

use super::{
    check_lease,
    table::{Incoming, requests},
    uids_size,
};
use crate::{
    entry::Command,
    model::{
        change::Operation,
        channel_info::{ChannelInfo, Flag},
        id::{ChannelId, Name},
    },
    release::format,
    request::{ChannelErasureStep, Failure, Removal, Reply, Request},
    shard::Shard,
};

requests! {
    EraseChannel(step) => {
        format: format::RELEASE_0_6,
        size: match &step.removal {
            Removal::List { uids, .. } => uids_size(uids),
            Removal::History(operation) => operation.size(),
            Removal::Room => 0,
        },
        adds_data: false,
        serve: |shard, incoming| shard.erase_if_disbanded(incoming, *step),
    }
    WriteOpenChannel { channel, reset, members } => {
        format: format::RELEASE_0_6,
        size: uids_size(members),
        adds_data: !members.is_empty(),
        serve: |shard, incoming| shard.write_if_open(incoming, channel, reset, members),
    }
}

/// The channel whose `disband` flag a command clears.
fn reopened_by(command: &Command) -> Option<&ChannelId> {
    let (Command::SetFlag { channel, flag: Flag::Disband, value: false }
    | Command::SetInfo { channel, info: Some(ChannelInfo { disband: false, .. }) }) = command
    else {
        return None;
    };
    Some(channel)
}

impl Shard {
    fn erase_if_disbanded(&mut self, incoming: Incoming<'_>, step: ChannelErasureStep) {
        let Incoming { caller, request } = incoming;
        let raft_group = self.ctx.raft_group_of(&step.channel.id);
        let Some(replica) = self.leased(caller, raft_group) else {
            return;
        };
        if replica.commands_in_flight().any(|other| reopened_by(other) == Some(&step.channel)) {
            // The requester retries.
            return self.ctx.reply(caller, Reply::Failed(Failure::NoLeader));
        }
        let ctx = &mut self.ctx;
        let Some(channel) = self.cache.channel(ctx, &step.channel, || caller.replay(request))
        else {
            return;
        };
        // A channel that was never created has no flag to set.
        if channel.info.is_some_and(|info| !info.disband) {
            return ctx.reply(caller, Reply::Failed(Failure::Conflict));
        }
        step.into_request().serve(self, incoming);
    }

    /// A disbanding that is in flight does not matter: an erasure proposes its steps afterwards.
    fn write_if_open(
        &mut self,
        incoming: Incoming<'_>,
        channel: ChannelId,
        reset: bool,
        members: Vec<Name>,
    ) {
        let Incoming { caller, request } = incoming;
        let ctx = &mut self.ctx;
        if !check_lease(ctx, caller, ctx.raft_group_of(&channel.id)) {
            return;
        }
        let Some(loaded) = self.cache.channel(ctx, &channel, || caller.replay(request)) else {
            return;
        };
        if loaded.info.is_some_and(|info| info.disband) {
            return ctx.reply(caller, Reply::Failed(Failure::Conflict));
        }
        Request::WriteChannel { channel, info: None, reset, members }.serve(self, incoming);
    }

    /// Whether a command would reopen a channel whose history is still being erased.
    pub(super) fn overtakes_erasure(&self, command: &Command) -> bool {
        reopened_by(command).is_some_and(|channel| {
            self.changes.any(|change| {
                change.channel == *channel
                    && matches!(
                        change.operation,
                        Operation::Trim { through: u64::MAX, .. }
                            | Operation::SetPolicy(None)
                            | Operation::EraseStreams { .. }
                    )
            })
        })
    }
}
