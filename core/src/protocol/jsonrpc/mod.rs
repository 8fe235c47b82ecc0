//! JSON-RPC (docs/reference/client-protocol.md#json-rpc): the unencrypted text form of the client protocol.
//!
//! [`Scanner`] finds object boundaries, and [`decode`] parses a complete object. Error messages
//! match v2.2.5, because clients and log filters depend on them.

mod client;
mod decode;
mod embed;
pub(super) mod encode;
mod id;
mod scan;
pub(super) mod value;

use std::borrow::Cow;

pub use client::{
    RpcHeader, RpcRecv, RpcReply, RpcSetting, decode_reply, encode_connect, encode_ping,
    encode_recvack, encode_send,
};
pub use decode::decode;
pub use encode::{
    ConnectResult, encode_connect_result, encode_disconnect, encode_error, encode_event,
    encode_ping_result, encode_recv, encode_send_result, encode_sub_result,
};
pub use id::RpcId;
pub use scan::{Scan, Scanner};

use super::frame::{Flags, Recvack};
use crate::protocol::go_json::SyntaxError;

/// Largest object, in bytes.
pub const OBJECT_SIZE_MAX: usize = 1_048_576;

/// The format of the objects that the server writes (docs/reference/client-protocol.md#dialects).
/// Requests are decoded the same way in both.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Dialect {
    /// WuKongIM v2.2.5's format.
    #[default]
    V2,
    /// The format that SDKs written for WuKongIM v3 expect.
    V3,
}

impl Dialect {
    /// Parses the value of the `jsonrpcDialect` setting or URL parameter.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        match name {
            "v2" | "V2" => Some(Self::V2),
            "v3" | "V3" => Some(Self::V3),
            _ => None,
        }
    }
}

/// A request or notification from a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RpcRequest<'a> {
    /// Echoed in the reply unless it is empty. Absent for notifications.
    pub id: Option<RpcId<'a>>,
    /// The method and its parameters.
    pub call: RpcCall<'a>,
}

/// The methods a server handles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RpcCall<'a> {
    Connect(RpcConnect<'a>),
    Send(RpcSend<'a>),
    /// The recvack notification, which has no response.
    Recvack(Recvack),
    Ping,
    /// The `message_updates.enable` event.
    EnableUpdates(super::notification::Updates),
    /// The subscribe and unsubscribe requests.
    Sub(RpcSub<'a>),
    /// The disconnect request, which has no response or effect in v2.2.5.
    Disconnect {
        /// As given, low eight bits.
        reason: u8,
        /// A human-readable reason.
        text: Cow<'a, str>,
    },
}

/// Params of connect.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RpcConnect<'a> {
    /// Defaults to 5 if 0 or absent.
    pub version: u8,
    /// Device flag, low eight bits.
    pub device_flag: u8,
    pub device_id: Cow<'a, str>,
    pub uid: Cow<'a, str>,
    /// The authentication token.
    pub token: Cow<'a, str>,
    /// Client's clock in ms; 0 when absent.
    pub client_timestamp: i64,
    /// Whether it has the member `device_flag`.
    pub is_snake_case: bool,
}

impl RpcConnect<'_> {
    /// Whether the request comes from an official SDK that fails under [`Dialect::V2`]. None of them
    /// names itself, so they are recognized by how they write this request.
    pub(crate) fn needs_v3(&self, id: &RpcId<'_>) -> bool {
        let id = if let RpcId::Text(text) = id { text.as_bytes() } else { &[] };
        let is_android = self.is_snake_case;
        let is_csharp =
            id.len() == 32 && id.iter().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'));
        let is_ios = id.len() == 36
            && id.iter().all(|it| matches!(it, b'0'..=b'9' | b'A'..=b'F' | b'-'))
            && id.iter().any(u8::is_ascii_uppercase);
        is_android || is_csharp || is_ios
    }
}

/// Params of send.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RpcSend<'a> {
    /// Members of `header`.
    pub flags: Flags,
    /// Members of `setting` as bits.
    pub setting: u8,
    /// Empty if absent; the caller then generates 32 hexadecimal characters.
    pub client_msg_no: Cow<'a, str>,
    pub channel_id: Cow<'a, str>,
    /// Channel type, low eight bits.
    pub channel_type: u8,
    /// Seconds.
    pub expire: u32,
    /// Read regardless of the topic setting bit.
    pub topic: Cow<'a, str>,
    /// Decoded from base64, or JSON text (docs/reference/client-protocol.md#json-rpc).
    pub payload: Vec<u8>,
}

/// Params of subscribe and unsubscribe.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RpcSub<'a> {
    /// As in a SUB frame.
    pub action: u8,
    pub sub_no: Cow<'a, str>,
    pub channel_id: Cow<'a, str>,
    /// Channel type, low eight bits.
    pub channel_type: u8,
    /// Empty or JSON text.
    pub param: Cow<'a, str>,
}

/// An invalid request. Respond once with [`encode_error`] and continue, or close the connection if
/// it is unauthenticated (docs/reference/client-protocol.md#json-rpc).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct RpcError {
    /// The request ID, if it could be parsed.
    pub id: Option<RpcId<'static>>,
    /// The error object's message; its code is 0.
    pub message: String,
}

impl RpcError {
    fn invalid_json(syntax_error: SyntaxError) -> Self {
        let message =
            format!("jsonrpc: invalid message structure or field combination: {syntax_error}");
        Self { id: None, message }
    }
}
