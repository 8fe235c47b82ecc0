//! POST /conversation/syncMessages (docs/reference/http-api.md#multi-channel-sync): messages of many
//! channels, each from a given seq.

use std::collections::BTreeMap;

use futures::future::join_all;
use jindou_core::{
    model::{
        id::{ChannelId, Name},
        message::SharedMessage,
        row::SummaryQuery,
    },
    request::{Reply, Selection},
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    backend::{
        conversation::{
            CHANNEL_COUNT_MAX, RECENT_COUNT_DEFAULT,
            summaries::{RECENT_TOTAL_MAX, RECENTS_ERROR, summaries},
        },
        ids::{check_readable, stored_channel},
        message::{
            object::{self, MessageJson},
            read::read_as,
        },
        read_access::is_backends_own,
    },
    json::body,
    protocol::response::{ApiError, ApiResult, RESPONSE_SIZE_MAX, json_response},
    request::ApiRequest,
    state::Messaging,
};

/// The number of channels read concurrently. Each may return 16 MiB.
const WINDOW: usize = 8;

body! {
    /// A stored channel ID and the first seq to return.
    FromBody { channel_id: String, channel_type: u8, last_msg_seq: u64, }
}

body! {
    /// POST /conversation/syncMessages.
    SyncMessagesBody {
        uid: String,
        channels: Vec<FromBody>,
        msg_count: i64,
        order_by_last: i64,
    }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "ChannelMessages")]
pub(crate) struct ChannelJson<'a> {
    channel_id: &'a str,
    channel_type: u8,
    messages: Vec<MessageJson<'a>>,
    user_last_msg_seq: u64,
}

/// POST /conversation/syncMessages: the newest messages, newest first, or the oldest ones. Omits the
/// channels that the user may not read.
pub(crate) async fn sync_messages(api: &Messaging, req: &ApiRequest) -> ApiResult {
    let body: SyncMessagesBody = req.parse_body().map_err(ApiError::bad_body)?;
    if body.channels.len() > CHANNEL_COUNT_MAX {
        return Err(ApiError::TooMany { what: "channel", max: CHANNEL_COUNT_MAX });
    }
    api.settings.check_uid("uid", &body.uid)?;
    for channel in &body.channels {
        api.settings
            .check_channel(&channel.channel_id, jindou_core::model::channel_info::kind::GROUP)?;
    }
    let uid = Name::from(body.uid);
    let count = match usize::try_from(body.msg_count) {
        Ok(0) | Err(_) => RECENT_COUNT_DEFAULT,
        Ok(count) => count.min(RECENT_TOTAL_MAX / body.channels.len().max(1)).max(1),
    };
    let is_newest = body.order_by_last == 1;
    let channel_of = |from: &FromBody| stored_channel(&uid, &from.channel_id, from.channel_type);
    // Fetch duplicate channels once, from their lowest seq.
    let mut unique: BTreeMap<ChannelId, u64> = BTreeMap::new();
    for from in &body.channels {
        let channel = channel_of(from);
        check_readable(&channel)?;
        let seq = unique.entry(channel).or_insert(from.last_msg_seq);
        *seq = from.last_msg_seq.min(*seq);
    }
    let queries = unique.iter().map(|(channel, seq)| SummaryQuery {
        channel: channel.clone(),
        after: seq.saturating_sub(1),
        count_max: if is_newest { count } else { 1 },
        read_to: 0,
    });
    let found = summaries(api, &uid, queries.collect(), api.deadline_ms()).await?;
    let mut found: BTreeMap<ChannelId, _> = unique.keys().cloned().zip(found).collect();
    if found.values().any(|summary| summary.is_outsider) && !is_backends_own(api, &uid).await? {
        found.retain(|_, summary| !summary.is_outsider);
        unique.retain(|channel, _| found.contains_key(channel));
    }
    let mut oldest = BTreeMap::new();
    if !is_newest {
        oldest = oldest_of(api, &uid, &unique, count).await?;
    }
    let mut left = RESPONSE_SIZE_MAX;
    let mut has_room = |message: &&SharedMessage| {
        let rest = left.checked_sub(object::size(message));
        left = rest.unwrap_or(left);
        rest.is_some()
    };
    let items: Vec<ChannelJson<'_>> = body
        .channels
        .iter()
        .filter_map(|from| {
            let channel = channel_of(from);
            let summary = found.get(&channel)?;
            let shown = if is_newest {
                &summary.recents
            } else {
                oldest.get(&channel).map_or(&[][..], Vec::as_slice)
            };
            let shown = shown
                .iter()
                .filter(|message| message.seq >= from.last_msg_seq)
                .take_while(&mut has_room);
            Some(ChannelJson {
                channel_id: &from.channel_id,
                channel_type: from.channel_type,
                messages: shown.map(|message| MessageJson::new(message)).collect(),
                user_last_msg_seq: summary.own_seq,
            })
        })
        .collect();
    Ok(json_response(&items))
}

/// The oldest messages of each channel from its seq, up to the response size limit.
async fn oldest_of(
    api: &Messaging,
    uid: &str,
    channels: &BTreeMap<ChannelId, u64>,
    count_max: usize,
) -> Result<BTreeMap<ChannelId, Vec<SharedMessage>>, ApiError> {
    let mut oldest = BTreeMap::new();
    let mut size = 0;
    let channels: Vec<(&ChannelId, &u64)> = channels.iter().collect();
    for window in channels.chunks(WINDOW) {
        if size >= RESPONSE_SIZE_MAX {
            break;
        }
        let requests = window.iter().map(|(channel, seq)| async move {
            let range =
                Selection::Range { first: **seq, last: u64::MAX, count_max, from_start: true };
            ((*channel).clone(), read_as(api, uid, channel, range, None).await.0)
        });
        for (channel, reply) in join_all(requests).await {
            let Reply::Messages(messages) = reply else {
                return Err(ApiError::from_reply(&reply, RECENTS_ERROR));
            };
            size += messages.iter().map(|message| message.payload.len()).sum::<usize>();
            oldest.insert(channel, messages);
        }
    }
    Ok(oldest)
}

#[cfg(test)]
mod tests {
    #![expect(clippy::panic, clippy::wildcard_enum_match_arm, reason = "tests")]
    use jindou_core::{model::row::Summary, request::Request};

    use super::*;
    use crate::testing::{Fixture, err, message, read_log};

    /// Channels with nine messages; the reader has sent the seventh.
    fn fixture() -> Fixture {
        Fixture::with_responder(|_, request| match request {
            Request::Messages { channel, first, last, count_max, from_start } => {
                Reply::Messages(read_log(channel, 9, (*first, *last), *count_max, *from_start))
            }
            Request::Summaries { items, .. } => {
                let summary = |item: &SummaryQuery| {
                    let range = (item.after + 1, u64::MAX);
                    let mut recents = read_log(&item.channel, 9, range, item.count_max, false);
                    recents.reverse();
                    Summary { last_seq: 9, own_seq: 7, recents, ..Summary::default() }
                };
                Reply::Summaries(items.iter().map(summary).collect())
            }
            other => panic!("{other:?}"),
        })
    }

    fn seqs(rest: &str) -> Vec<Vec<String>> {
        let body = format!(
            r#"{{"uid":"u","channels":[{{"channel_id":"g","channel_type":2,"last_msg_seq":4}},
                {{"channel_id":"b@u","channel_type":1,"last_msg_seq":8}}]{rest}}}"#
        );
        let (status, text) = fixture().post("/conversation/syncMessages", &body);
        assert_eq!(status, 200);
        assert!(text.starts_with(r#"[{"channel_id":"g","channel_type":2,"messages":["#), "{text}");
        assert!(text.ends_with(r#"],"user_last_msg_seq":7}]"#), "{text}");
        let items = text.split(r#""messages":["#).skip(1);
        items
            .map(|item| {
                let parts = item.split(r#""message_seq":"#).skip(1);
                parts.filter_map(|part| Some(part.split(',').next()?.to_owned())).collect()
            })
            .collect()
    }

    #[test]
    fn returns_oldest_or_newest_messages() {
        assert_eq!(seqs(r#","msg_count":2"#), [["4", "5"], ["8", "9"]]);
        assert_eq!(seqs(r#","msg_count":2,"order_by_last":1"#), [["9", "8"], ["9", "8"]]);
        let all = seqs("");
        assert_eq!(all.concat().len(), 6 + 2);
    }

    #[test]
    fn full_response_leaves_remaining_channels_empty() {
        let fixture = Fixture::with_responder(|_, request| match request {
            Request::Summaries { items, .. } => {
                let summary = |item: &SummaryQuery| {
                    let mut large = message(1, &item.channel.id, 2);
                    large.payload = vec![0; 30 << 20].into();
                    Summary {
                        last_seq: 1,
                        own_seq: 0,
                        recents: vec![large.into()],
                        ..Summary::default()
                    }
                };
                Reply::Summaries(items.iter().map(summary).collect())
            }
            other => panic!("{other:?}"),
        });
        let g = r#"{"channel_id":"g","channel_type":2}"#;
        let body = format!(r#"{{"uid":"u","channels":[{g},{g},{g}],"order_by_last":1}}"#);
        let (status, text) = fixture.post("/conversation/syncMessages", &body);
        let is_empty = |item: &str| item.starts_with(']');
        let shown: Vec<bool> = text.split(r#""messages":["#).skip(1).map(is_empty).collect();
        assert_eq!((status, shown), (200, vec![false, true, true]));
    }

    #[test]
    fn malformed_body_is_rejected() {
        for bad in ["", "{", "[]", r#"{"channels":["x"]}"#] {
            let response = Fixture::no_requests().post("/conversation/syncMessages", bad);
            assert_eq!(response, err("数据格式有误！"));
        }
    }
}
