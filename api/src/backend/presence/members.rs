//! POST /channel/members.

use jindou_core::{
    history::limits::MEMBER_PAGE_MAX,
    model::change::{MembersQuery, Page, Query},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::online_among;
use crate::{
    backend::{
        change::{
            error::{invalid, unexpected},
            input::parse,
            query,
        },
        conversation::reader_chats::user_and_channel,
    },
    client::routes::Rule,
    json::body,
    protocol::response::{ApiResult, json_response},
    request::ApiRequest,
    state::Messaging,
};

const LIMIT_DEFAULT: u32 = 100;

body! {
    /// POST /channel/members.
    MembersBody { uid: String, channel_id: String, channel_type: u8, after: String, limit: u32, }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "MemberPage")]
pub(super) struct MembersJson<'a> {
    /// The members on all pages.
    total: u64,
    /// Sorted by uid.
    members: Vec<MemberJson<'a>>,
    /// Whether another page follows. Pass the last uid as `after`.
    more: bool,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Member")]
struct MemberJson<'a> {
    uid: &'a str,
    /// Whether any of the user's devices is connected.
    online: bool,
}

pub(super) async fn list(api: &Messaging, req: &ApiRequest) -> ApiResult {
    let MembersBody { uid, channel_id, channel_type, after, limit } = parse(req)?;
    let (uid, channel) = user_and_channel(api, uid, &channel_id, channel_type)?;
    api.settings.check_uid("after", &after).map_err(invalid)?;
    let limit = match limit {
        0 => LIMIT_DEFAULT,
        1..=MEMBER_PAGE_MAX => limit,
        _ => return Err(invalid(format_args!("limit must be 1 to {MEMBER_PAGE_MAX}"))),
    };
    let api = &api.as_user(&uid, Rule::Members);
    let wanted = MembersQuery { channel: channel.clone(), after: after.into(), limit };
    let Page::Members(page) = query(api, &channel, Query::Members(Box::new(wanted))).await? else {
        return Err(unexpected());
    };
    let online = online_among(api, page.uids.clone()).await?;
    let members = page.uids.iter().map(|uid| MemberJson { uid, online: online.contains(uid) });
    Ok(json_response(&MembersJson {
        total: page.total,
        members: members.collect(),
        more: page.has_more,
    }))
}
