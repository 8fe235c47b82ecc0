//! A client session with heartbeats. The client fails over when they time out.

use std::time::Duration;

use jindou_core::model::id::NodeId;

use super::{HEARTBEAT_TIMEOUT, NodeSelector, PING, Phase, RETRY_DELAY, WorkloadFeature, World};
use crate::{
    client::{Client, Event, Login},
    runtime::{ProcessId, SimRng, timeout},
};

pub(super) struct Session {
    pub(super) client: Client,
    pub(super) node: NodeId,
    process: ProcessId,
    pinged: u64,
    /// When the device last woke. Time spent asleep does not count towards the timeout.
    awake: u64,
}

impl NodeSelector {
    /// Logs in on the first node that accepts. Returns `None` once `phase` has ended.
    pub(super) async fn session(&mut self, uid: &str, flag: u8, phase: Phase) -> Option<Session> {
        while self.world.phase() <= phase {
            let node = self.node();
            if let Some(process) = self.world.cluster.process(node) {
                let (device, token) = (format!("{uid}-{flag}"), self.world.token(uid));
                let is_binary = self.world.has_feature(WorkloadFeature::Large);
                let login = Login { uid, device: &device, flag, token: &token, is_binary };
                let rng = SimRng::new(self.rng.next(), "socket");
                let login_timeout = Duration::from_secs(3);
                if let Some(client) = Client::login(&process, &login, rng, login_timeout).await {
                    self.world
                        .cluster
                        .trace
                        .record(|| format!("{uid} connected to node {}", node.0));
                    let now = self.world.now();
                    let process = process.process;
                    return Some(Session { client, node, process, pinged: now, awake: now });
                }
            }
            self.fail_over();
            self.world.pause(phase, RETRY_DELAY).await;
        }
        None
    }
}

impl Session {
    /// Whether the process that accepted the session is still running.
    pub(super) fn is_node_alive(&self, world: &World) -> bool {
        let process = world.cluster.process(self.node);
        process.is_some_and(|process| process.process == self.process)
    }

    /// The session's end time. After a timeout or a node failure this is the last receive time.
    pub(super) fn end_time(&self, world: &World) -> u64 {
        let is_over =
            self.is_timed_out(world) || self.client.is_closed() || !self.is_node_alive(world);
        if is_over { self.client.last_received() } else { world.now() }
    }

    fn is_timed_out(&self, world: &World) -> bool {
        world.now() >= self.client.last_received().max(self.awake) + nanos(HEARTBEAT_TIMEOUT)
    }

    /// Suspends the device: input queues up and nothing is sent.
    pub(super) async fn sleep(&mut self, world: &World, time: Duration) {
        world.pause(Phase::Running, time).await;
        self.awake = world.now();
    }

    /// Returns the next event within `wait`. A heartbeat timeout is reported as a close.
    pub(super) async fn next(&mut self, route: &NodeSelector, wait: Duration) -> Option<Event> {
        let now = route.world.now();
        if now >= self.pinged + nanos(PING) {
            self.pinged = now;
            self.client.ping();
        }
        if self.is_timed_out(&route.world) {
            return Some(Event::Closed);
        }
        timeout(wait, self.client.next()).await.ok()
    }

    /// Returns the SENDACK's reason code, or `None` if the connection closes first.
    pub(super) async fn await_sendack(&mut self, route: &NodeSelector) -> Option<u8> {
        loop {
            match self.next(route, RETRY_DELAY).await {
                Some(Event::Ack { reason, .. }) => return Some(reason),
                Some(Event::Closed) => return None,
                _ => {}
            }
        }
    }
}

pub(super) fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).expect("a short time")
}
