//! Users: tokens, devices and presence (docs/reference/http-api.md#users).

use std::collections::BTreeMap;

use futures::stream::{self, StreamExt as _};
use jindou_core::{
    model::id::{Name, RaftGroupId, SYSTEM_UID},
    request::{Reply, Request, Target},
    util::map::{Map, Set},
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    backend::ids::{check_chars, check_text, is_blank},
    json::body,
    manager::dry_run::dry_run_action,
    protocol::response::{ApiError, ApiResult, json_response, ok, write_result},
    request::ApiRequest,
    state::ApiState,
};

body! {
    /// POST /user/token.
    TokenBody { uid: String, token: String, device_flag: u8, device_level: u8, }
}

/// POST /user/token: registers a device's token and level, or updates them.
pub(crate) async fn token(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let body: TokenBody = req.parse_body()?;
    if body.uid.is_empty() {
        return Err(ApiError::Static("uid不能为空！"));
    }
    if body.token.is_empty() {
        return Err(ApiError::Static("token不能为空！"));
    }
    check_chars("uid", &body.uid, "uid不能包含特殊字符！")?;
    if body.uid == SYSTEM_UID {
        return Err(ApiError::Static("系统账号不允许更新token！"));
    }
    api.settings.check_uid("uid", &body.uid)?;
    check_text("token", &body.token)?;
    let uid = Name::from(body.uid);
    let request = Request::SetToken {
        uid: uid.clone(),
        device_flag: body.device_flag,
        device_level: body.device_level,
        token: body.token,
    };
    write_result(&api.node.request(Target::Id(uid), request).await, "")
}

body! {
    /// POST /user/device_quit.
    DeviceQuitBody { uid: String, device_flag: i64, }
}

/// POST /user/device_quit: revokes device tokens and closes their connections.
pub(crate) async fn device_quit(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let body: DeviceQuitBody = req.parse_body()?;
    if body.uid.is_empty() {
        return Err(ApiError::Static("uid不能为空！"));
    }
    api.settings.check_uid("uid", &body.uid)?;
    if let Some(response) = dry_run_action(req) {
        return response;
    }
    let device_flags = match (body.device_flag, u8::try_from(body.device_flag)) {
        // Every possible flag; v2 covers only three.
        (-1, _) => (0..=u8::MAX).collect(),
        (_, Ok(flag)) => vec![flag],
        (_, Err(_)) => return Err(ApiError::Static("device_flag must be -1, or from 0 to 255")),
    };
    let uid = Name::from(body.uid);
    let request = Request::QuitDevices { uid: uid.clone(), device_flags };
    let reply = api.node.request(Target::Id(uid), request).await;
    if api.settings.client_jwt_on && reply == Reply::Done {
        // `iat` has whole seconds, so a JWT issued within this one would be revoked too.
        api.node.sleep(1_001 - api.node.now().unix_ms.unsigned_abs() % 1_000).await;
    }
    write_result(&reply, "")
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "OnlineDevice")]
pub(crate) struct OnlineJson<'a> {
    uid: &'a str,
    device_flag: u8,
    online: u8,
}

/// Users processed between yields.
const USERS_PER_TURN: usize = 4_096;

/// POST /user/onlinestatus: one item per connection of each uid, in request order.
pub(crate) async fn online_status(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let uids: Vec<String> = req.parse_list(&*api.node).await?;
    if uids.is_empty() {
        return Ok(ok());
    }
    api.settings.check_uids("uid", &uids)?;
    let mut by_raft_group: BTreeMap<RaftGroupId, Vec<Name>> = BTreeMap::new();
    let mut known: Set<&str> = Set::default();
    for chunk in uids.chunks(USERS_PER_TURN) {
        if !known.is_empty() {
            api.node.yield_now().await;
        }
        for uid in chunk.iter().filter(|uid| !is_blank(uid)) {
            if known.insert(uid.as_str()) {
                let raft_group = api.node.raft_group_of(uid);
                by_raft_group.entry(raft_group).or_default().push(uid.as_str().into());
            }
        }
    }
    let concurrency = (USERS_PER_TURN * by_raft_group.len() / uids.len()).max(1);
    let requests = by_raft_group.into_iter().map(|(raft_group, uids)| {
        api.node.request(Target::RaftGroup(raft_group), Request::Online { uids })
    });
    let mut replies = stream::iter(requests).buffered(concurrency);
    let mut flags: Map<Name, Vec<u8>> = Map::default();
    while let Some(reply) = replies.next().await {
        let Reply::Online(items) = reply else {
            return Err(ApiError::from_reply(&reply, ""));
        };
        for item in items {
            flags.entry(item.uid).or_default().push(item.device_flag);
        }
    }
    let list: Vec<OnlineJson<'_>> = uids
        .iter()
        .filter_map(|uid| Some((uid, flags.get(uid.as_str())?)))
        .flat_map(|(uid, flags)| {
            flags.iter().map(|flag| OnlineJson { uid, device_flag: *flag, online: 1 })
        })
        .collect();
    Ok(json_response(&list))
}

#[cfg(test)]
mod tests;
