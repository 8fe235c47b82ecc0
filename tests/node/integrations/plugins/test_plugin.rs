//! The test plugin. Message payloads control its behaviour.

use std::{
    collections::HashMap,
    fs::{self, File},
    io::Write as _,
    os::unix::net::UnixStream,
    path::PathBuf,
    process::{exit, id},
    thread,
    time::Duration,
};

use bytes::Bytes;
use prost::Message;
use serde_json::{Value, json};

use super::NO;
use crate::plugin_protocol::{
    frame::{Frame, Status},
    messages::{
        ConfigTemplate, Field, HttpRequest, HttpResponse, MessageBatch, PluginInfo, RecvPacket,
        SendPacket, SendReq, StartResponse,
    },
};

/// The frame kind of a message to a bound user.
const RECEIVE: u32 = 3;

/// The number of pipelined requests in a flood.
const FLOOD: u64 = 4_000;

/// Logged when the plugin keeps retrying after its registration is rejected.
pub(super) const RETRYING: &str = "retrying registration";

struct Plugin {
    socket: UnixStream,
    last_request_id: u64,
    config: Value,
    sandbox: PathBuf,
    node: u64,
}

/// Runs until the server disconnects or stops the plugin.
pub(super) fn run(socket: &str, methods: &str) {
    println!("it runs");
    let socket = UnixStream::connect(socket).unwrap();
    let (config, sandbox) = (Value::Null, PathBuf::new());
    let mut plugin = Plugin { socket, last_request_id: 0, config, sandbox, node: 0 };
    plugin.send(&Frame::Connect { id: 1, no: NO.to_owned() });
    let field = |name: &str, kind: &str| Field {
        name: name.to_owned(),
        kind: kind.to_owned(),
        label: String::new(),
    };
    let fields = vec![field("greeting", "string"), field("key", "secret")];
    let info = PluginInfo {
        no: NO.to_owned(),
        name: "whatever".to_owned(),
        methods: methods.split(',').map(str::to_owned).collect(),
        version: "1".to_owned(),
        config_template: Some(ConfigTemplate { fields }),
        ..PluginInfo::default()
    };
    let started = loop {
        let response = plugin.request("/plugin/start", info.encode_to_vec().into()).unwrap();
        let started = StartResponse::decode(response).unwrap();
        if started.success {
            break started;
        }
        eprintln!("{}", started.error);
        if std::env::var_os("JINDOU_TEST_STAYS").is_none() {
            exit(5);
        }
        // Like v2.2.5's SDK, keep running unconfigured and retry.
        println!("{RETRYING}");
        thread::sleep(Duration::from_millis(100));
    };
    assert!(fs::exists(&started.sandbox).unwrap());
    plugin.config = serde_json::from_slice(&started.config).unwrap_or_default();
    plugin.sandbox = started.sandbox.into();
    plugin.node = started.node_id;
    fs::write(plugin.sandbox.join("pid"), id().to_string()).unwrap();
    loop {
        let frame = plugin.recv();
        plugin.handle(frame);
    }
}

impl Plugin {
    fn send(&mut self, frame: &Frame) {
        if self.socket.write_all(&frame.encode()).is_err() {
            exit(0);
        }
    }

    fn recv(&mut self) -> Frame {
        Frame::read(&mut self.socket).unwrap_or_else(|_| exit(0))
    }

    /// Sends a request and handles other frames until the response arrives.
    fn request(&mut self, path: &str, body: Bytes) -> Result<Bytes, String> {
        self.last_request_id += 1;
        let own = self.last_request_id;
        self.send(&Frame::Request { id: own, path: path.to_owned(), body });
        loop {
            match self.recv() {
                Frame::Response { id, status: Status::Done, body } if id == own => return Ok(body),
                Frame::Response { id, status, body } if id == own => {
                    return Err(format!("{status:?} {}", String::from_utf8_lossy(&body)));
                }
                frame => self.handle(frame),
            }
        }
    }

    fn handle(&mut self, frame: Frame) {
        match frame {
            Frame::Request { id, path, body } => {
                let Some(body) = self.respond(&path, body) else { return };
                self.send(&Frame::Response { id, status: Status::Done, body });
                if path == "/stop" {
                    println!("it stops");
                    exit(0);
                }
            }
            Frame::Message { kind: RECEIVE, content } => {
                let received = RecvPacket::decode(content).unwrap();
                let words = format!("to {}: {}", received.channel_id, text(&received.payload));
                let response = SendReq {
                    from_uid: received.to_uid,
                    channel_id: received.from_uid,
                    channel_type: received.channel_type,
                    payload: words.into(),
                    ..SendReq::default()
                };
                self.request("/message/send", response.encode_to_vec().into()).unwrap();
            }
            Frame::Message { .. }
            | Frame::Connect { .. }
            | Frame::Connack { .. }
            | Frame::Response { .. }
            | Frame::Heartbeat => {}
        }
    }

    /// Returns the response body, or `None` to send no response.
    fn respond(&mut self, path: &str, body: Bytes) -> Option<Bytes> {
        match path {
            "/plugin/config_update" => {
                self.config = serde_json::from_slice(&body).unwrap();
                Some(Bytes::new())
            }
            "/plugin/send" => moderate(SendPacket::decode(body).unwrap()),
            "/plugin/persist_after" => self.record(&MessageBatch::decode(body).unwrap()),
            "/plugin/route" => {
                let request = HttpRequest::decode(body).unwrap();
                Some(self.route(request).encode_to_vec().into())
            }
            _ => Some(Bytes::new()),
        }
    }

    /// Records received messages. The first `crash` exits, the first `hold` gets no response,
    /// `slow` sleeps, and `flood` floods the server.
    fn record(&mut self, batch: &MessageBatch) -> Option<Bytes> {
        if batch.messages.iter().any(|message| message.payload == "slow") {
            thread::sleep(Duration::from_secs(10));
        }
        if batch.messages.iter().any(|message| message.payload == "flood") {
            let response = self.flood().to_string();
            fs::write(self.sandbox.join("flood"), response).unwrap();
        }
        for (words, is_end) in [("crash", true), ("hold", false)] {
            let marker = self.sandbox.join(words);
            if batch.messages.iter().any(|message| message.payload == words) && !marker.exists() {
                File::create(marker).unwrap();
                if is_end {
                    exit(4);
                }
                return None;
            }
        }
        let path = self.sandbox.join("heard");
        let mut received = File::options().create(true).append(true).open(path).unwrap();
        for message in &batch.messages {
            let (channel, seq) = (&message.channel_id, message.message_seq);
            let line = format!("{channel} {seq} {} {}\n", message.from, text(&message.payload));
            received.write_all(line.as_bytes()).unwrap();
        }
        Some(Bytes::new())
    }

    /// Pipelines many requests and counts the completed and rejected ones.
    fn flood(&mut self) -> Value {
        let first = self.last_request_id + 1;
        self.last_request_id += FLOOD;
        let request = |id| {
            let path = "/cluster/config".to_owned();
            Frame::Request { id, path, body: Bytes::new() }.encode()
        };
        let frames: Vec<u8> = (first..=self.last_request_id).flat_map(request).collect();
        let mut socket = self.socket.try_clone().unwrap();
        let writing = thread::spawn(move || socket.write_all(&frames).unwrap());
        let (mut done, mut rejected, mut others) = (0, 0, Vec::new());
        while done + rejected < FLOOD {
            match self.recv() {
                Frame::Response { status: Status::Done, .. } => done += 1,
                Frame::Response { .. } => rejected += 1,
                frame => others.push(frame),
            }
        }
        writing.join().unwrap();
        others.into_iter().for_each(|frame| self.handle(frame));
        json!({"done": done, "refused": rejected})
    }

    /// Proxies paths below `/ask` to the server and echoes all other requests.
    fn route(&mut self, request: HttpRequest) -> HttpResponse {
        let headers = HashMap::from([("X-From".to_owned(), "插件".to_owned())]);
        if let Some(path) = request.path.strip_prefix("/ask") {
            let (status, body) = match self.request(path, request.body) {
                Ok(body) => (200, body),
                Err(reason) => (400, reason.into()),
            };
            return HttpResponse { status, headers, body };
        }
        let response = json!({
            "node": self.node,
            "method": request.method, "path": request.path, "q": request.query.get("q"),
            "key": request.headers.get("X-Im-Key"), "config": self.config,
            "body": text(&request.body),
        });
        HttpResponse { status: 201, headers, body: response.to_string().into() }
    }
}

fn moderate(mut packet: SendPacket) -> Option<Bytes> {
    match &*packet.payload {
        b"silence" => return None,
        b"die" => exit(3),
        b"no" => packet.reason = 77,
        b"darn" => packet.payload = b"****".as_slice().into(),
        b"who" => {
            let conn = packet.conn.as_ref().unwrap();
            packet.payload =
                format!("{} on {} to {}", conn.uid, conn.device_id, packet.channel_id).into();
        }
        _ => {}
    }
    Some(packet.encode_to_vec().into())
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}
