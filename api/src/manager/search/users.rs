//! /cluster/users and /cluster/devices (docs/reference/manager-api.md#data-search).

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use jindou_core::{
    model::{
        id::{Name, RaftGroupId},
        scan::{DeviceSummary, Scan, ScanQuery, ScanRows, UserSummary},
    },
    request::{Reply, Request, Target},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    format::TimesJson,
    pagination::{self, Page, PageJson, TimePageQuery, Timestamped},
    scan,
};
use crate::{
    json::RowId,
    protocol::response::{ApiError, ApiResult, json_response},
    request::ApiRequest,
    state::ApiState,
};

/// The placeholder for tokens, which are never returned.
const HIDDEN_TOKEN: &str = "******";

impl Timestamped for UserSummary {
    fn from_rows(rows: ScanRows) -> Option<Vec<Self>> {
        if let ScanRows::Users(users) = rows { Some(users) } else { None }
    }

    fn created_ns(&self) -> i64 {
        self.times.created_ns
    }
}

impl Timestamped for DeviceSummary {
    fn from_rows(rows: ScanRows) -> Option<Vec<Self>> {
        if let ScanRows::Devices(devices) = rows { Some(devices) } else { None }
    }

    fn created_ns(&self) -> i64 {
        self.times.created_ns
    }
}

/// Traffic of a user or device. Counters exist only per connection (/connz) and do not outlive it,
/// as in v2.
#[derive(Default, Serialize, JsonSchema)]
struct TrafficJson {
    conn_count: usize,
    send_msg_count: u64,
    recv_msg_count: u64,
    send_msg_bytes: u64,
    recv_msg_bytes: u64,
}

/// A user with device and connection counts.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ClusterUser")]
pub(super) struct UserJson {
    #[serde(flatten)]
    id: RowId,
    uid: Name,
    device_count: u64,
    online_device_count: usize,
    #[serde(flatten)]
    traffic: TrafficJson,
    #[serde(flatten)]
    times: TimesJson,
    slot: u16,
}

/// A registered device. Its token is masked.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ClusterDevice")]
pub(super) struct DeviceJson {
    #[serde(flatten)]
    id: RowId,
    uid: Name,
    token: &'static str,
    device_flag: u8,
    device_flag_format: &'static str,
    device_level: u8,
    device_level_format: &'static str,
    #[serde(flatten)]
    traffic: TrafficJson,
    #[serde(flatten)]
    times: TimesJson,
}

/// Finds one user's rows, or a page of all users' rows by creation time.
async fn find_rows<T: Timestamped>(
    api: &ApiState,
    req: &ApiRequest,
    of_user: impl FnOnce(Name) -> ScanQuery,
    of_all: impl Fn(jindou_core::model::scan::TimeRange) -> ScanQuery,
) -> Result<Page<T>, ApiError> {
    let uid = req.query.text("uid").trim();
    if uid.is_empty() {
        return pagination::by_time(
            api,
            &pagination::raft_groups(api),
            TimePageQuery::read(req),
            of_all,
        )
        .await;
    }
    api.settings.check_uid("uid", uid)?;
    let raft_group = api.node.raft_group_of(uid);
    let request = Scan { raft_group, query: of_user(uid.into()), after: None, count_max: 256 };
    let rows = T::from_rows(scan(api, request).await?.rows).ok_or(ApiError::Internal)?;
    Ok(Page { rows, more: false, errors: Vec::new() })
}

/// The device flag of each connection of these users. Omits users whose Raft group does not
/// respond.
pub(crate) async fn online<'a>(
    api: &ApiState,
    uids: impl Iterator<Item = &'a Name>,
) -> BTreeMap<Name, Vec<u8>> {
    let mut by_raft_group: BTreeMap<RaftGroupId, BTreeSet<Name>> = BTreeMap::new();
    for uid in uids {
        by_raft_group.entry(api.node.raft_group_of(uid)).or_default().insert(uid.clone());
    }
    let requests = by_raft_group.into_iter().map(|(raft_group, uids)| {
        let request = Request::Online { uids: uids.iter().cloned().collect() };
        async move { (uids, api.node.request(Target::RaftGroup(raft_group), request).await) }
    });
    let mut flags: BTreeMap<Name, Vec<u8>> = BTreeMap::new();
    for (uids, reply) in join_all(requests).await {
        if let Reply::Online(items) = reply {
            flags.extend(uids.into_iter().map(|uid| (uid, Vec::new())));
            for item in items {
                flags.entry(item.uid).or_default().push(item.device_flag);
            }
        }
    }
    flags
}

/// GET /cluster/users.
pub(crate) async fn users(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let one = |uid| ScanQuery::User { uid };
    let all = |created| ScanQuery::Users { created };
    let Page { rows, more, errors } = find_rows::<UserSummary>(api, req, one, all).await?;
    let online = online(api, rows.iter().map(|user| &user.uid)).await;
    let data = rows.into_iter().map(|user| {
        let flags = online.get(&user.uid).map_or(&[][..], Vec::as_slice);
        UserJson {
            id: RowId::of(&[user.uid.as_bytes()]),
            device_count: user.device_count,
            online_device_count: flags.iter().collect::<BTreeSet<_>>().len(),
            traffic: TrafficJson { conn_count: flags.len(), ..TrafficJson::default() },
            times: TimesJson::new(user.times, api.settings.zone),
            slot: api.node.layout().slot_of(&user.uid),
            uid: user.uid,
        }
    });
    Ok(json_response(&PageJson::new(data.collect(), more, errors)))
}

/// GET /cluster/devices.
pub(crate) async fn devices(api: &ApiState, req: &ApiRequest) -> ApiResult {
    // v2 treats 0 (the app flag) as "any".
    let flag = req.query.unsigned("device_flag");
    let device_flag = u8::try_from(flag).ok().filter(|flag| *flag > 0);
    let one = |uid| ScanQuery::DevicesOf { uid, device_flag };
    let all = |created| ScanQuery::Devices { created, device_flag };
    let Page { rows, more, errors } = find_rows::<DeviceSummary>(api, req, one, all).await?;
    let online = online(api, rows.iter().map(|device| &device.uid)).await;
    let data = rows.into_iter().map(|device| {
        let flags = online.get(&device.uid).map_or(&[][..], Vec::as_slice);
        let conn_count = flags.iter().filter(|flag| **flag == device.device_flag).count();
        DeviceJson {
            id: RowId::of(&[&[device.device_flag], device.uid.as_bytes()]),
            token: if device.has_token { HIDDEN_TOKEN } else { "" },
            device_flag: device.device_flag,
            device_flag_format: match device.device_flag {
                0 => "APP",
                1 => "WEB",
                2 => "PC",
                99 => "SYSTEM",
                _ => "未知",
            },
            device_level: device.level,
            device_level_format: if device.level == 1 { "主设备" } else { "从设备" },
            traffic: TrafficJson { conn_count, ..TrafficJson::default() },
            times: TimesJson::new(device.times, api.settings.zone),
            uid: device.uid,
        }
    });
    Ok(json_response(&PageJson::new(data.collect(), more, errors)))
}
