//! A room. A host sends over HTTP, viewers join once per connection and some of them send, and a
//! backend changes the settings and kicks one guest after another.

use std::{cell::Cell, collections::BTreeMap, rc::Rc, time::Duration};

use futures::future::{join, join_all, join3};
use jindou_history::{
    BARRED, Kick, Outcome, RoomLog, RoomSend, RoomSettings, RoomStatus, RoomUpdate, SUCCESS, Stay,
    Stored, TRY_AGAIN,
};
use serde_json::{Value, json};

use crate::{
    Channel, Event, NodeSelector, Phase, RETRY_DELAY, Workload,
    backend::{ApiCall, Backend},
    nanos,
    session::Session,
};

const ROOM: &str = "show";
const HOST: &str = "host";
/// Barred before anyone joins.
const BARRED_UID: &str = "barred";
/// The longest bar, which outlasts a clock jump.
const BAR_SECONDS: u64 = 2_592_000;
const HOST_INTERVAL: Duration = Duration::from_millis(250);
/// This many of the viewers send.
const SENDER_COUNT: usize = 2;
const VIEWER_INTERVAL: Duration = Duration::from_secs(1);

struct Room {
    workload: Rc<Workload>,
    channel: Channel,
    is_finished: Cell<bool>,
}

/// Runs until the room has recovered from the last fault.
pub(crate) async fn run(workload: Rc<Workload>) {
    let channel = Channel::room(&workload.plan.name(ROOM));
    let room = Room { workload, channel, is_finished: Cell::new(false) };
    let mut backend = Backend::new(&room.workload);
    let viewer_count = room.workload.plan.readers.len().clamp(3, 6);
    let uids: Vec<_> = (0..viewer_count).map(|index| format!("viewer{index}")).collect();
    let backlog = u32::try_from(backend.route.rng.between(1, 8)).expect("few");
    room.log(|log| (log.backlog, log.viewers) = (backlog, uids.clone()));
    // This also waits for a rolling upgrade.
    room.update(&mut backend, json!({"backlog": backlog}), 0).await;
    for uid in uids.iter().map(String::as_str).chain([BARRED_UID]) {
        room.register(&mut backend, uid).await;
    }
    room.kick(&mut backend, BARRED_UID).await;

    let viewers = join_all(uids.iter().enumerate().map(|(index, uid)| room.view(index, uid)));
    let control = async {
        join(room.change_settings(), room.kick_guests()).await;
        room.await_recovery(&mut backend.route).await;
        room.is_finished.set(true);
    };
    join3(room.host(), viewers, control).await;

    let (workload, route) = (&room.workload, &mut backend.route);
    let read = async || workload.history(route.random_node(), HOST, &room.channel, 1).await;
    let messages = workload.until(read).await;
    room.log(|log| log.messages = Some(messages));
}

impl Room {
    fn log<T>(&self, change: impl FnOnce(&mut RoomLog) -> T) -> T {
        self.workload.record(|h| change(&mut h.room))
    }

    fn is_running(&self) -> bool {
        self.workload.phase() == Phase::Running
    }

    async fn wait(&self, route: &mut NodeSelector, min_ms: u64, max_ms: u64) {
        let time = Duration::from_millis(route.rng.between(min_ms, max_ms));
        self.workload.pause(Phase::Running, time).await;
    }

    async fn register(&self, backend: &mut Backend, uid: &str) {
        if self.workload.needs_tokens() {
            backend.post_until_acked("/user/token", &Workload::registration(uid, 0, 0)).await;
        }
    }

    /// Records a send before its first attempt. Returns its index and `client_msg_no`.
    fn begin_send(&self, sender: &str, stay: Option<usize>) -> (usize, String) {
        let (sender, sent, outcome) = (sender.to_owned(), self.workload.now(), Outcome::Unknown);
        self.log(|log| {
            let (index, text) = (log.sends.len(), format!("{sender}-{}", log.sends.len()));
            log.sends.push(RoomSend {
                sender,
                stay,
                text: text.clone(),
                sent,
                answered: 0,
                outcome,
            });
            (index, text)
        })
    }

    fn end_send(&self, index: usize, at: u64, outcome: Outcome) {
        self.log(|log| (log.sends[index].answered, log.sends[index].outcome) = (at, outcome));
    }

    async fn host(&self) {
        let mut backend = Backend::new(&self.workload);
        while !self.is_finished.get() {
            let (index, text) = self.begin_send(HOST, None);
            let body = Workload::message(HOST, &self.channel, &text, text.as_bytes());
            let (at, response, _) = backend.post_until_acked("/message/send", &body).await;
            let id = response["data"]["message_id"].as_i64().expect("a message ID");
            self.end_send(index, at, Outcome::Acked { at, id, seq: None });
            self.workload.sleep(HOST_INTERVAL).await;
        }
    }

    /// Adds the settings to `body`. The rate tells updates apart, and is never reached.
    async fn update(&self, backend: &mut Backend, mut body: Value, number: u64) {
        let is_muted = backend.route.rng.chance(30);
        let settings = RoomSettings { rate: 100 + number % 900, is_muted };
        body["channel_id"] = self.channel.id.as_str().into();
        body["rate"] = settings.rate.into();
        body["muted"] = u8::from(is_muted).into();
        let attempts = backend.post_with_retry("/room", &body, Phase::Draining).await;
        self.workload.trace(|| format!("the room has {settings:?}"));
        let update = |ApiCall { sent, response, .. }| RoomUpdate {
            settings,
            sent,
            acked: response.map(|(at, _)| at),
        };
        self.log(|log| log.updates.extend(attempts.into_iter().map(update)));
    }

    async fn change_settings(&self) {
        let (mut backend, mut number) = (Backend::new(&self.workload), 0);
        while self.is_running() {
            for _ in 0..3 {
                self.read_status(backend.route.random_node(), |_| false).await;
                self.wait(&mut backend.route, 200, 1_500).await;
            }
            number += 1;
            self.update(&mut backend, json!({}), number).await;
        }
    }

    /// Returns whether the status is final, which the caller decides from the number of viewers.
    async fn read_status(&self, node: u16, is_final: impl FnOnce(usize) -> bool) -> Option<bool> {
        let start = self.workload.now();
        let status =
            self.workload.get(node, &format!("/room?channel_id={}", self.channel.id)).await?;
        let number = |name: &str| status[name].as_u64().expect("a number");
        let settings = RoomSettings { rate: number("rate"), is_muted: number("muted") == 1 };
        let backlog = u32::try_from(number("backlog")).expect("few");
        let viewers = usize::try_from(number("viewers")).expect("few");
        let (end, is_final) = (self.workload.now(), is_final(viewers));
        let status = RoomStatus { node, start, end, settings, backlog, viewers, is_final };
        self.log(|log| log.statuses.push(status));
        Some(is_final)
    }

    async fn kick(&self, backend: &mut Backend, uid: &str) {
        let sent = self.workload.now();
        let body = json!({"channel_id": self.channel.id, "uids": [uid], "seconds": BAR_SECONDS});
        let (acked, ..) = backend.post_until_acked("/room/kick", &body).await;
        self.workload.trace(|| format!("{uid} is kicked"));
        self.log(|log| log.kicks.push(Kick { uid: uid.to_owned(), sent, acked }));
    }

    /// Each guest watches for a while, is kicked, and tries to return through another node.
    async fn kick_guests(&self) {
        let workload = &self.workload;
        let (mut backend, mut route) = (Backend::new(workload), NodeSelector::new(workload, 0));
        for uid in (0..).map(|number| format!("guest{number}")) {
            self.register(&mut backend, &uid).await;
            let Some(mut session) = route.session(&uid, 0, Phase::Running).await else { return };
            route.fail_over();
            let Some((stay, SUCCESS)) = self.join(&mut session, &uid).await else {
                workload.sleep(RETRY_DELAY).await;
                continue;
            };
            let is_over = Cell::new(false);
            let listen = async {
                self.listen(session, stay, None, &is_over).await;
                is_over.set(true);
            };
            let kick = async {
                self.wait(&mut backend.route, 0, 3_000).await;
                self.kick(&mut backend, &uid).await;
                let is_removed =
                    || is_over.get() || self.log(|log| log.stays[stay].removed.is_some());
                self.wait_for(workload.plan.tuning.limits.heal, is_removed).await;
                // Messages must have stopped by now.
                workload.sleep(2 * HOST_INTERVAL).await;
                is_over.set(true);
            };
            join(listen, kick).await;
            self.try_join(&mut route, &uid).await;
        }
    }

    async fn wait_for(&self, timeout: Duration, is_done: impl Fn() -> bool) {
        let end = self.workload.now() + nanos(timeout);
        while !is_done() && self.workload.now() < end {
            self.workload.sleep(RETRY_DELAY).await;
        }
    }

    async fn view(&self, index: usize, uid: &str) {
        let mut route = NodeSelector::new(&self.workload, index);
        while !self.is_finished.get() {
            if let Some(mut session) = route.try_session(uid, 0).await
                && let Some((stay, SUCCESS)) = self.join(&mut session, uid).await
            {
                let sender = (index < SENDER_COUNT).then_some(uid);
                self.listen(session, stay, sender, &self.is_finished).await;
            }
            route.fail_over();
            self.workload.sleep(RETRY_DELAY).await;
        }
    }

    /// Joins over a connection that then closes. Returns the reason code, if it is definite.
    async fn try_join(&self, route: &mut NodeSelector, uid: &str) -> Option<u8> {
        let (_, reason) = self.join(&mut route.try_session(uid, 0).await?, uid).await?;
        (reason != TRY_AGAIN).then_some(reason)
    }

    /// Returns the index of the recorded stay and the reason code, unless there is no response.
    async fn join(&self, session: &mut Session, uid: &str) -> Option<(usize, u8)> {
        let (workload, node, asked) = (&self.workload, session.node, self.workload.now());
        // A join may count although its response is lost.
        let stay = self.log(|log| {
            let (uid, reason) = (uid.to_owned(), TRY_AGAIN);
            log.stays.push(Stay {
                uid,
                node,
                asked,
                reason,
                joined: asked,
                alive: asked,
                ..Stay::default()
            });
            log.stays.len() - 1
        });
        session.client.join(&self.channel);
        while workload.now() < asked + nanos(workload.plan.tuning.request_timeout) {
            match session.next(RETRY_DELAY).await {
                Some(Event::Joined { reason, at }) => {
                    workload.trace(|| format!("{uid} joins on node {node}: reason {reason}"));
                    self.log(|log| {
                        let stay = &mut log.stays[stay];
                        (stay.reason, stay.joined, stay.alive) = (reason, at, at);
                    });
                    return Some((stay, reason));
                }
                Some(Event::Closed) => return None,
                Some(Event::Other) | None => {}
                Some(other) => panic!("{uid} received {other:?} before joining"),
            }
        }
        workload.record_timeout("a join", node, asked);
        None
    }

    /// Records a stay until the connection fails or `is_over`. Also sends, if given a `sender`.
    async fn listen(
        &self,
        mut session: Session,
        stay: usize,
        sender: Option<&str>,
        is_over: &Cell<bool>,
    ) {
        let (mut due, mut in_flight) = (self.workload.now(), BTreeMap::new());
        while !is_over.get() {
            if let Some(sender) = sender.filter(|_| self.is_running() && self.workload.now() >= due)
            {
                due = self.workload.now() + nanos(VIEWER_INTERVAL);
                let (index, text) = self.begin_send(sender, Some(stay));
                in_flight.insert(session.client.send(&self.channel, &text, text.as_bytes()), index);
            }
            match session.next(HOST_INTERVAL).await {
                Some(Event::Recv { channel, message, at }) => {
                    assert_eq!(channel, self.channel);
                    self.record_received(stay, message, at);
                }
                Some(Event::Ack { client_seq, reason, id, seq, at }) => {
                    let index = in_flight.remove(&client_seq).expect("one SENDACK per send");
                    self.end_send(index, at, Outcome::of_sendack(reason, at, id, seq));
                }
                Some(Event::Closed) => return,
                Some(Event::Other) => {}
                Some(Event::Joined { .. }) => panic!("a second response to a join"),
                None => continue,
            }
            self.log(|log| log.stays[stay].alive = session.client.last_received());
        }
    }

    fn record_received(&self, stay: usize, message: Stored, at: u64) {
        let command: Value = serde_json::from_slice(&message.payload).unwrap_or_default();
        self.log(|log| {
            let stay = &mut log.stays[stay];
            if command["cmd"] == "roomLeft" && command["param"]["reason"] == BARRED {
                self.workload.trace(|| format!("{} is removed from the room", stay.uid));
                stay.removed.get_or_insert(at);
            } else {
                self.workload.trace(|| {
                    format!("{} views {}, {ROOM} {}", stay.uid, message.client_msg_no, message.seq)
                });
                stay.received.push((at, message));
            }
        });
    }

    /// Gives the room time to deliver and count again, and lets barred users try every node.
    async fn await_recovery(&self, route: &mut NodeSelector) {
        let (workload, healed) = (&self.workload, self.workload.now());
        // A connection that a viewer has abandoned counts until its node notices.
        let timeout = workload.plan.tuning.limits.heal + workload.plan.tuning.limits.idle;
        self.log(|log| log.healed = healed);
        self.wait_for(timeout, || self.log(|log| log.stalled_viewers().is_empty())).await;
        let (count, end) = (self.log(|log| log.viewers.len()), workload.now() + nanos(timeout));
        let last_kicked = self.log(|log| log.kicks.last().expect("a kick").uid.clone());
        for node in workload.env.nodes() {
            // Two counts in a row must be right. Leaders still move, and each new one recounts;
            // the checker limits how long that takes.
            let mut streak = 0;
            let mut is_final = |viewers| {
                streak = if viewers == count { streak + 1 } else { 0 };
                streak == 2 || workload.now() >= end
            };
            while !workload.until(async || self.read_status(node, &mut is_final).await).await {
                workload.sleep(RETRY_DELAY).await;
            }
        }
        for index in 0..workload.env.nodes().len() {
            route.index = index;
            for uid in [BARRED_UID, &last_kicked] {
                workload.until(async || self.try_join(route, uid).await).await;
            }
        }
    }
}
