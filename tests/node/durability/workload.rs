//! The crash-test workload. Writers use every transport, reconnect, and retry sends with unknown
//! outcomes while readers receive. Their operations are recorded in a [`History`].

use std::{
    collections::VecDeque,
    io,
    sync::{
        Arc, Mutex, RwLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use jindou_testkit::{
    SeededRng, TEST_TIMEOUT,
    api::{Api, Stored},
    client::{Channel, Client, Event, Login, PERSON, Received, SUCCESS, Transport},
    eventually,
    node::Node,
};
use rand_chacha::ChaCha8Rng;
use rand_core::Rng;
use serde_json::Value;

use jindou_history::{Attempt, History, Outcome, Push, Read, assert_holds};

/// SENDs in flight per connection.
const WINDOW: usize = 16;

/// Writers `w0`, `w1`, … send to one group and to the user `peer`.
pub struct Workload {
    api: Api,
    group: Channel,
    peer: String,
    writers: Vec<(String, Ingress)>,
    start: Instant,
    connections: AtomicU64,
    /// SENDs acknowledged so far.
    acked: AtomicU64,
    stop: AtomicBool,
    /// Set while all channels are read. Writers slow down so that the read can finish.
    reading: AtomicBool,
    history: Mutex<History>,
    /// Write-locked while the node is down.
    node: Arc<RwLock<Node>>,
}

/// The interface through which a writer sends.
#[derive(Clone, Copy, Debug)]
pub enum Ingress {
    Client(Transport),
    Http,
}

/// A message awaiting acknowledgement.
#[derive(Clone)]
struct PendingMessage {
    channel: Channel,
    client_msg_no: String,
    payload: Vec<u8>,
}

impl Workload {
    /// Creates the group on a running node.
    pub fn new(node: Arc<RwLock<Node>>, ingresses: &[Ingress]) -> Arc<Self> {
        let api = node.read().unwrap().api();
        let name = |(i, ingress): (usize, &Ingress)| (format!("w{i}"), *ingress);
        let writers: Vec<_> = ingresses.iter().enumerate().map(name).collect();
        let mut members: Vec<_> = writers.iter().map(|(uid, _)| uid.as_str()).collect();
        members.push("reader");
        let group = api.group("durable", &members);
        Arc::new(Self {
            api,
            group,
            peer: "peer".to_owned(),
            writers,
            start: Instant::now(),
            connections: AtomicU64::new(1),
            acked: AtomicU64::new(0),
            stop: AtomicBool::new(false),
            reading: AtomicBool::new(false),
            history: Mutex::new(History::default()),
            node,
        })
    }

    fn now(&self) -> u64 {
        self.time(Instant::now())
    }

    fn time(&self, at: Instant) -> u64 {
        at.duration_since(self.start).as_nanos() as u64
    }

    fn connection(&self) -> u64 {
        self.connections.fetch_add(1, Ordering::Relaxed)
    }

    fn stopping(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// The canonical name of a channel, the same for all its users.
    fn name(&self, uid: &str, channel: &Channel) -> String {
        if channel.kind != PERSON {
            return channel.id.clone();
        }
        let mut pair = [uid, channel.id.as_str()];
        pair.sort_unstable();
        pair.join("@")
    }

    /// Starts all writers and the readers.
    pub fn run(self: &Arc<Self>, mut rng: impl FnMut() -> ChaCha8Rng) -> Vec<JoinHandle<()>> {
        let mut threads = Vec::new();
        for (uid, ingress) in &self.writers {
            let (workload, uid, ingress, rng) = (Arc::clone(self), uid.clone(), *ingress, rng());
            threads.push(thread::spawn(move || Writer::new(&workload, &uid, rng).run(ingress)));
        }
        for (uid, transport) in [("reader", Transport::Ws), ("peer", Transport::Tcp)] {
            let workload = Arc::clone(self);
            threads.push(thread::spawn(move || workload.listen(uid, transport)));
        }
        threads
    }

    /// Waits for `count` more acknowledgements.
    pub fn wait_for_acks(&self, count: u64) {
        let goal = self.acked.load(Ordering::Relaxed) + count;
        eventually("enough SENDACKs", || {
            (self.acked.load(Ordering::Relaxed) >= goal).then_some(())
        });
    }

    /// Lets writers and readers finish their outstanding work and joins them.
    pub fn settle(&self, threads: Vec<JoinHandle<()>>) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in threads {
            thread.join().unwrap();
        }
    }

    /// Reads the history of every channel as its recipient.
    pub fn read(&self) {
        self.reading.store(true, Ordering::Relaxed);
        self.read_one("reader", &self.group);
        for (uid, _) in &self.writers {
            self.read_one(&self.peer, &Channel::person(uid));
        }
        self.reading.store(false, Ordering::Relaxed);
    }

    fn read_one(&self, reader: &str, channel: &Channel) {
        let start = self.now();
        let messages = self.api.history(reader, channel);
        let read = Read {
            channel: self.name(reader, channel),
            reader: reader.to_owned(),
            start,
            end: self.now(),
            from: 1,
            settled: true,
            messages,
        };
        self.history.lock().unwrap().reads.push(read);
    }

    /// The history recorded so far.
    pub fn history(&self) -> History {
        self.history.lock().unwrap().clone()
    }

    /// Retries the login until it succeeds. Returns `None` once the run is stopping.
    fn session(&self, uid: &str, transport: Transport) -> Option<Client> {
        let mut login = Login::new(uid, transport);
        login.device_id = format!("{uid}-{transport:?}");
        while !self.stopping() {
            let session = Client::login(&self.node.read().unwrap(), &login);
            match session {
                Ok(session) => return Some(session),
                Err(_) => thread::sleep(Duration::from_millis(20)),
            }
        }
        None
    }

    fn listen(&self, uid: &str, transport: Transport) {
        while let Some(mut client) = self.session(uid, transport) {
            let connection = self.connection();
            loop {
                match client.next(Duration::from_millis(100)) {
                    Some((_, Event::Recv(received))) => self.pushed(uid, connection, received),
                    Some((_, Event::Closed)) => break,
                    Some((_, Event::Pong)) => {}
                    Some((_, other)) => panic!("{uid}: {other:?}"),
                    None if self.stopping() => return,
                    None => {}
                }
            }
        }
    }

    fn pushed(&self, uid: &str, connection: u64, received: Received) {
        let push = Push {
            uid: uid.to_owned(),
            at: self.now(),
            channel: self.name(uid, &received.channel),
            connection,
            message: Stored {
                seq: received.seq,
                id: received.id,
                from: received.from,
                client_msg_no: received.client_msg_no,
                payload: received.payload,
            },
        };
        self.history.lock().unwrap().pushes.push(push);
    }
}

/// Checks G1 to G7 across `rounds` kills at random times. `after_kill` can simulate data loss on
/// the stopped node.
pub fn run_with_kills(mut rng: SeededRng, node: Node, rounds: u64, after_kill: impl Fn(&Node)) {
    // Two writers per binary transport, so that connections race.
    let ingresses = [
        Ingress::Client(Transport::Tcp),
        Ingress::Client(Transport::Tcp),
        Ingress::Client(Transport::Ws),
        Ingress::Client(Transport::Ws),
        Ingress::Client(Transport::Json),
        Ingress::Http,
    ];
    let node = Arc::new(RwLock::new(node));
    let workload = Workload::new(Arc::clone(&node), &ingresses);
    let threads = workload.run(|| rng.fork());
    for round in 1..=rounds {
        // Wait for a random number of acknowledgements and then a random delay.
        workload.wait_for_acks(rng.between(100, 2000));
        thread::sleep(Duration::from_micros(rng.between(0, 20_000)));
        {
            let mut node = node.write().unwrap();
            node.kill();
            after_kill(&node);
            node.restart();
        }
        workload.read();
        println!("round {round}: {} acknowledged", workload.acked.load(Ordering::Relaxed));
    }
    workload.settle(threads);
    workload.read();
    let history = workload.history();
    let (attempts, pushes) = (history.attempts.len(), history.pushes.len());
    println!("{attempts} attempts, {pushes} pushes over {rounds} kills");
    assert_holds(&history);
}

struct Writer<'a> {
    world: &'a Workload,
    uid: &'a str,
    rng: ChaCha8Rng,
    count: u64,
    /// Sends with an unknown outcome, retried in order before any new message (G4).
    unknown: VecDeque<PendingMessage>,
}

impl<'a> Writer<'a> {
    fn new(workload: &'a Workload, uid: &'a str, rng: ChaCha8Rng) -> Self {
        Self { world: workload, uid, rng, count: 0, unknown: VecDeque::new() }
    }

    fn run(&mut self, ingress: Ingress) {
        match ingress {
            Ingress::Http => self.run_http(),
            Ingress::Client(transport) => {
                while let Some(client) = self.world.session(self.uid, transport) {
                    self.run_session(client);
                    if self.world.stopping() && self.unknown.is_empty() {
                        return;
                    }
                }
            }
        }
    }

    fn next_message(&mut self) -> PendingMessage {
        if self.world.reading.load(Ordering::Relaxed) {
            thread::sleep(Duration::from_millis(5));
        }
        self.count += 1;
        let channel = match self.rng.next_u32() % 3 {
            0 => Channel::person(&self.world.peer),
            _ => self.world.group.clone(),
        };
        let mut payload = vec![0; (self.rng.next_u32() % 400 + 1) as usize];
        self.rng.fill_bytes(&mut payload);
        PendingMessage { channel, client_msg_no: format!("{}-{}", self.uid, self.count), payload }
    }

    fn attempt(&self, message: &PendingMessage, connection: u64, place: u64, sent: u64) -> Attempt {
        Attempt {
            channel: self.world.name(self.uid, &message.channel),
            sender: self.uid.to_owned(),
            client_msg_no: message.client_msg_no.clone(),
            payload: message.payload.clone(),
            node: 0,
            connection,
            place,
            wanted: sent,
            sent,
            outcome: Outcome::Unknown,
        }
    }

    fn record(&self, attempt: Attempt) {
        if matches!(attempt.outcome, Outcome::Acked { .. }) {
            self.world.acked.fetch_add(1, Ordering::Relaxed);
        }
        self.world.history.lock().unwrap().attempts.push(attempt);
    }

    /// Keeps a window of sends in flight until the connection is lost or the run ends.
    fn run_session(&mut self, mut client: Client) {
        let (connection, mut place) = (self.world.connection(), 0);
        let mut in_flight: VecDeque<(u32, PendingMessage, Attempt)> = VecDeque::new();
        let mut retries = std::mem::take(&mut self.unknown);
        loop {
            let open = !self.world.stopping() || !retries.is_empty();
            if open && in_flight.len() < WINDOW {
                let message = retries.pop_front().unwrap_or_else(|| self.next_message());
                let sent = self.world.now();
                place += 1;
                let attempt = self.attempt(&message, connection, place, sent);
                let written =
                    client.send(&message.channel, &message.client_msg_no, &message.payload);
                let client_seq = *written.as_ref().unwrap_or(&0);
                in_flight.push_back((client_seq, message, attempt));
                if written.is_err() {
                    break;
                }
                continue;
            }
            if in_flight.is_empty() {
                break;
            }
            match client.next(TEST_TIMEOUT) {
                Some((at, Event::Ack(ack))) => {
                    let found = in_flight.iter().position(|(seq, _, _)| *seq == ack.client_seq);
                    let found = found
                        .unwrap_or_else(|| panic!("{}: unexpected SENDACK: {ack:?}", self.uid));
                    let Some((_, _, mut attempt)) = in_flight.remove(found) else {
                        return;
                    };
                    attempt.outcome = match ack.reason {
                        SUCCESS => Outcome::Acked {
                            at: self.world.time(at),
                            id: ack.id,
                            seq: Some(ack.seq),
                        },
                        reason => Outcome::Refused { reason },
                    };
                    self.record(attempt);
                }
                Some((_, Event::Recv(received))) => {
                    self.world.pushed(self.uid, connection, received)
                }
                Some((_, Event::Closed)) => break,
                Some((_, other)) => panic!("{}: {other:?}", self.uid),
                None => panic!("{}: no SENDACK within {TEST_TIMEOUT:?}", self.uid),
            }
        }
        for (_, message, attempt) in in_flight {
            self.record(attempt);
            self.unknown.push_back(message);
        }
        self.unknown.append(&mut retries);
    }

    /// Sends sequentially over HTTP, retrying each message until it succeeds.
    fn run_http(&mut self) {
        while !self.world.stopping() {
            let message = self.next_message();
            loop {
                let body = Api::message(
                    self.uid,
                    &message.channel,
                    &message.client_msg_no,
                    &message.payload,
                );
                let sent = self.world.now();
                let mut attempt = self.attempt(&message, self.world.connection(), 0, sent);
                let reply = self.world.api.try_post("/message/send", &body);
                let outcome = reply.and_then(|reply| match reply.status {
                    200 => Ok(reply.json()["data"]["message_id"].clone()),
                    status => Err(io::Error::other(format!("status {status}"))),
                });
                let id = outcome.as_ref().ok().and_then(Value::as_i64);
                if let Some(id) = id {
                    let at = self.world.now();
                    attempt.outcome = Outcome::Acked { at, id, seq: None };
                }
                self.record(attempt);
                if id.is_some() {
                    break;
                }
                thread::sleep(Duration::from_millis(20));
            }
        }
    }
}
