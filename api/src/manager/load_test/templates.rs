//! GET /stress/templates: example tasks.

use schemars::JsonSchema;
use serde::Serialize;

use crate::protocol::response::{ApiResult, json_response};

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "LoadTestTemplate")]
pub(super) struct Template {
    name: &'static str,
    task: Task,
}

/// Rates are messages per minute.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "LoadTestTask")]
struct Task {
    channel_prefix: &'static str,
    channels: Vec<Groups>,
    online: u32,
    p2p: Pairs,
    user_prefix: &'static str,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "LoadTestGroups")]
struct Groups {
    count: u32,
    msg_rate: u32,
    subscriber: Members,
    #[serde(rename = "type")]
    channel_type: u8,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "LoadTestMembers")]
struct Members {
    count: u32,
    online: u32,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "LoadTestPairs")]
struct Pairs {
    count: u32,
    msg_rate: u32,
}

pub(super) fn list() -> ApiResult {
    let groups = |count: u32, members: u32, online: u32, msg_rate: u32| {
        let subscriber = Members { count: members, online };
        Groups { count, msg_rate, subscriber, channel_type: 2 }
    };
    let task = |online: u32, channels: Vec<Groups>, pairs: u32, msg_rate: u32| {
        let p2p = Pairs { count: pairs, msg_rate };
        Task { channel_prefix: "", channels, online, p2p, user_prefix: "" }
    };
    let office = vec![groups(100, 20, 12, 20), groups(1, 1_500, 1_000, 6)];
    let live = vec![groups(1, 3_000, 3_000, 120)];
    Ok(json_response(&vec![
        Template { name: "办公 · Office", task: task(1_000, office, 500, 12) },
        Template { name: "直播 · Live stream", task: task(3_000, live, 0, 0) },
        Template { name: "客服 · Support", task: task(2_000, Vec::new(), 1_000, 60) },
    ]))
}
