//! Whom a stranger can reach: deny lists, composite IDs and `clientChannelTypes`.

use jindou_testkit::{
    client::{Channel, Client, Login, SUCCESS, Transport},
    node::Node,
};
use serde_json::json;

const NOT_A_MEMBER: u8 = 3;
const DENIED: u8 = 4;
const INVALID_ID: u8 = 16;
const TYPE_NOT_ALLOWED: u8 = 23;

fn send(client: &mut Client, id: &str, kind: u8) -> u8 {
    let client_seq = client.send(&Channel { id: id.to_owned(), kind }, "", b"text").unwrap();
    client.ack(client_seq).reason
}

#[test]
fn deny_list_covers_every_channel_that_names_its_owner() {
    // With several shards, some of these channels look the list up remotely.
    let mut node = Node::prepare(&[("WK_SHARDS", "3"), ("WK_WHITELISTOFFOFPERSON", "false")]);
    node.enable_client_api("1");
    node.restart();
    let api = node.api();
    api.token("eve", "token", 1, 0);
    let login = Login::new("eve", Transport::Tcp).token("token").device("browser", 1);
    let mut eve = Client::login(&node, &login).unwrap();
    for uid in ["ann", "bob", "cat", "dan"] {
        let id = api.send("eve", &Channel { id: uid.to_owned(), kind: 11 }, "", b"{}");
        let change = json!({
            "channel_id": format!("eve@{uid}"), "channel_type": 11, "message_id": id.to_string(),
            "emoji": "+", "payload": "eyJhIjoxfQ==", "expected_content_epoch": "0",
        });
        let list = json!({"channel_id": uid, "channel_type": 1, "uids": ["eve"]});
        let steps = [("remove", SUCCESS, 200), ("add", DENIED, 403)];
        for (version, (action, reason, status)) in steps.into_iter().enumerate() {
            api.post(&format!("/channel/blacklist_{action}"), &list);
            for (suffix, kind) in [("", 11), ("____cmd", 11)] {
                let to = format!("{uid}{suffix}");
                assert_eq!(send(&mut eve, &to, kind), reason, "{to} {kind}");
            }
            let mut change = change.clone();
            change["request_id"] = json!(action);
            change["expected_version"] = json!(version.to_string());
            for path in ["/message/update", "/reactions"] {
                let reply = node.user_api("eve", "token", 1).try_post(path, &change).unwrap();
                assert_eq!(reply.status, status, "{path}: {}", reply.text());
            }
        }
    }
    for id in ["zoe", "zoe|shop", "bob|shop", "bob|shop____cmd"] {
        assert_eq!(send(&mut eve, id, 3), NOT_A_MEMBER, "{id}");
    }
    // A member is chosen by the backend, as in a group.
    api.post(
        "/channel",
        &json!({"channel_id": "bob|shop", "channel_type": 3, "subscribers": ["eve"]}),
    );
    for id in ["bob|shop", "bob|shop____cmd", "eve|shop", "eve|shop____cmd"] {
        assert_eq!(send(&mut eve, id, 3), SUCCESS, "{id}");
    }
}

#[test]
fn composite_id_cannot_name_a_foreign_chat() {
    let node = Node::start();
    for transport in [Transport::Tcp, Transport::Json] {
        let mut eve = Client::connect(&node, "eve", transport);
        for (id, kind) in [("ann@bot", 11), (" ", 11), ("ann@bot|shop", 3), (" |shop", 3)] {
            assert_eq!(send(&mut eve, id, kind), INVALID_ID, "{id} {kind}");
        }
    }
    // The stored ID is that of the command channel of bob and ann.
    let mut impostor = Client::connect(&node, "ann____cmd", Transport::Tcp);
    assert_eq!(send(&mut impostor, "bob", 1), NOT_A_MEMBER);
}

#[test]
fn channel_types_restrict_only_ordinary_clients() {
    let node = Node::start_with(&[("WK_CLIENTCHANNELTYPES", "1,2")]);
    node.api().post("/user/systemuids_add", &json!({"uids": ["bot"]}));
    let [mut eve, mut bob, mut bot] =
        ["eve", "bob", "bot"].map(|uid| Client::connect(&node, uid, Transport::Tcp));
    for (id, kind) in [("bob", 3), ("bob", 6), ("bob____cmd", 6), ("eve", 10), ("bob", 11)] {
        assert_eq!(send(&mut eve, id, kind), TYPE_NOT_ALLOWED, "{id} {kind}");
    }
    node.api().send("eve", &Channel { id: "bob".to_owned(), kind: 11 }, "", b"backend");
    assert_eq!(bob.receive().payload, b"backend");
    assert_eq!([send(&mut eve, "bob", 1), send(&mut bot, "bob", 11)], [SUCCESS; 2]);
}
