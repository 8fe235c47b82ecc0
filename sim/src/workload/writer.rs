//! An open-loop writer: sends on a schedule and retries unacknowledged messages.

use std::{collections::VecDeque, rc::Rc, time::Duration};

use jindou_core::model::id::NodeId;

use super::{
    NodeSelector, Phase, REQUEST_TIMEOUT, RETRY_DELAY, WorkloadFeature, World,
    plan::BURST_WRITERS,
    session::{Session, nanos},
};
use crate::{
    client::{Channel, Event, SUCCESS},
    history::{Attempt, Outcome, RATE_LIMITED, TRY_AGAIN},
};

/// Maximum SENDs in flight per connection.
const WINDOW: usize = 8;
/// How long retries continue during the draining phase.
const DRAIN_MAX: Duration = Duration::from_secs(40);
/// How far the schedule may fall behind before sends are skipped.
const BACKLOG: Duration = Duration::from_secs(5);
/// An idle writer checks its schedule at least this often.
pub(super) const IDLE_WAIT: Duration = Duration::from_millis(200);
/// The share of rejected messages that is not retried, so that the checker can verify that they never appear.
const ABANDON_PERCENT: u64 = 20;

/// A message that has not been acknowledged yet.
#[derive(Clone)]
struct PendingMessage {
    channel: Channel,
    client_msg_no: String,
    payload: Vec<u8>,
    /// When it was due.
    scheduled: u64,
}

/// A SEND awaiting its SENDACK.
struct InFlight {
    message: PendingMessage,
    attempt: Attempt,
    since: u64,
}

struct Writer {
    world: Rc<World>,
    at: usize,
    route: NodeSelector,
    count: usize,
    /// When the next message is due.
    due: u64,
    /// Messages to retry, each with its earliest retry time.
    retries: VecDeque<(u64, PendingMessage)>,
    /// When draining began.
    draining: Option<u64>,
}

/// Sends until there is nothing left to send.
pub(super) async fn run(world: Rc<World>, at: usize) {
    let mut route = NodeSelector::new(&world, at);
    let due = world.now() + route.rng.between(0, nanos(world.plan.send_interval));
    let plan = &world.plan.writers[at];
    let retries = VecDeque::new();
    let mut writer =
        Writer { world: world.clone(), at, route, count: 0, due, retries, draining: None };
    if plan.by_http {
        return writer.run_http().await;
    }
    while !writer.is_done() {
        let session = writer.route.session(&plan.uid, 0, Phase::Draining).await;
        let Some(session) = session else { return };
        writer.run_session(session).await;
        writer.route.fail_over();
    }
}

impl Writer {
    fn uid(&self) -> &str {
        &self.world.plan.writers[self.at].uid
    }

    fn sends_bursts(&self) -> bool {
        BURST_WRITERS.contains(&self.uid())
    }

    fn next_due(&self) -> u64 {
        if self.sends_bursts() { self.world.bursts.due(self.count) } else { self.due }
    }

    fn is_done(&mut self) -> bool {
        if self.world.phase() < Phase::Draining {
            return false;
        }
        let since = *self.draining.get_or_insert(self.world.now());
        self.retries.is_empty() || self.world.now() > since + nanos(DRAIN_MAX)
    }

    /// The next message on the schedule, if it is due.
    fn next_message(&mut self) -> Option<PendingMessage> {
        let (now, channels) = (self.world.now(), &self.world.plan.writers[self.at].channels);
        if self.world.phase() > Phase::Running || now < self.next_due() {
            return None;
        }
        let scheduled = self.next_due();
        let pace = nanos(self.world.plan.send_interval);
        self.due = (self.due + pace).max(now.saturating_sub(nanos(BACKLOG)));
        let channel = channels[self.count % channels.len()].clone();
        self.count += 1;
        let content = format!("{}-{}", self.world.plan.writers[self.at].uid, self.count);
        let mut client_msg_no = content.clone();
        if self.world.has_feature(WorkloadFeature::ReusedMsgNo) && self.route.rng.chance(30) {
            // Reuse the number of the previous message to this channel, if any.
            let last = self.count.saturating_sub(channels.len()).max(1);
            client_msg_no = format!("{}-{last}", self.uid());
        }
        let payload = content.into_bytes();
        Some(PendingMessage { channel, client_msg_no, payload, scheduled })
    }

    fn attempt(&self, message: &PendingMessage, connection: u64, place: u64) -> Attempt {
        Attempt {
            channel: message.channel.name(self.uid()),
            sender: self.uid().to_owned(),
            client_msg_no: message.client_msg_no.clone(),
            payload: message.payload.clone(),
            connection,
            place,
            wanted: message.scheduled,
            sent: self.world.now(),
            outcome: Outcome::Unknown,
        }
    }

    fn record(&self, attempt: Attempt) {
        let trace = &self.world.cluster.trace;
        trace.record(|| format!("{} ended {:?}", attempt.client_msg_no, attempt.outcome));
        self.world.record(|h| h.attempts.push(attempt));
    }

    /// Sends over one connection until it is lost, or nothing is left to do.
    async fn run_session(&mut self, mut session: Session) {
        let (world, connection) = (self.world.clone(), self.world.connection());
        let mut place = 0;
        let mut in_flight: VecDeque<InFlight> = VecDeque::new();
        loop {
            let again = self.retries.front().is_some_and(|(from, _)| *from <= world.now());
            let wish = match in_flight.len() < WINDOW || self.sends_bursts() {
                true if again => self.retries.pop_front().map(|(_, wish)| wish),
                true => self.next_message(),
                false => None,
            };
            if let Some(wish) = wish {
                place += 1;
                let attempt = self.attempt(&wish, connection, place);
                world.cluster.trace.record(|| {
                    let (number, to, node) = (&wish.client_msg_no, &attempt.channel, session.node);
                    format!("{number} to {to} by node {}", node.0)
                });
                session.client.send(place, &wish.channel, &wish.client_msg_no, &wish.payload);
                in_flight.push_back(InFlight { message: wish, attempt, since: world.now() });
                continue;
            }
            if in_flight.is_empty() && self.is_done() {
                break;
            }
            let late = |one: &&InFlight| world.now() > one.since + nanos(REQUEST_TIMEOUT);
            if let Some(oldest) = in_flight.front().filter(late) {
                let what =
                    format!("SEND {} to {}", oldest.message.client_msg_no, oldest.attempt.channel);
                world.record_timeout(&what, session.node, oldest.attempt.sent);
                break;
            }
            match session.next(&self.route, self.wait()).await {
                Some(Event::Ack { client_seq, reason, id, seq }) => {
                    self.acked(&mut in_flight, client_seq, (reason, id, seq));
                    // A send's timeout starts when it is read, which an earlier send can delay.
                    for later in
                        in_flight.iter_mut().filter(|later| later.attempt.place > client_seq)
                    {
                        if session.client.was_paused_since(later.since) {
                            later.since = world.now();
                        }
                    }
                }
                Some(Event::Recv { channel, message, at }) => {
                    world.pushed(self.uid(), connection, &channel, (message, at));
                }
                Some(Event::Closed) => break,
                Some(Event::Other) | None => {}
            }
        }
        let mut lost = VecDeque::new();
        for one in in_flight {
            self.record(one.attempt);
            lost.push_back((world.now(), one.message));
        }
        lost.append(&mut self.retries);
        self.retries = lost;
    }

    /// The time until the next send or retry.
    fn wait(&self) -> Duration {
        let now = self.world.now();
        let next = self.retries.front().map_or(u64::MAX, |(from, _)| *from).min(self.next_due());
        Duration::from_nanos(next.saturating_sub(now).max(1_000_000)).min(IDLE_WAIT)
    }

    fn acked(&mut self, in_flight: &mut VecDeque<InFlight>, place: u64, ack: (u8, i64, u32)) {
        let found = in_flight.iter().position(|one| one.attempt.place == place);
        let one = found.and_then(|place| in_flight.remove(place));
        let Some(mut one) = one else { panic!("{}: duplicate SENDACK for {place}", self.uid()) };
        let (reason, id, seq) = ack;
        let at = self.world.now();
        one.attempt.outcome = match reason {
            SUCCESS => Outcome::Acked { at, id, seq: Some(seq) },
            reason => Outcome::Refused { reason },
        };
        if reason == TRY_AGAIN
            || (reason == RATE_LIMITED && !self.route.rng.chance(ABANDON_PERCENT))
        {
            self.retries.push_back((at + nanos(RETRY_DELAY), one.message));
        } else if self.sends_bursts() {
            self.world.bursts.finish_one(at);
        }
        self.record(one.attempt);
    }

    /// Sends sequentially over HTTP, retrying each message until it succeeds.
    async fn run_http(&mut self) {
        let world = self.world.clone();
        while world.phase() == Phase::Running {
            match self.next_message() {
                Some(message) => self.send_with_retry(&message).await,
                None => world.pause(Phase::Running, self.wait()).await,
            }
        }
    }

    async fn send_with_retry(&mut self, message: &PendingMessage) {
        let world = self.world.clone();
        let mut draining = None;
        loop {
            let node: NodeId = self.route.node();
            let mut attempt = self.attempt(message, world.connection(), 0);
            let body = World::message(
                self.uid(),
                &message.channel,
                &message.client_msg_no,
                &message.payload,
            );
            let response = world.request(node, "/message/send", &body).await;
            if let Some((429, _)) = response {
                attempt.outcome = Outcome::Refused { reason: RATE_LIMITED };
            }
            let response = response.filter(|(status, _)| *status == 200);
            let id = response.and_then(|(_, response)| response["data"]["message_id"].as_i64());
            if let Some(id) = id {
                attempt.outcome = Outcome::Acked { at: world.now(), id, seq: None };
            }
            self.record(attempt);
            if world.phase() > Phase::Running {
                draining.get_or_insert(world.now());
            }
            let is_late = draining.is_some_and(|since| world.now() > since + nanos(DRAIN_MAX));
            if id.is_some() || is_late {
                return;
            }
            self.route.fail_over();
            world.pause(Phase::Finished, RETRY_DELAY).await;
        }
    }
}
