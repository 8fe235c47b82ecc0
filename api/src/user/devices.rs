//! Users: tokens, devices and presence (docs/http-api.md#users).

use std::collections::BTreeMap;

use futures::stream::{self, StreamExt as _};
use jindou_core::{
    id::{Name, SYSTEM_UID, SlotId},
    map::{Map, Set},
    request::{Reply, Request, Target},
};
use serde::Serialize;

use crate::{
    api::{Api, Call},
    ids::{check_chars, check_text, is_blank},
    json::body,
    plan::plan_act,
    response::{ApiResult, Refusal, done, ok, value},
};

body! {
    /// POST /user/token.
    TokenBody { uid: String, token: String, device_flag: u8, device_level: u8, }
}

/// POST /user/token: registers a device's token and level, or updates them.
pub(crate) async fn token(api: &Api, call: &Call) -> ApiResult {
    let body: TokenBody = call.read()?;
    if body.uid.is_empty() {
        return Err(Refusal::Rule("uid不能为空！"));
    }
    if body.token.is_empty() {
        return Err(Refusal::Rule("token不能为空！"));
    }
    check_chars("uid", &body.uid, "uid不能包含特殊字符！")?;
    if body.uid == SYSTEM_UID {
        return Err(Refusal::Rule("系统账号不允许更新token！"));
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
    done(&api.node.ask(Target::Id(uid), request).await, "")
}

body! {
    /// POST /user/device_quit.
    DeviceQuitBody { uid: String, device_flag: i64, }
}

/// POST /user/device_quit: revokes device tokens and closes their connections.
pub(crate) async fn device_quit(api: &Api, call: &Call) -> ApiResult {
    let body: DeviceQuitBody = call.read()?;
    if body.uid.is_empty() {
        return Err(Refusal::Rule("uid不能为空！"));
    }
    api.settings.check_uid("uid", &body.uid)?;
    if let Some(answer) = plan_act(call) {
        return answer;
    }
    let device_flags = match (body.device_flag, u8::try_from(body.device_flag)) {
        // Every possible flag; v2 covers only three.
        (-1, _) => (0..=u8::MAX).collect(),
        (_, Ok(flag)) => vec![flag],
        // No device has such a flag.
        (_, Err(_)) => return Ok(ok()),
    };
    let uid = Name::from(body.uid);
    let request = Request::QuitDevices { uid: uid.clone(), device_flags };
    done(&api.node.ask(Target::Id(uid), request).await, "")
}

#[derive(Serialize)]
struct OnlineJson<'a> {
    uid: &'a str,
    device_flag: u8,
    online: u8,
}

/// Users processed between yields.
const USERS_PER_TURN: usize = 4_096;

/// POST /user/onlinestatus: one item per connection of each uid, in request order.
pub(crate) async fn online_status(api: &Api, call: &Call) -> ApiResult {
    let uids: Vec<String> = call.read_list(api.node()).await?;
    if uids.is_empty() {
        return Ok(ok());
    }
    api.settings.check_uids("uid", &uids)?;
    let mut by_slot: BTreeMap<SlotId, Vec<Name>> = BTreeMap::new();
    let mut known: Set<&str> = Set::default();
    for part in uids.chunks(USERS_PER_TURN) {
        if !known.is_empty() {
            api.node.pause().await;
        }
        for uid in part.iter().filter(|uid| !is_blank(uid)) {
            if known.insert(uid.as_str()) {
                let slot = api.node.slot_of(uid);
                by_slot.entry(slot).or_default().push(uid.as_str().into());
            }
        }
    }
    let slots_at_once = (USERS_PER_TURN * by_slot.len() / uids.len()).max(1);
    let asked = by_slot
        .into_iter()
        .map(|(slot, uids)| api.node.ask(Target::Slot(slot), Request::Online { uids }));
    let mut replies = stream::iter(asked).buffered(slots_at_once);
    let mut flags: Map<Name, Vec<u8>> = Map::default();
    while let Some(reply) = replies.next().await {
        let Reply::Online(items) = reply else {
            return Err(Refusal::by(&reply, ""));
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
    Ok(value(&list))
}

#[cfg(test)]
mod tests;
