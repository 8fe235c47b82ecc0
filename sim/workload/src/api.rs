//! HTTP API requests of the backend.

use std::time::Duration;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use jindou_history::{Stored, StreamSeen};
use serde_json::{Value, json};

use crate::{Channel, RequestError, Workload, channel::PERSON};

/// Messages per history page.
const PAGE: usize = 1_000;

/// The status and body.
type Response = (u16, Value);

fn if_ok(response: Option<Response>) -> Option<Value> {
    response.filter(|(status, _)| *status == 200).map(|(_, body)| body)
}

/// The `login_uid` of a read that does not depend on membership. Only a person channel needs one.
pub(crate) fn unchecked_reader<'a>(uid: &'a str, of: &Channel) -> &'a str {
    if of.kind == PERSON { uid } else { "" }
}

/// The login token of a user's devices.
pub(crate) fn token(uid: &str) -> String {
    format!("token of {uid}")
}

impl Workload {
    /// Sends a POST. Returns `None` unless the status is 200.
    pub(crate) async fn post(&self, node: u16, path: &str, body: &Value) -> Option<Value> {
        if_ok(self.request(node, path, body).await)
    }

    /// Sends a GET. Returns `None` unless the status is 200.
    pub(crate) async fn get(&self, node: u16, path: &str) -> Option<Value> {
        if_ok(self.exchange(node, path, None, self.plan.tuning.request_timeout).await)
    }

    /// Like `post`, but returns any status. `None` means no response.
    pub(crate) async fn request(&self, node: u16, path: &str, body: &Value) -> Option<Response> {
        self.exchange(node, path, Some(body), self.plan.tuning.request_timeout).await
    }

    pub(crate) async fn exchange(
        &self,
        node: u16,
        path: &str,
        body: Option<&Value>,
        timeout: Duration,
    ) -> Option<Response> {
        let start = self.now();
        let response = self.env.request(node, path, body, timeout).await;
        if response == Err(RequestError::Timeout) {
            self.record_timeout(path, node, start);
        }
        response.ok()
    }

    /// The body of `POST /message/send`.
    pub(crate) fn message(from: &str, to: &Channel, number: &str, payload: &[u8]) -> Value {
        json!({
            "header": {"red_dot": 1}, "from_uid": from, "channel_id": to.id,
            "channel_type": to.kind, "client_msg_no": number,
            "payload": BASE64_STANDARD.encode(payload),
        })
    }

    /// The body of `POST /user/token`.
    pub(crate) fn registration(uid: &str, flag: u8, level: u8) -> Value {
        json!({"uid": uid, "token": token(uid), "device_flag": flag, "device_level": level})
    }

    /// The backend's own read of a channel as `uid` names it, from seq `start` to the end.
    pub(crate) async fn history(
        &self,
        node: u16,
        uid: &str,
        of: &Channel,
        start: u32,
    ) -> Option<Vec<Stored>> {
        let (reader, timeout) = (unchecked_reader(uid, of), self.plan.tuning.request_timeout);
        let messages = self.messages(node, reader, of, start, timeout).await?;
        Some(messages.iter().map(Stored::read).collect())
    }

    /// Reads a stream from its channel's history.
    pub(crate) async fn stream(
        &self,
        node: u16,
        of: &Channel,
        client_msg_no: &str,
    ) -> Option<StreamSeen> {
        let messages = self.messages(node, "", of, 1, self.plan.tuning.request_timeout).await?;
        let message = messages.iter().find(|message| message["client_msg_no"] == client_msg_no)?;
        let text = message["stream_data"].as_str().unwrap_or_default();
        let text = BASE64_STANDARD.decode(text).expect("base64");
        let text = String::from_utf8(text).expect("text");
        Some(StreamSeen { node, text, is_closed: message["end"] == 1 })
    }

    /// Like `history`, but returns the raw messages. `timeout` applies to each page.
    pub(crate) async fn messages(
        &self,
        node: u16,
        reader: &str,
        of: &Channel,
        start: u32,
        timeout: Duration,
    ) -> Option<Vec<Value>> {
        let (mut out, mut start) = (Vec::new(), start.max(1));
        loop {
            let body = json!({
                "login_uid": reader, "channel_id": of.id, "channel_type": of.kind,
                "start_message_seq": start, "end_message_seq": 0, "limit": PAGE, "pull_mode": 1,
            });
            let page =
                if_ok(self.exchange(node, "/channel/messagesync", Some(&body), timeout).await)?;
            let messages = page["messages"].as_array()?;
            out.extend_from_slice(messages);
            match messages.last() {
                Some(last) if messages.len() == PAGE => start = Stored::read(last).seq + 1,
                _ => return Some(out),
            }
        }
    }
}
