//! A reader receives pushes, reconnects on failure and syncs missed messages after each CONNACK,
//! like an SDK. A visitor only connects and disconnects.

use std::{
    collections::{BTreeSet, HashMap},
    time::{Duration, Instant},
};

use super::{Keepalive, NodeSelector, Phase, World, plan::ReaderPlan};

use jindou_history::{Read, Session};
use jindou_testkit::{
    api::Stored,
    client::{Channel, Client, Event, Transport},
};

pub(super) struct Reader<'a> {
    world: &'a World,
    plan: &'a ReaderPlan,
    transport: Transport,
    route: NodeSelector<'a>,
    /// The seqs received in each channel.
    known: HashMap<String, ReceivedSeqs>,
}

#[derive(Default)]
struct ReceivedSeqs {
    contiguous: u32,
    above: BTreeSet<u32>,
}

impl ReceivedSeqs {
    fn add(&mut self, seq: u32) {
        if seq > self.contiguous {
            self.above.insert(seq);
        }
        while self.above.remove(&(self.contiguous + 1)) {
            self.contiguous += 1;
        }
    }
}

impl<'a> Reader<'a> {
    pub(super) fn new(world: &'a World, at: usize, seed: u64) -> Self {
        let transport = Transport::ALL[[0, 0, 0, 1, 2][at % 5]];
        let (plan, route) = (&world.plan.readers[at], NodeSelector::new(world, at, seed));
        Self { world, plan, transport, route, known: HashMap::new() }
    }

    pub(super) fn run(&mut self) {
        while let Some((mut client, endpoint)) =
            self.route.session(&self.plan.uid, self.transport, Phase::Settling)
        {
            let open = Session {
                uid: self.plan.uid.clone(),
                connection: self.world.connection(),
                node: endpoint.node,
                open: self.world.now(),
                closed: None,
            };
            self.catch_up();
            self.listen(&mut client, &open);
            if self.world.phase() == Phase::Finished {
                self.world.record(|h| h.sessions.push(open));
                return;
            }
            let closed = Some(self.world.now());
            self.world.record(|h| h.sessions.push(Session { closed, ..open }));
            self.route.switch_node();
        }
    }

    fn listen(&mut self, client: &mut Client, session: &Session) {
        let mut keepalive = Keepalive::new();
        while self.world.phase() < Phase::Finished && keepalive.check(client) {
            let event = client.next(Duration::from_millis(100));
            if event.is_some() {
                keepalive.last_received = Instant::now();
            }
            match event {
                Some((at, Event::Recv(received))) => {
                    let channel = World::channel_key(&self.plan.uid, &received.channel);
                    self.known.entry(channel).or_default().add(received.seq);
                    self.world.record_push(&self.plan.uid, session.connection, at, received);
                }
                Some((_, Event::Closed | Event::Disconnect { .. })) => return,
                Some((_, Event::Pong)) | None => {}
                Some((_, other)) => panic!("{}: {other:?}", self.plan.uid),
            }
        }
    }

    /// Syncs every channel from its first gap, using any node that responds.
    fn catch_up(&mut self) {
        let plan = self.plan;
        for channel in &plan.channels {
            while self.world.phase() < Phase::Finished && !self.read(channel) {
                self.route.world.sleep(Phase::Settling, super::RETRY_DELAY);
            }
        }
    }

    fn read(&mut self, of: &Channel) -> bool {
        let channel = World::channel_key(&self.plan.uid, of);
        let known = self.known.entry(channel.clone()).or_default();
        let from = known.contiguous + 1;
        let endpoints = self.world.endpoints();
        let endpoint = &endpoints[self.route.below(endpoints.len())];
        let api = jindou_testkit::api::Api::new(endpoint.http.clone())
            .with_timeout(Duration::from_secs(3));
        let start = self.world.now();
        let Ok(messages) = api.try_history(&self.plan.uid, of, from) else {
            return false;
        };
        let known = self.known.entry(channel.clone()).or_default();
        for Stored { seq, .. } in &messages {
            known.add(*seq);
        }
        let reader = self.plan.uid.clone();
        let end = self.world.now();
        let read = Read { channel, reader, start, end, from, settled: false, messages };
        self.world.record(|h| h.reads.push(read));
        true
    }
}

/// Alternates between being connected to some node and being offline.
pub(super) fn visit(world: &World, at: usize, seed: u64) {
    let uid = &world.plan.visitors[at];
    let mut route = NodeSelector::new(world, at, seed);
    while let Some((mut client, endpoint)) = route.session(uid, Transport::Tcp, Phase::Running) {
        let (connection, open) = (world.connection(), world.now());
        let end = Instant::now() + Duration::from_millis(2000 + route.below(20_000) as u64);
        let mut keepalive = Keepalive::new();
        while world.phase() == Phase::Running && Instant::now() < end && keepalive.check(&client) {
            match client.next(Duration::from_millis(100)) {
                Some((_, Event::Closed | Event::Disconnect { .. })) => break,
                Some(_) => keepalive.last_received = Instant::now(),
                None => {}
            }
        }
        drop(client);
        let (uid, closed) = (uid.clone(), Some(world.now()));
        let session = Session { uid, connection, node: endpoint.node, open, closed };
        world.record(|h| h.sessions.push(session));
        route.switch_node();
        let offline = Duration::from_millis(5000 + route.below(25_000) as u64);
        world.sleep(Phase::Running, offline);
    }
}
