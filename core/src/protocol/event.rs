//! The data of an EVENT: JSON, the same for binary clients and JSON-RPC (docs/reference/client-protocol.md#event).

use super::jsonrpc::encode::{number, put, string};

/// A stream event as sent to clients.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EventData<'a> {
    pub(crate) client_msg_no: &'a str,
    /// The channel ID as the sender specified it.
    pub(crate) channel_id: &'a str,
    pub(crate) channel_type: u8,
    pub(crate) from_uid: &'a str,
    /// A JSON number, although it exceeds 2^53 (docs/reference/client-protocol.md#event); 0 if unknown.
    pub(crate) message_id: i64,
    /// Also writes the ID as a string.
    pub(crate) has_id_string: bool,
    /// The substream.
    pub(crate) event_key: &'a str,
    /// The substream's last stored seq.
    pub(crate) msg_event_seq: u64,
    /// The substream's status.
    pub(crate) stream_status: &'a str,
    /// The bytes of the substream's text that precede this event.
    pub(crate) text_offset: u64,
    /// Omitted if empty.
    pub(crate) visibility: &'a str,
    /// The event's JSON; omitted if empty.
    pub(crate) payload: &'a [u8],
}

/// Encodes an event's data as JSON.
pub(crate) fn encode_event_data(data: &EventData<'_>) -> Vec<u8> {
    let size = 248
        + data.client_msg_no.len()
        + data.channel_id.len()
        + data.from_uid.len()
        + data.event_key.len()
        + data.visibility.len()
        + data.payload.len();
    let mut out = Vec::with_capacity(size);
    put(&mut out, "{\"client_msg_no\":");
    string(&mut out, data.client_msg_no);
    put(&mut out, ",\"channel_id\":");
    string(&mut out, data.channel_id);
    put(&mut out, ",\"channel_type\":");
    number(&mut out, data.channel_type);
    put(&mut out, ",\"from_uid\":");
    string(&mut out, data.from_uid);
    put(&mut out, ",\"message_id\":");
    number(&mut out, data.message_id);
    if data.has_id_string {
        put(&mut out, ",\"message_idstr\":\"");
        number(&mut out, data.message_id);
        put(&mut out, "\"");
    }
    put(&mut out, ",\"event_key\":");
    string(&mut out, data.event_key);
    put(&mut out, ",\"msg_event_seq\":");
    number(&mut out, data.msg_event_seq);
    put(&mut out, ",\"stream_status\":");
    string(&mut out, data.stream_status);
    put(&mut out, ",\"text_offset\":");
    number(&mut out, data.text_offset);
    if !data.visibility.is_empty() {
        put(&mut out, ",\"visibility\":");
        string(&mut out, data.visibility);
    }
    if !data.payload.is_empty() {
        put(&mut out, ",\"payload\":");
        out.extend_from_slice(data.payload);
    }
    out.push(b'}');
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Uses `event_delta` from the packet test vectors, which has no `text_offset`.
    #[test]
    fn encoding_matches_test_vector() {
        let mut data = EventData {
            client_msg_no: "c1",
            channel_id: "u1",
            channel_type: 1,
            from_uid: "bot",
            message_id: 1_834_567_890_123_456_789,
            has_id_string: false,
            event_key: "main",
            msg_event_seq: 0,
            stream_status: "open",
            text_offset: 3,
            visibility: "",
            payload: br#"{"kind":"text","delta":"Hi"}"#,
        };
        let want = r#"{"client_msg_no":"c1","channel_id":"u1","channel_type":1,"from_uid":"bot","message_id":1834567890123456789,"event_key":"main","msg_event_seq":0,"stream_status":"open","text_offset":3,"payload":{"kind":"text","delta":"Hi"}}"#;
        assert_eq!(encode_event_data(&data), want.as_bytes());
        (data.visibility, data.payload) = ("private", b"");
        let text = String::from_utf8(encode_event_data(&data)).unwrap_or_default();
        assert!(text.ends_with(r#""text_offset":3,"visibility":"private"}"#), "{text}");
        data.has_id_string = true;
        let text = String::from_utf8(encode_event_data(&data)).unwrap_or_default();
        assert!(text.contains(r#","message_idstr":"1834567890123456789","event_key""#), "{text}");
    }
}
