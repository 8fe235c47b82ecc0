//! Objects that clients send (docs/reference/client-protocol.md#json-rpc).

use std::borrow::Cow;

use super::{
    RpcCall, RpcConnect, RpcError, RpcId, RpcRequest, RpcSend, RpcSub,
    value::{Members, Object, text},
};
use crate::protocol::{
    frame::{Recvack, VERSION_LATEST},
    go_json::first_value,
    notification::decode_opt_in,
    room::param_text,
};

/// Parses one complete object, as delimited by [`Scanner`](super::Scanner).
///
/// # Errors
/// See [`RpcError`]. Send it to the client and continue with the next object.
pub fn decode(object: &[u8]) -> Result<RpcRequest<'_>, RpcError> {
    let anonymous = |message: String| RpcError { id: None, message };
    let Members(members) = match serde_json::from_slice(object) {
        Ok(members) => members,
        Err(error) => {
            if let Err(syntax_error) = first_value(object, usize::MAX) {
                return Err(RpcError::invalid_json(syntax_error));
            }
            return Err(anonymous(match object.first() {
                Some(b'[') => {
                    "json: cannot unmarshal array into Go value of type jsonrpc.Probe".to_owned()
                }
                _ => error.to_string(),
            }));
        }
    };
    let probe = Probe::read(&members).map_err(anonymous)?;
    probe.call()
}

/// The top-level members, with unparsed values.
#[derive(Default)]
struct Probe<'a> {
    jsonrpc: Option<Cow<'a, str>>,
    method: Cow<'a, str>,
    id: Option<&'a str>,
    params: Option<&'a str>,
    result: Option<&'a str>,
    error: Option<&'a str>,
}

impl<'a> Probe<'a> {
    fn read(members: &[(Cow<'a, str>, &'a serde_json::value::RawValue)]) -> Result<Self, String> {
        let mut probe = Self::default();
        let string = |name: &str, value: &'a str| {
            text(value).ok_or_else(|| {
                let kind = super::value::kind(value);
                format!(
                    "json: cannot unmarshal {kind} into Go struct field Probe.{name} of type string"
                )
            })
        };
        for (name, value) in members {
            let value = value.get();
            let is = |expected: &str| name.eq_ignore_ascii_case(expected);
            if is("jsonrpc") && value != "null" {
                probe.jsonrpc = Some(string("jsonrpc", value)?);
            } else if is("method") && value != "null" {
                probe.method = string("method", value)?;
            } else if is("id") {
                probe.id = Some(value);
            } else if is("params") {
                probe.params = Some(value);
            } else if is("result") {
                probe.result = Some(value);
            } else if is("error") {
                probe.error = Some(value);
            }
        }
        Ok(probe)
    }

    /// The ID to echo in the reply, if it is valid.
    fn reply_id(&self) -> Option<RpcId<'a>> {
        let id = self.id?;
        if super::value::kind(id) == "number" && id != "null" {
            return Some(RpcId::Number(id.into()));
        }
        text(id).map(RpcId::Text)
    }

    fn fail<T>(&self, message: impl Into<String>) -> Result<T, RpcError> {
        let id = self.reply_id().map(RpcId::into_owned).filter(|id| !id.is_empty());
        Err(RpcError { id, message: message.into() })
    }

    fn call(&self) -> Result<RpcRequest<'a>, RpcError> {
        if let Some(version) = self.jsonrpc.as_deref().filter(|version| *version != "2.0") {
            return self.fail(format!("jsonrpc: invalid version: expected '2.0', got '{version}'"));
        }
        match (self.method.is_empty(), self.id) {
            (false, None) => self.notification(),
            (false, Some("null")) => {
                self.fail("jsonrpc: invalid request format (missing id or method)")
            }
            (false, Some(id)) => self.request(id),
            (true, Some(_)) if self.result.is_some() || self.error.is_some() => {
                self.fail("unknown packet type: jsonrpc.GenericResponse")
            }
            (true, id) => self.fail(format!(
                "jsonrpc decode: unable to determine message type (invalid field combination) \
                 method: , id: {}, result: {}, error: {}",
                id.unwrap_or_default(),
                self.result.unwrap_or_default(),
                self.error.unwrap_or_default(),
            )),
        }
    }

    fn request(&self, id: &'a str) -> Result<RpcRequest<'a>, RpcError> {
        let Some(reply_id) = self.reply_id() else {
            let kind = super::value::kind(id);
            return self.fail(format!(
                "jsonrpc: failed to unmarshal field: request ID: json: cannot unmarshal {kind} \
                 into Go value of type string"
            ));
        };
        let call = match &*self.method {
            "connect" => self.params("connect", "ConnectParams", connect)?,
            "send" => self.params("send", "SendParams", send)?,
            "ping" => RpcCall::Ping,
            "disconnect" => self.params("disconnect", "DisconnectParams", disconnect)?,
            "subscribe" => self.params("subscribe", "SubscribeParams", |params| sub(params, 0))?,
            "unsubscribe" => {
                self.params("unsubscribe", "UnsubscribeParams", |params| sub(params, 1))?
            }
            other => return self.fail(format!("jsonrpc: unknown method: {other}")),
        };
        Ok(RpcRequest { id: Some(reply_id), call })
    }

    fn notification(&self) -> Result<RpcRequest<'a>, RpcError> {
        let kind = match &*self.method {
            "recvack" => {
                let call = self.params("recvack", "RecvAckParams", recvack)?;
                return Ok(RpcRequest { id: None, call });
            }
            "recv" => "RecvNotification",
            "event" => match self.params.and_then(opt_in) {
                Some(call) => return Ok(RpcRequest { id: None, call }),
                None => "EventNotification",
            },
            "disconnect" => "DisconnectNotification",
            other => {
                return self.fail(format!("jsonrpc decode: unknown notification method '{other}'"));
            }
        };
        self.fail(format!("unknown packet type: jsonrpc.{kind}"))
    }

    /// Reads the params of a method that needs them.
    fn params(
        &self,
        method: &str,
        go: &'static str,
        read: fn(&Object<'a>) -> Result<RpcCall<'a>, String>,
    ) -> Result<RpcCall<'a>, RpcError> {
        let Some(params) = self.params else {
            return self.fail(format!("jsonrpc: missing params field: method {method}"));
        };
        match Object::read(params, go).and_then(|object| read(&object)) {
            Ok(call) => Ok(call),
            Err(error) => {
                self.fail(format!("jsonrpc: failed to unmarshal field: {method} params: {error}"))
            }
        }
    }
}

fn connect<'a>(params: &Object<'a>) -> Result<RpcCall<'a>, String> {
    params.header()?;
    let version = params.number("version", "version", "int")?;
    Ok(RpcCall::Connect(RpcConnect {
        version: if version == 0 { VERSION_LATEST } else { low_byte(version) },
        device_flag: low_byte(params.number(
            "deviceFlag",
            "device_flag",
            "jsonrpc.DeviceFlagEnum",
        )?),
        device_id: params.str("deviceId", "device_id")?,
        uid: params.str("uid", "uid")?,
        token: params.str("token", "token")?,
        client_timestamp: params.number("clientTimestamp", "client_timestamp", "int64")?,
        is_snake_case: params.get("device_flag", "device_flag").is_some(),
    }))
}

fn send<'a>(params: &Object<'a>) -> Result<RpcCall<'a>, String> {
    Ok(RpcCall::Send(RpcSend {
        flags: params.header()?,
        setting: params.setting()?,
        expire: params.number("expire", "expire", "uint32")?,
        client_msg_no: params.str("clientMsgNo", "client_msg_no")?,
        channel_id: params.str("channelId", "channel_id")?,
        channel_type: low_byte(params.number("channelType", "channel_type", "int")?),
        topic: params.str("topic", "topic")?,
        payload: params.payload()?,
    }))
}

fn sub<'a>(params: &Object<'a>, action: u8) -> Result<RpcCall<'a>, String> {
    Ok(RpcCall::Sub(RpcSub {
        action,
        sub_no: params.str("subNo", "sub_no")?,
        channel_id: params.str("channelId", "channel_id")?,
        channel_type: low_byte(params.number("channelType", "channel_type", "int")?),
        param: param_text(params.get("param", "param").unwrap_or_default()),
    }))
}

fn recvack<'a>(params: &Object<'a>) -> Result<RpcCall<'a>, String> {
    Ok(RpcCall::Recvack(Recvack {
        flags: params.header()?,
        // A non-numeric ID matches no message (docs/reference/client-protocol.md#json-rpc).
        message_id: params.str("messageId", "message_id")?.parse().unwrap_or(0),
        message_seq: params.number("messageSeq", "message_seq", "uint32")?,
    }))
}

fn disconnect<'a>(params: &Object<'a>) -> Result<RpcCall<'a>, String> {
    Ok(RpcCall::Disconnect {
        reason: low_byte(params.number("reasonCode", "reason_code", "jsonrpc.ReasonCodeEnum")?),
        text: params.str("reason", "reason")?,
    })
}

/// The only event that a client may send. Its `data` is an object, or a string that contains one.
fn opt_in(params: &str) -> Option<RpcCall<'_>> {
    let params = Object::read(params, "EventNotificationParams").ok()?;
    let data = params.get("data", "data")?;
    let data = text(data).unwrap_or(Cow::Borrowed(data));
    decode_opt_in(&params.str("type", "type").ok()?, data.as_bytes()).map(RpcCall::EnableUpdates)
}

/// Truncates to eight bits, as v2 does.
fn low_byte(value: i64) -> u8 {
    let [.., low] = value.to_be_bytes();
    low
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_messages_match_go() {
        let error_of = |text: &str| decode(text.as_bytes()).err().map(|error| error.message);
        let send = r#"{"method":"send","id":"1","params":{"payload":"aG=k"}}"#;
        let bad_base64 =
            "jsonrpc: failed to unmarshal field: send params: illegal base64 data at input byte 2";
        assert_eq!(error_of(send).as_deref(), Some(bad_base64));
        let deep = "jsonrpc: invalid message structure or field combination: invalid character '[' \
                    exceeded max depth";
        let text = format!("{{\"a\":{}}}", "[".repeat(10_000));
        assert_eq!(error_of(&text).as_deref(), Some(deep));
    }
}
