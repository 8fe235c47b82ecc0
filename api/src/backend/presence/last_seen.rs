//! POST /user/presence. The chats' leaders say who has written to the user, and then the leaders of
//! those partners say when they were last seen.

use jindou_core::{
    model::{
        change::{Page, Query},
        channel_info::kind,
        connection::Seen,
        id::{ChannelId, Name, person_peer},
    },
    request::{Reply, Request},
    util::map::Map,
};
use schemars::JsonSchema;
use serde::Serialize;

use super::ask_leaders;
use crate::{
    backend::{
        change::{
            error::{from_reply, invalid, unexpected},
            input::parse,
        },
        conversation::{reader_chats::query_chats, validate_uid},
        ids::read_channel,
    },
    client::routes::Rule,
    json::body,
    protocol::response::{ApiResult, json_response},
    request::ApiRequest,
    state::Messaging,
};

const UIDS_MAX: usize = 100;

body! {
    /// POST /user/presence.
    PresenceBody { uid: String, uids: Vec<String>, }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "PresenceList")]
pub(super) struct PresenceJson<'a> {
    /// In request order, without those who have not written to the user or have blocked them.
    users: Vec<UserJson<'a>>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Presence")]
struct UserJson<'a> {
    uid: &'a str,
    /// Whether any of the user's devices is connected.
    online: bool,
    /// When the last connection ended, in Unix seconds. Omitted while online, and if it is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    last_seen: Option<i64>,
}

impl<'a> UserJson<'a> {
    fn new(uid: &'a str, seen: Seen) -> Self {
        let last_seen = if let Seen::At(ms) = seen { Some(ms.div_euclid(1000)) } else { None };
        Self { uid, online: seen == Seen::Online, last_seen }
    }
}

pub(super) async fn list(api: &Messaging, req: &ApiRequest) -> ApiResult {
    let PresenceBody { uid, uids } = parse(req)?;
    let reader = validate_uid(api, uid).map_err(invalid)?;
    if !(1..=UIDS_MAX).contains(&uids.len()) {
        return Err(invalid(format_args!("uids must hold 1 to {UIDS_MAX} items")));
    }
    api.settings.check_uids("uids", &uids).map_err(invalid)?;
    let api = &api.as_user(&reader, Rule::Presence);

    let chats: Vec<ChannelId> =
        uids.iter().map(|uid| read_channel(&reader, uid, kind::PERSON)).collect();
    let has_written = |reply: &Reply| {
        let Reply::Page(page) = reply else { return None };
        let Ok(Page::Written(written)) = &**page else { return None };
        Some(written.clone())
    };
    let chats = query_chats(api, &reader, chats.iter(), Query::Written, has_written).await?;
    let partners = chats.iter().map(|chat| person_peer(&chat.id, &reader).into()).collect();

    let mut found: Map<Name, Seen> = Map::default();
    let request = |uids| Request::LastSeen { reader: reader.clone(), uids };
    for (partners, reply) in ask_leaders(api, partners, request).await? {
        let Reply::Page(page) = reply else { return Err(from_reply(&reply)) };
        let Page::LastSeen(seen) = (*page)? else { return Err(unexpected()) };
        found.extend(partners.into_iter().zip(seen).filter_map(|(uid, seen)| Some((uid, seen?))));
    }
    let users = uids.iter().filter_map(|uid| Some(UserJson::new(uid, *found.get(uid.as_str())?)));
    Ok(json_response(&PresenceJson { users: users.collect() }))
}
