//! A reader receives pushes and syncs missed messages after every reconnect, like an SDK.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use jindou_history::{Read, Session, Stored, Unacked};

use crate::{
    Channel, Event, NodeSelector, Phase, RETRY_DELAY, ReaderPlan, Workload, WorkloadFeature,
    WorkloadPlan, api::unchecked_reader, session,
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

/// A slow device takes one packet in this time.
const SLOW_READ_INTERVAL: Duration = Duration::from_millis(200);
/// The unread bytes at which a sleeping or slow device is closed. Most never reach the largest.
const OUTPUT_SIZES_MAX: [usize; 3] = [2 << 10, 16 << 10, 4 << 20];

/// The plan's readers, and a second device for the first writer of each protocol.
pub(crate) fn listeners(plan: &WorkloadPlan) -> Vec<ReaderPlan> {
    let readers = plan.readers.iter().map(|it| (&it.uid, it.devices.clone(), &it.channels));
    let writers = [false, true].map(|http| plan.writers.iter().find(|it| it.by_http == http));
    // The checks of status webhooks expect writers to end offline.
    let has_webhooks = plan.features.contains(&WorkloadFeature::Webhooks);
    let writers = writers.into_iter().flatten().filter(|_| !has_webhooks);
    let all = readers.chain(writers.map(|it| (&it.uid, vec![1], &it.channels)));
    all.map(|(uid, devices, of)| ReaderPlan { uid: uid.clone(), devices, channels: of.clone() })
        .collect()
}

/// Runs one device until the workload finishes.
pub(crate) async fn run(workload: Rc<Workload>, at: usize, flag: u8) {
    let uid = workload.listeners[at].uid.clone();
    let route = NodeSelector::new(&workload, at + usize::from(flag));
    let mut reader = Reader { at, flag, route, known: BTreeMap::new() };
    while let Some(mut conn) = reader.route.session(&uid, flag, Phase::Settling).await {
        let open = Session {
            uid: uid.clone(),
            connection: workload.connection(),
            node: conn.node,
            open: workload.now(),
            login_time: conn.login_time,
            closed: None,
        };
        reader.catch_up().await;
        workload.listening.update(|count| count + 1);
        let is_lost = reader.listen(&mut conn, &open).await;
        workload.listening.update(|count| count - 1);
        if conn.client.has_overflowed() {
            // The device is the cause, as when it loses connectivity.
            let (connection, at) = (open.connection, workload.now());
            workload.trace(|| format!("{uid} was closed as a slow reader"));
            workload.record(|h| {
                h.unacked.push(Unacked { uid: uid.clone(), connection, at, ids: Vec::new() })
            });
        } else if workload.phase() == Phase::Finished && conn.client.is_node_alive() {
            workload.record(|h| h.sessions.push(open));
            return;
        }
        let closed = Some(conn.end_time());
        workload.record(|h| h.sessions.push(Session { closed, ..open }));
        reader.route.fail_over();
        drop(conn);
        if is_lost {
            workload.pause(Phase::Running, RECONNECT_DELAY).await;
        }
    }
}

impl Reader {
    /// Receives until the session ends. Returns whether the device caused the disconnect.
    async fn listen(&mut self, conn: &mut session::Session, session: &Session) -> bool {
        let workload = self.route.workload.clone();
        let (mut offline_at, mut slow_until) = (self.next_offline_at(), None);
        while workload.phase() < Phase::Finished {
            let is_running = workload.phase() == Phase::Running;
            if is_running && workload.now() >= offline_at {
                if self.sleeps() && self.route.rng.chance(30) {
                    conn.client.limit_output(Some(*self.route.rng.pick(&OUTPUT_SIZES_MAX)));
                    slow_until =
                        Some(workload.now() + self.route.rng.between(1, 8) * 1_000_000_000);
                } else if self.go_offline(conn, session).await {
                    return true;
                }
                offline_at = self.next_offline_at();
            }
            if slow_until.take_if(|until| !is_running || workload.now() >= *until).is_some() {
                conn.client.limit_output(None);
            } else if slow_until.is_some() {
                conn.sleep(SLOW_READ_INTERVAL).await;
            }
            match conn.next(Duration::from_millis(250)).await {
                Some(Event::Recv { channel, message, at }) => {
                    let name = channel.name(&session.uid);
                    self.known.entry(name).or_default().add(message.seq);
                    workload.pushed(&session.uid, session.connection, &channel, (message, at));
                }
                Some(Event::Closed) => return false,
                Some(Event::Other) | None => {}
                Some(other) => panic!("{}: {other:?}", session.uid),
            }
        }
        false
    }

    fn sleeps(&self) -> bool {
        self.route.workload.has_feature(WorkloadFeature::Sleep)
    }

    /// Whether this is a master device with offline webhooks enabled.
    fn is_master(&self) -> bool {
        self.flag == 0 && self.route.workload.has_feature(WorkloadFeature::Webhooks)
    }

    /// When the device next goes offline.
    fn next_offline_at(&mut self) -> u64 {
        if !self.sleeps() && !self.is_master() {
            return u64::MAX;
        }
        self.route.workload.now() + self.route.rng.between(1_000, 8_000) * 1_000_000
    }

    /// Suspends the device. It either resumes on the same connection or loses it with all unread
    /// input. Returns whether it was lost.
    async fn go_offline(&mut self, conn: &mut session::Session, session: &Session) -> bool {
        let workload = self.route.workload.clone();
        let is_tunnel = self.is_master() && (!self.sleeps() || self.route.rng.chance(50));
        let (min_ms, max_ms) = if is_tunnel { (500, 4_000) } else { (6_000, 12_000) };
        let time = Duration::from_millis(self.route.rng.between(min_ms, max_ms));
        workload.listening.update(|count| count - 1);
        conn.client.limit_output((!is_tunnel).then(|| *self.route.rng.pick(&OUTPUT_SIZES_MAX)));
        conn.sleep(time).await;
        conn.client.limit_output(None);
        workload.listening.update(|count| count + 1);
        if is_tunnel {
            let (uid, connection) = (session.uid.clone(), session.connection);
            let mut missed = conn.client.take_unacked();
            missed.retain(|message| message.from != uid);
            let ids: Vec<_> = missed.iter().map(|message| message.id).collect();
            workload.trace(|| format!("{uid} disconnects with {ids:?} unacknowledged"));
            workload
                .record(|h| h.unacked.push(Unacked { uid, connection, at: workload.now(), ids }));
        }
        is_tunnel
    }

    /// Syncs every channel from its first gap, through any responsive node.
    async fn catch_up(&mut self) {
        let workload = self.route.workload.clone();
        for channel in &workload.listeners[self.at].channels {
            while workload.phase() < Phase::Finished && !self.read(channel).await {
                workload.pause(Phase::Settling, RETRY_DELAY).await;
            }
        }
    }

    async fn read(&mut self, of: &Channel) -> bool {
        let workload = self.route.workload.clone();
        let uid = &workload.listeners[self.at].uid;
        let channel = of.name(uid);
        let from = self.known.entry(channel.clone()).or_default().contiguous + 1;
        let node = self.route.random_node();
        let start = workload.now();
        let timeout = workload.plan.tuning.sync_timeout;
        // A forced recovery may lose the group's members, while its messages remain.
        let reader = unchecked_reader(uid, of);
        let Some(messages) = workload.messages(node, reader, of, from, timeout).await else {
            return false;
        };
        let messages: Vec<_> = messages.iter().map(Stored::read).collect();
        let known = self.known.entry(channel.clone()).or_default();
        for Stored { seq, .. } in &messages {
            known.add(*seq);
        }
        let (reader, end) = (uid.clone(), workload.now());
        let read = Read { channel, reader, start, end, from, settled: false, messages };
        workload.record(|h| h.reads.push(read));
        true
    }
}
