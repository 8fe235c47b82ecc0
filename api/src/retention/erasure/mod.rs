//! The routes that start and report user erasures.

pub(super) mod runner;

use futures::{StreamExt as _, stream};
use jindou_core::{
    model::{
        erasure::{Erasure, ErasureCommand, ErasureReply, ErasureRequest},
        id::{Name, RaftGroupId, SYSTEM_UID, ShardId},
    },
    request::{Reply, Request, Target},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::job::{Job, read};
use crate::{
    backend::{
        change::{
            error::{from_reply, invalid, unexpected},
            input,
        },
        ids::is_blank,
    },
    json::body,
    manager::dry_run::dry_run_action,
    pause::{self, Pause},
    protocol::response::{ApiError, ApiResult, json_response, ok},
    request::ApiRequest,
    state::ApiState,
};

/// The Raft groups that are listed concurrently.
const LISTS_IN_FLIGHT: usize = 8;

body! {
    /// POST /user/erase.
    EraseBody { uid: String, keep_messages: u8, }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ErasureStatus")]
pub(super) struct StatusJson {
    /// `none`, `running` or `done`.
    state: &'static str,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ErasureList")]
pub(super) struct ListJson {
    data: Vec<ErasureJson>,
    done_count: u64,
    group_count: usize,
    running_count: u64,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Erasure")]
struct ErasureJson {
    /// 0 while it is running.
    finished_at_ms: i64,
    groups_done: u16,
    keep_messages: u8,
    started_at_ms: i64,
    /// `running` or `done`.
    state: &'static str,
    uid: Name,
}

fn validate(api: &ApiState, uid: &str) -> Result<Name, ApiError> {
    if is_blank(uid) {
        return Err(invalid("uid is required"));
    }
    if uid == SYSTEM_UID {
        return Err(invalid("the system account cannot be erased"));
    }
    api.settings.check_uid("uid", uid).map_err(invalid)?;
    Ok(uid.into())
}

fn state_of(erasure: &Erasure) -> &'static str {
    if erasure.finished_ms.is_some() { "done" } else { "running" }
}

/// POST /user/erase.
pub(super) async fn start(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let body: EraseBody = input::parse_strict(req)?;
    let uid = validate(api, &body.uid)?;
    let keep_messages = input::flag("keep_messages", body.keep_messages)?;
    if let Some(response) = dry_run_action(req) {
        return response;
    }
    let group = api.node.raft_group_of(&uid);
    let request = ErasureRequest::Write(group, ErasureCommand::Start { uid, keep_messages });
    let reply = api.node.request(Target::RaftGroup(group), Request::Erasure(request.into())).await;
    if reply == Reply::Done { Ok(ok()) } else { Err(from_reply(&reply)) }
}

/// GET /user/erase.
pub(super) async fn status(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let uid = validate(api, req.query.text("uid"))?;
    let reply = read(api, Target::Id(uid.clone()), ErasureRequest::Status(uid)).await?;
    let ErasureReply::Status(erasure) = reply else { return Err(unexpected()) };
    Ok(json_response(&StatusJson { state: erasure.as_ref().map_or("none", state_of) }))
}

/// On a restored node, ends the pause of clients once no erasure is running.
pub(super) async fn admit_clients(job: Job<'_>) {
    while job.shard == ShardId(0) && job.api.settings.pauses.contains(Pause::Clients) {
        if let Ok((0, ..)) = read_all(job.api).await
            && pause::set(job.api, Pause::Clients, false).await.is_ok()
        {
            return;
        }
        job.idle().await;
    }
}

/// The numbers of running and of finished erasures, and the most relevant ones.
async fn read_all(api: &ApiState) -> Result<(u64, u64, Vec<Erasure>), ApiError> {
    let groups = (0..api.node.layout().group_count).map(RaftGroupId);
    let reads =
        groups.map(|group| read(api, Target::RaftGroup(group), ErasureRequest::List(group)));
    let mut replies = stream::iter(reads).buffered(LISTS_IN_FLIGHT);
    let (mut running, mut done, mut listed) = (0u64, 0u64, Vec::new());
    while let Some(reply) = replies.next().await {
        let ErasureReply::List { running_count, done_count, erasures } = reply? else {
            return Err(unexpected());
        };
        (running, done) = (running.saturating_add(running_count), done.saturating_add(done_count));
        listed.extend(erasures);
        Erasure::keep_most_relevant(&mut listed);
    }
    Ok((running, done, listed))
}

/// GET /manager/erasures.
pub(super) async fn list(api: &ApiState) -> ApiResult {
    let (running, done, listed) = read_all(api).await?;
    let item = |erasure: Erasure| ErasureJson {
        finished_at_ms: erasure.finished_ms.unwrap_or(0),
        groups_done: erasure.groups_done,
        keep_messages: erasure.keep_messages.into(),
        started_at_ms: erasure.started_ms,
        state: state_of(&erasure),
        uid: erasure.uid,
    };
    Ok(json_response(&ListJson {
        data: listed.into_iter().map(item).collect(),
        done_count: done,
        group_count: runner::itinerary(api).count(),
        running_count: running,
    }))
}

pub(super) fn describe(req: &ApiRequest) -> (String, String) {
    let body: EraseBody = req.parse_body().unwrap_or_default();
    (body.uid, if body.keep_messages == 1 { "keep messages" } else { "delete messages" }.to_owned())
}
