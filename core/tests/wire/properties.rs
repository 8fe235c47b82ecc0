//! Codec properties: values round-trip, chunk boundaries do not matter, and no input causes a
//! panic.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::io::{self, Cursor, Read, Write};

use jindou_core::protocol::{
    crypto::{Cipher, sealed_size},
    frame::{
        Connack, Connect, Disconnect, Event, Flags, Frame, Recv, RecvHead, Recvack, Send, Sendack,
        Stream, Sub, Suback, decode, encode, encode_recv, setting, size,
    },
    inbound::{Inbound, Incoming, Transport},
    jsonrpc::{self, RpcCall},
    proxy,
    websocket::{
        Opcode, Reader, Role, Step, client_response, message_end, message_end_masked,
        message_start, upgrade,
    },
};
use proptest::{collection::vec, prelude::*};
use tungstenite::{
    Message, WebSocket,
    protocol::{Role as OtherRole, WebSocketConfig},
};

/// The contents that a frame borrows.
#[derive(Clone, Debug)]
struct FrameFields {
    kind: u8,
    bits: u8,
    bytes: [u8; 4],
    ints: [u32; 2],
    longs: [i64; 2],
    texts: [String; 7],
    payload: Vec<u8>,
    stream: bool,
}

fn any_fields() -> impl Strategy<Value = FrameFields> {
    let texts = proptest::array::uniform7(prop_oneof!["[a-z0-9@_-]{0,12}", ".{0,40}"]);
    (
        1_u8..=12,
        any::<u8>(),
        any::<[u8; 4]>(),
        any::<[u32; 2]>(),
        any::<[i64; 2]>(),
        texts,
        vec(any::<u8>(), 0..400),
        any::<bool>(),
    )
        .prop_map(|(kind, bits, bytes, ints, longs, texts, payload, stream)| FrameFields {
            kind,
            bits,
            bytes,
            ints,
            longs,
            texts,
            payload,
            stream,
        })
}

impl FrameFields {
    /// A frame whose every field is on the wire at `version`.
    fn frame(&self, version: u8) -> Frame<'_> {
        self.frame_of(self.kind, version)
    }

    fn frame_of(&self, kind: u8, version: u8) -> Frame<'_> {
        let [a, b, c, d, e, f, g] = self.texts.each_ref().map(String::as_str);
        let [w, x, y, z] = self.bytes;
        let ([seq, expire], [id, time]) = (self.ints, self.longs);
        let expire = if version >= 3 { expire } else { 0 };
        let flags = Flags::from_bits(self.bits);
        let has_stream = (2..5).contains(&version) && w & setting::STREAM != 0;
        let topic = if w & setting::TOPIC != 0 { g } else { "" };
        match kind {
            1 => Frame::Connect(Connect {
                version: w,
                device_flag: x,
                device_id: a,
                uid: b,
                token: c,
                client_timestamp: time,
                client_key: d,
            }),
            2 => Frame::Connack(Connack {
                server_version: self.stream.then_some(w),
                time_diff: time,
                reason: x,
                server_key: a,
                salt: b,
                node_id: if version >= 4 { id.cast_unsigned() } else { 0 },
            }),
            3 => Frame::Send(Send {
                flags,
                setting: w,
                client_seq: seq,
                client_msg_no: a,
                stream_no: has_stream.then_some(b),
                channel_id: c,
                channel_type: x,
                expire,
                msg_key: d,
                topic,
                payload: &self.payload,
            }),
            4 => Frame::Sendack(Sendack {
                flags,
                message_id: id,
                client_seq: seq,
                message_seq: expire,
                reason: w,
            }),
            5 => Frame::Recv(Recv {
                flags,
                setting: if version < 5 && !has_stream { w & !setting::STREAM } else { w },
                msg_key: a,
                from_uid: b,
                channel_id: c,
                channel_type: x,
                expire,
                client_msg_no: d,
                stream: has_stream.then_some(Stream { flag: y, no: e, id: id.cast_unsigned() }),
                message_id: id,
                message_seq: seq,
                timestamp: i32::from_be_bytes([w, x, y, z]),
                topic,
                payload: &self.payload,
            }),
            6 => Frame::Recvack(Recvack { flags, message_id: id, message_seq: seq }),
            7 => Frame::Ping,
            8 => Frame::Pong,
            9 => Frame::Disconnect(Disconnect { reason: w, text: a }),
            10 => Frame::Sub(Sub {
                setting: w,
                sub_no: a,
                channel_id: b,
                channel_type: x,
                action: y,
                param: c,
            }),
            11 => Frame::Suback(Suback {
                sub_no: a,
                channel_id: b,
                channel_type: x,
                action: y,
                reason: z,
            }),
            _ => Frame::Event(Event { id: a, kind: f, timestamp: time, data: &self.payload }),
        }
    }

    fn head(&self) -> RecvHead<'_> {
        let Frame::Recv(recv) = self.frame_of(5, 5) else { unreachable!("kind 5 is RECV") };
        RecvHead::from(&recv)
    }
}

/// Feeds `bytes` in chunks. Returns the formatted packets and errors, and the transport's
/// responses. Stops at the first error, as callers do.
fn transcript(mut inbound: Inbound, bytes: &[u8], chunks: &[usize]) -> (Vec<String>, Vec<u8>) {
    let (mut seen, mut out) = (Vec::new(), Vec::new());
    let mut rest = bytes;
    let mut chunks = chunks.iter().cycle();
    while !rest.is_empty() {
        let size = chunks.next().copied().unwrap_or(rest.len()).clamp(1, rest.len());
        let (chunk, remainder) = rest.split_at(size);
        rest = remainder;
        let mut chunk = chunk.to_vec();
        let mut feed = inbound.feed(&mut chunk);
        loop {
            match feed.next(&mut out) {
                Ok(Some(incoming)) => seen.push(format!("{incoming:?}")),
                Ok(None) => break,
                Err(error) => {
                    // Compare the message only, because an oversized SEND's client seq depends on
                    // the chunking.
                    seen.push(error.to_string());
                    return (seen, out);
                }
            }
        }
    }
    (seen, out)
}

const UPGRADE: &[u8] = b"GET / HTTP/1.1\r\nHost: x\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\r\n";

/// One frame of a client.
fn client_frame(first: u8, payload: &[u8], mask: [u8; 4], out: &mut Vec<u8>) {
    let mut frame = Vec::new();
    let start = message_start(&mut frame);
    frame.extend_from_slice(payload);
    message_end_masked(&mut frame, start, Opcode::Binary, mask);
    frame.splice(..1, [first]);
    out.extend_from_slice(&frame);
}

/// `payload` in messages, fragments and control frames as a client may send it.
fn client_stream(payload: &[u8], cuts: &[(usize, u8)], mask: [u8; 4]) -> Vec<u8> {
    let mut out = Vec::new();
    let mut rest = payload;
    let mut open = false;
    for &(size, choice) in cuts {
        let (chunk, remainder) = rest.split_at(size.min(rest.len()));
        rest = remainder;
        let last = choice & 1 == 0;
        let opcode = if open { 0 } else { 2 };
        client_frame(opcode | if last { 0x80 } else { 0 }, chunk, mask, &mut out);
        open = !last;
        if choice & 6 == 6 {
            let first = if choice & 8 == 0 { 0x89 } else { 0x8a };
            client_frame(first, b"beat", mask, &mut out);
        }
    }
    client_frame(if open { 0x80 } else { 0x82 }, rest, mask, &mut out);
    out
}

/// An in-memory socket.
struct MockSocket {
    input: Cursor<Vec<u8>>,
    output: Vec<u8>,
}

impl Read for MockSocket {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        self.input.read(buf)
    }
}

impl Write for MockSocket {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        self.output.extend_from_slice(buf);
        Ok(buf.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The data that tungstenite reads from `bytes`, whole messages only, until it ends or fails.
fn read_with_tungstenite(
    bytes: &[u8],
    role: OtherRole,
) -> (Vec<Vec<u8>>, Option<tungstenite::Error>) {
    let wire = MockSocket { input: Cursor::new(bytes.to_vec()), output: Vec::new() };
    let mut socket = WebSocket::from_raw_socket(wire, role, Some(WebSocketConfig::default()));
    let mut messages = Vec::new();
    loop {
        match socket.read() {
            Ok(Message::Binary(data)) => messages.push(data.to_vec()),
            Ok(Message::Text(text)) => messages.push(text.as_bytes().to_vec()),
            Ok(_) => {}
            Err(error) => return (messages, Some(error)),
        }
    }
}

/// The data that we read from `bytes`, and whether it ended in an error.
fn read_payload(bytes: &[u8], role: Role) -> (Vec<u8>, bool) {
    let mut reader = Reader::new(role);
    let mut copy = bytes.to_vec();
    let (mut index, mut data, mut out) = (0, Vec::new(), Vec::new());
    loop {
        match reader.step(&mut copy, &mut index, &mut out) {
            Ok(Step::Data(range)) => data.extend_from_slice(copy.get(range).unwrap()),
            Ok(Step::Incomplete | Step::Close) => return (data, false),
            Err(_) => return (data, true),
        }
    }
}

proptest! {
    #[test]
    fn frames_round_trip(fields in any_fields(), version in 0_u8..7) {
        let frame = fields.frame(version);
        let mut out = b"before".to_vec();
        encode(&frame, version, &mut out).unwrap();
        let bytes = out.get(6..).unwrap();
        prop_assert_eq!(decode(bytes, version), Ok(Some((frame, bytes.len()))));
        prop_assert_eq!(size(bytes), Ok(Some(bytes.len())));
        for end in 0..bytes.len() {
            prop_assert_eq!(decode(bytes.get(..end).unwrap(), version), Ok(None));
        }
    }

    #[test]
    fn encryption_round_trips_with_predicted_size(
        key in any::<[u8; 16]>(), iv in any::<[u8; 16]>(), plain in vec(any::<u8>(), 0..300),
    ) {
        let cipher = Cipher::from_parts(key, iv);
        let mut sealed = Vec::new();
        cipher.seal(&plain, &mut sealed);
        prop_assert_eq!(sealed.len(), sealed_size(plain.len()));
        let mut opened = Vec::new();
        cipher.open(&sealed, &mut opened).unwrap();
        prop_assert_eq!(&opened, &plain);
        // Line breaks inside the text do not matter.
        let broken: Vec<u8> = sealed.chunks(7).flat_map(|line| [line, b"\r\n"].concat()).collect();
        let mut again = Vec::new();
        cipher.open(&broken, &mut again).unwrap();
        prop_assert_eq!(again, plain);
    }

    #[test]
    fn message_key_is_independent_of_chunking(
        plain in vec(any::<u8>(), 0..300), cuts in vec(0_usize..60, 0..8),
    ) {
        let cipher = Cipher::from_parts(*b"c230f91349d08277", *b"0123456789abcdef");
        let mut rest = plain.as_slice();
        let mut parts = Vec::new();
        for cut in cuts {
            let (part, remainder) = rest.split_at(cut.min(rest.len()));
            parts.push(part);
            rest = remainder;
        }
        parts.push(rest);
        prop_assert_eq!(cipher.message_key(parts), cipher.message_key([plain.as_slice()]));
    }

    #[test]
    fn failed_decryption_leaves_output_unchanged(wire in vec(any::<u8>(), 0..100)) {
        let cipher = Cipher::from_parts([1; 16], [2; 16]);
        let mut out = b"kept".to_vec();
        if cipher.open(&wire, &mut out).is_err() {
            prop_assert_eq!(out, b"kept");
        }
    }

    #[test]
    fn encrypted_recv_verifies_and_decrypts(fields in any_fields(), version in 0_u8..7) {
        let head = fields.head();
        let cipher = Cipher::from_parts([3; 16], [4; 16]);
        let mut out = Vec::new();
        encode_recv(&mut out, version, &head, Some(&cipher), &fields.payload).unwrap();
        let (frame, size) = decode(&out, version).unwrap().unwrap();
        prop_assert_eq!(size, out.len());
        let Frame::Recv(recv) = frame else { unreachable!("a RECV was written") };
        prop_assert!(cipher.verify_recv(&recv));
        prop_assert_eq!(recv.stream, None);
        let mut plain = Vec::new();
        cipher.open(recv.payload, &mut plain).unwrap();
        prop_assert_eq!(&plain, &fields.payload);
        let mut again = Vec::new();
        encode(&frame, version, &mut again).unwrap();
        prop_assert_eq!(again, out);
    }

    #[test]
    fn json_requests_round_trip(fields in any_fields(), id in ".{0,20}") {
        let Frame::Send(send) = fields.frame_of(3, 5) else {
            unreachable!("kind 3 is SEND")
        };
        let mut out = Vec::new();
        jsonrpc::encode_send(&mut out, &id, &send);
        let request = jsonrpc::decode(&out).unwrap();
        prop_assert_eq!(request.id.as_deref(), Some(id.as_str()));
        let RpcCall::Send(found) = request.call else { unreachable!("send was written") };
        let named = setting::RECEIPT | setting::SIGNAL | setting::STREAM | setting::TOPIC;
        prop_assert_eq!(found.setting, send.setting & named);
        prop_assert_eq!((found.flags, found.expire), (send.flags, send.expire));
        prop_assert_eq!((&*found.channel_id, found.channel_type), (send.channel_id, send.channel_type));
        prop_assert_eq!((&*found.topic, &*found.client_msg_no), (send.topic, send.client_msg_no));
        prop_assert_eq!(found.payload, send.payload);

        let Frame::Connect(connect) = fields.frame_of(1, 5) else {
            unreachable!("kind 1 is CONNECT")
        };
        out.clear();
        jsonrpc::encode_connect(&mut out, &id, &connect);
        let RpcCall::Connect(found) = jsonrpc::decode(&out).unwrap().call else {
            unreachable!("connect was written")
        };
        prop_assert_eq!(found.version, if connect.version == 0 { 5 } else { connect.version });
        prop_assert_eq!((&*found.uid, &*found.token), (connect.uid, connect.token));
        prop_assert_eq!(found.client_timestamp, connect.client_timestamp);

        let ack = Recvack { message_seq: 1, ..Recvack::default() };
        out.clear();
        jsonrpc::encode_recvack(&mut out, &ack);
        prop_assert_eq!(jsonrpc::decode(&out).unwrap().call, RpcCall::Recvack(ack));
    }

    #[test]
    fn v3_payload_stays_inside_its_member(
        fields in any_fields(),
        payload in r#"\{("a":(1|1e999|"é"|"\\ud83d"|\[\]|\{\}))?([{}",\\]|,"fromUid":"x"){0,2}\}"#,
    ) {
        use base64::Engine;
        let [v2, v3] = [jsonrpc::Dialect::V2, jsonrpc::Dialect::V3].map(|dialect| {
            let mut out = Vec::new();
            jsonrpc::encode_recv(&mut out, dialect, &fields.head(), payload.as_bytes());
            serde_json::from_slice::<serde_json::Value>(&out).unwrap();
            let params = jsonrpc::decode_reply(&out).unwrap().params.unwrap();
            serde_json::from_str::<jsonrpc::RpcRecv>(params.get()).unwrap()
        });
        let named = |id: &str| if id.is_empty() { "____system" } else { id }.to_owned();
        let (channel_id, from_uid) = (named(&v2.channel_id), named(&v2.from_uid));
        prop_assert_eq!(&jsonrpc::RpcRecv { channel_id, from_uid, ..v2 }, &v3);
        prop_assert_eq!(v3.payload, Some(base64::engine::general_purpose::STANDARD.encode(payload)));
    }

    #[test]
    fn json_recvs_round_trip(fields in any_fields()) {
        use base64::Engine;
        let head = fields.head();
        let mut out = Vec::new();
        jsonrpc::encode_recv(&mut out, jsonrpc::Dialect::V2, &head, &fields.payload);
        let reply = jsonrpc::decode_reply(&out).unwrap();
        prop_assert_eq!(reply.method.as_deref(), Some("recv"));
        let recv: jsonrpc::RpcRecv = serde_json::from_str(reply.params.unwrap().get()).unwrap();
        prop_assert_eq!(recv.message_id.parse(), Ok(head.message_id));
        prop_assert_eq!((recv.from_uid.as_str(), recv.topic.as_str()), (head.from_uid, head.topic));
        prop_assert_eq!(recv.channel_id.as_str(), head.channel_id);
        let text = recv.payload.unwrap();
        let payload = base64::engine::general_purpose::STANDARD.decode(text).unwrap();
        prop_assert_eq!(&payload, &fields.payload);
    }

    #[test]
    fn tcp_decoding_is_independent_of_chunking(
        materials in vec(any_fields(), 1..6), chunks in vec(1_usize..40, 0..6),
        tail in vec(any::<u8>(), 0..12), json in any::<bool>(),
    ) {
        let mut bytes = Vec::new();
        for fields in &materials {
            encode(&fields.frame(5), 5, &mut bytes).unwrap();
        }
        bytes.extend(tail);
        let inbound = Inbound::new(Transport::Tcp, json);
        let whole = transcript(inbound.clone(), &bytes, &[]);
        prop_assert_eq!(&transcript(inbound.clone(), &bytes, &[1]), &whole);
        prop_assert_eq!(&transcript(inbound, &bytes, &chunks), &whole);
    }

    #[test]
    fn json_decoding_is_independent_of_chunking(
        parts in vec(prop_oneof![
            Just(r#"{"method":"ping","id":"1"}"#.to_owned()),
            Just(r#"{"method":"send","id":"2","params":{"payload":{"a":"}"}}}"#.to_owned()),
            Just(r#"{"method":}"#.to_owned()), Just("[{}]".to_owned()),
            "[ \t\r\n]{0,3}", r#"[{}\[\]a":\\,]{0,10}"#,
        ], 0..8),
        chunks in vec(1_usize..40, 0..6), framed in any::<bool>(),
    ) {
        let text = format!("{{}}{}", parts.concat());
        let (inbound, bytes) = if framed {
            let mut bytes = UPGRADE.to_vec();
            bytes.extend(client_stream(text.as_bytes(), &[(9, 7), (20, 0)], [9, 8, 7, 6]));
            (Inbound::new(Transport::Ws, true), bytes)
        } else {
            (Inbound::new(Transport::Tcp, true), text.into_bytes())
        };
        let whole = transcript(inbound.clone(), &bytes, &[]);
        prop_assert_eq!(&transcript(inbound.clone(), &bytes, &[1]), &whole);
        prop_assert_eq!(&transcript(inbound, &bytes, &chunks), &whole);
    }

    #[test]
    fn websocket_decoding_is_independent_of_fragmentation(
        materials in vec(any_fields(), 1..6), cuts in vec((0_usize..200, any::<u8>()), 0..8),
        mask in any::<[u8; 4]>(), chunks in vec(1_usize..40, 0..6), corruption in any::<(bool, usize, u8)>(),
    ) {
        let mut packets = Vec::new();
        for fields in &materials {
            encode(&fields.frame(5), 5, &mut packets).unwrap();
        }
        let bare = transcript(Inbound::new(Transport::Tcp, true), &packets, &[]);
        let mut bytes = UPGRADE.to_vec();
        bytes.extend(client_stream(&packets, &cuts, mask));
        let inbound = Inbound::new(Transport::Ws, true);
        prop_assert_eq!(transcript(inbound.clone(), &bytes, &[]).0, bare.0);
        let (is_corrupted, index, value) = corruption;
        if is_corrupted {
            let index = index % bytes.len();
            *bytes.get_mut(index).unwrap() = value;
        }
        let whole = transcript(inbound.clone(), &bytes, &[]);
        prop_assert_eq!(&transcript(inbound.clone(), &bytes, &[1]), &whole);
        prop_assert_eq!(&transcript(inbound, &bytes, &chunks), &whole);
    }

    #[test]
    fn random_bytes_decode_consistently_without_panic(
        bytes in vec(any::<u8>(), 0..200), json in any::<bool>(), chunks in vec(1_usize..9, 0..6),
    ) {
        let mut upgraded = UPGRADE.to_vec();
        upgraded.extend_from_slice(&bytes);
        let _ = proxy::parse(&bytes);
        let _ = upgrade(&bytes, &mut Vec::new());
        let _ = client_response(&bytes, "");
        let _ = jsonrpc::decode(&bytes);
        for (transport, bytes) in
            [(Transport::Tcp, &bytes), (Transport::Ws, &bytes), (Transport::Ws, &upgraded)]
        {
            let inbound = Inbound::new(transport, json);
            let whole = transcript(inbound.clone(), bytes, &[]);
            prop_assert_eq!(&transcript(inbound.clone(), bytes, &[1]), &whole);
            prop_assert_eq!(&transcript(inbound, bytes, &chunks), &whole);
        }
    }

    #[test]
    fn reader_matches_tungstenite(
        payload in vec(any::<u8>(), 0..2_000), cuts in vec((0_usize..500, any::<u8>()), 0..8),
        mask in any::<[u8; 4]>(), corruption in any::<(bool, usize, u8)>(),
    ) {
        let mut bytes = client_stream(&payload, &cuts, mask);
        let (ours, failed) = read_payload(&bytes, Role::Server);
        let (theirs, _) = read_with_tungstenite(&bytes, OtherRole::Server);
        prop_assert!(!failed);
        prop_assert_eq!(&ours, &payload);
        prop_assert_eq!(theirs.concat(), payload);
        // After corruption, tungstenite's complete messages are a prefix of our output, and it
        // fails whenever we do.
        let (is_corrupted, index, value) = corruption;
        if is_corrupted {
            let index = index % bytes.len();
            *bytes.get_mut(index).unwrap() = value;
            let (ours, failed) = read_payload(&bytes, Role::Server);
            let (theirs, error) = read_with_tungstenite(&bytes, OtherRole::Server);
            let theirs = theirs.concat();
            prop_assert!(ours.starts_with(&theirs));
            if failed {
                prop_assert!(error.is_some());
            }
        }
    }

    #[test]
    fn tungstenite_reads_our_messages(
        payloads in vec(prop_oneof![vec(any::<u8>(), 0..200), vec(any::<u8>(), 65_530..65_540)], 1..5),
        mask in any::<[u8; 4]>(),
    ) {
        let (mut server, mut client) = (Vec::new(), Vec::new());
        for payload in &payloads {
            let start = message_start(&mut server);
            server.extend_from_slice(payload);
            message_end(&mut server, start, Opcode::Binary);
            let start = message_start(&mut client);
            client.extend_from_slice(payload);
            message_end_masked(&mut client, start, Opcode::Binary, mask);
        }
        prop_assert_eq!(&read_with_tungstenite(&server, OtherRole::Client).0, &payloads);
        prop_assert_eq!(&read_with_tungstenite(&client, OtherRole::Server).0, &payloads);
        prop_assert_eq!(read_payload(&server, Role::Client), (payloads.concat(), false));
    }
}

#[test]
fn client_decodes_server_replies() {
    let mut inbound = Inbound::client(Transport::Tcp, true, "");
    let mut bytes = Vec::new();
    jsonrpc::encode_ping_result(&mut bytes, "7");
    jsonrpc::encode_error(&mut bytes, Some("8"), 2, "AuthFail");
    let mut feed = inbound.feed(&mut bytes);
    let mut seen = Vec::new();
    while let Some(Incoming::Reply(reply)) = feed.next(&mut Vec::new()).unwrap() {
        seen.push((reply.id.unwrap().to_string(), reply.error.is_some()));
    }
    assert_eq!(seen, [("7".to_owned(), false), ("8".to_owned(), true)]);
}
