//! Sync of missed command messages: /message/sync (docs/reference/http-api.md#command-message-sync) and
//! /message/syncack.
//!
//! Fetched positions are stored in the user's rows, so any node can take the acknowledgement. If
//! the backend names a device, that device's positions are tracked independently.

use std::collections::BTreeMap;

use futures::future::join_all;
use http::StatusCode;
use jindou_core::{
    entry::{DeviceAction, DeviceChange},
    model::{
        command_position::CommandPosition,
        id::{ChannelId, Name, RaftGroupId},
        message::SharedMessage,
        row::{Conversation, SummaryQuery},
    },
    request::{Reply, Request, Selection, Target},
};

use crate::{
    backend::{
        conversation::{
            CONVERSATIONS_ERROR,
            summaries::{RECENTS_ERROR, without_outsiders},
        },
        ids::is_blank,
        message::{object::MessageJson, read::read_as},
        stream::{Detail, renderer::MessageRenderer},
    },
    client::PAGE_COUNT_MAX,
    json::{body, to_json_with_capacity},
    protocol::{
        response::{ApiError, ApiResult, json_response, ok, write_result},
        types::HttpResponse,
    },
    request::ApiRequest,
    state::Messaging,
};

/// Limits per response: the number of commands, and the payload bytes after which it ends.
const LIMIT_MAX: usize = 10_000;
const SIZE_MAX: usize = 8 << 20;
/// The default number of commands.
const LIMIT_DEFAULT: usize = 200;
/// Attempts to read positions. A new device's positions exist on the second attempt, unless the
/// user's other devices sync concurrently.
const TRIES_MAX: usize = 8;

body! {
    /// POST /message/sync.
    SyncBody { uid: String, device_id: String, message_seq: u64, limit: i64, }
}

body! {
    /// POST /message/syncack.
    AckBody { uid: String, device_id: String, last_message_seq: u64, }
}

/// The owner of the positions: a user or one of their devices.
struct Reader {
    uid: Name,
    device_id: Option<Name>,
}

impl Reader {
    fn of(api: &Messaging, uid: &str, device_id: String) -> Result<Self, ApiError> {
        api.settings.check_uid("uid", uid)?;
        api.settings.check_uid("device_id", &device_id)?;
        // A device's own positions would not follow the imported ones.
        let may_register = api.settings.pauses.admit_write().is_ok();
        let device_id = Some(device_id).filter(|id| may_register && !is_blank(id)).map(Name::from);
        Ok(Self { uid: uid.into(), device_id })
    }

    /// The positions by command channel.
    async fn positions(
        &self,
        api: &Messaging,
    ) -> Result<Vec<(ChannelId, CommandPosition)>, ApiError> {
        let uid = self.uid.clone();
        let request = match self.device_id.clone() {
            Some(device_id) => Request::CommandPositions { uid, device_id },
            None => Request::CommandConversations { uid },
        };
        let mut reply = Reply::Done;
        for _ in 0..TRIES_MAX {
            reply = api.node.request(Target::Id(self.uid.clone()), request.clone()).await;
            if reply != Reply::Done {
                break;
            }
        }
        if let Reply::CommandPositions(positions) = reply {
            Ok(positions)
        } else if let Reply::Conversations(rows) = reply {
            let position = |(channel, row): (ChannelId, Conversation)| {
                let fetched_to = row.fetched_to;
                (channel, CommandPosition { fetched_to, ..CommandPosition::at(row.read_to) })
            };
            Ok(rows.into_iter().map(position).collect())
        } else {
            Err(ApiError::from_reply(&reply, CONVERSATIONS_ERROR))
        }
    }

    async fn mark_fetched(&self, api: &Messaging, positions: Vec<(ChannelId, u64)>) -> Reply {
        let request = match &self.device_id {
            Some(device_id) => self.change(device_id, DeviceAction::MarkFetched { positions }),
            None => Request::MarkFetched { uid: self.uid.clone(), positions },
        };
        api.node.request(Target::Id(self.uid.clone()), request).await
    }

    async fn ack_fetched(&self, api: &Messaging) -> Reply {
        let request = match &self.device_id {
            Some(device_id) => self.change(device_id, DeviceAction::AckFetched),
            None => Request::AckFetched { uid: self.uid.clone() },
        };
        api.node.request(Target::Id(self.uid.clone()), request).await
    }

    /// Advances a position past expired commands or a gap. If that fails, the next sync reads them again.
    async fn skip(&self, api: &Messaging, channel: ChannelId, seq: u64) {
        let request = match &self.device_id {
            Some(device_id) => self.change(device_id, DeviceAction::Skip { channel, seq }),
            None => Request::AckCommand { uid: self.uid.clone(), channel, seq },
        };
        api.node.request(Target::Id(self.uid.clone()), request).await;
    }

    fn change(&self, device_id: &Name, action: DeviceAction) -> Request {
        let (uid, device_id) = (self.uid.clone(), device_id.clone());
        Request::ChangeDevice(Box::new(DeviceChange { uid, device_id, action }))
    }
}

/// POST /message/sync: the oldest commands above the positions, channel by channel.
pub(crate) async fn sync(api: &Messaging, req: &ApiRequest) -> ApiResult {
    if api.settings.command_sync_off {
        return Ok(json_response::<[MessageJson<'_>; 0]>(&[]));
    }
    let body: SyncBody = req.parse_body()?;
    let uid = api.acting_uid(&body.uid);
    if is_blank(uid) {
        return Err(ApiError::Static("用户uid不能为空！"));
    }
    let Ok(limit) = usize::try_from(body.limit) else {
        return Err(ApiError::Static("limit不能为负数！"));
    };
    let limit = if limit == 0 { LIMIT_DEFAULT } else { limit.min(LIMIT_MAX) };
    let limit = api.client_cap(limit, PAGE_COUNT_MAX);
    let reader = Reader::of(api, uid, body.device_id)?;
    let rows = reader.positions(api).await?;
    let mut messages: Vec<SharedMessage> = Vec::new();
    let mut positions = Vec::new();
    let (mut size, deadline_ms) = (0, api.deadline_ms());
    let pending = with_pending_commands(api, &reader, &rows).await?.into_iter();
    // A cursor grants nothing: imports and 0.3.0's clearUnread create them for any user.
    let by_base = pending.filter_map(|cursor| Some((cursor.0.command_base()?, cursor))).collect();
    for (channel, row) in without_outsiders(api, &reader.uid, by_base, deadline_ms).await? {
        if messages.len() >= limit || size >= SIZE_MAX {
            break;
        }
        let limits = (limit - messages.len(), deadline_ms);
        let (found, last) = fetch_missing(api, (&reader, &channel), row, limits).await?;
        // Only fetched commands may be acknowledged.
        let Some(last) = last else { continue };
        positions.push((channel, last));
        size += found.iter().map(|message| message.payload.len()).sum::<usize>();
        messages.extend(found);
    }
    let streams = MessageRenderer::load(api, &messages).await?;
    if !positions.is_empty() || rows.iter().any(|(_, row)| row.fetched_to > 0) {
        let reply = reader.mark_fetched(api, positions).await;
        if reply != Reply::Done {
            return Err(ApiError::from_reply(&reply, CONVERSATIONS_ERROR));
        }
    }
    let shown = streams.render_all(&messages, Detail::Full);
    Ok(HttpResponse::json(StatusCode::OK, to_json_with_capacity(&shown, shown.size())))
}

/// POST /message/syncack: acknowledges the commands of the last sync. A no-op without one.
pub(crate) async fn ack(api: &Messaging, req: &ApiRequest) -> ApiResult {
    if api.settings.command_sync_off {
        return Ok(ok());
    }
    let body: AckBody = req.parse_body()?;
    let uid = api.acting_uid(&body.uid);
    if is_blank(uid) {
        return Err(ApiError::Static("用户UID不能为空！"));
    }
    if body.last_message_seq == 0 {
        return Err(ApiError::Static("最后一次messageSeq不能为0！"));
    }
    let reply = Reader::of(api, uid, body.device_id)?.ack_fetched(api).await;
    write_result(&reply, "消息同步回执失败！")
}

/// The rows whose channel has commands past their position, which is raised to the floor and past
/// a seq gap. Sends one request per Raft group.
async fn with_pending_commands(
    api: &Messaging,
    reader: &Reader,
    rows: &[(ChannelId, CommandPosition)],
) -> Result<Vec<(ChannelId, CommandPosition)>, ApiError> {
    let mut by_raft_group: BTreeMap<RaftGroupId, Vec<&(ChannelId, CommandPosition)>> =
        BTreeMap::new();
    for row in rows {
        by_raft_group.entry(api.node.raft_group_of(&row.0.id)).or_default().push(row);
    }
    let requests = by_raft_group.into_iter().map(|(raft_group, rows)| async move {
        let items = rows
            .iter()
            .map(|(channel, row)| SummaryQuery {
                channel: channel.clone(),
                after: row.read_to,
                count_max: 0,
                read_to: SummaryQuery::METADATA_ONLY,
            })
            .collect();
        let request = Request::Summaries { uid: reader.uid.clone(), items };
        (rows, api.node.request(Target::RaftGroup(raft_group), request).await.unpack().0)
    });
    let mut pending = Vec::new();
    for (rows, reply) in join_all(requests).await {
        let Reply::Summaries(summaries) = reply else {
            return Err(ApiError::from_reply(&reply, RECENTS_ERROR));
        };
        if summaries.len() != rows.len() {
            return Err(ApiError::Internal);
        }
        for ((channel, row), summary) in rows.into_iter().zip(&summaries) {
            let (mut row, gaps) = (row.read(summary.floor), &summary.gaps);
            // Only a gap separates the position from the pushed range, which acknowledgements
            // cannot know. Left apart, the range would be dropped and fetched again.
            if row.pushed_to > 0 && gaps.count(row.read_to, row.pushed_after) == 0 {
                reader.skip(api, channel.clone(), row.pushed_after).await;
                row = row.read(row.pushed_after);
            }
            if summary.last_seq > row.read_to {
                pending.push((channel.clone(), row));
            }
        }
    }
    pending.sort_by(|(a, _), (b, _)| a.cmp(b));
    Ok(pending)
}

/// A channel's oldest unacknowledged commands, and the last seq examined. Reads past expired ones,
/// because clients stop at an empty response without acknowledging it.
async fn fetch_missing(
    api: &Messaging,
    (reader, channel): (&Reader, &ChannelId),
    mut position: CommandPosition,
    (limit, deadline_ms): (usize, u64),
) -> Result<(Vec<SharedMessage>, Option<u64>), ApiError> {
    let (mut found, mut last, mut size, mut count_max) = (Vec::new(), None, 0, limit);
    loop {
        let first = position.read_to.saturating_add(1);
        let range = Selection::Range { first, last: u64::MAX, count_max, from_start: true };
        let (reply, _) = read_as(api, &reader.uid, channel, range, None).await;
        let Reply::Messages(page) = reply else {
            return Err(ApiError::from_reply(&reply, RECENTS_ERROR));
        };
        let has_tombstones = page.iter().any(|message| message.is_tombstone());
        for message in page {
            let is_missing = !message.is_tombstone() && !position.has(message.seq);
            (last, position) = (Some(message.seq), position.read(message.seq));
            if is_missing {
                size += message.payload.len();
                found.push(message);
            }
            if found.len() >= limit {
                return Ok((found, last));
            }
        }
        if has_tombstones && found.is_empty() {
            reader.skip(api, channel.clone(), position.read_to).await;
        }
        if !has_tombstones || size >= SIZE_MAX || api.node.now().mono_ms >= deadline_ms {
            return Ok((found, last));
        }
        count_max = (4 * count_max).min(LIMIT_MAX);
    }
}

#[cfg(test)]
mod tests {
    #![expect(
        clippy::panic,
        clippy::indexing_slicing,
        clippy::wildcard_enum_match_arm,
        reason = "tests"
    )]
    use std::{cell::RefCell, rc::Rc};

    use jindou_core::{model::row::Summary, request::Failure};

    use super::*;
    use crate::testing::{Fixture, err, message, read_log, success};

    type Marked = Rc<RefCell<Vec<Vec<(ChannelId, u64)>>>>;

    /// A user with three command channels of `last` commands each, and a record of the positions
    /// marked as fetched.
    fn fixture(last: u64, fetched_to: u64) -> (Fixture, Marked) {
        let marked = Marked::default();
        let stored = marked.clone();
        let fixture = Fixture::with_responder(move |_, request| match request {
            Request::CommandConversations { .. } => {
                let row = |read_to| Conversation { read_to, fetched_to, ..Conversation::default() };
                let channel = |id| ChannelId::new(id, 2);
                Reply::Conversations(vec![
                    (channel("a____cmd"), row(1)),
                    (channel("b____cmd"), row(3)),
                    (channel("c____cmd"), row(0)),
                ])
            }
            Request::Summaries { items, .. } => {
                let summary = Summary { last_seq: last, ..Summary::default() };
                Reply::Summaries(items.iter().map(|_| summary.clone()).collect())
            }
            Request::Messages { channel, first, last: to, count_max, from_start } => {
                Reply::Messages(read_log(channel, last, (*first, *to), *count_max, *from_start))
            }
            Request::MarkFetched { positions, .. } => {
                stored.borrow_mut().push(positions.clone());
                Reply::Done
            }
            Request::AckFetched { .. } => Reply::Done,
            other => panic!("{other:?}"),
        });
        (fixture, marked)
    }

    fn fetched(fixture: &Fixture, limit: i64) -> Vec<String> {
        let (status, text) =
            fixture.post("/message/sync", &format!(r#"{{"uid":"u","limit":{limit}}}"#));
        assert_eq!(status, 200);
        let part = |text: &str, name: &str| {
            let rest = text.split(name).nth(1).unwrap_or_default();
            rest.split([',', '}']).next().unwrap_or_default().replace('"', "")
        };
        let messages = text.split(r#"{"header""#).skip(1);
        let seen = messages
            .map(|m| format!("{} {}", part(m, "\"channel_id\":"), part(m, "\"message_seq\":")));
        seen.collect()
    }

    #[test]
    fn only_returned_commands_are_marked_fetched() {
        let (fixture, marked) = fixture(3, 0);
        let all = ["a____cmd 2", "a____cmd 3", "c____cmd 1", "c____cmd 2", "c____cmd 3"];
        assert_eq!(fetched(&fixture, 50), all);
        assert_eq!(fetched(&fixture, 2), all.split_at(2).0);
        assert_eq!(fetched(&fixture, 3), all.split_at(3).0);
        let channel = |id| ChannelId::new(id, 2);
        let expected = [
            vec![(channel("a____cmd"), 3), (channel("c____cmd"), 3)],
            vec![(channel("a____cmd"), 3)],
            vec![(channel("a____cmd"), 3), (channel("c____cmd"), 1)],
        ];
        assert_eq!(*marked.borrow(), expected);
    }

    #[test]
    fn cursor_of_an_outsider_returns_nothing() {
        let fixture = Fixture::with_responder(|_, request| match request {
            Request::CommandConversations { .. } => {
                let ids = [("mine", 2), ("other", 2), ("a@b", 1), ("a@u", 1), ("a@bot", 11)];
                let row = |(id, kind): (&str, u8)| {
                    (ChannelId::new(format!("{id}____cmd"), kind), Conversation::default())
                };
                Reply::Conversations(ids.map(row).into())
            }
            Request::Summaries { items, .. } => {
                let summary = |item: &SummaryQuery| {
                    let is_outsider = &*item.channel.id != "mine";
                    Summary { last_seq: 1, is_outsider, ..Summary::default() }
                };
                Reply::Summaries(items.iter().map(summary).collect())
            }
            Request::Messages { channel, .. } => {
                assert!(matches!(&*channel.id, "mine____cmd" | "a@u____cmd"), "{channel:?}");
                Reply::Messages(read_log(channel, 1, (1, 1), 1, true))
            }
            _ => Reply::Done,
        });
        assert_eq!(fetched(&fixture, 9).len(), 2);
    }

    #[test]
    fn empty_sync_resets_fetched_positions() {
        let (fresh, marked) = fixture(0, 0);
        assert!(fetched(&fresh, 9).is_empty() && marked.borrow().is_empty());
        let (unacked, marked) = fixture(0, 2);
        assert!(fetched(&unacked, 9).is_empty());
        assert_eq!(*marked.borrow(), [vec![]]);
    }

    #[test]
    fn sync_fails_if_positions_cannot_be_stored() {
        let fixture = Fixture::with_responder(|_, request| match request {
            Request::CommandConversations { .. } => {
                let row = (ChannelId::new("a____cmd", 2), Conversation::default());
                Reply::Conversations(vec![row])
            }
            Request::Summaries { .. } => {
                Reply::Summaries(vec![Summary { last_seq: 1, ..Summary::default() }])
            }
            Request::Messages { .. } => Reply::Messages(vec![message(1, "a____cmd", 2).into()]),
            _ => Reply::Failed(Failure::Storage),
        });
        assert_eq!(fixture.post("/message/sync", r#"{"uid":"u"}"#), err(CONVERSATIONS_ERROR));
    }

    #[test]
    fn device_receives_only_missing_commands() {
        let requests = Rc::new(RefCell::new(Vec::new()));
        let stored = requests.clone();
        let fixture = Fixture::with_responder(move |_, request| match request {
            Request::CommandPositions { device_id, .. } => {
                stored.borrow_mut().push(format!("positions of {device_id}"));
                if stored.borrow().len() == 1 {
                    return Reply::Done;
                }
                // 3 and 4 were pushed to it.
                let position = CommandPosition::at(1).acknowledge(3).acknowledge(4);
                Reply::CommandPositions(vec![(ChannelId::new("a____cmd", 2), position)])
            }
            Request::Summaries { .. } => {
                Reply::Summaries(vec![Summary { last_seq: 5, ..Summary::default() }])
            }
            Request::Messages { channel, first, last, count_max, from_start } => {
                Reply::Messages(read_log(channel, 5, (*first, *last), *count_max, *from_start))
            }
            Request::ChangeDevice(change) => {
                let DeviceChange { device_id, action, .. } = &**change;
                stored.borrow_mut().push(match action {
                    DeviceAction::MarkFetched { positions } => {
                        format!("{device_id} is given {}", positions[0].1)
                    }
                    other => format!("{device_id}: {other:?}"),
                });
                Reply::Done
            }
            other => panic!("{other:?}"),
        });
        let fetch = |limit: u64| {
            let body = format!(r#"{{"uid":"u","device_id":"phone","limit":{limit}}}"#);
            let (_, text) = fixture.post("/message/sync", &body);
            let seqs = text.split(r#""message_seq":"#).skip(1);
            seqs.map(|rest| rest.split(',').next().unwrap_or_default().to_owned()).collect()
        };
        let seqs: Vec<String> = fetch(9);
        assert_eq!(seqs, ["2", "5"]);
        let seqs: Vec<String> = fetch(2);
        assert_eq!(seqs, ["2"]);
        let ack = r#"{"uid":"u","device_id":"phone","last_message_seq":1}"#;
        assert_eq!(fixture.post("/message/syncack", ack), success());
        let expected = [
            "positions of phone",
            "positions of phone",
            "phone is given 5",
            "positions of phone",
            "phone is given 3",
            "phone: AckFetched",
        ];
        assert_eq!(*requests.borrow(), expected);
    }

    #[test]
    fn blank_device_id_is_ignored_and_oversized_one_rejected() {
        let (fixture, marked) = fixture(3, 0);
        let body = r#"{"uid":"u","device_id":" ","limit":1}"#;
        assert_eq!(fixture.post("/message/sync", body).0, 200);
        assert_eq!(marked.borrow().len(), 1);
        let long = "d".repeat(4097);
        for path in ["/message/sync", "/message/syncack"] {
            let body = format!(r#"{{"uid":"u","device_id":"{long}","last_message_seq":1}}"#);
            let (status, text) = fixture.post(path, &body);
            assert!(status == 400 && text.contains("device_id"), "{text}");
        }
    }

    #[test]
    fn validation_errors_match_v2() {
        let fixture = Fixture::no_requests();
        for (body, text) in [
            ("", "EOF"),
            ("{", "unexpected EOF"),
            ("{}", "用户uid不能为空！"),
            (r#"{"uid":" "}"#, "用户uid不能为空！"),
            (r#"{"uid":"u","limit":-1}"#, "limit不能为负数！"),
        ] {
            assert_eq!(fixture.post("/message/sync", body), err(text), "{body}");
        }
        for (body, text) in
            [("{}", "用户UID不能为空！"), (r#"{"uid":"u"}"#, "最后一次messageSeq不能为0！")]
        {
            assert_eq!(fixture.post("/message/syncack", body), err(text), "{body}");
        }
    }

    #[test]
    fn disabled_sync_returns_empty_success() {
        let unexpected = |_: &Target, request: &Request| panic!("{request:?}");
        let fixture =
            Fixture::configured(unexpected, |_, settings| settings.command_sync_off = true);
        assert_eq!(fixture.post("/message/sync", r#"{"uid":"u"}"#), (200, "[]".to_owned()));
        let ack = r#"{"uid":"u","last_message_seq":1}"#;
        assert_eq!(fixture.post("/message/syncack", ack), success());
        assert_eq!(fixture.post("/message/sync", "{"), (200, "[]".to_owned()));
        assert_eq!(fixture.post("/message/syncack", ""), success());
    }
}
