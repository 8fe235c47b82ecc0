//! Rooms (docs/develop/rooms.md), on three replicas and a fourth node without any.

mod backlog;
mod delivery;
mod failover;
mod joining;
mod memory;
mod sending;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use jindou_core::{
    model::{
        channel_info::{List, ListChange, kind},
        id::{ChannelId, Name},
        room::{RoomChange, RoomCommand, RoomReply, RoomRequest, RoomStatus, RoomUpdate},
    },
    protocol::command::ClientCommands,
    request::{ApiSend, Reply, Request, RoomMetrics, Target},
    settings::{Settings, VISITOR_SUFFIX},
};
use serde_json::{Value, json};

use crate::{
    nodes::{Client, Nodes},
    world::api_message,
};

const ROOM: &str = "show";
/// The node that takes the backend's requests.
const EDGE: usize = 3;
const SHARDS: [u16; 4] = [2, 3, 1, 2];

fn room() -> ChannelId {
    ChannelId::new(ROOM, kind::LIVE)
}

/// A cluster in which node 0 leads the room and nothing else.
fn cluster(update: RoomUpdate) -> Nodes {
    cluster_with(update, |_| {})
}

fn cluster_with(update: RoomUpdate, change: impl Fn(&mut Settings)) -> Nodes {
    let mut nodes = Nodes::with(&SHARDS, 3, 8, change);
    nodes.transfer_leadership_from(0);
    nodes.lead(nodes.raft_group_of(ROOM), 0);
    nodes.advance(2_000);
    nodes.update_room(update);
    nodes
}

fn change(channel: ChannelId, change: RoomChange) -> Request {
    Request::Room(Box::new(RoomRequest::Change(RoomCommand { channel, change })))
}

fn kick(uid: &str, seconds: u32) -> Request {
    change(room(), RoomChange::Kick { uids: vec![uid.into()], seconds })
}

fn post(number: &str) -> ApiSend {
    api_message(room(), "host", number, r#"{"type":1}"#)
}

/// The reason code of a result or an error.
fn reason(reply: &Value) -> u64 {
    reply["result"]["reasonCode"].as_u64().or(reply["error"]["code"].as_u64()).unwrap()
}

/// A reply as `=REASON`, a stored message as its seq, another as its `client_msg_no`, an event as
/// its type, and a command as its name and number.
fn describe(object: &Value) -> String {
    let params = &object["params"];
    if object["method"] == "event" {
        return params["type"].as_str().unwrap().to_owned();
    } else if object["method"] != "recv" {
        return format!("={}", reason(object));
    }
    let payload = STANDARD.decode(params["payload"].as_str().unwrap()).unwrap();
    let payload: Value = serde_json::from_slice(&payload).unwrap_or_default();
    let number = payload["param"]["viewers"].as_u64().or(payload["param"]["reason"].as_u64());
    match (payload["cmd"].as_str(), number, params["messageSeq"].as_u64().unwrap()) {
        (Some(command), Some(number), _) => format!("{command} {number}"),
        (Some(command), None, _) => command.to_owned(),
        (None, _, 0) => params["clientMsgNo"].as_str().unwrap().to_owned(),
        (None, _, seq) => seq.to_string(),
    }
}

/// Room operations on the harness.
trait Rooms {
    fn call_room(&mut self, request: Request) -> Reply;
    fn update_room(&mut self, update: RoomUpdate);
    fn room_status(&mut self) -> RoomStatus;
    fn change_room_list(&mut self, list: List, change: ListChange, uid: &str);
    /// Sends a message from the backend and returns its ID.
    fn post(&mut self, message: ApiSend) -> i64;
    fn write_sub(&mut self, client: Client, method: &str, room: &str, param: Value);
    fn write_payload(&mut self, client: Client, number: &str, payload: Value, header: Value);
    /// Runs, and describes what a client has received since the last call.
    fn seen(&mut self, client: Client) -> Vec<String>;
    fn join(&mut self, client: Client, param: Value) -> Vec<String>;
    fn viewer(&mut self, node: usize, uid: &str) -> Client;
    /// Sends a stored message from a client.
    fn say(&mut self, client: Client, number: &str) -> Vec<String>;
    fn room_metrics(&mut self, client: Client) -> RoomMetrics;
}

impl Rooms for Nodes {
    fn call_room(&mut self, request: Request) -> Reply {
        self.request_wait(EDGE, ROOM, request)
    }

    fn update_room(&mut self, update: RoomUpdate) {
        assert_eq!(self.call_room(change(room(), RoomChange::Update(update))), Reply::Done);
    }

    fn room_status(&mut self) -> RoomStatus {
        match self.call_room(Request::Room(Box::new(RoomRequest::Read(ROOM.into())))) {
            Reply::Room(reply) if let RoomReply::Status(status) = *reply => status,
            other => panic!("{other:?}"),
        }
    }

    fn change_room_list(&mut self, list: List, change: ListChange, uid: &str) {
        let uids: Vec<Name> = vec![uid.into()];
        let request = Request::ChangeList { channel: room(), list, change, uids };
        assert_eq!(self.call_room(request), Reply::Done);
    }

    fn post(&mut self, message: ApiSend) -> i64 {
        let id = message.channel.id.clone();
        match self.request_wait(EDGE, &id, Request::Send(Box::new(message))) {
            Reply::Sent { message_id, .. } => message_id,
            other => panic!("{other:?}"),
        }
    }

    fn write_sub(&mut self, client: Client, method: &str, room: &str, param: Value) {
        let params = json!({"subNo": "s", "channelId": room, "channelType": 9, "param": param});
        self.write(client, &json!({"method": method, "id": "j", "params": params}));
    }

    fn write_payload(&mut self, client: Client, number: &str, payload: Value, header: Value) {
        let params = json!({"channelId": ROOM, "channelType": 9, "clientMsgNo": number,
                            "payload": payload, "header": header});
        self.write(client, &json!({"method": "send", "id": number, "params": params}));
    }

    fn seen(&mut self, client: Client) -> Vec<String> {
        self.run();
        self.take_output(client).iter().map(describe).collect()
    }

    fn join(&mut self, client: Client, param: Value) -> Vec<String> {
        self.write_sub(client, "subscribe", ROOM, param);
        self.seen(client)
    }

    fn viewer(&mut self, node: usize, uid: &str) -> Client {
        let client = self.connect_as(node, uid, &format!("{uid} on {node}"));
        assert_eq!(self.join(client, Value::Null), ["=1"]);
        client
    }

    fn say(&mut self, client: Client, number: &str) -> Vec<String> {
        self.send(client, ROOM, kind::LIVE, number);
        self.seen(client)
    }

    fn room_metrics(&mut self, client: Client) -> RoomMetrics {
        let shard = client.conn.shard();
        let token = self.request(client.node, Target::Shard(shard), Request::Metrics);
        self.run();
        let Some(Reply::Metrics(metrics)) = self.take_reply(token) else { panic!("no metrics") };
        metrics.rooms
    }
}
