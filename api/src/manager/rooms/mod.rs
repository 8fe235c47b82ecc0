//! The manager's views of rooms (docs/reference/manager-api.md#rooms).

pub(crate) mod routes;

use futures::future::join_all;
use jindou_core::{
    model::{
        id::{Name, RaftGroupId},
        room::{LIST_COUNT_MAX, RoomReply, RoomRequest, RoomViewers},
    },
    request::{Reply, Request, Target},
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    backend::{
        change::error::{from_reply, unexpected},
        room::{RoomJson, read_status},
    },
    protocol::response::{ApiError, ApiResult, json_response},
    request::ApiRequest,
    state::ApiState,
};

/// A room's settings and status.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ManagerRoom")]
struct StatusJson<'a> {
    #[serde(flatten)]
    room: RoomJson<'a>,
    bars: u32,
    closed: u8,
    has_secret: u8,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ManagerRoomList")]
struct ListJson {
    /// Whether every Raft group responded.
    complete: bool,
    data: Vec<ViewersJson>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "RoomViewers")]
struct ViewersJson {
    channel_id: Name,
    viewers: u32,
}

/// GET /manager/room.
async fn status(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let id = req.query.text("channel_id");
    let status = read_status(api, id).await?;
    Ok(json_response(&StatusJson {
        room: RoomJson::new(id, &status),
        bars: status.bars,
        closed: status.is_closed.into(),
        has_secret: status.has_secret.into(),
    }))
}

/// GET /manager/rooms. Fails only if no Raft group responds.
async fn list(api: &ApiState) -> ApiResult {
    let groups = (0..api.node.layout().group_count).map(RaftGroupId);
    let results = join_all(groups.map(|group| list_group(api, group))).await;
    let (mut rooms, mut error, mut has_response) = (Vec::new(), None, false);
    for result in results {
        match result {
            Ok(list) => {
                rooms.extend(list);
                has_response = true;
            }
            Err(failure) => error = Some(failure),
        }
    }
    let complete = error.is_none();
    if let Some(error) = error.filter(|_| !has_response) {
        return Err(error);
    }
    rooms.sort_by(|a, b| b.viewers.cmp(&a.viewers).then_with(|| a.room.cmp(&b.room)));
    let item = |RoomViewers { room, viewers }| ViewersJson { channel_id: room, viewers };
    let data = rooms.into_iter().take(LIST_COUNT_MAX).map(item).collect();
    Ok(json_response(&ListJson { complete, data }))
}

async fn list_group(api: &ApiState, group: RaftGroupId) -> Result<Vec<RoomViewers>, ApiError> {
    let request = Request::Room(Box::new(RoomRequest::List(group)));
    let reply = api.node.request(Target::RaftGroup(group), request).await;
    let Reply::Room(reply) = reply else { return Err(from_reply(&reply)) };
    let RoomReply::List(rooms) = *reply else { return Err(unexpected()) };
    Ok(rooms)
}

#[cfg(test)]
mod tests;
