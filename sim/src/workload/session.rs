//! A client session with heartbeats. The client fails over when they time out.

use std::time::Duration;

use jindou_core::id::NodeId;

use super::{AGAIN, DEAD, Habit, PING, Phase, Route, World};
use crate::{
    client::{Client, Event, Login},
    runtime::{Dice, ProcessId, timeout},
};

pub(super) struct Session {
    pub(super) client: Client,
    pub(super) node: NodeId,
    process: ProcessId,
    pinged: u64,
    /// When the device last woke. Time spent asleep does not count towards the timeout.
    awake: u64,
}

impl Route {
    /// Logs in on the first node that accepts. Returns `None` once `phase` has ended.
    pub(super) async fn session(&mut self, uid: &str, flag: u8, phase: Phase) -> Option<Session> {
        while self.world.phase() <= phase {
            let node = self.door();
            if let Some(process) = self.world.cluster.process(node) {
                let (device, token) = (format!("{uid}-{flag}"), self.world.token(uid));
                let is_binary = self.world.does(Habit::Large);
                let login = Login { uid, device: &device, flag, token: &token, is_binary };
                let dice = Dice::of(self.dice.next(), "socket");
                let patience = Duration::from_secs(3);
                if let Some(client) = Client::login(&process, &login, dice, patience).await {
                    self.world.cluster.story.tell(|| format!("{uid} connected to node {}", node.0));
                    let now = self.world.now();
                    let process = process.process;
                    return Some(Session { client, node, process, pinged: now, awake: now });
                }
            }
            self.leave();
            self.world.pause(phase, AGAIN).await;
        }
        None
    }
}

impl Session {
    /// Whether the process that accepted the session is still running.
    pub(super) fn is_there(&self, world: &World) -> bool {
        let process = world.cluster.process(self.node);
        process.is_some_and(|process| process.process == self.process)
    }

    /// The session's end time. After a timeout or a node failure this is the last receive time.
    pub(super) fn end(&self, world: &World) -> u64 {
        let is_over = self.is_silent(world) || self.client.is_over() || !self.is_there(world);
        if is_over { self.client.heard() } else { world.now() }
    }

    fn is_silent(&self, world: &World) -> bool {
        world.now() >= self.client.heard().max(self.awake) + nanos(DEAD)
    }

    /// Suspends the device: input queues up and nothing is sent.
    pub(super) async fn sleep(&mut self, world: &World, time: Duration) {
        world.pause(Phase::Running, time).await;
        self.awake = world.now();
    }

    /// Returns the next event within `wait`. A heartbeat timeout is reported as a close.
    pub(super) async fn next(&mut self, route: &Route, wait: Duration) -> Option<Event> {
        let now = route.world.now();
        if now >= self.pinged + nanos(PING) {
            self.pinged = now;
            self.client.ping();
        }
        if self.is_silent(&route.world) {
            return Some(Event::Closed);
        }
        timeout(wait, self.client.next()).await.ok()
    }
}

pub(super) fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).expect("a short time")
}
