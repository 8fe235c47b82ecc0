//! A writer sends on a fixed schedule (open loop) and retries unacknowledged messages.

use std::{
    collections::VecDeque,
    thread,
    time::{Duration, Instant},
};

use jindou_testkit::{
    api::Api,
    client::{Ack, Channel, Client, Event, RATE_LIMITED, SUCCESS},
};
use rand_core::RngCore;

use super::{
    Keepalive, NodeSelector, Phase, REQUEST_TIMEOUT, RETRY_DELAY, World,
    plan::{SendMethod, WriterPlan},
};

use jindou_history::{Attempt, Outcome, TRY_AGAIN};

/// The maximum number of in-flight SENDs per connection.
const WINDOW: usize = 32;
/// Overdue messages are sent late, unless they are older than this.
const BACKLOG: Duration = Duration::from_secs(20);
/// How long retries continue once draining starts.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(40);

/// A message awaiting acknowledgement.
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
    client_seq: u32,
    message: PendingMessage,
    attempt: Attempt,
    since: Instant,
}

pub(super) struct Writer<'a> {
    world: &'a World,
    plan: &'a WriterPlan,
    route: NodeSelector<'a>,
    count: usize,
    /// When the next message is due.
    due: Instant,
    /// Messages to retry, each with its earliest retry time.
    retries: VecDeque<(Instant, PendingMessage)>,
    /// When draining began.
    draining: Option<Instant>,
}

impl<'a> Writer<'a> {
    pub(super) fn new(world: &'a World, at: usize, seed: u64) -> Self {
        let mut route = NodeSelector::new(world, at, seed);
        // Stagger the writers.
        let first = world.plan.pace.mul_f64((route.below(1000) as f64) / 1000.0);
        let plan = &world.plan.writers[at];
        let due = Instant::now() + first;
        Self { world, plan, route, count: 0, due, retries: VecDeque::new(), draining: None }
    }

    pub(super) fn run(&mut self) {
        match self.plan.method {
            SendMethod::Http => self.run_http(),
            SendMethod::Client(transport) => {
                while let Some((client, endpoint)) =
                    self.route.session(&self.plan.uid, transport, Phase::Draining)
                {
                    self.run_session(client, endpoint.node);
                    if self.is_done() {
                        return;
                    }
                    self.route.switch_node();
                }
            }
        }
    }

    fn is_done(&mut self) -> bool {
        if self.world.phase() < Phase::Draining {
            return false;
        }
        let since = self.draining.get_or_insert_with(Instant::now);
        self.retries.is_empty() || since.elapsed() > DRAIN_TIMEOUT
    }

    /// The next message on the schedule, if it is due.
    fn next_message(&mut self) -> Option<PendingMessage> {
        let now = Instant::now();
        if self.world.phase() > Phase::Running || now < self.due {
            return None;
        }
        let scheduled = self.world.time(self.due);
        self.due = (self.due + self.world.plan.pace).max(now - BACKLOG);
        let channel = self.plan.channels[self.count % self.plan.channels.len()].clone();
        self.count += 1;
        let mut payload = vec![0; 16 + self.route.below(200)];
        self.route.rng.fill_bytes(&mut payload);
        let client_msg_no = format!("{}-{}", self.plan.uid, self.count);
        Some(PendingMessage { channel, client_msg_no, payload, scheduled })
    }

    fn record(&self, attempt: Attempt) {
        self.world.record(|h| h.attempts.push(attempt));
    }

    /// Sends over one connection until it is lost, or nothing is left to do.
    fn run_session(&mut self, mut client: Client, node: u16) {
        let (connection, mut index) = (self.world.connection(), 0);
        let mut in_flight: VecDeque<InFlight> = VecDeque::new();
        let mut keepalive = Keepalive::new();
        loop {
            let again = self.retries.front().is_some_and(|(from, _)| *from <= Instant::now());
            let message = match in_flight.len() < WINDOW {
                true if again => self.retries.pop_front().map(|(_, message)| message),
                true => self.next_message(),
                false => None,
            };
            if let Some(message) = message {
                index += 1;
                let attempt = attempt(self.world, self.plan, &message, connection, index);
                let written =
                    client.send(&message.channel, &message.client_msg_no, &message.payload);
                let client_seq = *written.as_ref().unwrap_or(&0);
                in_flight.push_back(InFlight {
                    client_seq,
                    message,
                    attempt,
                    since: Instant::now(),
                });
                if written.is_err() {
                    break;
                }
                continue;
            }
            if in_flight.is_empty() && self.is_done() {
                break;
            }
            let oldest = in_flight.front();
            if let Some(oldest) = oldest.filter(|oldest| oldest.since.elapsed() > REQUEST_TIMEOUT) {
                let what =
                    format!("SEND {} to {}", oldest.message.client_msg_no, oldest.attempt.channel);
                self.world.record_timeout(&what, node, oldest.attempt.sent);
                break;
            }
            if !keepalive.check(&client) {
                break;
            }
            let event = client.next(self.wait());
            if event.is_some() {
                keepalive.last_received = Instant::now();
            }
            match event {
                Some((at, Event::Ack(ack))) => self.acked(&mut in_flight, at, ack),
                Some((at, Event::Recv(received))) => {
                    self.world.record_push(&self.plan.uid, connection, at, received);
                }
                Some((_, Event::Closed | Event::Disconnect { .. })) => break,
                Some((_, Event::Pong)) | None => {}
                Some((_, other)) => panic!("{}: {other:?}", self.plan.uid),
            }
        }
        let mut lost = VecDeque::new();
        for one in in_flight {
            self.record(one.attempt);
            lost.push_back((Instant::now(), one.message));
        }
        lost.append(&mut self.retries);
        self.retries = lost;
    }

    /// The time until the next send or retry.
    fn wait(&self) -> Duration {
        let now = Instant::now();
        let again = self.retries.front().map(|(from, _)| from.saturating_duration_since(now));
        let due = self.due.saturating_duration_since(now);
        again.unwrap_or(RETRY_DELAY).min(due.max(Duration::from_millis(1))).min(RETRY_DELAY)
    }

    fn acked(&mut self, in_flight: &mut VecDeque<InFlight>, at: Instant, ack: Ack) {
        let found = in_flight.iter().position(|one| one.client_seq == ack.client_seq);
        let one = found.and_then(|index| in_flight.remove(index));
        let Some(mut one) = one else {
            panic!("{}: unexpected SENDACK: {ack:?}", self.plan.uid);
        };
        one.attempt.outcome = match ack.reason {
            SUCCESS => Outcome::Acked { at: self.world.time(at), id: ack.id, seq: Some(ack.seq) },
            reason => Outcome::Refused { reason },
        };
        if matches!(ack.reason, TRY_AGAIN | RATE_LIMITED) {
            self.retries.push_back((Instant::now() + RETRY_DELAY, one.message));
        }
        self.record(one.attempt);
    }

    /// Sends each message in its own HTTP request, with retries.
    fn run_http(&mut self) {
        let (world, plan) = (self.world, self.plan);
        thread::scope(|scope| {
            while world.phase() == Phase::Running {
                match self.next_message() {
                    Some(message) => {
                        let at = self.route.below(world.endpoints().len());
                        let route = NodeSelector::new(world, at, self.route.rng.next_u64());
                        scope.spawn(move || send_with_retries(world, plan, route, &message));
                    }
                    None => thread::sleep(self.wait()),
                }
            }
        });
    }
}

/// Posts a message until it succeeds.
fn send_with_retries(
    world: &World,
    plan: &WriterPlan,
    mut route: NodeSelector<'_>,
    message: &PendingMessage,
) {
    let mut draining = None;
    loop {
        let (api, node) = route.api();
        let body =
            Api::message(&plan.uid, &message.channel, &message.client_msg_no, &message.payload);
        let mut attempt = attempt(world, plan, message, world.connection(), 0);
        let (start, sent) = (Instant::now(), attempt.sent);
        let response = api.try_post_json("/message/send", &body);
        if response.is_err() && start.elapsed() >= REQUEST_TIMEOUT {
            world.record_timeout("/message/send", node, sent);
        }
        let id = response.ok().and_then(|response| response["data"]["message_id"].as_i64());
        if let Some(id) = id {
            attempt.outcome = Outcome::Acked { at: world.now(), id, seq: None };
        }
        world.record(|h| h.attempts.push(attempt));
        if world.phase() > Phase::Running {
            draining.get_or_insert_with(Instant::now);
        }
        if id.is_some() || draining.is_some_and(|since| since.elapsed() > DRAIN_TIMEOUT) {
            return;
        }
        route.switch_node();
        thread::sleep(RETRY_DELAY);
    }
}

fn attempt(
    world: &World,
    plan: &WriterPlan,
    message: &PendingMessage,
    connection: u64,
    index: u64,
) -> Attempt {
    Attempt {
        channel: World::channel_key(&plan.uid, &message.channel),
        sender: plan.uid.clone(),
        client_msg_no: message.client_msg_no.clone(),
        payload: message.payload.clone(),
        connection,
        place: index,
        wanted: message.scheduled,
        sent: world.now(),
        outcome: Outcome::Unknown,
    }
}
