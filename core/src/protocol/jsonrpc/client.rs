//! The client's side: requests out, replies in. For the load generator and for tests.

use std::borrow::Cow;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::{
    Dialect, RpcId,
    encode::{base64, header, number, put, setting, string},
    value::{SETTING_NAMES, text},
};
use crate::protocol::frame::{Connect, Recvack, Send};

/// Appends a connect request; the client key is not part of it.
pub fn encode_connect(out: &mut Vec<u8>, id: &str, connect: &Connect<'_>) {
    request(out, "connect", Some(id));
    put(out, "\"version\":");
    number(out, connect.version);
    put(out, ",\"uid\":");
    string(out, connect.uid);
    put(out, ",\"token\":");
    string(out, connect.token);
    put(out, ",\"deviceId\":");
    string(out, connect.device_id);
    put(out, ",\"deviceFlag\":");
    number(out, connect.device_flag);
    put(out, ",\"clientTimestamp\":");
    number(out, connect.client_timestamp);
    put(out, "}}");
}

/// Appends a send request; the payload is plain, client seq and message key are not part of it.
pub fn encode_send(out: &mut Vec<u8>, id: &str, send: &Send<'_>) {
    request(out, "send", Some(id));
    header(out, Dialect::V2, send.flags);
    put(out, ",");
    if send.setting != 0 {
        setting(out, Dialect::V2, send.setting);
        put(out, ",");
    }
    if send.expire != 0 {
        put(out, "\"expire\":");
        number(out, send.expire);
        put(out, ",");
    }
    if !send.topic.is_empty() {
        put(out, "\"topic\":");
        string(out, send.topic);
        put(out, ",");
    }
    put(out, "\"clientMsgNo\":");
    string(out, send.client_msg_no);
    put(out, ",\"channelId\":");
    string(out, send.channel_id);
    put(out, ",\"channelType\":");
    number(out, send.channel_type);
    put(out, ",\"payload\":\"");
    base64(out, send.payload);
    put(out, "\"}}");
}

/// Appends a recvack notification.
pub fn encode_recvack(out: &mut Vec<u8>, ack: &Recvack) {
    request(out, "recvack", None);
    header(out, Dialect::V2, ack.flags);
    put(out, ",\"messageId\":\"");
    number(out, ack.message_id);
    put(out, "\",\"messageSeq\":");
    number(out, ack.message_seq);
    put(out, "}}");
}

/// Appends a ping request.
pub fn encode_ping(out: &mut Vec<u8>, id: &str) {
    request(out, "ping", Some(id));
    put(out, "}}");
}

/// Everything up to the first member of the params.
fn request(out: &mut Vec<u8>, method: &str, id: Option<&str>) {
    put(out, "{\"jsonrpc\":\"2.0\",\"method\":\"");
    put(out, method);
    if let Some(id) = id {
        put(out, "\",\"id\":");
        string(out, id);
    } else {
        put(out, "\"");
    }
    put(out, ",\"params\":{");
}

/// An object from a server. A reply has an ID and a result or error; a notification has a method
/// and params.
#[derive(Debug, Default, Deserialize)]
#[serde(default, bound(deserialize = "'de: 'a"))]
pub struct RpcReply<'a> {
    /// The request's ID.
    #[serde(borrow)]
    pub id: Option<RpcId<'a>>,
    /// `recv`, `event` or `disconnect`.
    #[serde(borrow)]
    pub method: Option<Cow<'a, str>>,
    /// Unparsed.
    #[serde(borrow)]
    pub params: Option<&'a RawValue>,
    /// Unparsed.
    #[serde(borrow)]
    pub result: Option<&'a RawValue>,
    /// Unparsed.
    #[serde(borrow)]
    pub error: Option<&'a RawValue>,
}

/// Params of `recv` as a client needs them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RpcRecv {
    /// Flags by name; absent ones are false.
    pub header: RpcHeader,
    /// Settings by name; absent ones are false.
    pub setting: RpcSetting,
    /// Seconds.
    pub expire: u32,
    /// Decimal.
    pub message_id: String,
    /// The position in the channel.
    pub message_seq: u32,
    /// The sender's idempotency key.
    pub client_msg_no: String,
    /// When the message was stored, in seconds.
    pub timestamp: i32,
    /// Channel as this receiver names it.
    pub channel_id: String,
    pub channel_type: u8,
    pub topic: String,
    pub from_uid: String,
    /// Base64 in both dialects; `None` for `null`.
    #[serde(deserialize_with = "payload_as_base64")]
    pub payload: Option<String>,
}

fn payload_as_base64<'de, D: Deserializer<'de>>(json: D) -> Result<Option<String>, D::Error> {
    let value = Option::<&RawValue>::deserialize(json)?.map(RawValue::get);
    Ok(value.map(|value| text(value).map_or_else(|| STANDARD.encode(value), Cow::into_owned)))
}

/// The member `header`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RpcHeader {
    pub no_persist: bool,
    pub red_dot: bool,
    pub sync_once: bool,
    pub dup: bool,
}

/// The member `setting`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct RpcSetting {
    pub receipt: bool,
    pub signal: bool,
    pub stream: bool,
    pub topic: bool,
}

impl RpcSetting {
    /// As bits of the setting byte.
    #[must_use]
    pub fn to_bits(self) -> u8 {
        let on = [self.receipt, self.signal, self.stream, self.topic];
        let bits = SETTING_NAMES.into_iter().zip(on);
        bits.filter(|(_, on)| *on).fold(0, |bits, ((_, bit), _)| bits | bit)
    }
}

/// Parses one complete object from a server.
///
/// # Errors
/// The object is malformed.
pub fn decode_reply(object: &[u8]) -> Result<RpcReply<'_>, serde_json::Error> {
    serde_json::from_slice(object)
}
