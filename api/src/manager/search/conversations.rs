//! /cluster/conversations (docs/reference/manager-api.md#data-search).

use std::collections::BTreeMap;

use futures::future::join_all;
use jindou_core::{
    model::{
        id::{Name, RaftGroupId},
        row::{Conversation, Summary, SummaryQuery},
        scan::{ConversationSummary, Scan, ScanPage, ScanQuery, ScanRows},
    },
    request::{Reply, Request, Target},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    format::{kind_name, time},
    pagination::{self, Deadline, ScanErrors},
    scan,
};
use crate::{
    json::RowId,
    protocol::{
        response::{ApiError, ApiResult, json_response},
        time::Zone,
    },
    request::ApiRequest,
    state::ApiState,
};

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ClusterConversation")]
struct ConversationJson {
    #[serde(flatten)]
    id: RowId,
    uid: Name,
    #[serde(rename = "type")]
    conversation_type: u8,
    type_format: &'static str,
    channel_id: Name,
    channel_type: u8,
    channel_type_format: &'static str,
    unread_count: u64,
    last_msg_seq: u64,
    readed_to_msg_seq: u64,
    created_at: i64,
    updated_at: i64,
    created_at_format: String,
    updated_at_format: String,
}

impl ConversationJson {
    fn new(found: &ConversationSummary, summary: &Summary, zone: Zone) -> Self {
        let ConversationSummary { uid, channel, conversation: row } = found;
        let (last, read) = (summary.last_seq, row.read_to.max(summary.own_seq).max(summary.floor));
        let is_command = channel.command_base().is_some();
        Self {
            id: RowId::of(&[uid.as_bytes(), &[channel.kind], channel.id.as_bytes()]),
            uid: uid.clone(),
            conversation_type: is_command.into(),
            type_format: if is_command { "命令" } else { "聊天" },
            channel_id: channel.id.clone(),
            channel_type: channel.kind,
            channel_type_format: kind_name(channel.kind),
            unread_count: summary.gaps.count(read.max(row.deleted_to), last),
            last_msg_seq: last,
            readed_to_msg_seq: read,
            created_at: row.created_ms.div_euclid(1000),
            updated_at: row.updated_ms.div_euclid(1000),
            created_at_format: time(row.created_ms, zone),
            updated_at_format: time(row.updated_ms, zone),
        }
    }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ClusterConversationPage")]
pub(super) struct ConversationsJson {
    total: usize,
    data: Vec<ConversationJson>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    errors: Vec<String>,
}

/// GET /cluster/conversations: one user's conversations, most recently updated first, or all in
/// storage order. `current_page` starts at 1. `total` is computed only for a single user.
pub(crate) async fn search(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let limit = pagination::limit(req);
    let before = usize::try_from(req.query.unsigned("current_page").max(1) - 1);
    let skip = before.unwrap_or(usize::MAX).saturating_mul(limit);
    let uid = req.query.text("uid").trim();
    let (total, rows, errors) = if uid.is_empty() {
        let (rows, errors) = scan_all(api, skip, limit).await?;
        (0, rows, errors)
    } else {
        api.settings.check_uid("uid", uid)?;
        let all = fetch_for_user(api, uid.into()).await?;
        (all.len(), all.into_iter().skip(skip).take(limit).collect(), Vec::new())
    };
    let summaries = summaries(api, &rows).await?;
    let zone = api.settings.zone;
    let data = rows.iter().zip(&summaries);
    let data = data.map(|(row, summary)| ConversationJson::new(row, summary, zone)).collect();
    Ok(json_response(&ConversationsJson { total, data, errors }))
}

async fn fetch_for_user(api: &ApiState, uid: Name) -> Result<Vec<ConversationSummary>, ApiError> {
    let request = Request::Conversations { uid: uid.clone() };
    let reply = api.node.request(Target::Id(uid.clone()), request).await;
    let Reply::Conversations(mut rows) = reply else {
        return Err(ApiError::from_reply(&reply, ""));
    };
    rows.sort_by(|a, b| Conversation::by_recency((&a.0, &a.1), (&b.0, &b.1)));
    let rows = rows.into_iter().map(|(channel, conversation)| ConversationSummary {
        uid: uid.clone(),
        channel,
        conversation,
    });
    Ok(rows.collect())
}

/// Scans the Raft groups in order. An unreadable group counts as empty.
async fn scan_all(
    api: &ApiState,
    mut skip: usize,
    limit: usize,
) -> Result<(Vec<ConversationSummary>, Vec<String>), ApiError> {
    let deadline = Deadline::new(api);
    let (mut found, mut scan_errors) = (Vec::new(), ScanErrors::default());
    let raft_groups = pagination::raft_groups(api);
    for raft_group in &raft_groups {
        let mut after = None;
        while found.len() < limit {
            if deadline.is_expired(api) {
                scan_errors.timed_out(*raft_group);
                break;
            }
            let query = ScanQuery::Conversations { skip };
            let request =
                Scan { raft_group: *raft_group, query, after, count_max: limit - found.len() };
            let page = match scan(api, request).await {
                Ok(page) => page,
                Err(error) => {
                    scan_errors.failed(*raft_group, error);
                    break;
                }
            };
            let ScanPage { rows: ScanRows::Conversations { skipped, list }, next } = page else {
                return Err(ApiError::Internal);
            };
            skip = skip.saturating_sub(skipped);
            found.extend(list);
            after = match next {
                Some(next) => Some(next),
                None => break,
            };
        }
        if found.len() >= limit {
            break;
        }
    }
    Ok((found, scan_errors.into_messages(api, raft_groups.len())?))
}

/// Fetches the channel summary for each row, in order.
async fn summaries(api: &ApiState, rows: &[ConversationSummary]) -> Result<Vec<Summary>, ApiError> {
    let mut groups: BTreeMap<(RaftGroupId, &Name), Vec<usize>> = BTreeMap::new();
    for (index, row) in rows.iter().enumerate() {
        let raft_group = api.node.raft_group_of(&row.channel.id);
        groups.entry((raft_group, &row.uid)).or_default().push(index);
    }
    let mut summaries: Vec<Summary> = rows.iter().map(|_| Summary::default()).collect();
    let groups: Vec<_> = groups.into_iter().collect();
    for batch in groups.chunks(8 * pagination::SCAN_CONCURRENCY) {
        let requests = batch.iter().map(|((raft_group, uid), indexes)| {
            let rows = indexes.iter().filter_map(|index| rows.get(*index));
            let items = rows.map(|row| SummaryQuery {
                channel: row.channel.clone(),
                after: 0,
                count_max: 0,
                read_to: 0,
            });
            let request = Request::Summaries { uid: (*uid).clone(), items: items.collect() };
            api.node.request(Target::RaftGroup(*raft_group), request)
        });
        for ((_, indexes), reply) in batch.iter().zip(join_all(requests).await) {
            let (reply, _) = reply.unpack();
            let Reply::Summaries(of_group) = reply else {
                return Err(ApiError::from_reply(&reply, ""));
            };
            for (index, summary) in indexes.iter().zip(of_group) {
                if let Some(existing) = summaries.get_mut(*index) {
                    *existing = summary;
                }
            }
        }
    }
    Ok(summaries)
}
