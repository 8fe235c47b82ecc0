//! JSON-RPC.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::{Value, json};

use super::{Channel, Codec, Login, ServerPacket};
use crate::history::{SUCCESS, Stored};

#[derive(Default)]
pub(super) struct Json {
    /// An incomplete JSON object.
    buffer: Vec<u8>,
}

impl Codec for Json {
    fn login(&mut self, login: &Login<'_>) -> Vec<u8> {
        let params = json!({
            "uid": login.uid, "deviceId": login.device, "deviceFlag": login.flag,
            "token": login.token,
        });
        bytes(&json!({"method": "connect", "id": "connect", "params": params}))
    }

    fn send(&self, client_seq: u64, to: &Channel, client_msg_no: &str, payload: &[u8]) -> Vec<u8> {
        bytes(&json!({"method": "send", "id": client_seq.to_string(), "params": {
            "header": {"redDot": true}, "channelId": to.id, "channelType": to.kind,
            "clientMsgNo": client_msg_no, "payload": BASE64_STANDARD.encode(payload),
        }}))
    }

    fn join(&self, room: &Channel) -> Vec<u8> {
        let params = json!({"subNo": "join", "channelId": room.id, "channelType": room.kind});
        bytes(&json!({"method": "subscribe", "id": "join", "params": params}))
    }

    fn acknowledge(&self, message: &Stored) -> Vec<u8> {
        bytes(&json!({"method": "recvack", "params": {
            "messageId": message.id.to_string(), "messageSeq": message.seq,
        }}))
    }

    fn ping(&self) -> Vec<u8> {
        bytes(&json!({"method": "ping", "id": "ping"}))
    }

    fn read(&mut self, bytes: Vec<u8>) -> Vec<ServerPacket> {
        self.buffer.extend(bytes);
        let mut stream = serde_json::Deserializer::from_slice(&self.buffer).into_iter::<Value>();
        let mut all = Vec::new();
        while let Some(Ok(object)) = stream.next() {
            all.push(decode(&object));
        }
        let end = stream.byte_offset();
        self.buffer.drain(..end);
        all
    }
}

fn bytes(object: &Value) -> Vec<u8> {
    object.to_string().into_bytes()
}

fn decode(object: &Value) -> ServerPacket {
    let (params, result) = (&object["params"], &object["result"]);
    let reason = u8::try_from(result["reasonCode"].as_u64().unwrap_or(0)).expect("a code");
    match (object["method"].as_str(), object["id"].as_str().unwrap_or_default()) {
        (Some("recv"), _) => received(params),
        (Some("disconnect"), _) => ServerPacket::End,
        (Some("event"), _) | (None, "ping") => ServerPacket::Other,
        (Some(other), _) => panic!("unexpected method {other}"),
        (None, "connect") => ServerPacket::Login(reason == SUCCESS),
        (None, "join") => match object["error"]["code"].as_u64() {
            Some(code) => ServerPacket::Joined(u8::try_from(code).expect("a code")),
            None => ServerPacket::Joined(reason),
        },
        (None, client_seq) => ServerPacket::Ack {
            client_seq: client_seq.parse().expect("the number of a send"),
            reason,
            id: number(&result["messageId"]),
            seq: u32::try_from(number(&result["messageSeq"])).expect("a seq"),
        },
    }
}

/// Parses a JSON number or numeric string.
fn number(value: &Value) -> i64 {
    let text = value.as_str().and_then(|text| text.parse().ok());
    value.as_i64().or(text).unwrap_or(0)
}

fn received(params: &Value) -> ServerPacket {
    let text = |name: &str| params[name].as_str().unwrap_or_default().to_owned();
    let payload = BASE64_STANDARD.decode(text("payload")).expect("base64");
    let kind = params["channelType"].as_u64().expect("a type");
    ServerPacket::Recv {
        channel: Channel::from_response(&text("channelId"), kind),
        message: Stored {
            seq: u32::try_from(number(&params["messageSeq"])).expect("a seq"),
            id: number(&params["messageId"]),
            from: text("fromUid"),
            client_msg_no: text("clientMsgNo"),
            payload,
        },
    }
}
