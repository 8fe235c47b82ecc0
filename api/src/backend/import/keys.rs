//! Enumerates uids and channels, so that an import finds rows that its source does not have.

use std::collections::BTreeSet;

use jindou_core::{
    entry::CLUSTER_ID_KEY,
    model::{
        change::{ChannelScan, Page, Query},
        id::{ChannelId, Name, RaftGroupId},
        scan::{ChannelFilter, Scan, ScanQuery, ScanRows, TimeRange},
    },
    request::{Failure, Reply, Request, Target},
    shard::METADATA_GROUP,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    backend::ids::is_blank,
    json::body,
    protocol::response::{ApiError, ApiResult, RESPONSE_SIZE_MAX, json_response},
    request::ApiRequest,
    state::ApiState,
};

const ROWS_PER_SCAN: usize = 1000;
/// Flags, users, conversations, and histories and lists.
const TABLE_COUNT: u32 = 4;

body! {
    /// POST /migrate/keys/read. A part is one table of one Raft group.
    PartBody { part: u32, }
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
#[schemars(rename = "ChannelKey")]
struct ChannelKeyJson {
    channel_id: Name,
    channel_type: u8,
}

#[derive(Default, Serialize, JsonSchema)]
#[schemars(rename = "StoredKeys")]
pub(crate) struct KeysJson {
    part_count: u32,
    /// The content epoch and the cluster ID, in part 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    origin: Option<(u64, String)>,
    uids: BTreeSet<Name>,
    channels: BTreeSet<ChannelKeyJson>,
    /// The approximate size of the JSON.
    #[serde(skip)]
    size: usize,
}

impl KeysJson {
    fn add_user(&mut self, uid: Name) {
        let size = 3 + uid.len();
        if self.uids.insert(uid) {
            self.size += size;
        }
    }

    fn add_channel(&mut self, ChannelId { id, kind }: ChannelId) {
        let size = 37 + id.len();
        if self.channels.insert(ChannelKeyJson { channel_id: id, channel_type: kind }) {
            self.size += size;
        }
    }

    fn add(&mut self, rows: ScanRows) -> Result<(), ApiError> {
        match rows {
            ScanRows::Channels(rows) => rows.into_iter().for_each(|c| self.add_channel(c.channel)),
            ScanRows::Users(rows) => rows.into_iter().for_each(|user| self.add_user(user.uid)),
            ScanRows::Conversations { list, .. } => {
                for row in list {
                    self.add_user(row.uid);
                    self.add_channel(row.channel);
                }
            }
            ScanRows::List(_) | ScanRows::Devices(_) | ScanRows::Messages(_) => {
                return Err(ApiError::Internal);
            }
        }
        self.check_size()
    }

    fn check_size(&self) -> Result<(), ApiError> {
        if self.size > RESPONSE_SIZE_MAX {
            return Err(ApiError::TooLong { what: "the key list", max: RESPONSE_SIZE_MAX });
        }
        Ok(())
    }
}

/// POST /migrate/keys/read. Scan cursors are storage keys, so they never come from the caller.
pub(super) async fn read(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let PartBody { part } = req.parse_body()?;
    let part_count = u32::from(api.node.layout().group_count) * TABLE_COUNT;
    let raft_group = u16::try_from(part / TABLE_COUNT).ok().filter(|_| part < part_count);
    let raft_group = RaftGroupId(raft_group.ok_or(ApiError::Static("part not found"))?);
    let created = TimeRange { after_ns: -1, before_ns: i64::MAX, newest_first: false };
    let mut keys = KeysJson { part_count, ..KeysJson::default() };
    if part == 0 {
        keys.origin = Some(origin(api).await?);
    }
    let query = match part % TABLE_COUNT {
        0 => ScanQuery::Channels { created, filter: ChannelFilter::default() },
        1 => ScanQuery::Users { created },
        2 => ScanQuery::Conversations { skip: 0 },
        _ => return read_histories(api, raft_group, keys).await,
    };
    let mut after = None;
    loop {
        let scan = Scan { raft_group, query: query.clone(), after, count_max: ROWS_PER_SCAN };
        let reply =
            api.node.request(Target::RaftGroup(raft_group), Request::Scan(Box::new(scan))).await;
        let Reply::Scanned(page) = reply else { return Err(ApiError::from_reply(&reply, "")) };
        keys.add(page.rows)?;
        after = page.next;
        if after.is_none() {
            return Ok(json_response(&keys));
        }
    }
}

async fn read_histories(api: &ApiState, raft_group: RaftGroupId, mut keys: KeysJson) -> ApiResult {
    let mut after = None;
    loop {
        let request = Request::Query(Box::new(Query::Channels(ChannelScan { raft_group, after })));
        let reply = api.node.request(Target::RaftGroup(raft_group), request).await;
        let Reply::Page(page) = reply else { return Err(ApiError::from_reply(&reply, "")) };
        let Ok(Page::Channels { channels, next }) = *page else { return Err(ApiError::Internal) };
        // The empty channel holds stream claims.
        channels.into_iter().filter(|it| !is_blank(&it.id)).for_each(|it| keys.add_channel(it));
        keys.check_size()?;
        after = next;
        if after.is_none() {
            return Ok(json_response(&keys));
        }
    }
}

/// A new cluster serves before it has stored its ID. Until then this fails with an error that an
/// import retries.
async fn origin(api: &ApiState) -> Result<(u64, String), ApiError> {
    let request = Request::ReadClusterKeys { prefix: CLUSTER_ID_KEY.to_owned() };
    let reply = api.node.request(Target::RaftGroup(METADATA_GROUP), request).await;
    let Reply::ClusterKeys(keys) = reply else { return Err(ApiError::from_reply(&reply, "")) };
    let id =
        keys.iter().find(|(key, _)| key == CLUSTER_ID_KEY).and_then(|(_, id)| id.first_chunk());
    let id = id.ok_or_else(|| ApiError::from_failure(Failure::Busy, ""))?;
    Ok((api.node.content_epoch(), format!("{:016x}", u64::from_le_bytes(*id))))
}
