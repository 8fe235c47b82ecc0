//! Erases a channel, so that its ID can be reused (docs/operate/retention.md#erasing-a-channel).
//! Every step is idempotent, so a retry completes an erasure that failed midway.

use jindou_core::{
    model::{
        change::{Change, Changed, Operation},
        channel_info::{List, ListChange, kind},
        id::{ChannelId, command_channel},
        room::{RoomChange, RoomCommand, RoomReply, RoomRequest},
    },
    request::{Reply, Request, Target},
};

use super::chunked_update::change_list;
use crate::{
    backend::change::{error::from_reply, submit},
    protocol::response::ApiError,
    state::ApiState,
};

pub(crate) async fn erase(api: &ApiState, channel: ChannelId) -> Result<(), ApiError> {
    let request = |request| api.node.request(Target::Id(channel.id.clone()), request);
    let done = |reply| if reply == Reply::Done { Ok(()) } else { Err(from_reply(&reply)) };
    // During an upgrade, this fails before anything has changed.
    change(api, &channel, Operation::EraseStreams { resumes: false }).await?;
    done(request(Request::Disband { channel: channel.clone() }).await)?;
    // In other channels, this list names the erased users whose conversation must be created again.
    let recipients = (channel.kind == kind::TEMP).then_some(List::Recipients);
    for list in [List::Members, List::Deny, List::Allow].into_iter().chain(recipients) {
        done(change_list(api, &channel, (list, ListChange::Clear), Vec::new()).await)?;
    }
    // After the lists, because some channel types accept messages while they are disbanded.
    erase_history(api, channel.clone()).await?;
    erase_history(api, command_channel(&channel)).await?;
    loop {
        let delete = RoomCommand { channel: channel.clone(), change: RoomChange::Delete };
        let reply = request(Request::Room(Box::new(RoomRequest::Change(delete)))).await;
        if reply == Reply::Room(Box::new(RoomReply::NotFound)) {
            return Ok(());
        }
        done(reply)?;
    }
}

/// A trim hides the messages at once, but not the streams that have no message.
async fn erase_history(api: &ApiState, channel: ChannelId) -> Result<(), ApiError> {
    change(api, &channel, Operation::Trim { through: u64::MAX, dry_run: false }).await?;
    change(api, &channel, Operation::SetPolicy(None)).await?;
    let step = |resumes| change(api, &channel, Operation::EraseStreams { resumes });
    let mut resumes = false;
    while let Changed::Step { next: Some(_) } = step(resumes).await? {
        resumes = true;
    }
    api.sweep_soon(channel, 0);
    Ok(())
}

async fn change(api: &ApiState, id: &ChannelId, operation: Operation) -> Result<Changed, ApiError> {
    submit(api, Change { channel: id.clone(), actor: "".into(), notify: false, operation }).await
}
