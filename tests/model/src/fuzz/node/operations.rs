//! The operations that the fuzzer applies to a node.

use std::fmt::Write as _;

use jindou_core::{
    effect::{Committed, Event, Port},
    entry::{DedupeWindow, Entry, EntryHeader, StreamClaim},
    model::{
        id::{ConnId, RaftGroupId, ShardId},
        row::SummaryQuery,
        stream::{StreamEvent, StreamKey},
    },
    protocol::frame::{self, Connect, Flags, Frame, Recvack, Send, encode},
    request::{ApiSend, ChannelErasureStep, Removal, Request, Target},
};

use super::{Conn, NODE, Node};
use crate::fuzz::{changes, commands, input::Input, users, values};

/// The X25519 base point, which is always a valid public key.
const CLIENT_KEY: &str = "CQAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";
const UPGRADE: &[u8] = b"GET / HTTP/1.1\r\nHost: x\r\nUpgrade: websocket\r\n\
    Connection: Upgrade\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
    Sec-WebSocket-Version: 13\r\n\r\n";

/// Applies the next operation. Some leave their events queued for the next step.
pub(super) fn next(node: &mut Node, input: &mut Input<'_>) {
    let operation = input.byte();
    let index = usize::from(input.byte()) % node.conns.len();
    match operation % 28 {
        0 => node.open(index, if input.bit() { Port::Ws } else { Port::Tcp }),
        1 => node.close(index),
        2 => {
            let bytes = input.bytes();
            if let Some(conn) = node.conns[index] {
                node.garble(conn.client);
                node.world.write_bytes(conn.client, bytes);
            }
        }
        3 | 4 => connect(node, index, input, operation % 28 == 3),
        5..=8 => send(node, index, input),
        9 => acknowledge(node, index, input),
        10 => packet(node, index, input.bit(), b"{\"method\":\"ping\",\"id\":\"p\"}", &Frame::Ping),
        11..=13 => {
            let (to, request) = request(node, input);
            node.request(to, users::maybe_authorized(input, request));
        }
        14 => {
            let ms = u64::from(input.byte());
            node.run();
            node.advance(if ms & 1 == 0 { ms * 50 } else { ms * 1_000 });
        }
        15 => node.world.hold_commits = input.bit(),
        16 => node.hold_reads = input.bit(),
        17 => node.world.failing_reads = usize::from(input.byte() % 4),
        18 => {
            for raft_group in node.world.raft_groups() {
                node.world.fail_held(NODE, raft_group);
            }
        }
        19 => {
            let slot = raft_group(node, input);
            let leading = input.bit();
            if !leading {
                node.world.lead(slot, false);
                // Its proposals may be lost, or committed by its successor.
                if input.bit() {
                    node.world.fail_held(NODE, slot);
                }
            } else {
                node.world.lead(slot, true);
            }
        }
        20 => {
            let slot = raft_group(node, input);
            foreign_entry(node, slot, input);
        }
        21 => match input.byte() % 4 {
            0 => {
                node.run();
                node.restart();
            }
            1 => {
                let slot = raft_group(node, input);
                node.install_snapshot(slot);
            }
            2 => node.world.now.unix_ms = i64::try_from(input.number() % (1 << 43)).unwrap_or(0),
            _ => {
                let shard = u16::try_from(index).unwrap() % node.world.settings.shard_count;
                node.world.event(NODE, shard, Event::Drain);
            }
        },
        22 => {
            let enabled = input.bit();
            node.world.broadcast(NODE, || Event::Hooks { enabled });
        }
        24..=26 => change(node, input),
        27 => opt_in(node, index, input),
        _ => node.run(),
    }
    if operation & 0x80 == 0 {
        node.run();
    }
}

fn raft_group(node: &Node, input: &mut Input<'_>) -> RaftGroupId {
    RaftGroupId(u16::from(input.byte()) % node.world.settings.raft_group_count)
}

/// Sends one JSON-RPC or binary packet with the port's framing.
fn packet(node: &mut Node, index: usize, json: bool, text: &[u8], frame: &Frame<'_>) {
    let Some(conn) = node.conns[index] else {
        return;
    };
    if !json || conn.json == Some(false) || (conn.port == Port::Ws && !conn.upgraded) {
        node.garble(conn.client);
    }
    node.conns[index] = Some(Conn { json: conn.json.or(Some(json)), ..conn });
    let mut bytes = Vec::new();
    if json {
        bytes.extend_from_slice(text);
    } else if encode(frame, 5, &mut bytes).is_err() {
        return;
    }
    write_framed(node, conn, json, &bytes);
}

fn write_framed(node: &mut Node, conn: Conn, json: bool, bytes: &[u8]) {
    if conn.port == Port::Tcp {
        return node.world.write_bytes(conn.client, bytes);
    }
    let size = u16::try_from(bytes.len()).unwrap_or(u16::MAX);
    let mut message = vec![if json { 0x81 } else { 0x82 }, 0x80 | 126];
    message.extend_from_slice(&size.to_be_bytes());
    message.extend_from_slice(&[0; 4]);
    message.extend_from_slice(bytes);
    node.world.write_bytes(conn.client, &message);
}

/// Escapes the contents of a JSON string.
fn escaped(text: &str) -> String {
    let mut out = String::new();
    for char in text.chars() {
        if char < ' ' || char == '"' || char == '\\' {
            let _ = write!(out, "\\u{:04x}", u32::from(char));
        } else {
            out.push(char);
        }
    }
    out
}

fn connect(node: &mut Node, index: usize, input: &mut Input<'_>, json: bool) {
    if node.conns[index].is_none() {
        node.open(index, if input.bit() { Port::Ws } else { Port::Tcp });
    }
    if let Some(conn) = node.conns[index].filter(|c| c.port == Port::Ws && !c.upgraded) {
        node.world.write_bytes(conn.client, UPGRADE);
        node.conns[index] = Some(Conn { upgraded: true, ..conn });
    }
    let (uid, device_id, token) = (input.name(), input.name(), input.name());
    let (version, device_flag) = (input.byte() % 8, input.byte() % 4);
    let connect = Connect {
        version,
        device_flag,
        device_id: &device_id,
        uid: &uid,
        token: &token,
        client_timestamp: 0,
        client_key: CLIENT_KEY,
    };
    let (uid_text, device_text, token_text) = (escaped(&uid), escaped(&device_id), escaped(&token));
    let text = format!(
        "{{\"method\":\"connect\",\"id\":\"c\",\"params\":{{\"uid\":\"{uid_text}\",\"version\":{version},\
         \"deviceId\":\"{device_text}\",\"deviceFlag\":{device_flag},\"token\":\"{token_text}\"}}}}"
    );
    packet(node, index, json, text.as_bytes(), &Frame::Connect(connect));
}

fn send(node: &mut Node, index: usize, input: &mut Input<'_>) {
    let channel = input.channel();
    let (choice, setting, number) = (input.byte(), input.byte(), input.byte() % 8);
    let client_msg_no = match number {
        0 => String::new(),
        // Streams take their numbers from the pool of names.
        7 => input.name().to_string(),
        _ => number.to_string(),
    };
    let flags = Flags::from_bits(choice & 0x0f);
    let topic = input.name();
    let payload = input.bytes();
    let frame = Send {
        flags,
        setting,
        client_seq: number.into(),
        client_msg_no: &client_msg_no,
        stream_no: None,
        channel_id: &channel.id,
        channel_type: channel.kind,
        expire: 0,
        msg_key: "",
        topic: &topic,
        payload,
    };
    node.next_send += 1;
    let id = node.next_send;
    let json = choice & 0x80 == 0;
    if json
        && let Some(conn) = node.conns[index]
        && let Some(sends) = node.sends.get_mut(&conn.client)
    {
        sends.push(id);
    }
    let mut text = String::new();
    let _ = write!(
        text,
        "{{\"method\":\"send\",\"id\":\"s{id}\",\"params\":{{\"channelId\":\"{}\",\
         \"channelType\":{},\"clientMsgNo\":\"{}\",\"topic\":\"{}\",\
         \"header\":{{\"noPersist\":{},\"redDot\":{},\"syncOnce\":{},\"dup\":{}}},\
         \"setting\":{{\"receipt\":{},\"topic\":{},\"stream\":{}}},\"payload\":\"aGk=\"}}}}",
        escaped(&channel.id),
        channel.kind,
        escaped(&client_msg_no),
        escaped(&topic),
        flags.no_persist,
        flags.red_dot,
        flags.sync_once,
        flags.dup,
        setting & 0x80 != 0,
        setting & 0x08 != 0,
        setting & frame::setting::STREAM != 0,
    );
    packet(node, index, json, text.as_bytes(), &Frame::Send(frame));
}

fn acknowledge(node: &mut Node, index: usize, input: &mut Input<'_>) {
    let back = usize::from(input.byte());
    let json = input.bit();
    let (message_id, message_seq) = match node.world.store().messages().values().rev().nth(back) {
        Some(message) => (message.id, u32::try_from(message.seq).unwrap_or(0)),
        None => (input.number().cast_signed(), 0),
    };
    let text = format!(
        "{{\"method\":\"recvack\",\"params\":{{\"messageId\":\"{message_id}\",\
         \"messageSeq\":{message_seq}}}}}"
    );
    let ack = Recvack { flags: Flags::from_bits(0), message_id, message_seq };
    packet(node, index, json, text.as_bytes(), &Frame::Recvack(ack));
}

/// Changes, queries or searches a stored message, if there is one.
fn change(node: &mut Node, input: &mut Input<'_>) {
    let messages = node.world.store().messages();
    let stored = messages.values().nth(usize::from(input.byte()) % messages.len().max(1));
    let (channel, id) = stored.map_or_else(|| (input.channel(), 1), |m| (m.channel.clone(), m.id));
    let to = Target::Id(channel.id.clone());
    let request = if input.byte() >= 0xe0 {
        users::search(input, channel, node.world.settings.raft_group_count)
    } else {
        changes::request(input, channel, id)
    };
    node.request(to, users::maybe_authorized(input, request));
}

fn opt_in(node: &mut Node, index: usize, input: &mut Input<'_>) {
    let kind = "message_updates.enable";
    let data: &[u8] = match input.byte() % 3 {
        0 => br#"{"enabled":true}"#,
        1 => br#"{"enabled":true,"changes":true}"#,
        _ => input.bytes(),
    };
    let quoted = escaped(&String::from_utf8_lossy(data));
    let text = format!(r#"{{"method":"event","params":{{"type":"{kind}","data":"{quoted}"}}}}"#);
    let event = Frame::Event(frame::Event { id: "", kind, timestamp: 0, data });
    packet(node, index, input.bit(), text.as_bytes(), &event);
}

/// Commits an entry from another leader, or arbitrary bytes.
fn foreign_entry(node: &mut Node, raft_group: RaftGroupId, input: &mut Input<'_>) {
    let body = match input.byte() % 4 {
        0 => Committed::Blank,
        1 => Committed::Membership(input.bytes().to_vec().into()),
        2 => Committed::Entry(input.bytes().to_vec().into()),
        // Replay a valid earlier entry.
        _ => {
            let log = node.world.logs.get(&raft_group).into_iter().flatten();
            let entries: Vec<_> = log
                .filter_map(|body| match body {
                    Committed::Entry(bytes) => Entry::decode(bytes).ok(),
                    Committed::Blank | Committed::Membership(_) => None,
                })
                .collect();
            let Some(old) = entries.get(usize::from(input.byte()) % entries.len().max(1)) else {
                return;
            };
            let time_ms = old.head.time_ms + i64::from(input.byte());
            let head = EntryHeader {
                proposer: 1,
                proposal: 1,
                time_ms,
                window: DedupeWindow { count_max: 2, ms: 1_000 },
            };
            match (Entry { head, commands: old.commands.clone() }).encode() {
                Ok(bytes) => Committed::Entry(bytes),
                Err(_) => return,
            }
        }
    };
    node.world.append(raft_group, body);
}

fn request(node: &Node, input: &mut Input<'_>) -> (Target, Request) {
    let channel = input.channel();
    let uid = input.name();
    let by_channel = Target::Id(channel.id.clone());
    let by_uid = Target::Id(uid.clone());
    let shard = ShardId(u16::from(input.byte()) % node.world.settings.shard_count);
    let by_shard = Target::Shard(shard);
    let list = values::list(input);
    match input.byte() % 30 {
        0 | 1 => {
            let info = input.bit().then(|| values::info(input));
            let (reset, members) = (input.bit(), input.names());
            match info.is_none() && input.bit() {
                true => (by_channel, Request::WriteOpenChannel { channel, reset, members }),
                false => (by_channel, Request::WriteChannel { channel, info, reset, members }),
            }
        }
        2 => (by_channel, Request::Disband { channel }),
        3 | 4 => {
            let (change, uids) = (values::list_change(input), input.names());
            (by_channel, Request::ChangeList { channel, list, change, uids })
        }
        5 => (by_channel, Request::ReadList { channel, list }),
        6 => (by_channel, Request::ReadInfo { channel }),
        7 | 8 => {
            let send = ApiSend {
                channel,
                display_channel_id: input.bit().then(|| input.name()),
                from: uid,
                client_msg_no: input.name(),
                flags: input.byte() & 0x0f,
                setting: input.byte(),
                expire: u32::from(input.byte() % 4),
                recipients: input.bit().then(|| input.names()),
                payload: input.bytes().to_vec().into(),
            };
            (by_channel, Request::Send(Box::new(send)))
        }
        9 => (by_channel, Request::LastSeq { channel }),
        10 => {
            let (first, last) = (input.number(), input.number());
            let (count_max, from_start) = (usize::from(input.byte()), input.bit());
            (by_channel, Request::Messages { channel, first, last, count_max, from_start })
        }
        11 => {
            let (after, count_max) = (input.number() >> 1, usize::from(input.byte()));
            let mut items =
                vec![SummaryQuery { channel, after, count_max, read_to: input.number() }];
            if input.bit() {
                let channel = input.channel();
                items.push(SummaryQuery { channel, after: 0, count_max: 1, read_to: 0 });
            }
            let request = if input.bit() {
                Request::Summaries { uid, items }
            } else {
                Request::CachedSummaries { uid, items }
            };
            (by_shard, request)
        }
        12 => {
            let (device_flag, device_level) = (input.byte() % 4, input.byte() % 2);
            let token = input.name().to_string();
            (by_uid, Request::SetToken { uid, device_flag, device_level, token })
        }
        13 => {
            let device_flags = input.bytes().iter().map(|flag| flag % 4).take(4).collect();
            (by_uid, Request::QuitDevices { uid, device_flags })
        }
        14 if input.bit() => (by_uid, Request::LastSeen { reader: input.name(), uids: vec![uid] }),
        14 if input.bit() => (by_uid, Request::Intervals { uid }),
        14 if input.bit() => (by_shard, Request::Rejections(Box::default())),
        14 => (by_shard, Request::Online { uids: input.names() }),
        15 => {
            let seq = input.number();
            let request = if input.bit() {
                Request::ReadTo { uid, channel, seq }
            } else {
                Request::DeleteConversation { uid, channel, seq }
            };
            (by_uid, request)
        }
        16 if input.bit() => (by_uid, Request::Conversations { uid }),
        16 => {
            let channels = values::some(input, |input| input.channel());
            (by_uid, Request::NamedConversations { uid, channels })
        }
        17 => (by_uid, Request::CommandConversations { uid }),
        18 => {
            let positions = values::some(input, |input| (input.channel(), input.number()));
            (by_uid, Request::MarkFetched { uid, positions })
        }
        19 if input.bit() => (by_uid, Request::AckFetched { uid }),
        19 if input.bit() => (by_uid, Request::CommandPositions { uid, device_id: input.name() }),
        19 => {
            let change = Box::new(values::device_change(input));
            (Target::Id(change.uid.clone()), Request::ChangeDevice(change))
        }
        20 if input.bit() => {
            (by_uid, Request::AckNextCommand { uid, channel, seq: input.number() })
        }
        20 => (by_uid, Request::AckCommand { uid, channel, seq: input.number() }),
        21 if input.bit() => {
            let (list, change) = (values::list(input), values::list_change(input));
            let removal = Removal::List { list, change, uids: input.names() };
            (by_channel, Request::EraseChannel(Box::new(ChannelErasureStep { channel, removal })))
        }
        21 => (by_channel, Request::ReadRecipients { channel }),
        22 => {
            let event = StreamEvent {
                stream: StreamKey::new(channel, input.name()),
                ..values::event(input)
            };
            match input.bit() {
                true => (by_channel, Request::SplitDelta(Box::new(commands::delta(event, input)))),
                false => (by_channel, Request::StreamEvent(Box::new(event))),
            }
        }
        23 => {
            let client_msg_no = input.name();
            let claim = StreamClaim {
                client_msg_no: client_msg_no.clone(),
                channel,
                from: uid,
                replaces: input.bit(),
            };
            (Target::Id(client_msg_no), Request::ClaimStream(Box::new(claim)))
        }
        24 => {
            let import = values::import(input);
            (Target::Id(import.id().clone()), Request::Import(Box::new(import)))
        }
        26 => (by_uid, users::authenticate(input, uid)),
        27 => {
            let streams = vec![StreamKey::new(channel, input.name())];
            (by_channel, Request::Streams { streams })
        }
        28 => (by_uid, Request::ReadPosition { uid, channel }),
        29 => (by_uid, Request::PushCommand { uid, payload: input.bytes().to_vec().into() }),
        _ => match input.byte() % 4 {
            0 => (by_shard, Request::Connections),
            1 => (by_shard, Request::Metrics),
            _ => {
                let known = node.conns[usize::from(input.byte()) % 3].map(|conn| conn.client.conn);
                let conn = known.unwrap_or_else(|| ConnId(input.number()));
                let kick = input.bit();
                let on = ShardId(conn.shard().0 % node.world.settings.shard_count);
                (Target::Shard(on), Request::CloseConnection { uid, conn, kick })
            }
        },
    }
}
