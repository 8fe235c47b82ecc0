//! Changes to stored messages, and the feeds that report them (docs/reference/http-api.md#message-changes).

pub(crate) mod cursor;
mod edit;
pub(crate) mod error;
mod feeds;
pub(crate) mod input;
mod marks;
mod moderation;
mod remove;
pub(crate) mod routes;

use jindou_core::{
    model::{
        change::{Change, ChangeError, Changed, Page, Query},
        id::{COMMAND_SUFFIX, ChannelId},
        message::Message,
        row::MessageSelector,
    },
    request::{Reply, Request, Target},
};

use crate::{protocol::response::ApiError, state::Messaging};

/// Commits a change.
pub(crate) async fn submit(api: &Messaging, change: Change) -> Result<Changed, ApiError> {
    let (channel, ids) = (change.channel.clone(), change.operation.ids().to_vec());
    let deadline_ms = api.deadline_ms();
    let request = Request::Change(Box::new(change));
    let reply = api.node.request(Target::Id(channel.id.clone()), request).await;
    let Reply::Changed(result) = reply else { return Err(error::from_reply(&reply)) };
    if *result == Err(ChangeError::NotFound) && has_command(api, &channel, ids, deadline_ms).await?
    {
        return Err(ChangeError::NotUpdatable.into());
    }
    Ok((*result)?)
}

/// Whether one of the IDs is a command message of the channel. Another Raft group stores those, and
/// does not serve them to clients.
async fn has_command(
    api: &Messaging,
    channel: &ChannelId,
    ids: Vec<i64>,
    deadline_ms: u64,
) -> Result<bool, ApiError> {
    if api.is_client() {
        return Ok(false);
    }
    let channel = ChannelId::new(format!("{}{COMMAND_SUFFIX}", channel.id), channel.kind);
    let target = Target::Id(channel.id.clone());
    let selectors = ids.into_iter().map(MessageSelector::Id).collect();
    let request = Request::Find { channel, selectors };
    let (reply, _) = api.node.request_until(deadline_ms, target, request).await.unpack();
    let Reply::Found(found) = reply else { return Err(error::from_reply(&reply)) };
    Ok(found.iter().any(Option::is_some))
}

/// Whether a request may name a message that its read has found. For a client, a message that it
/// deleted for itself is missing, and a read returns that as deleted.
fn is_visible(api: &Messaging, message: &Message) -> bool {
    !(api.is_client() && message.is_deleted())
}

/// Runs a query on the channel's leader.
pub(crate) async fn query(
    api: &Messaging,
    channel: &ChannelId,
    query: Query,
) -> Result<Page, ApiError> {
    let request = Request::Query(Box::new(query));
    let reply = api.node.request(Target::Id(channel.id.clone()), request).await;
    let Reply::Page(page) = reply else { return Err(error::from_reply(&reply)) };
    Ok((*page)?)
}

#[cfg(test)]
mod tests;
