//! An open-loop writer: sends on a schedule and retries unacknowledged messages.

use std::{collections::VecDeque, rc::Rc, time::Duration};

use futures::future::join_all;
use jindou_history::{Attempt, Outcome, RATE_LIMITED, TRY_AGAIN};

use crate::{
    BURST_WRITERS, Channel, Event, NodeSelector, Phase, RETRY_DELAY, Workload, WorkloadFeature,
    nanos, session::Session,
};

/// How long retries continue during the draining phase.
const DRAIN_MAX: Duration = Duration::from_secs(40);
/// An idle writer checks its schedule at least this often.
pub(crate) const IDLE_WAIT: Duration = Duration::from_millis(200);
/// The share of rejected messages that is not retried, so that the checker can verify that they never appear.
const ABANDON_PERCENT: u64 = 20;

/// A message that has not been acknowledged yet.
#[derive(Clone)]
struct PendingMessage {
    sender: String,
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
    workload: Rc<Workload>,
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
pub(crate) async fn run(workload: Rc<Workload>, at: usize) {
    let mut route = NodeSelector::new(&workload, at);
    let due = workload.now() + route.rng.between(0, nanos(workload.plan.send_interval));
    let plan = &workload.plan.writers[at];
    let retries = VecDeque::new();
    let mut writer =
        Writer { workload: workload.clone(), at, route, count: 0, due, retries, draining: None };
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

impl PendingMessage {
    fn attempt(&self, workload: &Workload, node: u16, connection: u64, place: u64) -> Attempt {
        Attempt {
            channel: self.channel.name(&self.sender),
            sender: self.sender.clone(),
            client_msg_no: self.client_msg_no.clone(),
            payload: self.payload.clone(),
            node,
            connection,
            place,
            wanted: self.scheduled,
            sent: workload.now(),
            outcome: Outcome::Unknown,
        }
    }
}

fn record(workload: &Workload, attempt: Attempt) {
    workload.trace(|| format!("{} ended {:?}", attempt.client_msg_no, attempt.outcome));
    workload.record(|h| h.attempts.push(attempt));
}

impl Writer {
    fn uid(&self) -> &str {
        &self.workload.plan.writers[self.at].uid
    }

    fn sends_bursts(&self) -> bool {
        BURST_WRITERS.contains(&self.uid())
    }

    fn next_due(&self) -> u64 {
        if self.sends_bursts() { self.workload.bursts.due(self.count) } else { self.due }
    }

    fn is_done(&mut self) -> bool {
        if self.workload.phase() < Phase::Draining {
            return false;
        }
        let since = *self.draining.get_or_insert(self.workload.now());
        self.retries.is_empty() || self.workload.now() > since + nanos(DRAIN_MAX)
    }

    /// The next message on the schedule, if it is due.
    fn next_message(&mut self) -> Option<PendingMessage> {
        let (now, channels) = (self.workload.now(), &self.workload.plan.writers[self.at].channels);
        if self.workload.phase() > Phase::Running || now < self.next_due() {
            return None;
        }
        let scheduled = self.next_due();
        let pace = nanos(self.workload.plan.send_interval);
        self.due = (self.due + pace)
            .max(now.saturating_sub(nanos(self.workload.plan.tuning.send_backlog)));
        let channel = channels[self.count % channels.len()].clone();
        self.count += 1;
        let content = format!("{}-{}", self.workload.plan.writers[self.at].uid, self.count);
        let mut client_msg_no = content.clone();
        if self.workload.has_feature(WorkloadFeature::ReusedMsgNo) && self.route.rng.chance(30) {
            // Reuse the number of the previous message to this channel, if any.
            let last = self.count.saturating_sub(channels.len()).max(1);
            client_msg_no = format!("{}-{last}", self.uid());
        }
        let mut payload = content.into_bytes();
        if let padding_max @ 1.. = self.workload.plan.tuning.padding_max {
            let rng = &mut self.route.rng;
            payload.extend((0..rng.below(padding_max)).map(|_| rng.next().to_le_bytes()[0]));
        }
        Some(PendingMessage {
            sender: self.uid().to_owned(),
            channel,
            client_msg_no,
            payload,
            scheduled,
        })
    }

    /// Sends over one connection until it is lost, or nothing is left to do.
    async fn run_session(&mut self, mut session: Session) {
        let (workload, connection) = (self.workload.clone(), self.workload.connection());
        let mut place = 0;
        let mut in_flight: VecDeque<InFlight> = VecDeque::new();
        loop {
            let again = self.retries.front().is_some_and(|(from, _)| *from <= workload.now());
            let wish =
                match in_flight.len() < workload.plan.tuning.send_window || self.sends_bursts() {
                    true if again => self.retries.pop_front().map(|(_, wish)| wish),
                    true => self.next_message(),
                    false => None,
                };
            if let Some(wish) = wish {
                place += 1;
                let attempt = wish.attempt(&workload, session.node, connection, place);
                workload.trace(|| {
                    let (number, to, node) = (&wish.client_msg_no, &attempt.channel, session.node);
                    format!("{number} to {to} by node {node}")
                });
                session.client.send(&wish.channel, &wish.client_msg_no, &wish.payload);
                in_flight.push_back(InFlight { message: wish, attempt, since: workload.now() });
                continue;
            }
            if in_flight.is_empty() && self.is_done() {
                break;
            }
            let late = |one: &&InFlight| {
                workload.now() > one.since + nanos(workload.plan.tuning.request_timeout)
            };
            if let Some(oldest) = in_flight.front().filter(late) {
                let what =
                    format!("SEND {} to {}", oldest.message.client_msg_no, oldest.attempt.channel);
                workload.record_timeout(&what, session.node, oldest.attempt.sent);
                break;
            }
            match session.next(self.wait()).await {
                Some(Event::Ack { client_seq, reason, id, seq, at }) => {
                    let outcome = Outcome::of_sendack(reason, at, id, seq);
                    self.acked(&mut in_flight, client_seq, outcome);
                    // A send's timeout starts when it is read, which an earlier send can delay.
                    for later in
                        in_flight.iter_mut().filter(|later| later.attempt.place > client_seq)
                    {
                        if session.client.was_paused_since(later.since) {
                            later.since = workload.now();
                        }
                    }
                }
                Some(Event::Recv { channel, message, at }) => {
                    workload.pushed(self.uid(), connection, &channel, (message, at));
                }
                Some(Event::Closed) => break,
                Some(Event::Other) | None => {}
                Some(other) => panic!("{}: {other:?}", self.uid()),
            }
        }
        let mut lost = VecDeque::new();
        for one in in_flight {
            record(&self.workload, one.attempt);
            lost.push_back((workload.now(), one.message));
        }
        lost.append(&mut self.retries);
        self.retries = lost;
    }

    /// The time until the next send or retry.
    fn wait(&self) -> Duration {
        let now = self.workload.now();
        let next = self.retries.front().map_or(u64::MAX, |(from, _)| *from).min(self.next_due());
        Duration::from_nanos(next.saturating_sub(now).max(1_000_000)).min(IDLE_WAIT)
    }

    fn acked(&mut self, in_flight: &mut VecDeque<InFlight>, place: u64, outcome: Outcome) {
        let found = in_flight.iter().position(|one| one.attempt.place == place);
        let one = found.and_then(|place| in_flight.remove(place));
        let Some(mut one) = one else { panic!("{}: duplicate SENDACK for {place}", self.uid()) };
        let at = self.workload.now();
        one.attempt.outcome = outcome;
        let is_retried = match outcome {
            Outcome::Refused { reason: TRY_AGAIN } => true,
            Outcome::Refused { reason: RATE_LIMITED } => !self.route.rng.chance(ABANDON_PERCENT),
            _ => false,
        };
        if is_retried {
            self.retries.push_back((at + nanos(RETRY_DELAY), one.message));
        } else if self.sends_bursts() {
            self.workload.bursts.finish_one(at);
        }
        record(&self.workload, one.attempt);
    }

    /// Sends over HTTP, retrying each message until it succeeds.
    async fn run_http(&mut self) {
        let (workload, mut overlapping) = (self.workload.clone(), Vec::new());
        while workload.phase() == Phase::Running {
            match self.next_message() {
                Some(message) if workload.plan.tuning.rotates_nodes => {
                    let mut route = NodeSelector::new(&workload, self.count);
                    let send = async move { post_with_retry(&mut route, &message).await };
                    overlapping.push(workload.start(send));
                }
                Some(message) => post_with_retry(&mut self.route, &message).await,
                None => workload.pause(Phase::Running, self.wait()).await,
            }
        }
        join_all(overlapping).await;
    }
}

async fn post_with_retry(route: &mut NodeSelector, message: &PendingMessage) {
    let workload = route.workload.clone();
    let PendingMessage { sender, channel, client_msg_no, payload, .. } = message;
    let body = Workload::message(sender, channel, client_msg_no, payload);
    let mut draining = None;
    loop {
        let mut attempt = message.attempt(&workload, route.node(), workload.connection(), 0);
        let response = workload.request(route.node(), "/message/send", &body).await;
        if let Some((429, _)) = response {
            attempt.outcome = Outcome::Refused { reason: RATE_LIMITED };
        }
        let response = response.filter(|(status, _)| *status == 200);
        let id = response.and_then(|(_, response)| response["data"]["message_id"].as_i64());
        if let Some(id) = id {
            attempt.outcome = Outcome::Acked { at: workload.now(), id, seq: None };
        }
        record(&workload, attempt);
        if workload.phase() > Phase::Running {
            draining.get_or_insert(workload.now());
        }
        let is_late = draining.is_some_and(|since| workload.now() > since + nanos(DRAIN_MAX));
        if id.is_some() || is_late {
            return;
        }
        route.fail_over();
        workload.pause(Phase::Finished, RETRY_DELAY).await;
    }
}
