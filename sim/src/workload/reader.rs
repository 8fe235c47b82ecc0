//! A reader receives pushes and syncs missed messages after every reconnect, like an SDK.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use super::{NodeSelector, Phase, RETRY_DELAY, WorkloadFeature, World, number, session};
use crate::{
    client::{Channel, Event},
    history::{Read, Session, Stored, Unacked},
};

/// The seqs a reader has seen: all up to `contiguous`, and those in `above`.
#[derive(Default)]
struct SeenSeqs {
    contiguous: u32,
    above: BTreeSet<u32>,
}

impl SeenSeqs {
    fn add(&mut self, seq: u32) {
        if seq > self.contiguous {
            self.above.insert(seq);
        }
        while self.above.remove(&(self.contiguous + 1)) {
            self.contiguous += 1;
        }
    }
}

struct Reader {
    at: usize,
    flag: u8,
    route: NodeSelector,
    known: BTreeMap<String, SeenSeqs>,
}

/// The delay before a device reconnects after losing connectivity.
const RECONNECT_DELAY: Duration = Duration::from_secs(3);

/// Runs one device until the workload finishes.
pub(super) async fn run(world: Rc<World>, at: usize, flag: u8) {
    let uid = world.plan.readers[at].uid.clone();
    let route = NodeSelector::new(&world, at + usize::from(flag));
    let mut reader = Reader { at, flag, route, known: BTreeMap::new() };
    while let Some(mut conn) = reader.route.session(&uid, flag, Phase::Settling).await {
        let open = Session {
            uid: uid.clone(),
            connection: world.connection(),
            node: number(conn.node),
            open: world.now(),
            closed: None,
        };
        reader.catch_up().await;
        world.listening.update(|count| count + 1);
        let is_lost = reader.listen(&mut conn, &open).await;
        world.listening.update(|count| count - 1);
        if world.phase() == Phase::Finished && conn.is_node_alive(&world) {
            world.record(|h| h.sessions.push(open));
            return;
        }
        let closed = Some(conn.end_time(&world));
        world.record(|h| h.sessions.push(Session { closed, ..open }));
        reader.route.fail_over();
        drop(conn);
        if is_lost {
            world.pause(Phase::Running, RECONNECT_DELAY).await;
        }
    }
}

impl Reader {
    /// Receives until the session ends. Returns whether the device caused the disconnect.
    async fn listen(&mut self, conn: &mut session::Session, session: &Session) -> bool {
        let world = self.route.world.clone();
        let mut offline_at = self.next_offline_at();
        while world.phase() < Phase::Finished {
            if world.phase() == Phase::Running && world.now() >= offline_at {
                if self.go_offline(conn, session).await {
                    return true;
                }
                offline_at = self.next_offline_at();
            }
            match conn.next(&self.route, Duration::from_millis(250)).await {
                Some(Event::Recv { channel, message, at }) => {
                    let name = channel.name(&session.uid);
                    self.known.entry(name).or_default().add(message.seq);
                    world.pushed(&session.uid, session.connection, &channel, (message, at));
                }
                Some(Event::Closed) => return false,
                Some(Event::Other) | None => {}
                Some(other @ Event::Ack { .. }) => panic!("{}: {other:?}", session.uid),
            }
        }
        false
    }

    fn sleeps(&self) -> bool {
        self.route.world.has_feature(WorkloadFeature::Sleep)
    }

    /// Whether this is a master device with offline webhooks enabled.
    fn is_master(&self) -> bool {
        self.flag == 0 && self.route.world.has_feature(WorkloadFeature::Webhooks)
    }

    /// When the device next goes offline.
    fn next_offline_at(&mut self) -> u64 {
        if !self.sleeps() && !self.is_master() {
            return u64::MAX;
        }
        self.route.world.now() + self.route.rng.between(1_000, 8_000) * 1_000_000
    }

    /// Suspends the device. It either resumes on the same connection or loses it with all unread
    /// input. Returns whether it was lost.
    async fn go_offline(&mut self, conn: &mut session::Session, session: &Session) -> bool {
        let world = self.route.world.clone();
        let is_tunnel = self.is_master() && (!self.sleeps() || self.route.rng.chance(50));
        let (min_ms, max_ms) = if is_tunnel { (500, 4_000) } else { (6_000, 12_000) };
        let time = Duration::from_millis(self.route.rng.between(min_ms, max_ms));
        world.listening.update(|count| count - 1);
        conn.sleep(&world, time).await;
        world.listening.update(|count| count + 1);
        if is_tunnel {
            let (uid, connection) = (session.uid.clone(), session.connection);
            let mut missed = conn.client.unread();
            missed.retain(|message| message.from != uid);
            let ids = missed.iter().map(|message| message.id).collect();
            world.cluster.trace.record(|| format!("{uid} disconnects with {ids:?} unacknowledged"));
            world.record(|h| h.unacked.push(Unacked { uid, connection, at: world.now(), ids }));
        }
        is_tunnel
    }

    /// Syncs every channel from its first gap, through any responsive node.
    async fn catch_up(&mut self) {
        let world = self.route.world.clone();
        for channel in &world.plan.readers[self.at].channels {
            while world.phase() < Phase::Finished && !self.read(channel).await {
                world.pause(Phase::Settling, RETRY_DELAY).await;
            }
        }
    }

    async fn read(&mut self, of: &Channel) -> bool {
        let world = self.route.world.clone();
        let uid = &world.plan.readers[self.at].uid;
        let channel = of.name(uid);
        let from = self.known.entry(channel.clone()).or_default().contiguous + 1;
        let node = *self.route.rng.pick(&world.cluster.nodes());
        let start = world.now();
        let Some(messages) = world.history(node, uid, of, from).await else { return false };
        let known = self.known.entry(channel.clone()).or_default();
        for Stored { seq, .. } in &messages {
            known.add(*seq);
        }
        let (reader, end) = (uid.clone(), world.now());
        let read = Read { channel, reader, start, end, from, settled: false, messages };
        world.record(|h| h.reads.push(read));
        true
    }
}
