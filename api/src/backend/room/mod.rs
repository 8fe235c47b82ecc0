//! Room settings and kicks: /room and /room/kick (docs/reference/http-api.md#rooms).

pub(crate) mod input;
pub(crate) mod routes;

use jindou_core::{
    model::room::{BAR_COUNT_MAX, RoomCommand, RoomReply, RoomRequest, RoomStatus},
    request::{Reply, Request, Target},
};
use schemars::JsonSchema;
use serde::Serialize;

use self::input::{KickBody, RoomBody, room_channel};
use crate::{
    backend::change::{
        error::{from_reply, unexpected},
        input::parse,
    },
    manager::dry_run::dry_run_action,
    protocol::{
        error_code::ErrorCode,
        response::{ApiError, ApiResult, json_response, ok},
    },
    request::ApiRequest,
    state::ApiState,
};

/// The response of GET /room.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Room")]
pub(crate) struct RoomJson<'a> {
    channel_id: &'a str,
    rate: u16,
    slow_mode: u16,
    muted: u8,
    backlog: u8,
    viewers: u32,
}

impl<'a> RoomJson<'a> {
    pub(crate) fn new(channel_id: &'a str, status: &RoomStatus) -> Self {
        Self {
            channel_id,
            rate: status.settings.rate,
            slow_mode: status.settings.slow_mode,
            muted: status.settings.is_muted.into(),
            backlog: status.settings.backlog,
            viewers: status.viewers,
        }
    }
}

/// GET /room.
async fn get(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let id = req.query.text("channel_id");
    Ok(json_response(&RoomJson::new(id, &read_status(api, id).await?)))
}

/// POST /room and /manager/room.
pub(crate) async fn update(api: &ApiState, req: &ApiRequest) -> ApiResult {
    submit(api, req, parse::<RoomBody>(req)?.into_command(&api.settings)?).await
}

/// POST /room/kick and /manager/room/kick.
pub(crate) async fn kick(api: &ApiState, req: &ApiRequest) -> ApiResult {
    submit(api, req, parse::<KickBody>(req)?.into_command(&api.settings)?).await
}

/// Validates the ID and reads the room from its leader.
pub(crate) async fn read_status(api: &ApiState, id: &str) -> Result<RoomStatus, ApiError> {
    let id = room_channel(&api.settings, id)?.id;
    let request = Request::Room(Box::new(RoomRequest::Read(id.clone())));
    let reply = api.node.request(Target::Id(id), request).await;
    if let Reply::Room(room) = &reply
        && let RoomReply::Status(status) = **room
    {
        return Ok(status);
    }
    Err(to_error(&reply))
}

async fn submit(api: &ApiState, req: &ApiRequest, command: RoomCommand) -> ApiResult {
    if let Some(response) = dry_run_action(req) {
        return response;
    }
    let target = Target::Id(command.channel.id.clone());
    let request = Request::Room(Box::new(RoomRequest::Change(command)));
    let reply = api.node.request(target, request).await;
    if reply == Reply::Done { Ok(ok()) } else { Err(to_error(&reply)) }
}

/// Maps a failed or unexpected reply.
fn to_error(reply: &Reply) -> ApiError {
    let Reply::Room(room) = reply else { return from_reply(reply) };
    match **room {
        RoomReply::NotFound => ApiError::Coded(ErrorCode::RoomNotFound, "room not found".into()),
        RoomReply::TooManyBars => ApiError::Coded(
            ErrorCode::ResourceExhausted,
            format!("a room holds at most {BAR_COUNT_MAX} bars"),
        ),
        RoomReply::Status(_) | RoomReply::List(_) => unexpected(),
    }
}

#[cfg(test)]
mod tests;
