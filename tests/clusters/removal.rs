//! Removed content and erased privileges stay gone on every node, across the loss of a leader.

use std::{collections::BTreeSet, fs, thread, time::SystemTime};

use base64::prelude::*;
use jindou_core::{model::id::RaftGroupId, protocol::frame::Flags};
use jindou_history::{NOT_ALLOWED, TOMBSTONE_PAYLOAD, TRY_AGAIN};
use jindou_testkit::{
    TEST_TIMEOUT,
    api::Api,
    client::{Ack, Channel, Client, Event, Login, LoginError, SUCCESS, Transport},
    cluster::TestCluster,
    eventually,
    node::Node,
};
use ring::hmac;
use serde_json::{Value, json};

const GROUP_COUNT: u16 = 3;
const SECRET: &[u8; 32] = b"the signing key of this one test";
/// More than a receipt position publishes by itself.
const RECEIPT_COUNT: usize = 110;
const NOT_A_MEMBER: u8 = 3;
const COMMAND: &[u8] = br#"{"type":99,"cmd":"messageEerase","param":{}}"#;

/// A JWT that is issued now.
fn jwt(uid: &str) -> String {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
    let parts = [json!({"alg": "HS256"}), json!({"sub": uid, "iat": now, "exp": now + 3_600})];
    let signed = parts.map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, SECRET), signed.as_bytes());
    format!("{signed}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature))
}

fn login(node: &Node, uid: &str, token: &str) -> Result<Client, LoginError> {
    Client::login(node, &Login::new(uid, Transport::Tcp).token(token))
}

/// Sends on a new session, and retries through leader changes.
fn client_send(node: &Node, uid: &str, to: &Channel, flags: Flags, payload: &[u8]) -> Ack {
    eventually("a SENDACK", || {
        let mut client = login(node, uid, &jwt(uid)).ok()?;
        let (client_seq, frame) = client.frame_with_flags(flags, to, "by client", payload);
        client.write(&[frame]).ok()?;
        loop {
            match client.next(TEST_TIMEOUT)?.1 {
                Event::Ack(ack) if ack.client_seq == client_seq => {
                    return (ack.reason != TRY_AGAIN).then_some(ack);
                }
                Event::Closed => return None,
                _ => {}
            }
        }
    })
}

/// Retries through leader changes.
fn post(api: &Api, path: &str, body: &Value) -> Value {
    eventually(&format!("{path} {body}"), || api.try_post_json(path, body).ok())
}

/// Posts to a route of a channel.
fn call(api: &Api, path: &str, (uid, channel): (&str, &Channel), mut body: Value) -> Value {
    body[if path.starts_with("/conversations/") { "uid" } else { "login_uid" }] = uid.into();
    (body["channel_id"], body["channel_type"]) = (channel.id.as_str().into(), channel.kind.into());
    post(api, path, &body)
}

fn send(api: &Api, from: &str, to: &Channel, text: &str) {
    post(api, "/message/send", &Api::message(from, to, text, text.as_bytes()));
}

fn payloads(messages: &Value) -> Vec<Vec<u8>> {
    let decode = |message: &Value| BASE64_STANDARD.decode(message["payload"].as_str().unwrap());
    messages.as_array().unwrap().iter().map(|message| decode(message).unwrap()).collect()
}

fn history(api: &Api, reader: (&str, &Channel)) -> Value {
    call(api, "/channel/messagesync", reader, json!({"limit": 200}))["messages"].take()
}

fn conversations(api: &Api, uid: &str, last_msg_seqs: &str) -> Vec<Value> {
    let body = json!({"uid": uid, "msg_count": 9, "last_msg_seqs": last_msg_seqs});
    post(api, "/conversation/sync", &body).as_array().unwrap().clone()
}

/// The users and channels. All but the direct chat are in one Raft group.
struct Scene {
    /// The user who is erased.
    uid: String,
    old_jwt: String,
    /// Has a message of bob, which dan clears, and an insult that cat sent with `syncOnce`.
    club: Channel,
    insult_id: String,
    /// Has bob's messages that ask for receipts.
    notices: Channel,
    notice_ids: Vec<String>,
}

impl Scene {
    fn create(cluster: &TestCluster) -> Self {
        let [uid, club, notices] = ["ann", "club", "notices"].map(|prefix| {
            let mut ids = (0..).map(|n| format!("{prefix}{n}"));
            ids.find(|id| RaftGroupId::of(id, GROUP_COUNT).0 == 0).unwrap()
        });
        let (club, notices) = (Channel::group(&club), Channel::group(&notices));
        let [a, b, c] = [0, 1, 2].map(|index| cluster[index].api());
        call(&a, "/channel", ("", &club), json!({"subscribers": [uid, "bob", "cat", "dan"]}));
        call(&b, "/channel", ("", &notices), json!({"subscribers": ["bob", "cat"]}));
        send(&c, "bob", &club, "welcome");
        let sync_once = Flags { sync_once: true, ..Flags::default() };
        let insult = client_send(&cluster[0], "cat", &club, sync_once, b"insult");
        assert_eq!(insult.reason, SUCCESS);

        send(&a, "bob", &Channel::person(&uid), "private");
        post(&b, "/user/systemuids_add", &json!({"uids": [uid]}));
        let old_jwt = jwt(&uid);
        eventually("a login", || login(&cluster[2], &uid, &old_jwt).ok());

        thread::scope(|scope| {
            for first in 0..10 {
                let (api, notices) = (cluster[first % 3].api(), &notices);
                scope.spawn(move || {
                    for number in (first..RECEIPT_COUNT).step_by(10) {
                        let mut body =
                            Api::message("bob", notices, &number.to_string(), b"read me");
                        body["setting"] = 0x80.into();
                        post(&api, "/message/send", &body);
                    }
                });
            }
        });
        let messages = history(&c, ("cat", &notices));
        let ids = messages.as_array().unwrap().iter().map(|one| one["message_id"].to_string());
        let (insult_id, notice_ids) = (insult.id.to_string(), ids.collect());
        Self { uid, old_jwt, club, insult_id, notices, notice_ids }
    }

    fn confirm(&self, api: &Api, ids: &[String]) {
        call(api, "/message/readed", ("cat", &self.notices), json!({"message_ids": ids}));
    }

    fn check_next_owner(&self, node: &Node) {
        let (api, uid) = (node.api(), self.uid.as_str());
        // This also waits until the node can authenticate, and a new JWT is newer than the erasure.
        let ack = client_send(node, uid, &self.club, Flags::default(), b"intrusion");
        assert_eq!(ack.reason, NOT_A_MEMBER);
        eventually("a verdict on the old JWT", || {
            let Err(error) = login(node, uid, &self.old_jwt) else { panic!("the old JWT logs in") };
            (error == LoginError::Reason(2)).then_some(())
        });
        assert_eq!(payloads(&history(&api, (uid, &Channel::person("bob")))), [b"who is this"]);
        let listed = eventually("a conversation", || {
            Some(conversations(&api, uid, "")).filter(|all| !all.is_empty())
        });
        assert_eq!(
            Vec::from_iter(listed.iter().flat_map(|one| payloads(&one["recents"]))),
            [b"who is this"]
        );
        let kept = payloads(&history(&api, ("bob", &Channel::person(uid))));
        assert_eq!(kept, [&b"private"[..], b"who is this"]);
    }

    fn check_club(&self, node: &Node) {
        let (api, club) = (node.api(), &self.club);
        let ack = client_send(node, "bob", club, Flags::default(), COMMAND);
        assert_eq!(ack.reason, NOT_ALLOWED);
        assert_eq!(payloads(&history(&api, ("bob", club))), [&b"welcome"[..], TOMBSTONE_PAYLOAD]);
        let found =
            call(&api, "/messages", ("bob", club), json!({"message_ids": [self.insult_id]}));
        assert_eq!(payloads(&found["messages"]), [TOMBSTONE_PAYLOAD]);
        assert_eq!(conversations(&api, "eve", ""), [Value::Null; 0], "an outsider's list");

        // A device that cached both messages before dan cleared them.
        let listed = conversations(&api, "dan", &format!("{}:2:2", club.id));
        let shown = listed.iter().map(|one| json!([one["offset_msg_seq"], one["recents"]]));
        assert_eq!(Vec::from_iter(shown), [json!([2, []])]);
    }

    fn check_receipts(&self, api: &Api) {
        let body = json!({"extra_version": 0, "limit": 200});
        let rows = call(api, "/message/extra/sync", ("bob", &self.notices), body);
        let read = rows.as_array().unwrap().iter().filter(|row| row["readed_count"] == 1);
        let read: BTreeSet<_> = read.map(|row| row["message_id_str"].as_str().unwrap()).collect();
        assert_eq!(read, self.notice_ids.iter().map(String::as_str).collect());
    }
}

#[test]
fn removals_and_permissions_hold_on_every_node_after_leader_loss() {
    let keys = tempfile::NamedTempFile::new().unwrap();
    let key = json!({"kty": "oct", "k": BASE64_URL_SAFE_NO_PAD.encode(SECRET)});
    fs::write(&keys, json!({"keys": [key]}).to_string()).unwrap();
    let environment = [
        ("WK_CLUSTER_SLOTCOUNT", &*GROUP_COUNT.to_string()),
        ("WK_RETENTION_INTERVAL", "300ms"),
        ("WK_CLIENTJWT_KEYS", keys.path().to_str().unwrap()),
        ("WK_CLIENTCOMMANDS", "none"),
    ];
    let mut cluster = TestCluster::start(3, &environment);
    let scene = Scene::create(&cluster);
    let Scene { uid, club, insult_id, notice_ids, .. } = &scene;
    assert_eq!(notice_ids.len(), RECEIPT_COUNT);

    let leader = eventually("a leader", || cluster.info(0)["slots"][0]["leader"].as_u64());
    let leader = cluster.index_of(&leader.into());
    let [old, a, b] = [0, 1, 2].map(|offset| cluster[(leader + offset) % 3].api());
    let (earlier, newest) = notice_ids.split_at(RECEIPT_COUNT - 10);
    scene.confirm(&old, newest);
    call(&a, "/conversations/clearUnread", ("eve", club), json!({}));
    call(&b, "/message/revoke", ("bob", club), json!({"message_ids": [insult_id]}));
    call(&old, "/message/offset", ("dan", club), json!({"message_seq": 2}));
    post(&a, "/user/erase", &json!({"uid": uid}));
    cluster[leader].kill();

    scene.confirm(&a, earlier);
    call(&b, "/conversations/setUnread", ("eve", club), json!({"unread": 1}));
    cluster[leader].launch();
    let status = format!("/user/erase?uid={uid}");
    eventually("the erasure", || (b.try_get_json(&status).ok()?["state"] == "done").then_some(()));
    send(&a, "bob", &Channel::person(uid), "who is this");
    cluster[leader].wait_ready();
    for node in cluster.iter() {
        scene.check_next_owner(node);
        scene.check_club(node);
        scene.check_receipts(&node.api());
    }
}
