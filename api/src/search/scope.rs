//! The channels of one request, and the progress in each.

use std::collections::BTreeMap;

use jindou_core::{
    model::id::ChannelId,
    request::{Reply, Request, Target},
};

use super::{
    cursor::{CHANNELS_MAX, Cursor, key_of},
    input::Input,
};
use crate::{
    backend::{
        change::error::{from_reply, unavailable},
        conversation,
        ids::{display_id, read_channel},
    },
    protocol::response::ApiError,
    state::Messaging,
};

/// The channels that are hashed between yields.
const CHANNELS_PER_TURN: usize = 2_048;

/// A channel that is being searched.
pub(super) struct Chat {
    pub(super) channel: ChannelId,
    key: u64,
    /// The highest seq that has not been examined; 0 if none remains.
    pub(super) next: u64,
    /// The matches so far.
    pub(super) found: u64,
    /// The lowest timestamp and ID among them.
    pub(super) oldest: (i64, i64),
    /// The highest seq of a match that the response has no room for, or 0.
    pub(super) postponed: u64,
}

impl Chat {
    /// Whether scanning further could change the response.
    pub(super) fn is_open(&self) -> bool {
        self.next > 0 && self.postponed == 0
    }

    /// Its entry in the next cursor, unless it is finished.
    pub(super) fn position(&self) -> Option<(u64, u64)> {
        Some((self.key, self.next.max(self.postponed))).filter(|(_, seq)| *seq > 0)
    }
}

/// The cursor's unfinished channels, and as many unstarted ones as the next cursor can hold. Also
/// returns the key of the first that remains unstarted.
pub(super) async fn select(
    api: &Messaging,
    input: &Input,
    cursor: &Cursor,
) -> Result<(Vec<Chat>, Option<u64>), ApiError> {
    let all = candidates(api, input).await?;
    let mut wanted = by_key(api, input, &all).await;
    let chat = |key, channel, next| Chat {
        channel,
        key,
        next,
        found: 0,
        oldest: (i64::MAX, i64::MAX),
        postponed: 0,
    };
    // A started channel is finished even if newer conversations have since displaced it.
    let started = cursor.positions.iter();
    let mut chats: Vec<Chat> =
        started.filter_map(|(key, seq)| Some(chat(*key, wanted.remove(key)?, *seq))).collect();
    let Some(first) = cursor.unstarted else { return Ok((chats, None)) };
    if all.len() > api.settings.conversation_count_max {
        let listed = conversation::listed(api, &input.uid).await.map_err(unavailable)?;
        let listed = by_key(api, input, &listed).await;
        wanted.retain(|key, _| listed.contains_key(key));
    }
    let mut unstarted = wanted.split_off(&first).into_iter();
    let added = unstarted.by_ref().take(CHANNELS_MAX.saturating_sub(chats.len()));
    chats.extend(added.map(|(key, channel)| chat(key, channel, u64::MAX)));
    Ok((chats, unstarted.next().map(|(key, _)| key)))
}

/// The channel that the request names, or else the user's conversations. Leaders check read access.
async fn candidates(api: &Messaging, input: &Input) -> Result<Vec<ChannelId>, ApiError> {
    if !input.channel_id.is_empty() && input.channel_type != 0 {
        return Ok(vec![read_channel(&input.uid, &input.channel_id, input.channel_type)]);
    }
    let request = Request::Conversations { uid: input.uid.clone() };
    let reply = api.node.request(Target::Id(input.uid.clone()), request).await;
    let Reply::Conversations(mut rows) = reply else { return Err(from_reply(&reply)) };
    rows.retain(|(channel, row)| channel.command_base().is_none() && !row.is_hidden());
    Ok(rows.into_iter().map(|(channel, _)| channel).collect())
}

/// The channels that pass the request's filter.
async fn by_key(
    api: &Messaging,
    input: &Input,
    channels: &[ChannelId],
) -> BTreeMap<u64, ChannelId> {
    let Input { uid, channel_id, channel_type, .. } = input;
    let mut wanted = BTreeMap::new();
    for (index, channel) in channels.iter().enumerate() {
        if (*channel_type == 0 || channel.kind == *channel_type)
            && (channel_id.is_empty() || display_id(uid, channel) == channel_id)
        {
            wanted.insert(key_of(channel), channel.clone());
        }
        if (index + 1).is_multiple_of(CHANNELS_PER_TURN) {
            api.node.yield_now().await;
        }
    }
    wanted
}
