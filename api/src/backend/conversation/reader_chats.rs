//! Names one of a user's chats, and asks the leaders of many a question about each.

use std::collections::BTreeSet;

use futures::future::try_join_all;
use jindou_core::{
    history::limits::READER_CHATS_MAX,
    model::{
        change::{Query, ReaderChats},
        id::{ChannelId, Name, RaftGroupId},
    },
    request::{Reply, Request, Target},
};

use super::validate_uid;
use crate::{
    backend::change::{
        error::{from_reply, invalid},
        input::channel,
    },
    protocol::response::ApiError,
    state::Messaging,
};

/// The user that a request acts for, and the stored channel that they know by this ID.
pub(crate) fn user_and_channel(
    api: &Messaging,
    uid: String,
    channel_id: &str,
    channel_type: u8,
) -> Result<(Name, ChannelId), ApiError> {
    let uid = validate_uid(api, uid).map_err(invalid)?;
    let channel = channel(api, &uid, channel_id, channel_type)?;
    Ok((uid, channel))
}

/// Returns the chats for which `matches` finds `true` in the reply to their query.
pub(crate) async fn query_chats<'a>(
    api: &Messaging,
    reader: &Name,
    channels: impl Iterator<Item = &'a ChannelId>,
    query: fn(Box<ReaderChats>) -> Query,
    matches: impl Fn(&Reply) -> Option<Vec<bool>>,
) -> Result<BTreeSet<ChannelId>, ApiError> {
    let with_group = |channel: &'a ChannelId| (api.node.raft_group_of(&channel.id), channel);
    let mut channels: Vec<(RaftGroupId, &ChannelId)> = channels.map(with_group).collect();
    channels.sort_unstable();
    let ask = async |part: &[(RaftGroupId, &ChannelId)]| {
        let Some(&(raft_group, _)) = part.first() else { return Ok(Vec::new()) };
        let channels = || part.iter().map(|&(_, channel)| channel.clone());
        let chats =
            ReaderChats { raft_group, reader: reader.clone(), channels: channels().collect() };
        let request = Request::Query(Box::new(query(Box::new(chats))));
        let reply = api.node.request(Target::RaftGroup(raft_group), request).await;
        let found = channels().zip(matches(&reply).ok_or_else(|| from_reply(&reply))?);
        Ok::<_, ApiError>(
            found.filter_map(|(channel, is_match)| is_match.then_some(channel)).collect(),
        )
    };
    let groups = channels.chunk_by(|a, b| a.0 == b.0);
    let found = try_join_all(groups.flat_map(|group| group.chunks(READER_CHATS_MAX)).map(ask));
    Ok(found.await?.into_iter().flatten().collect())
}
