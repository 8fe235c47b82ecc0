//! A client for the backend HTTP API.

use std::{fs, io, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::{Value, json};

pub use jindou_history::Stored;

use super::{
    TEST_TIMEOUT,
    client::{Channel, GROUP},
    eventually,
    http::{self, Reply},
};

/// The page size for history requests.
const PAGE: usize = 5000;

/// The API of one node.
#[derive(Clone)]
pub struct Api {
    address: String,
    timeout: Duration,
    /// Further header lines.
    headers: String,
}

impl Api {
    pub fn new(address: String) -> Self {
        Self { address, timeout: TEST_TIMEOUT, headers: String::new() }
    }

    /// Sets the request timeout.
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Authenticates with the manager token.
    pub fn with_token(self, token: &str) -> Self {
        Self { headers: format!("token: {token}\r\n"), ..self }
    }

    /// Authenticates as a user of the client API. `uid` is already percent-encoded.
    pub fn with_user(self, uid: &str, token: &str, device_flag: u8) -> Self {
        self.with_header("Authorization", &format!("Bearer {token}"))
            .with_header("X-WK-Uid", uid)
            .with_header("X-WK-Device-Flag", &device_flag.to_string())
    }

    /// Adds a header to every request.
    pub fn with_header(self, name: &str, value: &str) -> Self {
        Self { headers: format!("{}{name}: {value}\r\n", self.headers), ..self }
    }

    /// The bytes of a request.
    pub fn encode(&self, method: &str, path: &str, body: &[u8]) -> Vec<u8> {
        http::encode(&self.address, method, path, &self.headers, body)
    }

    /// Any request. Like the CLI, a client without further headers presents the operator credential
    /// if the node asks for it.
    pub fn request(&self, method: &str, path: &str, body: &[u8]) -> io::Result<Reply> {
        let send = |headers: &str| {
            let request = http::encode(&self.address, method, path, headers, body);
            http::exchange(self.timeout, &self.address, &request)
        };
        if !self.headers.is_empty() {
            return send(&self.headers);
        }
        let reply = send("X-WK-Operator: ?\r\n")?;
        let Some(file) = reply.header("x-wk-operator-file") else { return Ok(reply) };
        send(&fs::read_to_string(file)?.replace('\n', "\r\n"))
    }

    /// A POST whose outcome may stay unknown.
    pub fn try_post(&self, path: &str, body: &Value) -> io::Result<Reply> {
        self.request("POST", path, body.to_string().as_bytes())
    }

    /// A POST whose outcome may stay unknown; anything but 200 is an error.
    pub fn try_post_json(&self, path: &str, body: &Value) -> io::Result<Value> {
        json_if_ok(self.try_post(path, body)?)
    }

    /// A GET; anything but 200 is an error.
    pub fn try_get_json(&self, path: &str) -> io::Result<Value> {
        json_if_ok(self.request("GET", path, b"")?)
    }

    /// A POST that must return 200.
    pub fn post(&self, path: &str, body: &Value) -> Value {
        let reply = self.try_post(path, body).unwrap_or_else(|e| panic!("{path}: {e}"));
        assert_eq!(reply.status, 200, "{path} {body}: {}", reply.text());
        reply.json()
    }

    /// A POST that is retried after 429 and 503, and must otherwise return 200.
    pub fn post_with_retries(&self, path: &str, body: &Value) {
        let reply = eventually(&format!("admission of {path}"), || {
            let reply = self.try_post(path, body).unwrap_or_else(|e| panic!("{path}: {e}"));
            (!matches!(reply.status, 429 | 503)).then_some(reply)
        });
        assert_eq!(reply.status, 200, "{path} {body}: {}", reply.text());
    }

    /// A GET that must return 200.
    pub fn get(&self, path: &str) -> Value {
        let reply = self.request("GET", path, b"").unwrap();
        assert_eq!(reply.status, 200, "{path}: {}", reply.text());
        reply.json()
    }

    /// Creates a group channel.
    pub fn group(&self, id: &str, members: &[&str]) -> Channel {
        let body = json!({"channel_id": id, "channel_type": GROUP, "subscribers": members});
        self.post("/channel", &body);
        Channel::group(id)
    }

    /// Registers a token.
    pub fn token(&self, uid: &str, token: &str, flag: u8, level: u8) {
        let body = json!({"uid": uid, "token": token, "device_flag": flag, "device_level": level});
        self.post("/user/token", &body);
    }

    /// Calls `POST /message/send` and returns the message ID.
    pub fn send(&self, from: &str, to: &Channel, client_msg_no: &str, payload: &[u8]) -> i64 {
        let reply = self.post("/message/send", &Self::message(from, to, client_msg_no, payload));
        reply["data"]["message_id"].as_i64().unwrap()
    }

    /// The body of `POST /message/send`.
    pub fn message(from: &str, to: &Channel, client_msg_no: &str, payload: &[u8]) -> Value {
        json!({
            "header": {"red_dot": 1}, "from_uid": from, "channel_id": to.id,
            "channel_type": to.kind, "client_msg_no": client_msg_no,
            "payload": BASE64_STANDARD.encode(payload),
        })
    }

    /// A channel's history as seen by `reader`, or by the backend if that is empty, from seq `start`.
    pub fn try_history(&self, reader: &str, of: &Channel, start: u32) -> io::Result<Vec<Stored>> {
        let (mut out, mut start) = (Vec::new(), start.max(1));
        loop {
            let body = json!({
                "login_uid": reader, "channel_id": of.id, "channel_type": of.kind,
                "start_message_seq": start, "end_message_seq": 0, "limit": PAGE, "pull_mode": 1,
            });
            let page = self.try_post_json("/channel/messagesync", &body)?;
            let messages = page["messages"].as_array();
            let messages =
                messages.ok_or_else(|| io::Error::other(format!("malformed page: {page}")))?;
            out.extend(messages.iter().map(Stored::read));
            match messages.last() {
                Some(last) if messages.len() == PAGE => start = Stored::read(last).seq + 1,
                _ => return Ok(out),
            }
        }
    }

    /// Like [`Self::try_history`], but panics on error.
    pub fn history_from(&self, reader: &str, channel: &Channel, start: u32) -> Vec<Stored> {
        self.try_history(reader, channel, start)
            .unwrap_or_else(|e| panic!("history of {channel:?}: {e}"))
    }

    /// A channel's whole history as seen by `reader`.
    pub fn history(&self, reader: &str, channel: &Channel) -> Vec<Stored> {
        self.history_from(reader, channel, 1)
    }

    /// The content epoch of a history response.
    pub fn content_epoch(&self) -> u64 {
        let body = json!({"channel_id": "any", "channel_type": GROUP});
        let header = || self.try_post("/channel/messagesync", &body).ok()?.content_epoch;
        eventually("the content epoch", header).parse().unwrap()
    }

    /// The conversation of `uid` with this channel, if there is one.
    pub fn conversation(&self, uid: &str, channel: &str) -> Option<Value> {
        let all = self.post("/conversation/sync", &json!({"uid": uid, "msg_count": 20}));
        let mut all = all.as_array().unwrap().iter();
        all.find(|one| one["channel_id"] == channel).cloned()
    }

    /// The connection IDs of `uid`.
    pub fn connections(&self, uid: &str) -> Vec<i64> {
        let all = self.get(&format!("/connz?limit=1000&uid={uid}"));
        let all = all["connections"].as_array().unwrap();
        all.iter().map(|one| one["id"].as_i64().unwrap()).collect()
    }
}

fn json_if_ok(reply: Reply) -> io::Result<Value> {
    match reply.status {
        200 => Ok(reply.json()),
        status => Err(io::Error::other(format!("status {status}: {}", reply.text()))),
    }
}
