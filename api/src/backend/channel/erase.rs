//! Erases a channel, so that its ID can be reused (docs/operate/retention.md#erasing-a-channel).
//! Every step is idempotent, so a retry completes an erasure that failed midway. The leader rejects
//! a step once the channel has been reopened.

use jindou_core::{
    model::{
        change::{Changed, Operation},
        channel_info::{List, kind},
        id::{ChannelId, command_channel},
        room::RoomReply,
    },
    request::{ChannelErasureStep, Failure, Removal, Reply, Request, Target},
};

use super::chunked_update::erase_list;
use crate::{backend::change::error::from_reply, protocol::response::ApiError, state::ApiState};

const REOPENED: ApiError = ApiError::Static(
    "the erasure has stopped, because another request has reopened the channel; repeat it only to \
     erase the reopened channel",
);

pub(crate) async fn erase(api: &ApiState, channel: ChannelId) -> Result<(), ApiError> {
    let done = |reply| if reply == Reply::Done { Ok(()) } else { Err(error_of(&reply)) };
    let disband = Request::Disband { channel: channel.clone() };
    done(api.node.request(Target::Id(channel.id.clone()), disband).await)?;
    // In other channels, this list names the erased users whose conversation must be created again.
    let recipients = (channel.kind == kind::TEMP).then_some(List::Recipients);
    for list in [List::Members, List::Deny, List::Allow].into_iter().chain(recipients) {
        done(erase_list(api, &channel, list).await)?;
    }
    // The leader of the command channel cannot see a reopening. The steps after this read confirm
    // that its last seq preceded any.
    let commands = command_channel(&channel);
    let read = Request::LastSeq { channel: commands.clone() };
    let reply = api.node.request(Target::Id(commands.id.clone()), read).await.unpack().0;
    let Reply::LastSeq(last_command) = reply else { return Err(from_reply(&reply)) };
    // After the lists, because a channel that was never created cannot be disbanded.
    erase_history(api, &channel, u64::MAX).await?;
    erase_history(api, &commands, last_command).await?;
    loop {
        let reply = remove(api, &channel, Removal::Room).await;
        if reply == Reply::Room(Box::new(RoomReply::NotFound)) {
            return Ok(());
        }
        done(reply)?;
    }
}

/// A trim hides the messages at once, but not the streams that have no message.
async fn erase_history(api: &ApiState, channel: &ChannelId, through: u64) -> Result<(), ApiError> {
    let change = async |operation| {
        let reply = remove(api, channel, Removal::History(operation)).await;
        let Reply::Changed(result) = reply else { return Err(error_of(&reply)) };
        Ok((*result)?)
    };
    if through > 0 {
        change(Operation::Trim { through, dry_run: false }).await?;
    }
    change(Operation::SetPolicy(None)).await?;
    let mut resumes = false;
    while let Changed::Step { next: Some(_) } = change(Operation::EraseStreams { resumes }).await? {
        resumes = true;
    }
    api.sweep_soon(channel.clone(), 0);
    Ok(())
}

/// Performs one step.
pub(super) async fn remove(api: &ApiState, channel: &ChannelId, removal: Removal) -> Reply {
    let request = |request| api.node.request(Target::Id(channel.id.clone()), request);
    let step = ChannelErasureStep { channel: channel.clone(), removal };
    if channel.command_base().is_none() {
        let reply = request(Request::EraseChannel(Box::new(step.clone()))).await;
        // Until an upgrade from 0.5.0 has finished, leaders cannot check the channel.
        if reply != Reply::Failed(Failure::Unsupported) {
            return reply;
        }
    }
    request(step.into_request()).await
}

fn error_of(reply: &Reply) -> ApiError {
    if *reply == Reply::Failed(Failure::Conflict) { REOPENED } else { from_reply(reply) }
}
