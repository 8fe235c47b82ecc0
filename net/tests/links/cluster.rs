//! Test support: in-process nodes with recorded link events, a proxy and a mock peer.

use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    rc::Rc,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use jindou_core::{
    effect::{Inbox, Now, Outbox, PeerState},
    model::id::{NodeId, ShardAddr, ShardId},
};
use jindou_net::{
    ClusterSecret, Driver, DriverKind, Gatekeeper, HelloInfo, Identity, LinkInbound, LinkRejection,
    LinkSettings, Links, NetSettings, Purpose, RejectionCode, Responder, ShardContext, ShardWaker,
    Shards, ShardsSettings, bind,
    link::{
        frame::{Frame, FrameReader},
        hello::{Challenge, DiskPositions, Endpoint, Hello, VERSION_MAX},
    },
    start,
};

use crate::common::{IDLE, NoopExecutor, TIMEOUT, connect};

/// A recorded `LinkInbound` callback.
#[derive(Clone, Debug)]
pub(crate) enum LinkEvent {
    Envelopes { shard: u16, from: ShardAddr, body: Bytes },
    Peer { shard: u16, node: u64, state: PeerState },
    HeartbeatAck { shard: u16, node: u64, sent_ms: u64 },
    Heartbeat { shard: u16, node: u64 },
    Rejected { rejection: LinkRejection },
}

/// Admits members, and any node for a control message.
pub(crate) struct Members(pub(crate) Mutex<Vec<u64>>);

impl Gatekeeper for Members {
    fn admit(&self, hello: &HelloInfo) -> Result<(), LinkRejection> {
        let is_member = self.0.lock().unwrap().contains(&hello.node.0);
        if is_member || hello.purpose == Purpose::Control {
            return Ok(());
        }
        let text = format!("node {} is not a member: let it join first", hello.node.0);
        Err(LinkRejection::new(RejectionCode::NotMember, text))
    }
}

/// Records events. Echoes Raft frames with their destination, and control messages with their
/// sender.
struct Recorder {
    shard: u16,
    seen: flume::Sender<LinkEvent>,
}

impl LinkInbound for Recorder {
    fn raft(&self, from: NodeId, group: u16, frame: Bytes, respond: Responder) {
        // This payload suppresses the response.
        if frame != "nothing" {
            let head = format!("{} {} {group} ", from.0, self.shard);
            respond([head.as_bytes(), &frame].concat().into());
        }
    }

    fn envelopes(&self, from: ShardAddr, body: Bytes) {
        let _ = self.seen.send(LinkEvent::Envelopes { shard: self.shard, from, body });
    }

    fn control(&self, from: HelloInfo, body: Bytes, respond: Responder) {
        let text = [format!("{} ", from.node.0).as_bytes(), &body].concat();
        if body == "slow" {
            drop(monoio::spawn(async move {
                monoio::time::sleep(Duration::from_millis(3_000)).await;
                respond(text.into());
            }));
        } else {
            respond(text.into());
        }
    }

    fn peer(&self, node: NodeId, state: PeerState) {
        let _ = self.seen.send(LinkEvent::Peer { shard: self.shard, node: node.0, state });
    }

    fn on_heartbeat(&self, from: NodeId, _: u64) {
        let _ = self.seen.send(LinkEvent::Heartbeat { shard: self.shard, node: from.0 });
    }

    fn on_heartbeat_ack(&self, node: NodeId, sent_ms: u64) {
        let _ =
            self.seen.send(LinkEvent::HeartbeatAck { shard: self.shard, node: node.0, sent_ms });
    }

    fn on_rejected(&self, _: NodeId, rejection: &LinkRejection) {
        let _ = self.seen.send(LinkEvent::Rejected { rejection: rejection.clone() });
    }
}

type Command = Box<dyn FnOnce(&Links) + Send>;

#[derive(Clone)]
pub(crate) struct NodeBuilder {
    pub(crate) driver: DriverKind,
    pub(crate) settings: LinkSettings,
    pub(crate) cluster_id: u64,
    pub(crate) secret: Option<ClusterSecret>,
    pub(crate) members: Vec<u64>,
}

impl NodeBuilder {
    pub(crate) fn new(driver: DriverKind, node: u64, shard_count: u16) -> Self {
        // The first incarnation. Restart tests increment it.
        let settings = LinkSettings::new(NodeId(node), node * 100, shard_count, 64);
        Self { driver, settings, cluster_id: 7, secret: None, members: (1..=9).collect() }
    }

    pub(crate) fn start(self) -> Node {
        self.start_at(SocketAddr::from(([127, 0, 0, 1], 0)))
    }

    pub(crate) fn start_at(self, address: SocketAddr) -> Node {
        let shard_count = self.settings.shard_count;
        let sockets = bind(address, shard_count).unwrap();
        let address = sockets[0].local_addr().unwrap();
        let seed = [u8::try_from(self.settings.incarnation % 251).unwrap(); 32];
        let gate = Arc::new(Members(Mutex::new(self.members)));
        let keeper = Arc::clone(&gate) as Arc<dyn Gatekeeper>;
        let identity = Identity::new(shard_count, self.cluster_id, self.secret, seed, keeper);
        let (seen, events) = flume::unbounded();
        let (ready, readies) = flume::unbounded::<(u16, flume::Sender<Command>, ShardWaker)>();
        let shards_settings = ShardsSettings {
            shard_count,
            cpus: Vec::new(),
            driver: self.driver,
            net: NetSettings::default(),
        };
        let (sockets, settings) = (Arc::new(sockets), self.settings);
        let named = Arc::clone(&identity);
        let shards = start(&shards_settings, async move |context: ShardContext| {
            let (handle, shard) = (context.handle.clone(), context.shard);
            let idle = |_: Now, _: &mut Inbox, _: &mut Outbox| IDLE;
            let driver = Driver::new(context, idle, NoopExecutor).unwrap();
            let recorder = Rc::new(Recorder { shard: shard.0, seen });
            let links = Links::new(handle.clone(), settings, identity, recorder);
            let socket = sockets[usize::from(shard.0)].try_clone().unwrap();
            drop(sockets);
            links.listen(socket).unwrap();
            let (sender, commands) = flume::unbounded::<Command>();
            let clone = links.clone();
            handle.add_source(move |_| {
                for command in commands.try_iter() {
                    command(&clone);
                }
                false
            });
            ready.send((shard.0, sender, handle.waker())).unwrap();
            drop(ready);
            let _ended = driver.run().await;
            links.stop();
        })
        .unwrap();
        let mut commands: Vec<_> =
            (0..shard_count).map(|_| readies.recv_timeout(TIMEOUT).unwrap()).collect();
        commands.sort_by_key(|&(shard, ..)| shard);
        let commands = commands.into_iter().map(|(_, sender, waker)| (sender, waker)).collect();
        Node { shard_count, address, gate, identity: named, commands, events, shards: Some(shards) }
    }
}

/// A running node.
pub(crate) struct Node {
    pub(crate) shard_count: u16,
    pub(crate) address: SocketAddr,
    pub(crate) gate: Arc<Members>,
    pub(crate) identity: Arc<Identity>,
    commands: Vec<(flume::Sender<Command>, ShardWaker)>,
    pub(crate) events: flume::Receiver<LinkEvent>,
    shards: Option<Shards>,
}

impl Node {
    /// Runs a closure on a shard's thread and returns its result.
    pub(crate) fn on<T: Send + 'static>(
        &self,
        shard: u16,
        run: impl FnOnce(&Links) -> T + Send + 'static,
    ) -> T {
        let (sender, result) = flume::bounded(1);
        self.post(shard, move |links| sender.send(run(links)).unwrap());
        result.recv_timeout(TIMEOUT).unwrap()
    }

    /// Schedules a closure on a shard's thread.
    pub(crate) fn post(&self, shard: u16, run: impl FnOnce(&Links) + Send + 'static) {
        let (commands, waker) = &self.commands[usize::from(shard)];
        commands.send(Box::new(run)).unwrap();
        waker.wake();
    }

    /// Runs a future on a shard's thread and returns its result.
    pub(crate) fn wait_on<T: Send + 'static, F: Future<Output = T> + 'static>(
        &self,
        shard: u16,
        run: impl FnOnce(&Links) -> F + Send + 'static,
    ) -> T {
        self.spawn_on(shard, run).recv_timeout(TIMEOUT).unwrap()
    }

    /// Like `wait_on`, but returns a receiver for the result.
    pub(crate) fn spawn_on<T: Send + 'static, F: Future<Output = T> + 'static>(
        &self,
        shard: u16,
        run: impl FnOnce(&Links) -> F + Send + 'static,
    ) -> flume::Receiver<T> {
        let (sender, result) = flume::bounded(1);
        self.post(shard, move |links| {
            let future = run(links);
            drop(monoio::spawn(async move {
                let _ = sender.send(future.await);
            }));
        });
        result
    }

    /// Makes every shard dial a node.
    pub(crate) fn dial(&self, node: u64, address: SocketAddr) {
        for shard in 0..self.shard_count {
            let address = address.to_string();
            self.on(shard, move |links| links.set_peer(NodeId(node), Some(address)));
        }
    }

    /// Waits for the first matching event, discarding others.
    pub(crate) fn wait_for<T>(&self, mut find: impl FnMut(LinkEvent) -> Option<T>) -> T {
        let begin = Instant::now();
        loop {
            let left = TIMEOUT.saturating_sub(begin.elapsed());
            let seen = self.events.recv_timeout(left).expect("timed out waiting for event");
            if let Some(found) = find(seen) {
                return found;
            }
        }
    }

    /// Waits until every shard has reported a matching state for `node`.
    pub(crate) fn wait_for_peer(&self, node: u64, is: impl Fn(PeerState) -> bool) {
        let mut left: Vec<u16> = (0..self.shard_count).collect();
        while !left.is_empty() {
            let at = self.wait_for(|seen| match seen {
                LinkEvent::Peer { shard, node: of, state } if of == node && is(state) => {
                    Some(shard)
                }
                _ => None,
            });
            left.retain(|&shard| shard != at);
        }
    }

    pub(crate) fn wait_for_up(&self, node: u64) {
        self.wait_for_peer(node, |state| matches!(state, PeerState::Up { .. }));
    }

    pub(crate) fn wait_for_rejection(&self) -> LinkRejection {
        self.wait_for(|seen| match seen {
            LinkEvent::Rejected { rejection, .. } => Some(rejection),
            _ => None,
        })
    }

    /// Sends numbers, each of 8 bytes, from one shard to one of another node.
    pub(crate) fn send(
        &self,
        shard: u16,
        to: u64,
        place: u16,
        numbers: std::ops::Range<u64>,
    ) -> bool {
        self.on(shard, move |links| send(links, to, place, numbers))
    }

    pub(crate) fn counters(&self) -> &[Arc<jindou_net::Counters>] {
        self.shards.as_ref().unwrap().counters()
    }
}

pub(crate) fn send(links: &Links, to: u64, place: u16, numbers: std::ops::Range<u64>) -> bool {
    let place = jindou_core::effect::RemoteTarget::Shard(ShardId(place));
    let mut is_sent = true;
    for number in numbers {
        let encode = |out: &mut Vec<u8>| out.extend_from_slice(&number.to_le_bytes());
        is_sent &= links.send(NodeId(to), place, encode).is_ok();
    }
    is_sent
}

pub(crate) fn numbers(body: &[u8]) -> Vec<u64> {
    assert_eq!(body.len() % 8, 0);
    body.chunks(8).map(|number| u64::from_le_bytes(number.try_into().unwrap())).collect()
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(shards) = self.shards.take() {
            shards.stop().drain();
            let result = shards.wait();
            if !std::thread::panicking() {
                result.unwrap();
            }
        }
    }
}

/// A TCP proxy that can drop its connections.
pub(crate) struct Proxy {
    pub(crate) address: SocketAddr,
    streams: Arc<Mutex<Vec<TcpStream>>>,
    is_open: Arc<AtomicBool>,
}

impl Proxy {
    pub(crate) fn new(target: SocketAddr) -> Self {
        Self::start(target, None)
    }

    /// Limits each direction of each connection to `rate` bytes per second.
    pub(crate) fn throttled(target: SocketAddr, rate: u32) -> Self {
        Self::start(target, Some(rate))
    }

    fn start(target: SocketAddr, rate: Option<u32>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        if rate.is_some() {
            socket2::SockRef::from(&listener).set_recv_buffer_size(128 << 10).unwrap();
        }
        let address = listener.local_addr().unwrap();
        let streams: Arc<Mutex<Vec<TcpStream>>> = Arc::default();
        let is_open = Arc::new(AtomicBool::new(true));
        let (tracked, open) = (Arc::clone(&streams), Arc::clone(&is_open));
        std::thread::spawn(move || {
            for client in listener.incoming() {
                let client = client.unwrap();
                if !open.load(Ordering::SeqCst) {
                    continue;
                }
                let Ok(server) = TcpStream::connect(target) else {
                    continue;
                };
                client.set_nodelay(true).unwrap();
                server.set_nodelay(true).unwrap();
                // Register before forwarding, so that `cut` covers every connection.
                tracked.lock().unwrap().push(client.try_clone().unwrap());
                for (from, to) in [(&client, &server), (&server, &client)] {
                    let (from, to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
                    std::thread::spawn(move || copy(from, to, rate));
                }
            }
        });
        Self { address, streams, is_open }
    }

    /// Drops the `count` newest connections.
    pub(crate) fn cut(&self, count: usize) {
        let mut streams = self.streams.lock().unwrap();
        for stream in streams.drain(..).rev().take(count) {
            let _ = stream.shutdown(std::net::Shutdown::Both);
        }
    }

    /// Enables or disables new connections.
    pub(crate) fn set_open(&self, is_open: bool) {
        self.is_open.store(is_open, Ordering::SeqCst);
    }
}

fn copy(from: TcpStream, mut to: TcpStream, rate: Option<u32>) {
    const STEP_SIZE: u64 = 64 << 10;
    while let Ok(STEP_SIZE) = std::io::copy(&mut (&from).take(STEP_SIZE), &mut to) {
        if let Some(rate) = rate {
            std::thread::sleep(Duration::from_secs(STEP_SIZE) / rate);
        }
    }
    let _ = from.shutdown(std::net::Shutdown::Both);
    let _ = to.shutdown(std::net::Shutdown::Both);
}

/// A scripted link endpoint with one shard and no secret.
pub(crate) struct MockPeer {
    pub(crate) stream: TcpStream,
    reader: FrameReader,
}

pub(crate) fn side(node: u64, incarnation: u64) -> Endpoint {
    Endpoint {
        node: NodeId(node),
        incarnation,
        shard: 0,
        shard_count: 1,
        raft_group_count: 64,
        cluster_id: 7,
        has_secret: false,
        nonce: [9; 32],
    }
}

pub(crate) fn hello(node: u64, incarnation: u64) -> Hello {
    let side = side(node, incarnation);
    Hello {
        version_min: 1,
        version_max: VERSION_MAX,
        purpose: Purpose::Bundle,
        target_shard: 0,
        side,
        disks: DiskPositions::default(),
    }
}

impl MockPeer {
    pub(crate) fn new(stream: TcpStream) -> Self {
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Self { stream, reader: FrameReader::new(1 << 24) }
    }

    /// Connects and sends `hello` without reading the response.
    pub(crate) fn dial(address: SocketAddr, hello: &Hello) -> Self {
        let mut peer = Self::new(connect(address));
        peer.send_frame(&Frame::Hello(hello.encode().into()));
        peer
    }

    /// Connects and completes the handshake.
    pub(crate) fn handshake(address: SocketAddr, hello: &Hello) -> Self {
        let mut peer = Self::dial(address, hello);
        assert!(matches!(peer.recv_frame(), Some(Frame::Challenge(_))));
        peer.send_frame(&Frame::Proof(Bytes::new()));
        assert_eq!(peer.recv_frame(), Some(Frame::Welcome));
        peer
    }

    /// Accepts a link as `side` and completes the handshake.
    pub(crate) fn accept(listener: &TcpListener, side: Endpoint) -> Self {
        let mut peer = Self::new(listener.accept().unwrap().0);
        let Some(Frame::Hello(body)) = peer.recv_frame() else {
            panic!("no hello");
        };
        assert!(Hello::decode(&body).is_some());
        let challenge =
            Challenge { version: VERSION_MAX, side, proof: None, disks: DiskPositions::default() };
        peer.send_frame(&Frame::Challenge(challenge.encode().into()));
        assert_eq!(peer.recv_frame(), Some(Frame::Proof(Bytes::new())));
        peer.send_frame(&Frame::Welcome);
        peer
    }

    pub(crate) fn send_frame(&mut self, frame: &Frame) {
        let mut bytes = Vec::new();
        frame.encode(&mut bytes);
        self.stream.write_all(&bytes).unwrap();
    }

    /// The next frame; `None`: the link was closed.
    pub(crate) fn recv_frame(&mut self) -> Option<Frame> {
        let mut buffer = [0; 4096];
        loop {
            if let Some(frame) = self.reader.next().unwrap() {
                return Some(frame);
            }
            match self.stream.read(&mut buffer) {
                Ok(0) => return None,
                Ok(size) => self.reader.push(&buffer[..size]),
                Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => return None,
                // A read with a timeout is not restarted automatically.
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
                Err(error) => panic!("{error}"),
            }
        }
    }
}

/// Sleeps when there is no event to wait for.
pub(crate) fn sleep_ms(ms: u64) {
    std::thread::sleep(Duration::from_millis(ms));
}
