//! Tests of the route against a mock node. `tests/browser/trace.js` stages each outcome on a cluster.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::wildcard_enum_match_arm,
    reason = "tests"
)]

use jindou_core::{
    model::{
        change::{HistoryState, Listing, Page, Query, RecipientState},
        id::{ChannelId, MESSAGE_EPOCH_MS},
        message::SharedMessage,
        row::Conversation,
        scan::{ScanPage, ScanQuery, ScanRows},
    },
    request::{Failure, OnlineItem},
};
use serde_json::{Value, json};

use super::*;
use crate::testing::{Fixture, err};

/// Unix seconds.
const START: i64 = 1_800_000_000;
const FLOOR: u64 = 1_000;
const LAST_SEQ: u64 = 3_000_000;

/// The group `g` has had one message from `ann` each minute.
fn time_of(seq: u64) -> i64 {
    START + 60 * seq.cast_signed()
}

fn stored(seq: u64) -> SharedMessage {
    let id = (time_of(seq) * 1000 - MESSAGE_EPOCH_MS) << 22;
    let empty = Message::new(ChannelId::new("g", 2), "ann", format!("n{seq}"));
    Message { id, seq, timestamp: time_of(seq), ..empty }.into()
}

fn state_of(uid: &str) -> RecipientState {
    let member = RecipientState {
        listing: Listing::Since(0),
        floor: 0,
        is_hidden: false,
        receipt: 0,
        last_sent: 0,
        is_muted: false,
    };
    match uid {
        "late" => RecipientState { listing: Listing::Since(late_ms()), floor: LAST_SEQ, ..member },
        "receipt" => RecipientState { receipt: LAST_SEQ, ..member },
        "reply" => RecipientState { last_sent: LAST_SEQ + 1, ..member },
        _ => member,
    }
}

fn late_ms() -> i64 {
    time_of(LAST_SEQ + 1) * 1000
}

fn reply(request: &Request) -> Reply {
    let page = |page| Reply::Page(Box::new(Ok(page)));
    match request {
        Request::Scan(scan) => {
            let ScanQuery::ChannelMessages { channel, first, last, newest_first, filter } =
                &scan.query
            else {
                panic!("{scan:?}");
            };
            let seqs = (*first).max(FLOOR + 1)..=(*last).min(LAST_SEQ);
            let seqs: Vec<u64> = match newest_first {
                true => seqs.rev().take(scan.count_max).collect(),
                false => seqs.take(scan.count_max).collect(),
            };
            let found = seqs
                .into_iter()
                .map(stored)
                .filter(|it| it.channel == *channel && filter.matches(it));
            Reply::Scanned(Box::new(ScanPage {
                rows: ScanRows::Messages(found.collect()),
                next: None,
            }))
        }
        Request::Query(query) => page(match &**query {
            Query::Recipients(query) => {
                Page::Recipients(query.uids.iter().map(|uid| state_of(uid)).collect())
            }
            _ => Page::State(HistoryState { floor: FLOOR, ..HistoryState::default() }),
        }),
        Request::ReadRecipients { .. } => {
            let uids = ["ann", "position", "receipt", "reply", "idle", "late", "down"];
            Reply::List(uids.map(|uid| (uid.into(), 0)).to_vec())
        }
        Request::StoredConversation { uid, .. } | Request::Intervals { uid }
            if &**uid == "down" =>
        {
            Reply::Failed(Failure::NoLeader)
        }
        Request::StoredConversation { uid, channel } => {
            let read_to =
                if matches!(&**uid, "position" | "late") { LAST_SEQ } else { LAST_SEQ - 1 };
            let row = Conversation { read_to, created_ms: late_ms(), ..Conversation::default() };
            Reply::Conversations(vec![(channel.clone(), row)])
        }
        Request::Online { uids } if uids.contains(&"down".into()) => {
            Reply::Failed(Failure::Timeout)
        }
        Request::Online { uids } => {
            let online = uids.iter().filter(|uid| &***uid == "idle");
            Reply::Online(
                online.map(|uid| OnlineItem { uid: uid.clone(), device_flag: 0 }).collect(),
            )
        }
        // The second page has it.
        Request::PendingWebhooks { first: 0, channel } => {
            Reply::PendingWebhooks { messages: vec![(channel.clone(), 6)], next: Some(9) }
        }
        Request::PendingWebhooks { channel, .. } => {
            Reply::PendingWebhooks { messages: vec![(channel.clone(), LAST_SEQ)], next: Some(10) }
        }
        Request::Rejections(_) => Reply::Rejections(Box::default()),
        _ => Reply::Done,
    }
}

fn fixture() -> Fixture {
    Fixture::configured(
        |_, request| reply(request),
        |node, settings| {
            node.leaders = vec![Some(ShardAddr { node: NodeId(3), shard: ShardId(0) }); 64];
            let mut view = crate::cluster::tests::three_nodes();
            view.nodes.retain(|member| member.id == settings.node);
            node.cluster = Ok(view);
            settings.message_webhook_on = true;
        },
    )
}

fn trace(fixture: &Fixture, query: &str) -> Value {
    let (status, body) =
        fixture.get_manager(&format!("/manager/message?channel_id=g&channel_type=2&{query}"));
    assert_eq!(status, 200, "{body}");
    serde_json::from_str(&body).unwrap()
}

#[test]
fn readers_are_those_who_marked_a_message_that_they_could_see() {
    let response = trace(&fixture(), &format!("client_msg_no=n{LAST_SEQ}"));
    let found = &response["found"][0];
    assert_eq!((&found["message_seq"], &found["leader_id"]), (&json!(LAST_SEQ), &json!("3")));
    assert_eq!(found["message_idstr"], stored(LAST_SEQ).id.to_string());
    assert_eq!(
        found["readers"],
        json!([
            {"uid": "position", "read": true, "online": false},
            {"uid": "receipt", "read": true, "online": false},
            {"uid": "reply", "read": true, "online": false},
            {"uid": "idle", "read": false, "online": true},
            {"uid": "late", "read": false, "online": false},
            {"uid": "down", "read": null, "online": null},
        ])
    );
    assert_eq!((&found["recipients"], &found["webhook"]), (&json!(6), &json!("waiting")));
}

#[test]
fn unreachable_evidence_is_not_guessed() {
    let response = trace(&fixture(), "uid=down");
    let answer = &response["found"][0]["answer"];
    assert_eq!(answer["outcome"], "unknown");
    assert_eq!(
        answer["sentence"]["text"],
        "The evidence on down could not be read: slot leader not found."
    );
}

#[test]
fn unavailable_chat_is_reported_in_english() {
    let fixture = Fixture::with_responder(|_, _| Reply::Failed(Failure::NoLeader));
    assert_eq!(fixture.get("/manager/message?channel_id=g"), err("slot leader not found"));
}

#[test]
fn time_is_found_by_bisection() {
    let fixture = fixture();
    let response = trace(&fixture, &format!("from_uid=ann&time={}", time_of(2_000_000) + 10));
    let seqs =
        response["found"].as_array().unwrap().iter().map(|it| it["message_seq"].as_u64().unwrap());
    assert_eq!(Vec::from_iter(seqs), Vec::from_iter((1_999_991..=2_000_010).rev()));
    assert_eq!(response["summary"]["evidence"][1]["template"], sentences::LIMITED);
    assert!(fixture.requests().len() < 80);
}

#[test]
fn missing_message_is_called_trimmed_only_before_the_oldest_one() {
    let summary = |query: String| {
        let response = trace(&fixture(), &query);
        assert_eq!(response["found"], json!([]));
        let evidence = response["summary"]["evidence"].as_array().unwrap();
        let mentions_floor = evidence.iter().any(|it| it["template"] == sentences::FLOOR);
        (response["summary"]["outcome"].as_str().unwrap().to_owned(), mentions_floor)
    };
    let (trimmed, unknown) = (|| "trimmed".to_owned(), || "unknown".to_owned());
    assert_eq!(summary(format!("time={}", time_of(1))), (trimmed(), true));
    assert_eq!(summary(format!("message_id={}", stored(1).id)), (trimmed(), true));
    assert_eq!(summary("client_msg_no=lost".to_owned()), (unknown(), true));
    assert_eq!(summary(format!("message_id={}", stored(2 * FLOOR).id + 1)), (unknown(), false));
}

#[test]
fn invalid_searches_are_rejected() {
    let fixture = Fixture::no_requests();
    let needed = "from_uid, channel_id, client_msg_no or message_id is needed";
    assert_eq!(fixture.get("/manager/message?uid=bob"), err(needed));
    for time in ["noon", "-1", "1800000000000"] {
        let response = fixture.get(&format!("/manager/message?from_uid=ann&time={time}"));
        assert_eq!(response, err("time must be Unix seconds"));
    }
}
