//! A user's settings for a chat (docs/develop/groups-and-presence.md#chat-settings).

use std::collections::BTreeSet;

use jindou_core::{
    history::limits::CHAT_DATA_SIZE_MAX,
    model::{
        change::{Change, ChatFlags, MutedQuery, Operation, Page, Query, SettingsUpdate},
        id::{ChannelId, Name},
        message::Message,
    },
    request::{Failure, Reply, Request, Target},
};

use super::reader_chats::{query_chats, user_and_channel};
use crate::{
    backend::{
        change::{error::invalid, input::parse, submit},
        ids::check_size,
    },
    client::routes::Rule,
    json::body,
    protocol::response::{ApiError, ApiResult, ok},
    request::ApiRequest,
    state::Messaging,
};

pub(crate) const PATH: &str = "/conversations/settings";

body! {
    /// POST /conversations/settings.
    SettingsBody {
        uid: String,
        channel_id: String,
        channel_type: u8,
        muted: Option<bool>,
        pinned: Option<bool>,
        data: Option<String>,
    }
}

/// POST /conversations/settings.
pub(super) async fn set(api: &Messaging, req: &ApiRequest) -> ApiResult {
    let SettingsBody { uid, channel_id, channel_type, muted, pinned, data } = parse(req)?;
    let (uid, channel) = user_and_channel(api, uid, &channel_id, channel_type)?;
    check_size("data", data.as_deref().unwrap_or_default(), CHAT_DATA_SIZE_MAX).map_err(invalid)?;
    let update = SettingsUpdate { is_muted: muted, is_pinned: pinned, data };
    if update == SettingsUpdate::default() {
        return Err(invalid("muted, pinned or data is required"));
    }
    let (api, operation) = (&api.as_user(&uid, Rule::Mark), Operation::Configure(Box::new(update)));
    submit(api, Change { channel, actor: uid.clone(), notify: true, operation }).await?;
    if muted.is_some() {
        api.invalidate_unread(&uid).await;
    }
    Ok(ok())
}

/// Those of the user's chats that have a flag.
pub(crate) async fn chats_with<'a>(
    api: &Messaging,
    uid: &Name,
    channels: impl Iterator<Item = &'a ChannelId>,
    has_flag: fn(&ChatFlags) -> bool,
) -> Result<BTreeSet<ChannelId>, ApiError> {
    let matches = |reply: &Reply| {
        // Nobody has settings until an upgrade from 0.5.0 has finished.
        if *reply == Reply::Failed(Failure::Unsupported) {
            return Some(Vec::new());
        }
        let Reply::Page(page) = reply else { return None };
        let Ok(Page::Flags(flags)) = &**page else { return None };
        Some(flags.iter().map(has_flag).collect())
    };
    query_chats(api, uid, channels, Query::Flags, matches).await
}

impl Messaging {
    /// Implements [`crate::Api::muted_among`].
    pub(crate) async fn muted_among(&self, message: &Message, uids: &[Name]) -> Option<Vec<bool>> {
        let channel = message.channel.command_base().unwrap_or_else(|| message.channel.clone());
        let (mut first, last) = (uids.iter().min().cloned(), uids.iter().max()?);
        let mut muted = BTreeSet::new();
        while let Some(uid) = first.take() {
            let query = MutedQuery { channel: channel.clone(), first: uid, last: last.clone() };
            let request = Request::Query(Box::new(Query::Muted(Box::new(query))));
            let reply = self.node.request(Target::Id(channel.id.clone()), request).await;
            if reply == Reply::Failed(Failure::Unsupported) {
                break;
            }
            let Reply::Page(page) = reply else { return None };
            let Ok(Page::Muted { uids, next }) = *page else { return None };
            muted.extend(uids);
            first = next;
        }
        Some(uids.iter().map(|uid| muted.contains(uid)).collect())
    }
}
