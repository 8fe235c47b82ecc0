//! A client session with heartbeats. The client fails over when they time out.

use std::{rc::Rc, time::Duration};

use crate::{
    Connection, Event, Login, NodeSelector, Phase, RETRY_DELAY, Workload, api::token, nanos,
};

/// How often a client pings.
const PING: Duration = Duration::from_secs(1);
const LOGIN_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) struct Session {
    workload: Rc<Workload>,
    pub(crate) client: Box<dyn Connection>,
    pub(crate) node: u16,
    pinged: u64,
    pub(crate) login_time: u64,
    /// When the device last woke. Time spent asleep does not count towards the timeout.
    awake: u64,
}

impl NodeSelector {
    /// Logs in on the first node that accepts. Returns `None` once `phase` has ended.
    pub(crate) async fn session(&mut self, uid: &str, flag: u8, phase: Phase) -> Option<Session> {
        while self.workload.phase() <= phase {
            if let Some(session) = self.try_session(uid, flag).await {
                return Some(session);
            }
            self.fail_over();
            self.workload.pause(phase, RETRY_DELAY).await;
        }
        None
    }

    /// Attempts one login on the selected node.
    pub(crate) async fn try_session(&mut self, uid: &str, flag: u8) -> Option<Session> {
        let (workload, node) = (self.workload.clone(), self.node());
        let device = format!("{uid}-{flag}");
        let token = if workload.needs_tokens() { token(uid) } else { String::new() };
        let login = Login { uid, device: &device, flag, token: &token, timeout: LOGIN_TIMEOUT };
        let started = workload.now();
        let client = workload.env.login(node, &login, &mut self.rng).await?;
        workload.trace(|| format!("{uid} connected to node {node}"));
        let now = workload.now();
        Some(Session { workload, client, node, login_time: now - started, pinged: now, awake: now })
    }
}

impl Session {
    /// The session's end time, if the client closes it now.
    pub(crate) fn end_time(&self) -> u64 {
        self.client.end_time(self.is_timed_out())
    }

    fn is_timed_out(&self) -> bool {
        let timeout = nanos(self.workload.plan.tuning.heartbeat_timeout);
        self.workload.now() >= self.client.last_received().max(self.awake) + timeout
    }

    /// Suspends the device: input queues up and nothing is sent.
    pub(crate) async fn sleep(&mut self, time: Duration) {
        self.workload.pause(Phase::Running, time).await;
        self.awake = self.workload.now();
    }

    /// Returns the next event within `wait`. A heartbeat timeout is reported as a close.
    pub(crate) async fn next(&mut self, wait: Duration) -> Option<Event> {
        let now = self.workload.now();
        if now >= self.pinged + nanos(PING) {
            self.pinged = now;
            self.client.ping();
        }
        if self.is_timed_out() {
            return Some(Event::Closed);
        }
        self.client.next(wait).await
    }

    /// Returns the SENDACK's reason code, or `None` if the connection closes first.
    pub(crate) async fn await_sendack(&mut self) -> Option<u8> {
        loop {
            match self.next(RETRY_DELAY).await {
                Some(Event::Ack { reason, .. }) => return Some(reason),
                Some(Event::Closed) => return None,
                _ => {}
            }
        }
    }
}
