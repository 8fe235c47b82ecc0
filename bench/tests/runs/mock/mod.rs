//! An in-memory mock server for testing the generator over real sockets, with fault injection.
//! Tests that need exact timing use `bench/src/engine/simulated.rs`.

pub mod centrifugo;
pub mod hub;
pub mod jetstream;
pub mod nats;
pub mod tls;

use std::{
    collections::HashMap,
    io::{Read, Write},
    net::{Ipv4Addr, TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

use base64_simd::STANDARD;
use jindou_core::protocol::{
    crypto::{Cipher, ServerKey},
    frame::{Connack, Event, Flags, Frame, RecvHead, Sendack, encode, encode_recv},
    inbound::{Inbound, Incoming, Transport},
    jsonrpc::{self, ConnectResult, RpcCall},
    outbound::Framing,
};
use serde_json::{Value, json};

/// The fault to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    None,
    /// Acknowledges every message but does not deliver every 50th.
    LoseSome,
    /// Delivers every 50th message twice.
    Duplicate,
    /// Signs every RECV with another connection's key.
    WrongKey,
    /// Fails each 10th send, alternating between reasons 15 and 22.
    RejectSome,
    /// Closes every second connection before CONNACK.
    HangUp,
    /// Logins are slow, and time out if more than 64 are in progress.
    LoginTimeout,
    /// Rejects every CONNECT with reason 2.
    RejectAll,
    /// Acknowledges and delivers every message but does not store every 50th.
    ForgetSome,
    /// Returns no message to the first history request, and fails the others.
    ForgetThenFail,
    /// Stores and delivers every 50th message twice.
    StoreTwice,
    /// Delays each SENDACK by [`SLOW_DELAY`].
    Slow,
}

/// The response delay of a slow server.
pub const SLOW_DELAY: Duration = Duration::from_millis(20);

/// A running mock server and its ports.
pub struct MockServer {
    pub tcp: u16,
    pub ws: u16,
    pub http: u16,
    shared: Shared,
}

#[derive(Clone)]
struct Session {
    socket: Arc<Mutex<TcpStream>>,
    framing: Framing,
    json: bool,
    version: u8,
    cipher: Option<Cipher>,
}

#[derive(Default)]
struct State {
    sessions: HashMap<String, Session>,
    groups: HashMap<String, Vec<String>>,
    /// Messages by channel, in HTTP API form. `None` marks a dropped message.
    stored: HashMap<String, Vec<Option<Value>>>,
    messages: i64,
    connects: u32,
    logins: u32,
}

type Shared = Arc<Mutex<State>>;

impl MockServer {
    pub fn start(fault: Fault) -> MockServer {
        let shared = Shared::default();
        let listen = |transport: Option<Transport>| {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
            let port = listener.local_addr().unwrap().port();
            let shared = Arc::clone(&shared);
            thread::spawn(move || {
                for socket in listener.incoming().flatten() {
                    let shared = Arc::clone(&shared);
                    thread::spawn(move || match transport {
                        Some(transport) => client(socket, transport, &shared, fault),
                        None => http(socket, &shared, fault),
                    });
                }
            });
            port
        };
        MockServer {
            tcp: listen(Some(Transport::Tcp)),
            ws: listen(Some(Transport::Ws)),
            http: listen(None),
            shared,
        }
    }

    /// The message count of each channel.
    pub fn counts(&self) -> Vec<usize> {
        self.shared.lock().unwrap().stored.values().map(Vec::len).collect()
    }

    /// All stored payloads.
    pub fn payloads(&self) -> Vec<Vec<u8>> {
        let state = self.shared.lock().unwrap();
        let messages = state.stored.values().flatten().flatten();
        let payloads = messages.filter_map(|message| message["payload"].as_str());
        payloads.map(|payload| STANDARD.decode_to_vec(payload).unwrap()).collect()
    }
}

fn client(mut socket: TcpStream, transport: Transport, shared: &Shared, fault: Fault) {
    socket.set_nodelay(true).unwrap();
    let writer = Arc::new(Mutex::new(socket.try_clone().unwrap()));
    let mut inbound = Inbound::new(transport, true);
    let mut session: Option<(String, Session)> = None;
    let mut buffer = vec![0; 65_536];
    loop {
        let Ok(size @ 1..) = socket.read(&mut buffer) else {
            return;
        };
        let mut out = Vec::new();
        let is_login = session.is_none();
        let mut feed = inbound.feed(&mut buffer[..size]);
        loop {
            let json = feed.is_json() == Some(true);
            let framing = Framing::of(transport, json);
            // Written before the next packet is read: `out` is the transport's until then.
            let Ok(next) = feed.next(&mut out) else {
                return;
            };
            let Some(incoming) = next else { break };
            let framing = if session.is_some() {
                framing
            } else {
                Framing::of(transport, matches!(incoming, Incoming::Rpc(_)))
            };
            match incoming {
                Incoming::Frame(Frame::Connect(connect)) => {
                    if hangs_up(shared, fault) {
                        return;
                    }
                    if fault == Fault::RejectAll {
                        let rejection = Frame::Connack(Connack { reason: 2, ..Connack::default() });
                        framing.write(&mut out, |out| encode(&rejection, 5, out)).unwrap();
                        // The client may have disconnected.
                        let _ = writer.lock().unwrap().write_all(&out);
                        return;
                    }
                    let key = ServerKey::from_seed([7; 32]);
                    let cipher = key.agree(connect.client_key, *b"0123456789abcdef").unwrap();
                    let connack = Connack {
                        server_version: (connect.version > 3).then_some(connect.version),
                        reason: 1,
                        server_key: key.public_base64(),
                        salt: "0123456789abcdef",
                        node_id: 1,
                        ..Connack::default()
                    };
                    framing
                        .write(&mut out, |out| {
                            encode(&Frame::Connack(connack), connect.version, out)
                        })
                        .unwrap();
                    let entry = Session {
                        socket: Arc::clone(&writer),
                        framing,
                        json: false,
                        version: connect.version,
                        cipher: Some(cipher),
                    };
                    session = Some((connect.uid.to_owned(), entry));
                }
                Incoming::Rpc(Ok(request)) => {
                    let id = request.id.unwrap_or_default();
                    match request.call {
                        RpcCall::Connect(connect) => {
                            let result = ConnectResult {
                                server_version: 5,
                                time_diff: 0,
                                reason: 1,
                                node_id: 1,
                            };
                            put(framing, &mut out, |out| {
                                jsonrpc::encode_connect_result(
                                    out,
                                    jsonrpc::Dialect::V2,
                                    &id,
                                    &result,
                                );
                            });
                            let entry = Session {
                                socket: Arc::clone(&writer),
                                framing,
                                json: true,
                                version: 5,
                                cipher: None,
                            };
                            session = Some((connect.uid.into_owned(), entry));
                        }
                        RpcCall::Send(send) => {
                            let (uid, _) = session.as_ref().unwrap();
                            let post = Post {
                                from: uid,
                                channel: &send.channel_id,
                                kind: send.channel_type,
                                message_no: &send.client_msg_no,
                                payload: &send.payload,
                            };
                            let ack = deliver(shared, &post, fault);
                            put(framing, &mut out, |out| {
                                jsonrpc::encode_send_result(out, jsonrpc::Dialect::V2, &id, &ack)
                            });
                        }
                        RpcCall::Ping => {
                            put(framing, &mut out, |out| jsonrpc::encode_ping_result(out, &id))
                        }
                        RpcCall::Recvack(_)
                        | RpcCall::Sub(_)
                        | RpcCall::EnableUpdates(_)
                        | RpcCall::Disconnect { .. } => {}
                    }
                }
                Incoming::Frame(Frame::Send(send)) => {
                    let (uid, entry) = session.as_ref().unwrap();
                    let cipher = entry.cipher.unwrap();
                    assert!(cipher.verify_send(&send), "the generator signs its sends");
                    let mut plain = Vec::new();
                    cipher.open(send.payload, &mut plain).unwrap();
                    let post = Post {
                        from: uid,
                        channel: send.channel_id,
                        kind: send.channel_type,
                        message_no: send.client_msg_no,
                        payload: &plain,
                    };
                    let ack =
                        Sendack { client_seq: send.client_seq, ..deliver(shared, &post, fault) };
                    framing.write(&mut out, |out| encode(&Frame::Sendack(ack), 5, out)).unwrap();
                }
                Incoming::Frame(Frame::Ping) => {
                    framing.write(&mut out, |out| encode(&Frame::Pong, 5, out)).unwrap();
                }
                _ => {}
            }
        }
        drop(feed);
        // Locked until CONNACK is written, so that no RECV precedes it.
        let mut state = is_login.then(|| shared.lock().unwrap());
        if let (Some((uid, entry)), Some(state)) = (&session, &mut state) {
            inbound.set_version(entry.version);
            state.sessions.insert(uid.clone(), entry.clone());
        }
        if writer.lock().unwrap().write_all(&out).is_err() {
            return;
        }
    }
}

fn put(framing: Framing, out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let start = framing.start(out);
    write(out);
    framing.end(out, start);
}

fn hangs_up(shared: &Shared, fault: Fault) -> bool {
    let mut state = shared.lock().unwrap();
    state.connects += 1;
    if fault == Fault::LoginTimeout {
        state.logins += 1;
        let is_late = state.logins > 64;
        drop(state);
        thread::sleep(10 * SLOW_DELAY);
        shared.lock().unwrap().logins -= 1;
        return is_late;
    }
    fault == Fault::HangUp && state.connects.is_multiple_of(2)
}

struct Post<'a> {
    from: &'a str,
    channel: &'a str,
    kind: u8,
    message_no: &'a str,
    payload: &'a [u8],
}

fn deliver(shared: &Shared, post: &Post<'_>, fault: Fault) -> Sendack {
    if fault == Fault::Slow {
        thread::sleep(SLOW_DELAY);
    }
    let mut state = shared.lock().unwrap();
    state.messages += 1;
    let id = state.messages;
    if fault == Fault::RejectSome && id % 10 == 0 {
        let reason = if id % 20 == 0 { 22 } else { 15 };
        return Sendack { message_id: id, reason, ..Sendack::default() };
    }
    let receivers = match post.kind {
        1 => vec![post.channel.to_owned()],
        _ => state.groups.get(post.channel).cloned().unwrap_or_default(),
    };
    let stored = state.stored.entry(stored_id(post.from, post.channel, post.kind)).or_default();
    let mut seqs = Vec::new();
    let copies = if fault == Fault::StoreTwice && id % 50 == 0 { 2 } else { 1 };
    for _ in 0..copies {
        let seq = u32::try_from(stored.len()).unwrap() + 1;
        let message = json!({
            "message_seq": seq,
            "client_msg_no": post.message_no,
            "from_uid": post.from,
            "payload": STANDARD.encode_to_string(post.payload),
        });
        stored.push((fault != Fault::ForgetSome || id % 50 != 0).then_some(message));
        seqs.push(seq);
    }
    let seq = seqs[0];
    match fault {
        Fault::LoseSome if id % 50 == 0 => seqs.clear(),
        Fault::Duplicate if id % 50 == 0 => seqs.push(seq),
        _ => {}
    }
    for uid in receivers.iter().filter(|uid| *uid != post.from) {
        let Some(session) = state.sessions.get(uid) else {
            continue;
        };
        for seq in &seqs {
            recv(session, post, id, *seq, fault);
        }
    }
    Sendack { message_id: id, message_seq: seq, reason: 1, ..Sendack::default() }
}

fn push(session: &Session, event: &Event<'_>) {
    let mut out = Vec::new();
    if session.json {
        put(session.framing, &mut out, |out| jsonrpc::encode_event(out, event));
    } else {
        let write = |out: &mut Vec<u8>| encode(&Frame::Event(*event), session.version, out);
        session.framing.write(&mut out, write).unwrap();
    }
    // The reader may have disconnected.
    let _ = session.socket.lock().unwrap().write_all(&out);
}

/// The stored channel ID. Both users of a direct channel share one.
fn stored_id(from: &str, channel: &str, kind: u8) -> String {
    let mut pair = [from, channel];
    pair.sort_unstable();
    if kind == 1 { pair.join("@") } else { channel.to_owned() }
}

fn recv(session: &Session, post: &Post<'_>, id: i64, seq: u32, fault: Fault) {
    let head = RecvHead {
        flags: Flags { red_dot: true, ..Flags::default() },
        from_uid: post.from,
        channel_id: if post.kind == 1 { post.from } else { post.channel },
        channel_type: post.kind,
        client_msg_no: post.message_no,
        message_id: id,
        message_seq: seq,
        timestamp: 1,
        ..RecvHead::default()
    };
    let cipher = match fault {
        Fault::WrongKey => Some(Cipher::from_parts([1; 16], [2; 16])),
        _ => session.cipher,
    };
    let mut out = Vec::new();
    if session.json {
        put(session.framing, &mut out, |out| {
            jsonrpc::encode_recv(out, jsonrpc::Dialect::V2, &head, post.payload)
        });
    } else {
        session
            .framing
            .write(&mut out, |out| {
                encode_recv(out, session.version, &head, cipher.as_ref(), post.payload)
            })
            .unwrap();
    }
    // The receiver may have disconnected.
    let _ = session.socket.lock().unwrap().write_all(&out);
}

fn http(mut socket: TcpStream, shared: &Shared, fault: Fault) {
    let mut request = Vec::new();
    let mut buffer = [0; 65_536];
    loop {
        let Ok(size @ 1..) = socket.read(&mut buffer) else {
            return;
        };
        request.extend_from_slice(&buffer[..size]);
        let text = String::from_utf8_lossy(&request).into_owned();
        let Some((head, body)) = text.split_once("\r\n\r\n") else {
            continue;
        };
        let header = |expected: &str| {
            let mut headers = head.lines().filter_map(|line| line.split_once(": "));
            headers.find(|(name, _)| name.eq_ignore_ascii_case(expected)).map(|(_, value)| value)
        };
        let length = header("Content-Length").map_or(0, |length| length.parse().unwrap());
        if body.len() < length {
            continue;
        }
        let mut response = handle_request(head, body, shared, fault);
        if fault == Fault::ForgetThenFail && head.contains("/channel/messagesync") {
            if std::mem::take(&mut shared.lock().unwrap().stored).is_empty() {
                return;
            }
            response = json!({ "messages": [] }).to_string();
        }
        let head_size = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", response.len());
        // The client may have disconnected.
        let _ = socket.write_all((head_size + &response).as_bytes());
        if header("Connection") == Some("close") {
            return;
        }
        request.clear();
    }
}

/// Returns the response body for an API request.
fn handle_request(head: &str, body: &str, shared: &Shared, fault: Fault) -> String {
    let path = head.split(' ').nth(1).unwrap();
    let json: Value = serde_json::from_str(body).unwrap_or_default();
    let mut state = shared.lock().unwrap();
    let channel = json["channel_id"].as_str().unwrap_or_default().to_owned();
    match path {
        "/channel" | "/channel/subscriber_add" => {
            let members = json["subscribers"].as_array().unwrap();
            let members = members.iter().map(|uid| uid.as_str().unwrap().to_owned());
            state.groups.entry(channel).or_default().extend(members);
            "{}".to_owned()
        }
        "/message/send" => {
            state.messages += 1;
            let is_stored = fault != Fault::ForgetSome || state.messages % 50 != 0;
            let kind = u8::try_from(json["channel_type"].as_u64().unwrap()).unwrap();
            let from = json["from_uid"].as_str().unwrap();
            let stored = state.stored.entry(stored_id(from, &channel, kind)).or_default();
            let message = json!({
                "message_seq": stored.len() + 1,
                "client_msg_no": json["client_msg_no"],
                "stream_data": "",
            });
            stored.push(is_stored.then_some(message));
            json!({ "message_id": state.messages }).to_string()
        }
        "/message/event" => {
            state.messages += 1;
            let id = state.messages;
            let text = json["payload"]["delta"].as_str().unwrap_or_default();
            let from = json["from_uid"].as_str().unwrap();
            let stored = state.stored.get_mut(&stored_id(from, &channel, 1)).unwrap();
            let mut messages = stored.iter_mut().flatten();
            let message =
                messages.find(|message| message["client_msg_no"] == json["client_msg_no"]);
            if fault != Fault::ForgetSome
                && let Some(message) = message
            {
                let so_far = message["stream_data"].as_str().unwrap();
                let mut all = STANDARD.decode_to_vec(so_far).unwrap();
                all.extend_from_slice(text.as_bytes());
                message["stream_data"] = STANDARD.encode_to_string(all).into();
            }
            if fault != Fault::LoseSome || id % 50 != 0 {
                let event = Event {
                    id: json["event_id"].as_str().unwrap(),
                    kind: json["event_type"].as_str().unwrap(),
                    timestamp: 0,
                    data: b"{}",
                };
                push(state.sessions.get(&channel).unwrap(), &event);
            }
            "{}".to_owned()
        }
        "/conversation/sync" => {
            let uid = json["uid"].as_str().unwrap();
            let own = state.stored.iter().filter(|(id, _)| id.split('@').any(|part| part == uid));
            let chats = own.map(
                |(_, messages)| json!({ "recents": messages.iter().flatten().collect::<Vec<_>>() }),
            );
            Value::from(chats.collect::<Vec<_>>()).to_string()
        }
        "/message/sync" => {
            let uid = json["uid"].as_str().unwrap();
            let own = state.stored.iter().filter(|(id, _)| id.split('@').any(|part| part == uid));
            let limit = usize::try_from(json["limit"].as_u64().unwrap()).unwrap();
            let messages = own.flat_map(|(_, messages)| messages.iter().flatten()).take(limit);
            json!(messages.collect::<Vec<_>>()).to_string()
        }
        "/channel/messagesync" => {
            let number = |name: &str| usize::try_from(json[name].as_u64().unwrap_or(0)).unwrap();
            let kind = u8::try_from(number("channel_type")).unwrap();
            let id = stored_id(json["login_uid"].as_str().unwrap(), &channel, kind);
            let stored = state.stored.get(&id).map_or(&[][..], Vec::as_slice);
            let from = number("start_message_seq").max(1) - 1;
            let messages = stored.iter().skip(from).flatten().take(number("limit"));
            json!({ "messages": messages.collect::<Vec<_>>() }).to_string()
        }
        "/user/onlinestatus" => {
            let uids = json.as_array().unwrap().iter();
            let online = uids.filter(|uid| state.sessions.contains_key(uid.as_str().unwrap()));
            let online: Vec<_> = online.map(|uid| json!({ "uid": uid, "online": 1 })).collect();
            json!(online).to_string()
        }
        "/varz" => r#"{"version":"1.2.3","commit":"c0ffee"}"#.to_owned(),
        "/varz/setting" => "{}".to_owned(),
        "/manager/login" => {
            assert_eq!((&json["username"], &json["password"]), (&"guest".into(), &"guest".into()));
            r#"{"token":"jwt"}"#.to_owned()
        }
        "/manager/overview" => {
            assert!(head.contains("\r\nAuthorization: Bearer jwt\r\n"), "{head}");
            "{}".to_owned()
        }
        _ => "{}".to_owned(),
    }
}
