//! Enumerates uids and channels, so that an import finds rows that its source does not have.

use std::collections::BTreeSet;

use jindou_core::{
    model::{
        id::{ChannelId, Name, RaftGroupId},
        scan::{ChannelFilter, Scan, ScanQuery, ScanRows, TimeRange},
    },
    request::{Reply, Request, Target},
};
use serde::Serialize;

use crate::{
    json::body,
    protocol::response::{ApiError, ApiResult, RESPONSE_SIZE_MAX, json_response},
    request::ApiRequest,
    state::ApiState,
};

const ROWS_PER_SCAN: usize = 1000;
/// Channels, users and conversations.
const TABLE_COUNT: u32 = 3;

body! {
    /// POST /migrate/keys/read. A part is one table of one Raft group.
    PartBody { part: u32, }
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct ChannelJson {
    channel_id: Name,
    channel_type: u8,
}

#[derive(Default, Serialize)]
struct KeysJson {
    part_count: u32,
    uids: BTreeSet<Name>,
    channels: BTreeSet<ChannelJson>,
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
        if self.channels.insert(ChannelJson { channel_id: id, channel_type: kind }) {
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
    let query = match part % TABLE_COUNT {
        0 => ScanQuery::Channels { created, filter: ChannelFilter::default() },
        1 => ScanQuery::Users { created },
        _ => ScanQuery::Conversations { skip: 0 },
    };
    let (mut keys, mut after) = (KeysJson { part_count, ..KeysJson::default() }, None);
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
