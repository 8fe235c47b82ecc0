//! Objects that the server sends (docs/reference/client-protocol.md#json-rpc): compact, members in v2's order, Go's escapes.

use base64::{Engine, engine::general_purpose::STANDARD};

use super::{Dialect, RpcId, embed::is_embeddable, value::SETTING_NAMES};
use crate::{
    model::id::SYSTEM_UID,
    protocol::{
        frame::{Event, Flags, RecvHead, Sendack, Suback},
        reason_code::Code,
    },
};

/// The result of a successful connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectResult {
    /// Negotiated version.
    pub server_version: u8,
    /// Server's clock minus the client's, in ms.
    pub time_diff: i64,
    /// A [`Code`], Success.
    pub reason: u8,
    /// Node that holds the socket.
    pub node_id: u64,
}

/// Appends the result of connect, always with all members. A rejection is sent as an error object
/// instead, with the reason code and its name (docs/reference/client-protocol.md#json-rpc).
pub fn encode_connect_result<'a>(
    out: &mut Vec<u8>,
    dialect: Dialect,
    id: impl Into<RpcId<'a>>,
    result: &ConnectResult,
) {
    reply(out, &id.into());
    put(out, ",\"result\":{\"serverVersion\":");
    number(out, result.server_version);
    put(out, ",\"serverKey\":\"\",\"salt\":\"\",\"timeDiff\":");
    number(out, result.time_diff);
    put(out, ",\"reasonCode\":");
    number(out, result.reason);
    put(out, ",\"nodeId\":");
    number(out, result.node_id);
    if dialect == Dialect::V3 {
        put(out, ",\"server_version\":");
        number(out, result.server_version);
        put(out, ",\"server_key\":\"\",\"time_diff\":");
        number(out, result.time_diff);
        put(out, ",\"reason_code\":");
        number(out, result.reason);
        put(out, ",\"node_id\":");
        number(out, result.node_id);
    }
    put(out, "}}");
}

/// Appends the response to send. A rejection is a result in v2, and an error in v3, because Easy
/// Android treats every result as success.
pub fn encode_send_result<'a>(
    out: &mut Vec<u8>,
    dialect: Dialect,
    id: impl Into<RpcId<'a>>,
    ack: &Sendack,
) {
    if dialect == Dialect::V3 && ack.reason != u8::from(Code::Success) {
        let name = Code::from_u8(ack.reason).map_or("Rejected", Code::name);
        return encode_error(out, Some(id), ack.reason, name);
    }
    reply(out, &id.into());
    put(out, ",\"result\":{");
    if ack.flags != Flags::default() {
        header(out, dialect, ack.flags);
        put(out, ",");
    }
    put(out, "\"messageId\":\"");
    number(out, ack.message_id);
    put(out, "\",\"messageSeq\":");
    number(out, ack.message_seq);
    put(out, ",\"reasonCode\":");
    number(out, ack.reason);
    if dialect == Dialect::V3 {
        put(out, ",\"message_id\":\"");
        number(out, ack.message_id);
        put(out, "\",\"message_seq\":");
        number(out, ack.message_seq);
        put(out, ",\"reason_code\":");
        number(out, ack.reason);
    }
    put(out, "}}");
}

/// Appends the response to subscribe or unsubscribe. A rejection is an error in both dialects.
pub fn encode_sub_result<'a>(out: &mut Vec<u8>, id: impl Into<RpcId<'a>>, ack: &Suback<'_>) {
    if ack.reason != u8::from(Code::Success) {
        let name = Code::from_u8(ack.reason).map_or("Rejected", Code::name);
        return encode_error(out, Some(id), ack.reason, name);
    }
    reply(out, &id.into());
    put(out, ",\"result\":{\"subNo\":");
    string(out, ack.sub_no);
    put(out, ",\"channelId\":");
    string(out, ack.channel_id);
    put(out, ",\"channelType\":");
    number(out, ack.channel_type);
    put(out, ",\"action\":");
    number(out, ack.action);
    put(out, ",\"reasonCode\":");
    number(out, ack.reason);
    put(out, "}}");
}

/// Appends the response to ping. Some SDKs require the empty result.
pub fn encode_ping_result<'a>(out: &mut Vec<u8>, id: impl Into<RpcId<'a>>) {
    reply(out, &id.into());
    put(out, ",\"result\":{}}");
}

/// Appends an error object, omitting `id` if it is unknown.
pub fn encode_error<'a>(
    out: &mut Vec<u8>,
    id: Option<impl Into<RpcId<'a>>>,
    code: u8,
    message: &str,
) {
    reply(out, &id.map_or_else(RpcId::default, Into::into));
    put(out, ",\"error\":{\"code\":");
    number(out, code);
    put(out, ",\"message\":");
    string(out, message);
    put(out, "}}");
}

/// Appends a message to a client. The header is always there; `payload` is plain.
pub fn encode_recv<'a>(out: &mut Vec<u8>, dialect: Dialect, head: &RecvHead<'a>, payload: &[u8]) {
    put(out, "{\"jsonrpc\":\"2.0\",\"method\":\"recv\",\"params\":{");
    header(out, dialect, head.flags);
    put(out, ",");
    if head.setting != 0 {
        setting(out, dialect, head.setting);
        put(out, ",");
    }
    if head.expire != 0 {
        put(out, "\"expire\":");
        number(out, head.expire);
        put(out, ",");
    }
    put(out, "\"messageId\":\"");
    number(out, head.message_id);
    put(out, "\",\"messageSeq\":");
    number(out, head.message_seq);
    if !head.client_msg_no.is_empty() {
        put(out, ",\"clientMsgNo\":");
        string(out, head.client_msg_no);
    }
    put(out, ",\"timestamp\":");
    number(out, head.timestamp);
    // Easy C# drops its connection if either of these is empty.
    let named = |id: &'a str| if id.is_empty() && dialect == Dialect::V3 { SYSTEM_UID } else { id };
    put(out, ",\"channelId\":");
    string(out, named(head.channel_id));
    put(out, ",\"channelType\":");
    number(out, head.channel_type);
    if !head.topic.is_empty() {
        put(out, ",\"topic\":");
        string(out, head.topic);
    }
    put(out, ",\"fromUid\":");
    string(out, named(head.from_uid));
    if dialect == Dialect::V3 && is_embeddable(payload) {
        put(out, ",\"payload\":");
        out.extend_from_slice(payload);
        put(out, "}}");
    } else {
        put(out, ",\"payload\":\"");
        base64(out, payload);
        put(out, "\"}}");
    }
}

/// Appends an event; its data is JSON text inside a string.
pub fn encode_event(out: &mut Vec<u8>, event: &Event<'_>) {
    put(out, "{\"jsonrpc\":\"2.0\",\"method\":\"event\",\"params\":{\"id\":");
    string(out, event.id);
    put(out, ",\"type\":");
    string(out, event.kind);
    put(out, ",\"timestamp\":");
    number(out, event.timestamp);
    put(out, ",\"data\":");
    string(out, &String::from_utf8_lossy(event.data));
    put(out, "}}");
}

/// Appends the notification that ends a session.
pub fn encode_disconnect(out: &mut Vec<u8>, dialect: Dialect, reason: u8, text: &str) {
    put(out, "{\"jsonrpc\":\"2.0\",\"method\":\"disconnect\",\"params\":{\"reasonCode\":");
    number(out, reason);
    // Easy Android reads `code`, and requires `reason`.
    if dialect == Dialect::V3 {
        put(out, ",\"code\":");
        number(out, reason);
    }
    if dialect == Dialect::V3 || !text.is_empty() {
        put(out, ",\"reason\":");
        string(out, text);
    }
    put(out, "}}");
}

/// Starts a reply, omitting an empty ID.
fn reply(out: &mut Vec<u8>, id: &RpcId<'_>) {
    put(out, "{\"jsonrpc\":\"2.0\"");
    if !id.is_empty() {
        put(out, ",\"id\":");
        match id {
            RpcId::Text(text) => string(out, text),
            RpcId::Number(digits) => put(out, digits),
        }
    }
}

/// The member `header`.
pub(super) fn header(out: &mut Vec<u8>, dialect: Dialect, flags: Flags) {
    put(out, "\"header\":{");
    put_flags(
        out,
        dialect,
        [
            ("noPersist", flags.no_persist),
            ("redDot", flags.red_dot),
            ("syncOnce", flags.sync_once),
            ("dup", flags.dup),
        ],
    );
    put(out, "}");
}

/// The member `setting`.
pub(super) fn setting(out: &mut Vec<u8>, dialect: Dialect, bits: u8) {
    put(out, "\"setting\":{");
    put_flags(out, dialect, SETTING_NAMES.map(|(name, bit)| (name, bits & bit != 0)));
    put(out, "}");
}

/// Writes the flags that are set, or all of them in v3: Easy Android takes a missing `redDot` as
/// true, and `stream` is not optional in Easy iOS.
fn put_flags(out: &mut Vec<u8>, dialect: Dialect, names: [(&str, bool); 4]) {
    let mut first = true;
    for (name, on) in names.into_iter().filter(|(_, on)| *on || dialect == Dialect::V3) {
        put(out, if first { "\"" } else { ",\"" });
        put(out, name);
        put(out, if on { "\":true" } else { "\":false" });
        first = false;
    }
}

pub(in crate::protocol) fn put(out: &mut Vec<u8>, text: &str) {
    out.extend_from_slice(text.as_bytes());
}

pub(in crate::protocol) fn number(out: &mut Vec<u8>, value: impl itoa::Integer) {
    put(out, itoa::Buffer::new().format(value));
}

/// Appends padded base64.
pub(super) fn base64(out: &mut Vec<u8>, bytes: &[u8]) {
    let start = out.len();
    out.resize(start + bytes.len().div_ceil(3) * 4, 0);
    let written = STANDARD.encode_slice(bytes, out.get_mut(start..).unwrap_or_default());
    debug_assert_eq!(written, Ok(out.len() - start));
}

/// Appends a JSON string with Go's escapes: besides the usual ones `<`, `>`, `&` and the line
/// separators U+2028 and U+2029.
pub(in crate::protocol) fn string(out: &mut Vec<u8>, text: &str) {
    out.push(b'"');
    let mut done = 0;
    let mut bytes = text.bytes().enumerate().peekable();
    while let Some((offset, byte)) = bytes.next() {
        let mut unit = [b'\\', b'u', b'0', b'0', 0, 0];
        let (escape, size): (&[u8], usize) = match byte {
            b'"' => (b"\\\"", 1),
            b'\\' => (b"\\\\", 1),
            b'\n' => (b"\\n", 1),
            b'\r' => (b"\\r", 1),
            b'\t' => (b"\\t", 1),
            0x08 => (b"\\b", 1),
            0x0c => (b"\\f", 1),
            0x00..0x20 | b'<' | b'>' | b'&' => {
                let digit = |nibble: u8| {
                    if nibble < 10 { b'0' + nibble } else { b'a' - 10 + nibble }
                };
                let [.., high, low] = &mut unit;
                (*high, *low) = (digit(byte >> 4), digit(byte & 0x0f));
                (&unit, 1)
            }
            0xe2 => match text.as_bytes().get(offset..offset + 3) {
                Some([_, 0x80, 0xa8]) => (b"\\u2028", 3),
                Some([_, 0x80, 0xa9]) => (b"\\u2029", 3),
                _ => continue,
            },
            _ => continue,
        };
        put_bytes(out, text, done, offset);
        out.extend_from_slice(escape);
        done = offset + size;
        for _ in 1..size {
            bytes.next();
        }
    }
    put_bytes(out, text, done, text.len());
    out.push(b'"');
}

fn put_bytes(out: &mut Vec<u8>, text: &str, start: usize, end: usize) {
    out.extend_from_slice(text.as_bytes().get(start..end).unwrap_or_default());
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn string_escaping_matches_go() {
        let mut out = Vec::new();
        string(&mut out, "a<b>&\"\\\n\r\t\u{8}\u{c}\u{1}\u{1f}\u{7f}\u{2028}\u{2029}\u{2027}é你");
        assert_eq!(
            std::str::from_utf8(&out).unwrap(),
            "\"a\\u003cb\\u003e\\u0026\\\"\\\\\\n\\r\\t\\b\\f\\u0001\\u001f\u{7f}\\u2028\\u2029\u{2027}é你\""
        );
    }
}
