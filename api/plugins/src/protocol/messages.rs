//! The Protocol Buffers messages of v2.2.5's plugin SDK (docs/reference/plugin-protocol.md#messages).

use std::collections::HashMap;

use bytes::Bytes;
use prost::Message;

/// A plugin's registration request.
#[derive(Clone, PartialEq, Message)]
pub struct PluginInfo {
    #[prost(string, tag = "1")]
    pub no: String,
    #[prost(string, tag = "2")]
    pub name: String,
    /// Some of `Send`, `PersistAfter`, `Receive`, `Route`.
    #[prost(string, repeated, tag = "3")]
    pub methods: Vec<String>,
    #[prost(string, tag = "4")]
    pub version: String,
    #[prost(int32, tag = "5")]
    pub priority: i32,
    #[prost(bool, tag = "6")]
    pub persist_after_sync: bool,
    #[prost(bool, tag = "7")]
    pub reply_sync: bool,
    #[prost(message, optional, tag = "8")]
    pub config_template: Option<ConfigTemplate>,
}

/// The settings that a plugin declares.
#[derive(Clone, PartialEq, Message)]
pub struct ConfigTemplate {
    #[prost(message, repeated, tag = "1")]
    pub fields: Vec<Field>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Field {
    #[prost(string, tag = "1")]
    pub name: String,
    /// `string`, `number`, `bool` or `secret`.
    #[prost(string, tag = "2")]
    pub kind: String,
    #[prost(string, tag = "3")]
    pub label: String,
}

/// The response to a registration.
#[derive(Clone, PartialEq, Message)]
pub struct StartResponse {
    #[prost(uint64, tag = "1")]
    pub node_id: u64,
    #[prost(bool, tag = "2")]
    pub success: bool,
    #[prost(string, tag = "3")]
    pub error: String,
    #[prost(string, tag = "4")]
    pub sandbox: String,
    /// A JSON object; empty: nothing is set.
    #[prost(bytes = "bytes", tag = "5")]
    pub config: Bytes,
}

/// The connection that a SEND came from.
#[derive(Clone, PartialEq, Message)]
pub struct Conn {
    #[prost(string, tag = "1")]
    pub uid: String,
    #[prost(int64, tag = "2")]
    pub conn_id: i64,
    #[prost(string, tag = "3")]
    pub device_id: String,
    #[prost(uint32, tag = "4")]
    pub device_flag: u32,
    #[prost(uint32, tag = "5")]
    pub device_level: u32,
}

/// A SEND to moderate. The plugin returns it, optionally with a new payload or reason.
#[derive(Clone, PartialEq, Message)]
pub struct SendPacket {
    #[prost(string, tag = "1")]
    pub from_uid: String,
    /// As sent by the client.
    #[prost(string, tag = "2")]
    pub channel_id: String,
    #[prost(uint32, tag = "3")]
    pub channel_type: u32,
    #[prost(bytes = "bytes", tag = "4")]
    pub payload: Bytes,
    /// 0 and 1 accept the message.
    #[prost(uint32, tag = "5")]
    pub reason: u32,
    #[prost(message, optional, tag = "6")]
    pub conn: Option<Conn>,
}

/// An HTTP request under `/plugins/NO/`, or from another plugin.
#[derive(Clone, PartialEq, Message)]
pub struct HttpRequest {
    #[prost(string, tag = "1")]
    pub method: String,
    #[prost(string, tag = "2")]
    pub path: String,
    /// Names in Go's canonical form.
    #[prost(map = "string, string", tag = "3")]
    pub headers: HashMap<String, String>,
    #[prost(map = "string, string", tag = "4")]
    pub query: HashMap<String, String>,
    #[prost(bytes = "bytes", tag = "5")]
    pub body: Bytes,
}

/// A plugin's HTTP response.
#[derive(Clone, PartialEq, Message)]
pub struct HttpResponse {
    /// 0 (unset) means 200.
    #[prost(int32, tag = "1")]
    pub status: i32,
    #[prost(map = "string, string", tag = "2")]
    pub headers: HashMap<String, String>,
    #[prost(bytes = "bytes", tag = "3")]
    pub body: Bytes,
}

/// Flags of a message.
#[derive(Clone, PartialEq, Message)]
pub struct Header {
    #[prost(bool, tag = "1")]
    pub no_persist: bool,
    #[prost(bool, tag = "2")]
    pub red_dot: bool,
    #[prost(bool, tag = "3")]
    pub sync_once: bool,
}

/// A message to send, or the initial content of a stream.
#[derive(Clone, PartialEq, Message)]
pub struct SendReq {
    #[prost(message, optional, tag = "1")]
    pub header: Option<Header>,
    #[prost(string, tag = "2")]
    pub client_msg_no: String,
    #[prost(string, tag = "3")]
    pub from_uid: String,
    #[prost(string, tag = "4")]
    pub channel_id: String,
    #[prost(uint32, tag = "5")]
    pub channel_type: u32,
    #[prost(bytes = "bytes", tag = "6")]
    pub payload: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub struct SendResp {
    #[prost(int64, tag = "1")]
    pub message_id: i64,
}

/// A stored message.
#[derive(Clone, PartialEq, Message)]
pub struct StoredMessage {
    #[prost(int64, tag = "1")]
    pub message_id: i64,
    #[prost(uint64, tag = "2")]
    pub message_seq: u64,
    #[prost(string, tag = "3")]
    pub client_msg_no: String,
    /// Unix seconds.
    #[prost(uint32, tag = "6")]
    pub timestamp: u32,
    #[prost(string, tag = "7")]
    pub from: String,
    /// The stored channel ID.
    #[prost(string, tag = "8")]
    pub channel_id: String,
    #[prost(uint32, tag = "9")]
    pub channel_type: u32,
    #[prost(string, tag = "10")]
    pub topic: String,
    #[prost(bytes = "bytes", tag = "11")]
    pub payload: Bytes,
}

/// The argument of `PersistAfter`.
#[derive(Clone, PartialEq, Message)]
pub struct MessageBatch {
    #[prost(message, repeated, tag = "1")]
    pub messages: Vec<StoredMessage>,
}

/// A message for a user bound to the plugin.
#[derive(Clone, PartialEq, Message)]
pub struct RecvPacket {
    #[prost(string, tag = "1")]
    pub from_uid: String,
    #[prost(string, tag = "2")]
    pub to_uid: String,
    /// As addressed by the sender.
    #[prost(string, tag = "3")]
    pub channel_id: String,
    #[prost(uint32, tag = "4")]
    pub channel_type: u32,
    #[prost(bytes = "bytes", tag = "5")]
    pub payload: Bytes,
}

/// A range of a channel's history; the response includes the messages.
#[derive(Clone, PartialEq, Message)]
pub struct ChannelMessages {
    #[prost(string, tag = "1")]
    pub channel_id: String,
    #[prost(uint32, tag = "2")]
    pub channel_type: u32,
    #[prost(uint64, tag = "3")]
    pub start_message_seq: u64,
    #[prost(uint32, tag = "4")]
    pub limit: u32,
    #[prost(message, repeated, tag = "5")]
    pub messages: Vec<StoredMessage>,
}

#[derive(Clone, PartialEq, Message)]
pub struct MessagesReq {
    #[prost(message, repeated, tag = "1")]
    pub channels: Vec<ChannelMessages>,
}

#[derive(Clone, PartialEq, Message)]
pub struct MessagesResp {
    #[prost(message, repeated, tag = "1")]
    pub channels: Vec<ChannelMessages>,
}

/// A channel, by its stored ID.
#[derive(Clone, PartialEq, Message)]
pub struct Channel {
    #[prost(string, tag = "1")]
    pub channel_id: String,
    #[prost(uint32, tag = "2")]
    pub channel_type: u32,
}

#[derive(Clone, PartialEq, Message)]
pub struct ConversationsReq {
    #[prost(string, tag = "1")]
    pub uid: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct ConversationsResp {
    #[prost(message, repeated, tag = "1")]
    pub channels: Vec<Channel>,
}

#[derive(Clone, PartialEq, Message)]
pub struct ClusterConfig {
    #[prost(message, repeated, tag = "1")]
    pub nodes: Vec<Node>,
    #[prost(message, repeated, tag = "2")]
    pub slots: Vec<Slot>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Node {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(string, tag = "2")]
    pub cluster_addr: String,
    #[prost(string, tag = "3")]
    pub api_addr: String,
    #[prost(bool, tag = "4")]
    pub online: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct Slot {
    #[prost(uint32, tag = "1")]
    pub id: u32,
    /// 0: no leader.
    #[prost(uint64, tag = "2")]
    pub leader: u64,
    #[prost(uint32, tag = "3")]
    pub term: u32,
    #[prost(uint64, repeated, tag = "4")]
    pub replicas: Vec<u64>,
}

/// A request for the leaders of these channels.
#[derive(Clone, PartialEq, Message)]
pub struct BelongNodeReq {
    #[prost(message, repeated, tag = "1")]
    pub channels: Vec<Channel>,
}

#[derive(Clone, PartialEq, Message)]
pub struct BelongNodeResp {
    #[prost(uint64, tag = "1")]
    pub node_id: u64,
    #[prost(message, repeated, tag = "2")]
    pub channels: Vec<Channel>,
}

#[derive(Clone, PartialEq, Message)]
pub struct BelongNodes {
    #[prost(message, repeated, tag = "1")]
    pub nodes: Vec<BelongNodeResp>,
}

/// An HTTP request for a plugin on any node.
#[derive(Clone, PartialEq, Message)]
pub struct ForwardReq {
    /// Empty: the calling plugin.
    #[prost(string, tag = "1")]
    pub plugin_no: String,
    /// 0: the local node.
    #[prost(int64, tag = "2")]
    pub to_node_id: i64,
    #[prost(message, optional, tag = "3")]
    pub request: Option<HttpRequest>,
}

#[derive(Clone, PartialEq, Message)]
pub struct StreamOpened {
    #[prost(string, tag = "1")]
    pub stream_no: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct StreamWrite {
    #[prost(string, tag = "2")]
    pub stream_no: String,
    #[prost(string, tag = "4")]
    pub from_uid: String,
    #[prost(string, tag = "5")]
    pub channel_id: String,
    #[prost(uint32, tag = "6")]
    pub channel_type: u32,
    #[prost(bytes = "bytes", tag = "7")]
    pub payload: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub struct StreamWritten {
    #[prost(int64, tag = "1")]
    pub message_id: i64,
    #[prost(string, tag = "2")]
    pub client_msg_no: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct StreamClose {
    #[prost(string, tag = "1")]
    pub stream_no: String,
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    /// The expected bytes use the field numbers of v2.2.5's SDK.
    #[test]
    fn field_numbers_match_v2() {
        let info = PluginInfo {
            no: "wk.plugin.x".to_owned(),
            name: "x.wkp".to_owned(),
            methods: vec!["Send".to_owned(), "Route".to_owned()],
            version: "0.0.1".to_owned(),
            priority: 1,
            ..PluginInfo::default()
        };
        let bytes =
            b"\x0a\x0bwk.plugin.x\x12\x05x.wkp\x1a\x04Send\x1a\x05Route\x22\x050.0.1\x28\x01";
        assert_eq!(info.encode_to_vec(), bytes);
        assert_eq!(PluginInfo::decode(bytes.as_slice()).unwrap(), info);
        let sandbox = "/d/plugins/plugindata/wk.plugin.x".to_owned();
        let started =
            StartResponse { node_id: 1, success: true, sandbox, ..StartResponse::default() };
        let bytes = b"\x08\x01\x10\x01\x22\x21/d/plugins/plugindata/wk.plugin.x";
        assert_eq!(started.encode_to_vec(), bytes);
    }
}
