//! JSON-RPC clients and backend requests.

use std::net::Ipv4Addr;

use jindou_core::model::stream::{StreamKey, StreamView};

use super::*;

/// The address of clients, unless a test names another.
pub(crate) const PEER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 9);

impl Nodes {
    /// Opens a connection on the node's next shard.
    pub(crate) fn accept(&mut self, node: usize, port: Port, peer: SocketAddr) -> Client {
        self.next_conn += 1;
        let count = u32::from(self.nodes[node].settings.shard_count);
        let shard = ShardId(u16::try_from(self.next_conn % count).unwrap());
        let client = Client { node, conn: ConnId::new(shard, self.next_conn, 1) };
        self.accept_as(client, port, peer);
        client
    }

    pub(crate) fn accept_as(&mut self, client: Client, port: Port, peer: SocketAddr) {
        let Client { node, conn } = client;
        self.clients.insert(client);
        self.event(node, conn.shard().0, Event::Opened { conn, port, peer });
    }

    pub fn connect(&mut self, node: usize, uid: &str) -> Client {
        self.connect_as(node, uid, "d")
    }

    pub fn connect_as(&mut self, node: usize, uid: &str, device: &str) -> Client {
        let client = self.begin_connect(node, uid, device);
        self.run();
        let response = self.take_output(client).into_iter().next().unwrap_or(Value::Null);
        assert_eq!(response["result"]["reasonCode"], 1, "{response}");
        client
    }

    pub fn disconnect(&mut self, client: Client) {
        self.event(client.node, client.conn.shard().0, Event::Closed { conn: client.conn });
    }

    /// Connects without waiting.
    pub fn begin_connect(&mut self, node: usize, uid: &str, device: &str) -> Client {
        self.begin_connect_with_token(node, (uid, device), "")
    }

    pub fn begin_connect_with_token(
        &mut self,
        node: usize,
        (uid, device): (&str, &str),
        token: &str,
    ) -> Client {
        let client = self.accept(node, Port::Tcp, PEER);
        let params = json!({"uid": uid, "deviceId": device, "deviceFlag": 0, "token": token});
        self.write(client, &json!({"method": "connect", "id": "c", "params": params}));
        client
    }

    pub fn write(&mut self, client: Client, object: &Value) {
        self.write_bytes(client, object.to_string().as_bytes());
    }

    pub fn write_bytes(&mut self, client: Client, bytes: &[u8]) {
        let shard = usize::from(client.conn.shard().0);
        if let Some(inbox) = self.nodes[client.node].inboxes.get_mut(shard) {
            inbox.push_bytes(client.conn, bytes, 0);
        }
    }

    /// Sends without waiting.
    pub fn send(&mut self, client: Client, channel: &str, kind: u8, number: &str) {
        self.send_payload(client, channel, kind, number, "aGk=");
    }

    /// Like `send`, with a base64 payload.
    pub fn send_payload(
        &mut self,
        client: Client,
        channel: &str,
        kind: u8,
        number: &str,
        payload: &str,
    ) {
        let params = json!({"channelId": channel, "channelType": kind, "clientMsgNo": number,
                            "payload": payload});
        self.write(client, &json!({"method": "send", "id": number, "params": params}));
    }

    /// Sends `size` bytes of payload to a group channel.
    pub fn send_large(&mut self, client: Client, group: &str, number: &str, size: usize) {
        self.send_payload(client, group, 2, number, &"AAAA".repeat(size / 3));
    }

    /// A message to a group that is not stored, and so has no seq.
    pub fn send_unstored(&mut self, client: Client, group: &str, number: &str) {
        let params = json!({"channelId": group, "channelType": 2, "clientMsgNo": number,
                            "payload": "aGk=", "header": {"noPersist": true}});
        self.write(client, &json!({"method": "send", "id": number, "params": params}));
    }

    pub fn is_closed(&self, client: Client) -> bool {
        self.closed.contains(&client)
    }

    /// The bytes received since the last call.
    pub fn take_bytes(&mut self, client: Client) -> Vec<u8> {
        self.outputs.remove(&client).unwrap_or_default()
    }

    pub(crate) fn take_objects(&mut self, client: Client) -> Vec<Value> {
        let bytes = self.take_bytes(client);
        let stream = serde_json::Deserializer::from_slice(&bytes).into_iter();
        stream.map(|object| object.expect("whole objects")).collect()
    }

    /// Returns the objects received since the last call, and acknowledges every RECV.
    pub fn take_output(&mut self, client: Client) -> Vec<Value> {
        let objects = self.take_objects(client);
        if !self.closed.contains(&client) {
            for object in objects.iter().filter(|object| object["method"] == "recv") {
                let ack = json!({"messageId": object["params"]["messageId"],
                                 "messageSeq": object["params"]["messageSeq"]});
                self.write(client, &json!({"method": "recvack", "params": ack}));
            }
        }
        objects
    }

    /// Returns the SENDACKs and RECVs received since the last call.
    pub fn receive(&mut self, client: Client) -> (Vec<Ack>, Vec<Recv>) {
        let (mut acks, mut recvs) = (Vec::new(), Vec::new());
        for object in self.take_output(client) {
            if object["method"] == "recv" {
                let params = &object["params"];
                let channel = params["channelId"].as_str().unwrap().to_owned();
                recvs.push((channel, params["messageSeq"].as_u64().unwrap()));
            } else if let Some(reason) = object["result"]["reasonCode"].as_u64() {
                let seq = object["result"]["messageSeq"].as_u64().unwrap_or(0);
                acks.push((object["id"].as_str().unwrap().to_owned(), reason, seq));
            }
        }
        (acks, recvs)
    }

    /// Sends a message and returns (reason, seq).
    pub fn send_wait(
        &mut self,
        client: Client,
        channel: &str,
        kind: u8,
        number: &str,
    ) -> (u64, u64) {
        self.send(client, channel, kind, number);
        self.run();
        let (acks, _) = self.receive(client);
        let ack = acks.into_iter().find(|(id, ..)| id == number).expect("a SENDACK");
        (ack.1, ack.2)
    }

    // ---- backend ----

    pub fn request(&mut self, node: usize, to: Target, request: Request) -> RequestToken {
        self.request_at((node, ShardId(0)), to, request)
    }

    pub fn request_at(
        &mut self,
        (node, shard): (usize, ShardId),
        to: Target,
        request: Request,
    ) -> RequestToken {
        self.next_token += 1;
        let token = RequestToken(self.next_token);
        self.pending_requests.insert(token, node);
        self.event(node, shard.0, Event::Request { token, to, request });
        token
    }

    pub fn take_reply(&mut self, token: RequestToken) -> Option<Reply> {
        self.replies.remove(&token)
    }

    pub fn request_wait(&mut self, node: usize, id: &str, request: Request) -> Reply {
        let token = self.request(node, Target::Id(id.into()), request);
        self.run();
        self.take_reply(token).expect("a reply")
    }

    pub fn create_group(&mut self, id: &str, members: &[&str]) {
        let members = members.iter().map(|m| Name::from(*m)).collect();
        let info = Some(ChannelInfo::default());
        let request =
            Request::WriteChannel { channel: ChannelId::new(id, 2), info, reset: false, members };
        assert!(matches!(self.request_wait(0, id, request), Reply::Done));
    }

    /// The `client_msg_no` of each of a channel's messages, in seq order.
    pub fn stored(&self, channel: &ChannelId) -> Vec<String> {
        let raft_group = channel.raft_group(self.raft_group_count);
        self.store_of(self.leaders[&raft_group]).with(raft_group, |rows| {
            let messages = rows.messages.get(channel).into_iter().flat_map(BTreeMap::values);
            messages.map(|message| message.client_msg_no.to_string()).collect()
        })
    }

    /// A user's devices that have their own command message cursors.
    pub fn command_devices(&self, uid: &str) -> Vec<Name> {
        let raft_group = self.raft_group_of(uid);
        self.store_of(self.leaders[&raft_group]).with(raft_group, |rows| {
            rows.command_devices.get(uid).into_iter().flat_map(BTreeMap::keys).cloned().collect()
        })
    }

    /// A stream in the store of a node.
    pub fn view_at(&self, node: usize, stream: &StreamKey) -> StreamView {
        self.nodes[node].store.stream(stream)
    }

    /// Whether all replicas that are alive have the same rows.
    pub fn replicas_agree(&self) -> bool {
        let alive: Vec<&Node> =
            self.nodes[..self.replicas].iter().filter(|node| node.alive).collect();
        alive.windows(2).all(|pair| pair[0].store == pair[1].store)
    }
}
