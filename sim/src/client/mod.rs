//! A simulated client connection using the binary or JSON-RPC protocol.

mod binary;
mod json;
pub mod socket;

use std::{collections::VecDeque, rc::Rc, time::Duration};

use futures::future::LocalBoxFuture;
use jindou_core::model::id::NodeId;
use jindou_workload::{Channel, Connection, Event, Login};

use crate::{
    client::socket::{Socket, SocketEvent},
    cluster::Cluster,
    history::Stored,
    runtime::{Executor, ProcessId, SimRng, timeout},
};

/// A decoded server packet.
enum ServerPacket {
    /// The login response, and whether it succeeded.
    Login(bool),
    Ack {
        client_seq: u64,
        reason: u8,
        id: i64,
        seq: u32,
    },
    /// The reason code of a join.
    Joined(u8),
    Recv {
        channel: Channel,
        message: Stored,
    },
    Other,
    /// The connection is closing.
    End,
}

/// Encodes client packets and decodes server packets for one protocol.
trait Codec {
    fn login(&mut self, login: &Login<'_>) -> Vec<u8>;
    fn send(&self, client_seq: u64, to: &Channel, client_msg_no: &str, payload: &[u8]) -> Vec<u8>;
    fn join(&self, room: &Channel) -> Vec<u8>;
    fn acknowledge(&self, message: &Stored) -> Vec<u8>;
    fn ping(&self) -> Vec<u8>;
    fn read(&mut self, bytes: Vec<u8>) -> Vec<ServerPacket>;
}

/// A session.
pub struct Client {
    cluster: Rc<Cluster>,
    /// The node and process that accepted it.
    server: (NodeId, ProcessId),
    socket: Rc<Socket>,
    codec: Box<dyn Codec>,
    /// Packets received but not yet consumed.
    received: VecDeque<(ServerPacket, u64)>,
    client_seq: u64,
    last_received: u64,
    is_closed: bool,
    withholds_acks: bool,
}

impl Client {
    /// Logs in on a random shard of a node. Returns `None` on rejection or timeout.
    pub async fn login(
        cluster: &Rc<Cluster>,
        node: NodeId,
        login: &Login<'_>,
        is_binary: bool,
        rng: &mut SimRng,
    ) -> Option<Self> {
        let process = cluster.process(node)?;
        let mut rng = SimRng::new(rng.next(), "socket");
        let mailbox = rng.pick(&process.mailboxes).clone();
        if !mailbox.accepts_clients() {
            return None;
        }
        let mut codec: Box<dyn Codec> = if is_binary {
            Box::new(binary::Binary::new(rng.seed()))
        } else {
            Box::<json::Json>::default()
        };
        let socket = Socket::connect(process.process, &mailbox, rng);
        socket.write(codec.login(login));
        let mut client = Self {
            cluster: cluster.clone(),
            server: (node, process.process),
            socket,
            codec,
            received: VecDeque::new(),
            client_seq: 0,
            last_received: 0,
            is_closed: false,
            withholds_acks: false,
        };
        let response = timeout(login.timeout, client.receive()).await;
        // On failure, dropping the client closes the connection.
        matches!(response, Ok(Some((ServerPacket::Login(true), _)))).then_some(client)
    }

    fn take(&mut self, (input, at): (SocketEvent, u64)) {
        let packet = match input {
            SocketEvent::Closed => vec![ServerPacket::End],
            SocketEvent::Bytes(bytes) => self.codec.read(bytes),
        };
        self.received.extend(packet.into_iter().map(|packet| (packet, at)));
    }

    /// Returns the next packet, or `None` if the connection closed.
    async fn receive(&mut self) -> Option<(ServerPacket, u64)> {
        while self.received.is_empty() {
            let input = self.socket.next().await;
            self.take(input);
        }
        let (packet, at) = self.received.pop_front()?;
        self.last_received = at;
        self.is_closed = matches!(packet, ServerPacket::End);
        (!self.is_closed).then_some((packet, at))
    }

    /// Returns the next event. Messages are acknowledged, except in a room.
    async fn next_event(&mut self) -> Event {
        let Some((packet, at)) = self.receive().await else { return Event::Closed };
        match packet {
            ServerPacket::Recv { channel, message } => {
                if !channel.is_room() && !self.withholds_acks {
                    self.socket.write(self.codec.acknowledge(&message));
                }
                Event::Recv { channel, message, at }
            }
            ServerPacket::Ack { client_seq, reason, id, seq } => {
                Event::Ack { client_seq, reason, id, seq, at }
            }
            ServerPacket::Joined(reason) => Event::Joined { reason, at },
            ServerPacket::Login(_) | ServerPacket::Other | ServerPacket::End => Event::Other,
        }
    }
}

impl Connection for Client {
    fn send(&mut self, to: &Channel, client_msg_no: &str, payload: &[u8]) -> u64 {
        self.client_seq += 1;
        self.socket.write(self.codec.send(self.client_seq, to, client_msg_no, payload));
        self.client_seq
    }

    fn join(&mut self, room: &Channel) {
        self.socket.write(self.codec.join(room));
    }

    fn ping(&mut self) {
        self.socket.write(self.codec.ping());
    }

    fn withhold_acks(&mut self) {
        self.withholds_acks = true;
    }

    fn limit_output(&mut self, size_max: Option<usize>) {
        self.socket.limit_output(size_max);
    }

    fn has_overflowed(&self) -> bool {
        self.socket.has_overflowed()
    }

    fn next(&mut self, wait: Duration) -> LocalBoxFuture<'_, Option<Event>> {
        Box::pin(async move { timeout(wait, self.next_event()).await.ok() })
    }

    /// The arrival time of the last consumed packet.
    fn last_received(&self) -> u64 {
        self.last_received
    }

    /// A session that its node never closed ended with that node. The last receive time would be
    /// too early for a sleeping device, which sends no heartbeats.
    fn end_time(&self, is_timed_out: bool) -> u64 {
        let killed = Executor::current().killed_ns(self.server.1);
        if let Some(killed) = killed.filter(|_| !self.is_closed) {
            return killed.max(self.last_received);
        }
        let is_over = is_timed_out || self.is_closed || !self.is_node_alive();
        if is_over { self.last_received } else { Executor::current().now_ns() }
    }

    fn is_node_alive(&self) -> bool {
        let (node, process) = self.server;
        self.cluster.process(node).is_some_and(|running| running.process == process)
    }

    fn was_paused_since(&self, since: u64) -> bool {
        self.socket.was_paused_since(since)
    }

    fn take_unacked(&mut self) -> Vec<Stored> {
        while let Some(input) = self.socket.take() {
            self.take(input);
        }
        let message = |(packet, _)| match packet {
            ServerPacket::Recv { message, .. } => Some(message),
            _ => None,
        };
        self.received.drain(..).filter_map(message).collect()
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.socket.close();
    }
}
