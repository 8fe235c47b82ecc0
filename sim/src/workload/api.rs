//! HTTP API requests of the simulated backend.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use http::{HeaderMap, Method};
use jindou_api::HttpRequest;
use jindou_core::model::id::NodeId;
use serde_json::{Value, json};

use super::{REQUEST_TIMEOUT, World, number};
use crate::{
    client::Channel,
    history::{Stored, StreamSeen},
    runtime::{sleep, timeout},
};

/// Messages per history page.
const PAGE: usize = 1_000;

impl World {
    /// Sends a POST to a random shard of a node. Returns `None` unless the status is 200.
    pub(super) async fn post(&self, node: NodeId, path: &str, body: &Value) -> Option<Value> {
        let (status, response) = self.request(node, path, body).await?;
        (status == 200).then_some(response)
    }

    /// Like `post`, but returns any status. `None` means no response.
    pub(super) async fn request(
        &self,
        node: NodeId,
        path: &str,
        body: &Value,
    ) -> Option<(u16, Value)> {
        let (start, process) = (self.now(), self.cluster.process(node)?);
        let api = self.rng.borrow_mut().pick(&process.apis).clone();
        let request = HttpRequest {
            method: Method::POST,
            path: path.to_owned(),
            query: String::new(),
            headers: HeaderMap::new(),
            body: self.cluster.body(body).to_string().into(),
            peer: "127.0.0.1:9".parse().expect("an address"),
        };
        let latency = std::time::Duration::from_micros(self.rng.borrow_mut().between(50, 900));
        sleep(latency).await;
        let asked = self.cluster.run_at(&process, async move { api.handle(request).await });
        let response = match timeout(REQUEST_TIMEOUT, asked).await {
            Ok(response) => response?,
            Err(_) => {
                self.record_timeout(path, node, start);
                return None;
            }
        };
        sleep(latency).await;
        let json = serde_json::from_slice(&response.body).unwrap_or(Value::Null);
        Some((response.status.as_u16(), json))
    }

    /// The body of `POST /message/send`.
    pub(super) fn message(from: &str, to: &Channel, number: &str, payload: &[u8]) -> Value {
        json!({
            "header": {"red_dot": 1}, "from_uid": from, "channel_id": to.id,
            "channel_type": to.kind, "client_msg_no": number,
            "payload": BASE64_STANDARD.encode(payload),
        })
    }

    /// Reads a channel as `reader`, from seq `start` to the end.
    pub(super) async fn history(
        &self,
        node: NodeId,
        reader: &str,
        of: &Channel,
        start: u32,
    ) -> Option<Vec<Stored>> {
        let messages = self.messages(node, reader, of, start).await?;
        Some(messages.iter().map(Stored::read).collect())
    }

    /// Reads a stream from its channel's history.
    pub(super) async fn stream(
        &self,
        node: NodeId,
        reader: &str,
        of: &Channel,
        client_msg_no: &str,
    ) -> Option<StreamSeen> {
        let messages = self.messages(node, reader, of, 1).await?;
        let message = messages.iter().find(|message| message["client_msg_no"] == client_msg_no)?;
        let text = message["stream_data"].as_str().unwrap_or_default();
        let text = BASE64_STANDARD.decode(text).expect("base64");
        let text = String::from_utf8(text).expect("text");
        Some(StreamSeen { node: number(node), text, is_closed: message["end"] == 1 })
    }

    async fn messages(
        &self,
        node: NodeId,
        reader: &str,
        of: &Channel,
        start: u32,
    ) -> Option<Vec<Value>> {
        let (mut out, mut start) = (Vec::new(), start.max(1));
        loop {
            let body = json!({
                "login_uid": reader, "channel_id": of.id, "channel_type": of.kind,
                "start_message_seq": start, "end_message_seq": 0, "limit": PAGE, "pull_mode": 1,
            });
            let page = self.post(node, "/channel/messagesync", &body).await?;
            let messages = page["messages"].as_array()?;
            out.extend_from_slice(messages);
            match messages.last() {
                Some(last) if messages.len() == PAGE => start = Stored::read(last).seq + 1,
                _ => return Some(out),
            }
        }
    }
}
