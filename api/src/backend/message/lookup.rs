//! Message lookup within one channel: /messages (docs/reference/http-api.md#message-lookup), /message and
//! /message/byclientmsgno. Other channels are never searched, even by ID.

use std::collections::VecDeque;

use jindou_core::{
    model::{channel_info::kind, id::ChannelId, message::SharedMessage, row::MessageSelector},
    request::{Reply, Selection},
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    backend::{
        ids::{is_blank, read_channel, stored_channel},
        message::{
            object::{self, MessageJson},
            read::read_as,
        },
        read_access::check_reader,
    },
    client::PAGE_COUNT_MAX,
    json::{MessageId, body},
    protocol::{
        response::{ApiError, ApiResult, json_response, status},
        types::HttpResponse,
    },
    request::ApiRequest,
    state::Messaging,
};

/// The maximum number of messages per request.
const LOOKUPS_MAX: usize = 10_000;

pub(crate) const NO_CHANNEL: ApiError = ApiError::Static("channel_id不能为空！");

body! {
    /// POST /messages.
    MessagesBody {
        login_uid: String,
        channel_id: String,
        channel_type: u8,
        message_seqs: Vec<u32>,
        message_ids: Vec<MessageId>,
        client_msg_nos: Vec<String>,
    }
}

body! {
    /// POST /message.
    MessageBody {
        login_uid: String,
        channel_id: String,
        channel_type: u8,
        message_id: MessageId,
        client_msg_no: String,
    }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "FoundMessages")]
pub(super) struct FoundJson<'a> {
    start_message_seq: u64,
    end_message_seq: u64,
    more: u8,
    messages: Vec<MessageJson<'a>>,
}

/// POST /messages: looks up seqs, then IDs, then client message numbers, each in request order.
/// Missing messages are omitted. A client message number matches its newest message.
pub(crate) async fn messages(api: &Messaging, req: &ApiRequest) -> ApiResult {
    let body: MessagesBody = req.parse_body().map_err(ApiError::bad_body)?;
    if is_blank(&body.channel_id) {
        return Err(NO_CHANNEL);
    }
    let count = body.message_seqs.len() + body.message_ids.len() + body.client_msg_nos.len();
    let max = api.client_cap(LOOKUPS_MAX, PAGE_COUNT_MAX);
    if count > max {
        return Err(ApiError::TooMany { what: "message", max });
    }
    let uid = api.acting_uid(&body.login_uid);
    api.settings.check_uid("login_uid", uid)?;
    api.settings.check_channel(&body.channel_id, body.channel_type)?;
    let channel = read_channel(uid, &body.channel_id, body.channel_type);
    check_reader(api, uid, &channel).await?;
    let seqs = body.message_seqs.into_iter().map(|seq| MessageSelector::Seq(seq.into()));
    let ids = body.message_ids.into_iter().map(|MessageId(id)| MessageSelector::Id(id));
    let numbers = body.client_msg_nos.into_iter().filter(|number| !number.is_empty());
    let numbers = numbers.map(|number| MessageSelector::Newest(number.into()));
    let selectors = seqs.chain(ids).chain(numbers).collect();
    let found = find(api, uid, &channel, selectors).await?;
    let reader = api.peer_reader(uid);
    Ok(json_response(&FoundJson {
        start_message_seq: 0,
        end_message_seq: 0,
        more: 0,
        messages: found.iter().map(|message| MessageJson::new(message).for_peer(reader)).collect(),
    }))
}

/// POST /message: looks up by ID, or else by client message number.
pub(crate) async fn message(api: &Messaging, req: &ApiRequest) -> ApiResult {
    let body: MessageBody = req.parse_body().map_err(ApiError::bad_body)?;
    if is_blank(&body.channel_id) {
        return Err(NO_CHANNEL);
    }
    if body.channel_type == 0 {
        return Err(ApiError::Static("channel_type不能为0"));
    }
    if body.channel_type == kind::PERSON && is_blank(&body.login_uid) {
        return Err(ApiError::Static("login_uid不能为空！"));
    }
    api.settings.check_uid("login_uid", &body.login_uid)?;
    api.settings.check_channel(&body.channel_id, body.channel_type)?;
    let channel = read_channel(&body.login_uid, &body.channel_id, body.channel_type);
    let selectors = match (body.message_id.0, body.client_msg_no) {
        (0, number) if number.is_empty() => return Ok(status(404)),
        (0, number) => MessageSelector::Newest(number.into()),
        (id, _) => MessageSelector::Id(id),
    };
    one(api, &body.login_uid, &channel, selectors).await
}

/// GET /message/byclientmsgno: the oldest message with that number.
pub(crate) async fn by_client_msg_no(api: &Messaging, req: &ApiRequest) -> ApiResult {
    let id = req.query.text("channel_id");
    if is_blank(id) {
        return Err(ApiError::Static("channel_id不能为空"));
    }
    let channel_kind = req.query.kind("channel_type");
    if channel_kind == 0 {
        return Err(ApiError::Static("channel_type不能为0"));
    }
    let number = req.query.text("client_msg_no");
    if is_blank(number) {
        return Err(ApiError::Static("client_msg_no不能为空"));
    }
    // A person channel's stored ID contains two uids.
    api.settings.check_channel(id, kind::GROUP)?;
    let uid = req.query.text("login_uid");
    api.settings.check_uid("login_uid", uid)?;
    let channel = stored_channel(uid, id, channel_kind);
    one(api, uid, &channel, MessageSelector::Oldest(number.into())).await
}

async fn one(
    api: &Messaging,
    reader: &str,
    channel: &ChannelId,
    selectors: MessageSelector,
) -> ApiResult {
    check_reader(api, reader, channel).await?;
    let found = find(api, reader, channel, vec![selectors]).await?;
    Ok(single(api, reader, found.first()))
}

/// The response of a route that returns one message.
pub(super) fn single(api: &Messaging, reader: &str, found: Option<&SharedMessage>) -> HttpResponse {
    let Some(message) = found else { return status(404) };
    json_response(&MessageJson::new(message).for_peer(api.peer_reader(reader)))
}

/// The messages that exist, in request order. Replies are limited in size, so the remainder is
/// requested again.
pub(crate) async fn find(
    api: &Messaging,
    reader: &str,
    channel: &ChannelId,
    selectors: Vec<MessageSelector>,
) -> Result<Vec<SharedMessage>, ApiError> {
    let (mut messages, mut size) = (Vec::new(), 0);
    let mut rest = VecDeque::from(selectors);
    while !rest.is_empty() {
        let selectors = rest.iter().cloned().collect();
        let (reply, _) = read_as(api, reader, channel, Selection::Find(selectors), None).await;
        let Reply::Found(found) = reply else {
            return Err(ApiError::from_reply(&reply, ""));
        };
        if found.is_empty() || found.len() > rest.len() {
            return Err(ApiError::Internal);
        }
        size += found.iter().flatten().map(|message| object::size(message)).sum::<usize>();
        if size > api.response_size_max() {
            return Err(ApiError::TooLong { what: "the response", max: api.response_size_max() });
        }
        rest.drain(..found.len());
        messages.extend(found.into_iter().flatten());
    }
    Ok(messages)
}

#[cfg(test)]
mod tests {
    #![expect(clippy::panic, reason = "tests")]
    use jindou_core::request::{Request, Target, Visibility};

    use super::*;
    use crate::testing::{Fixture, err, message};

    /// Every channel has messages 1 to 3, and each reply covers two lookups.
    fn fixture() -> Fixture {
        Fixture::with_responder(|_, request| {
            let Request::Find { channel, selectors } = request else { panic!("{request:?}") };
            let found = selectors.iter().take(2).map(|selectors| {
                let seq = match selectors {
                    MessageSelector::Seq(seq) => *seq,
                    MessageSelector::Id(id) => u64::try_from(id - 1_000_000).unwrap_or(0),
                    MessageSelector::Newest(number) | MessageSelector::Oldest(number) => {
                        number.trim_start_matches('n').parse().unwrap_or(0)
                    }
                };
                let exists = (1..=3).contains(&seq);
                exists.then(|| message(seq, &channel.id, channel.kind).into())
            });
            Reply::Found(found.collect())
        })
    }

    fn seqs(text: &str) -> Vec<&str> {
        let parts = text.split("\"message_seq\":").skip(1);
        parts.filter_map(|part| part.split(',').next()).collect()
    }

    #[test]
    fn batch_keeps_order_across_replies() {
        let fixture = fixture();
        let body = r#"{"channel_id":"g","channel_type":2,"message_seqs":[3,9,1],
            "message_ids":[1000002,77,"1000002"],"client_msg_nos":["n3","","x","n1"]}"#;
        let (status, text) = fixture.post("/messages", body);
        assert_eq!(status, 200);
        let head = r#"{"start_message_seq":0,"end_message_seq":0,"more":0,"messages":[{"header""#;
        assert!(text.starts_with(head), "{text}");
        assert_eq!(seqs(&text), ["3", "1", "2", "2", "3", "1"]);
        assert_eq!(fixture.requests().len(), 5);
    }

    #[test]
    fn oversized_response_is_rejected() {
        let fixture = Fixture::with_responder(|_, request| {
            let Request::Find { channel, .. } = request else { panic!("{request:?}") };
            let mut large = message(1, &channel.id, channel.kind);
            large.payload = vec![0; 25 << 20].into();
            Reply::Found(vec![Some(large.into())])
        });
        let body = r#"{"channel_id":"g","channel_type":2,"message_seqs":[1,1,1]}"#;
        assert_eq!(
            fixture.post("/messages", body),
            err("the response is longer than 67108864 bytes")
        );
        assert_eq!(fixture.requests().len(), 2);
    }

    #[test]
    fn both_sides_resolve_same_person_channel() {
        for (uid, peer) in [("u1", "u2"), ("u2", "u1")] {
            let fixture = fixture();
            let body = format!(
                r#"{{"login_uid":"{uid}","channel_id":"{peer}","channel_type":1,"message_seqs":[1]}}"#
            );
            assert_eq!(fixture.post("/messages", &body).0, 200);
            assert_eq!(fixture.last_request().0, Target::Id("u2@u1".into()));
        }
    }

    #[test]
    fn one_message_by_id_or_else_by_number() {
        let body = |rest: &str| format!(r#"{{"channel_id":"g","channel_type":2{rest}}}"#);
        let missing = (200, r#"{"status":404}"#.to_owned());
        let found = |rest: &str| seqs(&fixture().post("/message", &body(rest)).1).join("");
        assert_eq!(found(r#","message_id":1000002,"client_msg_no":"n1""#), "2");
        assert_eq!(found(r#","message_id":"1000002""#), "2");
        assert_eq!(found(r#","client_msg_no":"n1""#), "1");
        for rest in ["", r#","message_id":-5"#, r#","client_msg_no":"nope""#] {
            assert_eq!(fixture().post("/message", &body(rest)), missing, "{rest}");
        }
    }

    #[test]
    fn single_message_routes_apply_the_reader() {
        let fixture = Fixture::configured(
            |_, request| {
                let mut sent = message(1, "u2@u1", kind::PERSON);
                sent.from = "u2".into();
                let visibility = Visibility { floor: 0, needs_reader: true };
                let Request::ReadAs(read) = request else {
                    return Reply::Found(vec![None]).pack(visibility);
                };
                assert_eq!((&*read.reader, &*read.channel.id), ("u1", "u2@u1"));
                match read.selection {
                    Selection::Find(_) => Reply::Found(vec![Some(sent.into())]),
                    Selection::Range { .. } => Reply::Messages(vec![sent.into()]),
                }
                .pack(visibility)
            },
            |_, settings| settings.peer_channel_id_on = true,
        );
        let query = "login_uid=u1&channel_type=1&client_msg_no=n1";
        let body = r#"{"login_uid":"u1","channel_id":"u2","channel_type":1,"message_id":"1"}"#;
        for (_, text) in [
            fixture.get(&format!("/message/byclientmsgno?{query}&channel_id=u2@u1")),
            fixture.get(&format!("/channel/last_message?{query}&channel_id=u2")),
            fixture.post("/message", body),
        ] {
            assert!(text.contains(r#""from_uid":"u2","channel_id":"u2""#), "{text}");
        }
    }

    #[test]
    fn validation_errors_match_v2() {
        let fixture = Fixture::no_requests();
        for path in ["/messages", "/message"] {
            for bad in ["", "{", "[]", r#"{"channel_id":1}"#] {
                assert_eq!(fixture.post(path, bad), err("数据格式有误！"), "{bad}");
            }
            assert_eq!(fixture.post(path, "{}"), err("channel_id不能为空！"));
        }
        for bad in [
            r#"{"channel_id":"x","message_seqs":[-1]}"#,
            r#"{"channel_id":"x","message_seqs":[4294967296]}"#,
            r#"{"channel_id":"x","message_ids":["1x"]}"#,
            r#"{"channel_id":"x","message_ids":["9223372036854775808"]}"#,
            r#"{"channel_id":"x","message_ids":[9223372036854775808]}"#,
        ] {
            assert_eq!(fixture.post("/messages", bad), err("数据格式有误！"), "{bad}");
        }
        let many = format!(r#"{{"channel_id":"g","message_seqs":[1{}]}}"#, ",1".repeat(10_000));
        assert_eq!(
            fixture.post("/messages", &many),
            err("too many message entries in one request (limit 10000)")
        );
        assert_eq!(fixture.post("/message", r#"{"channel_id":"g"}"#), err("channel_type不能为0"));
        let person = r#"{"channel_id":"a","channel_type":1,"message_id":4}"#;
        assert_eq!(fixture.post("/message", person), err("login_uid不能为空！"));
        for (query, text) in [
            ("", "channel_id不能为空"),
            ("?channel_id=g", "channel_type不能为0"),
            ("?channel_id=g&channel_type=x2&client_msg_no=n", "channel_type不能为0"),
            ("?channel_id=g&channel_type=2&client_msg_no=+", "client_msg_no不能为空"),
        ] {
            assert_eq!(fixture.get(&format!("/message/byclientmsgno{query}")), err(text));
        }
    }
}
