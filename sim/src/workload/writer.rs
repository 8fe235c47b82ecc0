//! An open-loop writer: sends on a schedule and retries unacknowledged messages.

use std::{collections::VecDeque, rc::Rc, time::Duration};

use jindou_core::id::NodeId;

use super::{
    AGAIN, GIVE_UP, Habit, Phase, Route, World,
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
struct Wish {
    channel: Channel,
    client_msg_no: String,
    payload: Vec<u8>,
    /// When it was due.
    wanted: u64,
}

/// A SEND awaiting its SENDACK.
struct Flying {
    wish: Wish,
    attempt: Attempt,
    since: u64,
}

struct Writer {
    world: Rc<World>,
    at: usize,
    route: Route,
    count: usize,
    /// When the next message is due.
    due: u64,
    /// Messages to retry, each with its earliest retry time.
    again: VecDeque<(u64, Wish)>,
    /// When draining began.
    draining: Option<u64>,
}

/// Sends until there is nothing left to send.
pub(super) async fn run(world: Rc<World>, at: usize) {
    let mut route = Route::new(&world, at);
    let due = world.now() + route.dice.between(0, nanos(world.plan.pace));
    let plan = &world.plan.writers[at];
    let again = VecDeque::new();
    let mut writer =
        Writer { world: world.clone(), at, route, count: 0, due, again, draining: None };
    if plan.by_http {
        return writer.run_http().await;
    }
    while !writer.is_done() {
        let session = writer.route.session(&plan.uid, 0, Phase::Draining).await;
        let Some(session) = session else { return };
        writer.converse(session).await;
        writer.route.leave();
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
        self.again.is_empty() || self.world.now() > since + nanos(DRAIN_MAX)
    }

    /// The next message on the schedule, if it is due.
    fn next_wish(&mut self) -> Option<Wish> {
        let (now, channels) = (self.world.now(), &self.world.plan.writers[self.at].channels);
        if self.world.phase() > Phase::Running || now < self.next_due() {
            return None;
        }
        let wanted = self.next_due();
        let pace = nanos(self.world.plan.pace);
        self.due = (self.due + pace).max(now.saturating_sub(nanos(BACKLOG)));
        let channel = channels[self.count % channels.len()].clone();
        self.count += 1;
        let words = format!("{}-{}", self.world.plan.writers[self.at].uid, self.count);
        let mut client_msg_no = words.clone();
        if self.world.does(Habit::SameNumber) && self.route.dice.chance(30) {
            // Reuse the number of the previous message to this channel, if any.
            let last = self.count.saturating_sub(channels.len()).max(1);
            client_msg_no = format!("{}-{last}", self.uid());
        }
        let payload = words.into_bytes();
        Some(Wish { channel, client_msg_no, payload, wanted })
    }

    fn attempt(&self, wish: &Wish, connection: u64, place: u64) -> Attempt {
        Attempt {
            channel: wish.channel.name(self.uid()),
            sender: self.uid().to_owned(),
            client_msg_no: wish.client_msg_no.clone(),
            payload: wish.payload.clone(),
            connection,
            place,
            wanted: wish.wanted,
            sent: self.world.now(),
            outcome: Outcome::Unknown,
        }
    }

    fn record(&self, attempt: Attempt) {
        let story = &self.world.cluster.story;
        story.tell(|| format!("{} ended {:?}", attempt.client_msg_no, attempt.outcome));
        self.world.record(|h| h.attempts.push(attempt));
    }

    /// Sends over one connection until it is lost, or nothing is left to do.
    async fn converse(&mut self, mut session: Session) {
        let (world, connection) = (self.world.clone(), self.world.connection());
        let mut place = 0;
        let mut flying: VecDeque<Flying> = VecDeque::new();
        loop {
            let again = self.again.front().is_some_and(|(from, _)| *from <= world.now());
            let wish = match flying.len() < WINDOW || self.sends_bursts() {
                true if again => self.again.pop_front().map(|(_, wish)| wish),
                true => self.next_wish(),
                false => None,
            };
            if let Some(wish) = wish {
                place += 1;
                let attempt = self.attempt(&wish, connection, place);
                world.cluster.story.tell(|| {
                    let (number, to, node) = (&wish.client_msg_no, &attempt.channel, session.node);
                    format!("{number} to {to} by node {}", node.0)
                });
                session.client.send(place, &wish.channel, &wish.client_msg_no, &wish.payload);
                flying.push_back(Flying { wish, attempt, since: world.now() });
                continue;
            }
            if flying.is_empty() && self.is_done() {
                break;
            }
            let late = |one: &&Flying| world.now() > one.since + nanos(GIVE_UP);
            if let Some(oldest) = flying.front().filter(late) {
                let what =
                    format!("SEND {} to {}", oldest.wish.client_msg_no, oldest.attempt.channel);
                world.silent(&what, session.node, oldest.attempt.sent);
                break;
            }
            match session.next(&self.route, self.wait()).await {
                Some(Event::Ack { place, reason, id, seq }) => {
                    self.acked(&mut flying, place, (reason, id, seq));
                    // A send's timeout starts when it is read, which an earlier send can delay.
                    for later in flying.iter_mut().filter(|later| later.attempt.place > place) {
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
        for one in flying {
            self.record(one.attempt);
            lost.push_back((world.now(), one.wish));
        }
        lost.append(&mut self.again);
        self.again = lost;
    }

    /// The time until the next send or retry.
    fn wait(&self) -> Duration {
        let now = self.world.now();
        let next = self.again.front().map_or(u64::MAX, |(from, _)| *from).min(self.next_due());
        Duration::from_nanos(next.saturating_sub(now).max(1_000_000)).min(IDLE_WAIT)
    }

    fn acked(&mut self, flying: &mut VecDeque<Flying>, place: u64, ack: (u8, i64, u32)) {
        let found = flying.iter().position(|one| one.attempt.place == place);
        let one = found.and_then(|place| flying.remove(place));
        let Some(mut one) = one else { panic!("{}: duplicate SENDACK for {place}", self.uid()) };
        let (reason, id, seq) = ack;
        let at = self.world.now();
        one.attempt.outcome = match reason {
            SUCCESS => Outcome::Acked { at, id, seq: Some(seq) },
            reason => Outcome::Refused { reason },
        };
        if reason == TRY_AGAIN
            || (reason == RATE_LIMITED && !self.route.dice.chance(ABANDON_PERCENT))
        {
            self.again.push_back((at + nanos(AGAIN), one.wish));
        } else if self.sends_bursts() {
            self.world.bursts.finish_one(at);
        }
        self.record(one.attempt);
    }

    /// Sends sequentially over HTTP, retrying each message until it succeeds.
    async fn run_http(&mut self) {
        let world = self.world.clone();
        while world.phase() == Phase::Running {
            match self.next_wish() {
                Some(wish) => self.insist(&wish).await,
                None => world.pause(Phase::Running, self.wait()).await,
            }
        }
    }

    async fn insist(&mut self, wish: &Wish) {
        let world = self.world.clone();
        let mut draining = None;
        loop {
            let node: NodeId = self.route.door();
            let mut attempt = self.attempt(wish, world.connection(), 0);
            let body =
                World::message(self.uid(), &wish.channel, &wish.client_msg_no, &wish.payload);
            let answer = world.ask(node, "/message/send", &body).await;
            if let Some((429, _)) = answer {
                attempt.outcome = Outcome::Refused { reason: RATE_LIMITED };
            }
            let answer = answer.filter(|(status, _)| *status == 200);
            let id = answer.and_then(|(_, answer)| answer["data"]["message_id"].as_i64());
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
            self.route.leave();
            world.pause(Phase::Over, AGAIN).await;
        }
    }
}
