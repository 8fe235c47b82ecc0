//! A user with many conversations, and manager searches over a large store. Results must be correct
//! and memory bounded (G18).
//!
//! `JINDOU_CHANNELS` sets the number of conversations and channels; use 10000 for a long run.

use std::{
    collections::{BTreeMap, BTreeSet},
    thread,
    time::Instant,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use jindou_testkit::{api::Api, client::Channel, env_number, node::Node};
use serde_json::{Value, json};

/// The user that has all the conversations.
const UID: &str = "ann";
/// The default channel count.
const CHANNELS: u64 = 1_000;
/// Peak memory limit in MiB. An idle node uses about 60.
const MEMORY_MAX: u64 = 300;
/// Every Nth peer replies twice.
const REPLY_EVERY: usize = 10;

fn peer(n: usize) -> String {
    format!("p{n}")
}

fn sync(api: &Api, body: Value) -> Vec<Value> {
    let started = Instant::now();
    let mut request = json!({"uid": UID, "msg_count": 1});
    request.as_object_mut().unwrap().extend(body.as_object().unwrap().clone());
    let all = api.post("/conversation/sync", &request);
    let all = all.as_array().unwrap().clone();
    println!("{} conversations in {:?}", all.len(), started.elapsed());
    all
}

/// Peer, last seq, unread count and the seqs of recent messages.
fn summarize(all: &[Value]) -> BTreeMap<String, (u64, u64, Vec<u64>)> {
    let number = |value: &Value| value.as_u64().unwrap();
    let seen = all.iter().map(|one| {
        let recents = one["recents"].as_array().unwrap().iter();
        let recents = recents.map(|message| number(&message["message_seq"])).collect();
        let counts = (number(&one["last_msg_seq"]), number(&one["unread"]), recents);
        (one["channel_id"].as_str().unwrap().to_owned(), counts)
    });
    seen.collect()
}

#[test]
fn syncs_many_conversations() {
    let count = env_number("JINDOU_CHANNELS").unwrap_or(CHANNELS) as usize;
    let node = Node::start_with(&[("WK_CONVERSATION_USERMAXCOUNT", &count.to_string())]);
    let api = node.api();
    let started = Instant::now();
    let peers: Vec<String> = (0..count).map(peer).collect();
    thread::scope(|scope| {
        for writer in 0..WRITERS {
            let (api, peers) = (&api, &peers);
            scope.spawn(move || {
                for some in peers.chunks(100).skip(writer).step_by(WRITERS) {
                    let body = json!({"from_uid": UID, "subscribers": some, "payload": "aGk="});
                    assert_eq!(api.post("/message/sendbatch", &body)["fail_uids"], json!([]));
                }
            });
        }
    });
    println!("written in {:?}", started.elapsed());
    let replies = |n: usize| n.is_multiple_of(REPLY_EVERY);
    for n in (0..count).filter(|n| replies(*n)) {
        for number in ["first", "second"] {
            api.send(&peer(n), &Channel::person(UID), number, b"hello");
        }
    }
    println!("replies written after {:?}", started.elapsed());
    let whole: BTreeMap<_, _> = (0..count)
        .map(|n| (peer(n), if replies(n) { (3, 2, vec![3, 2, 1]) } else { (1, 0, vec![1]) }))
        .collect();
    let unread: BTreeMap<_, _> =
        (0..count).filter(|n| replies(*n)).map(|n| (peer(n), (3, 2, vec![3, 2]))).collect();
    let all = sync(&api, json!({"msg_count": 20}));
    assert_eq!(all.len(), count);
    assert!(summarize(&all) == whole, "a conversation differs from the messages sent");
    for mode in [json!({"only_unread": 1, "msg_count": 20}), json!({"version": 1, "msg_count": 20})]
    {
        assert!(
            summarize(&sync(&api, mode)) == unread,
            "expected exactly the unread conversations"
        );
    }
    // A caught-up client gets only new messages.
    let known = all
        .iter()
        .map(|one| format!("{}:1:{}", one["channel_id"].as_str().unwrap(), one["last_msg_seq"]));
    let known = known.collect::<Vec<_>>().join("|");
    assert!(sync(&api, json!({"last_msg_seqs": known})).is_empty());
    api.send(&peer(7), &Channel::person(UID), "new", b"hello");
    let news = summarize(&sync(&api, json!({"last_msg_seqs": known, "version": 1})));
    assert_eq!(news, BTreeMap::from([(peer(7), (2, 1, vec![2]))]));
    // A new message moves its conversation to the front.
    let first = sync(&api, json!({"page": 1, "page_size": 1}));
    assert_eq!(summarize(&first).into_keys().collect::<Vec<_>>(), [peer(7)]);
    // Pagination returns each conversation exactly once.
    let mut paged = BTreeSet::new();
    for page in 1.. {
        let all = sync(&api, json!({"page": page, "page_size": 500}));
        if all.is_empty() {
            break;
        }
        for (peer, _) in summarize(&all) {
            assert!(paged.insert(peer.clone()), "{peer} is on two pages");
        }
    }
    assert_eq!(paged.len(), count);
    check_memory(&node);
}

/// Messages per channel.
const MESSAGES: usize = 10;
/// Rows per page.
const LIMIT: usize = 1000;
const WRITERS: usize = 8;

/// A message ID. Consecutive IDs belong to different channels.
fn id(channels: usize, channel: usize, index: usize) -> usize {
    1 + index * channels + channel
}

/// Without a token, the node would read the kernel's socket table for every import request.
const TOKEN: &str = "import";

/// Populates histories through the import API.
fn fill(api: &Api, channels: usize) {
    thread::scope(|scope| {
        for writer in 0..WRITERS {
            scope.spawn(move || {
                for channel in (writer..channels).step_by(WRITERS) {
                    let messages = (0..MESSAGES).map(|index| {
                        let id = id(channels, channel, index);
                        json!({
                            "message_id": id, "client_msg_no": format!("no-{id}"),
                            "message_seq": index + 1, "from_uid": format!("u{index}"),
                            "timestamp": 1_700_000_000 + id, "payload": BASE64_STANDARD.encode(format!("says {id}.")),
                        })
                    });
                    let messages: Vec<_> = messages.collect();
                    let id = format!("g{channel}");
                    let body = json!({"channel_id": id, "channel_type": 2, "messages": messages});
                    api.post("/migrate/messages", &body);
                    api.post("/channel/info", &json!({"channel_id": id, "channel_type": 2}));
                }
            });
        }
    });
}

/// Fetches a page of rows and asserts that it reports no errors.
fn page(api: &Api, path: &str) -> Vec<Value> {
    let started = Instant::now();
    let page = api.get(path);
    assert!(page["errors"].is_null(), "{path}: {}", page["errors"]);
    println!("{path}: {:?}", started.elapsed());
    page["data"].as_array().unwrap().clone()
}

fn ids(rows: &[Value]) -> Vec<usize> {
    rows.iter().map(|row| row["message_id"].as_str().unwrap().parse().unwrap()).collect()
}

#[test]
fn manager_pages_through_large_store() {
    let channels = env_number("JINDOU_CHANNELS").unwrap_or(CHANNELS) as usize;
    let node = Node::start_with(&[("WK_MANAGERTOKEN", TOKEN)]);
    let api = node.api().with_token(TOKEN);
    let started = Instant::now();
    fill(&api, channels);
    println!("written in {:?}", started.elapsed());

    let (mut found, mut offset) = (BTreeSet::new(), String::new());
    loop {
        let rows = page(&api, &format!("/cluster/channels?limit={LIMIT}{offset}"));
        let Some(last) = rows.last() else { break };
        offset = format!("&offset_created_at={}", last["created_at"]);
        for row in &rows {
            assert_eq!(row["last_msg_seq"], MESSAGES);
            let id = row["channel_id"].as_str().unwrap();
            assert!(found.insert(id.to_owned()), "{id} is on two pages");
        }
    }
    assert_eq!(found.len(), channels);

    let total = channels * MESSAGES;
    let newest = |from: usize| (1..=from).rev().take(LIMIT).collect::<Vec<_>>();
    let first = page(&api, &format!("/cluster/messages?limit={LIMIT}"));
    assert_eq!(ids(&first), newest(total));
    let path = format!("/cluster/messages?limit={LIMIT}&offset_message_id={}", total / 2);
    assert_eq!(ids(&page(&api, &path)), newest(total / 2 - 1));
    let one = total / 3;
    let piece = BASE64_STANDARD.encode(format!("says {one}."));
    for search in [
        format!("message_id={one}"),
        format!("client_msg_no=no-{one}"),
        format!("payload={}", piece.replace('+', "%2B").replace('=', "%3D")),
    ] {
        assert_eq!(ids(&page(&api, &format!("/cluster/messages?{search}"))), [one]);
    }
    let of_one = page(&api, &format!("/cluster/messages?limit={LIMIT}&from_uid=u0"));
    assert_eq!(ids(&of_one), newest(channels));
    check_memory(&node);
}

/// Asserts that the node's peak memory is within the limit.
fn check_memory(node: &Node) {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
    let line = status.lines().find(|line| line.starts_with("VmHWM:")).unwrap();
    let peak = line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() / 1024;
    println!("peak memory {peak} MiB");
    assert!(peak <= MEMORY_MAX, "the node took {peak} MiB");
}
