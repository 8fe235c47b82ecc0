//! Generates direct or group messages on one thread. Tracks the acknowledgement and delivery of
//! each message, so that a run verifies correctness as well as measuring throughput.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use crate::{
    args::Until,
    client::{CloseReason, Push, SendResult, Sink},
    content::{mix, msg_no::MsgNo},
    engine::{
        apps::{Apps, ChatId, OwnMessage},
        backpressure::{BACKLOG_MAX, Deferred, WAIT_MAX},
        connections::{Connections, OutgoingMessage},
        layout::{Layout, Members, Routes},
        reconnects::Reconnects,
        schedule::{Schedule, Window},
    },
    stats::counts::Counts,
    verify::{
        history::Sample,
        ledger::{Ack, BitSet, Ledger, Outcome},
        order::{ConnectionTiming, DuplicateKind, SeqTracker},
        shared::{Sent, SharedGroups},
    },
};

/// Open-loop sends per turn, so that a generator that is behind still reads its sockets.
const BATCH_MAX: u64 = 8_192;
/// The open loop's timer interval while a connection is blocked, ns.
const BLOCKED_INTERVAL: u64 = 2_000_000;
/// Turns that a message may pass on because their senders are reconnecting.
const SKIPS_MAX: usize = 16;
/// Allowance for the drift between agents' clocks, ns.
const CLOCK_MARGIN: u64 = 1_000_000_000;

/// Closed-loop or open-loop pacing.
pub(crate) enum Pace {
    /// A fixed number of messages in flight per sender.
    Closed {
        /// In-flight limit by sender index.
        in_flight: Vec<usize>,
        /// When a message stops counting as in flight.
        until: Until,
    },
    /// A fixed schedule.
    Open(Schedule),
}

/// The workload of one thread.
pub(crate) struct Traffic {
    layout: Layout,
    pace: Pace,
    /// Identifies this run and thread in every message.
    run: u64,
    ledgers: Vec<Ledger>,
    in_flight: Vec<usize>,
    /// Senders below their in-flight limit, without duplicates.
    ready: VecDeque<usize>,
    is_ready: Vec<bool>,
    /// Number of the open loop's next message.
    turn: usize,
    deferred: Deferred,
    /// Ordering state by connection.
    seen: Vec<SeqTracker>,
    /// Ordering state by connection and channel, for connections that receive from several
    /// channels.
    seen_in: HashMap<(usize, (u8, usize)), SeqTracker>,
    /// By connection: the server has read everything written before this time, in ns.
    confirmed_until: Vec<u64>,
    /// Start times of the previous and the current turn, in ns.
    turns: [u64; 2],
    /// Only messages scheduled within the measurement window count towards latency.
    window: Window,
    /// Remaining send budget.
    left: u64,
    /// Time of the last send, in ns.
    pub(crate) ended: Option<u64>,
    /// Whether incoming frames count towards throughput.
    pub(crate) measuring: bool,
    /// The clock as of this turn, ns.
    now: u64,
    /// Time of the last SENDACK or RECV, in ns.
    pub(crate) progress: u64,
    pub(crate) counts: Counts,
    pub(crate) reconnects: Reconnects,
    pub(crate) shared: SharedGroups,
    /// If the users run the sync client.
    pub(crate) apps: Option<Arc<Apps>>,
}

impl Traffic {
    pub(crate) fn new(
        layout: Layout,
        pace: Pace,
        run: u64,
        window: Window,
        left: u64,
    ) -> anyhow::Result<Traffic> {
        let senders = layout.senders;
        Ok(Traffic {
            run,
            ledgers: (0..senders).map(|_| Ledger::new()).collect(),
            in_flight: vec![0; senders],
            ready: (0..senders).collect(),
            is_ready: vec![true; senders],
            turn: 0,
            deferred: Deferred::default(),
            seen: vec![SeqTracker::default(); layout.uids.len()],
            seen_in: HashMap::new(),
            confirmed_until: vec![0; layout.uids.len()],
            turns: [0; 2],
            window,
            left,
            ended: None,
            measuring: false,
            now: 0,
            progress: 0,
            counts: Counts::for_window(window)?,
            reconnects: Reconnects::default(),
            shared: SharedGroups::default(),
            apps: None,
            layout,
            pace,
        })
    }

    /// Records the start of an event-loop turn.
    pub(crate) fn turn(&mut self, now: u64) {
        self.turns = [self.turns[1], now];
    }

    /// Sends all messages that are due.
    pub(crate) fn pump(&mut self, connections: &mut impl Connections, now: u64) {
        self.now = now;
        while let (Pace::Closed { in_flight, .. }, Some(sender)) =
            (&self.pace, self.ready.front().copied())
        {
            let room = in_flight.get(sender).copied().unwrap_or(0);
            self.ready.pop_front();
            if let Some(flag) = self.is_ready.get_mut(sender) {
                *flag = false;
            }
            while self.in_flight.get(sender).is_some_and(|n| *n < room) {
                if !self.send(connections, sender, now) {
                    break;
                }
            }
        }
        self.resume(connections);
        let batch_end = self.counts.sent + BATCH_MAX;
        while self.left > 0 && self.counts.sent < batch_end {
            let Some(intended) = self.take_due(now) else { return };
            let is_away =
                |turn: &usize| self.reconnects.away.contains_key(&self.layout.sender(*turn));
            self.turn += (self.turn..self.turn + SKIPS_MAX).take_while(is_away).count();
            let sender = self.layout.sender(self.turn);
            self.turn += 1;
            if connections.backlog(sender) > BACKLOG_MAX {
                self.counts.held_back = true;
                self.deferred.push(sender, intended);
            } else {
                self.offer(connections, sender, intended);
            }
        }
    }

    fn take_due(&mut self, now: u64) -> Option<u64> {
        match &mut self.pace {
            Pace::Open(schedule) => schedule.take(now),
            Pace::Closed { .. } => None,
        }
    }

    /// Writes deferred sends to the connections that have room again.
    fn resume(&mut self, connections: &mut impl Connections) {
        if self.deferred.is_empty() {
            return;
        }
        self.counts.not_offered += self.deferred.expire(self.now.saturating_sub(WAIT_MAX));
        connections.flush();
        for sender in self.deferred.senders() {
            while connections.backlog(sender) <= BACKLOG_MAX
                && let Some(intended) = self.deferred.pop(sender)
            {
                self.offer(connections, sender, intended);
            }
        }
    }

    /// Sends in the open loop. A backlog above the limit afterwards means that the socket is full.
    fn offer(&mut self, connections: &mut impl Connections, sender: usize, intended: u64) {
        if self.reconnects.away.contains_key(&sender) || !self.send(connections, sender, intended) {
            self.counts.not_offered += 1;
        }
        if connections.backlog(sender) > BACKLOG_MAX {
            connections.flush();
        }
    }

    /// When the open loop has to send next, ns.
    pub(crate) fn next_due(&self) -> Option<u64> {
        match &self.pace {
            Pace::Open(_) if self.left == 0 => None,
            Pace::Open(schedule) if self.deferred.is_empty() => schedule.next(),
            Pace::Open(_) => Some(self.now + BLOCKED_INTERVAL),
            Pace::Closed { .. } => None,
        }
    }

    fn send(&mut self, connections: &mut impl Connections, sender: usize, intended: u64) -> bool {
        let Some(ledger) = self.ledgers.get(sender).filter(|_| self.left > 0) else {
            return false;
        };
        let client_seq = ledger.next();
        let Some((_, channel)) = self.layout.channel(sender, client_seq) else {
            return false;
        };
        let mut receivers = channel.receivers;
        let message_no = MsgNo::of_send(self.run, sender, client_seq);
        let post = OutgoingMessage {
            channel_id: &channel.id,
            channel_type: channel.kind(),
            client_seq,
            client_msg_no: message_no.as_str(),
            payload: self.layout.payload(sender, client_seq),
        };
        if !connections.queue_send(sender, &post) {
            return false;
        }
        self.shared.on_send((self.run, sender, client_seq), &channel.id, self.now);
        for &conn_id in self.reconnects.away.keys() {
            if self.layout.is_receiver(conn_id, sender, client_seq) {
                self.reconnects.optional.insert((conn_id, sender, client_seq));
                receivers = receivers.saturating_sub(1);
            }
        }
        if let Some(ledger) = self.ledgers.get_mut(sender) {
            ledger.open(intended, receivers);
        }
        self.counts.owed += u64::from(receivers);
        if let Some(n) = self.in_flight.get_mut(sender) {
            *n += 1;
        }
        self.counts.sent += 1;
        if self.window.contains(intended) {
            self.counts.lateness.record(self.now.saturating_sub(intended));
        }
        self.left -= 1;
        if self.left == 0 {
            self.ended = Some(self.now);
        }
        true
    }

    /// Number of connections that should receive the message.
    fn receivers(&self, sender: usize, seq: u32) -> u32 {
        self.layout.channel(sender, seq).map_or(0, |(_, channel)| channel.receivers)
    }

    /// A message of `sender` is no longer in flight.
    fn release_in_flight(&mut self, sender: usize) {
        if let Some(n) = self.in_flight.get_mut(sender) {
            *n = n.saturating_sub(1);
        }
        if let Some(flag) = self.is_ready.get_mut(sender)
            && !*flag
        {
            *flag = true;
            self.ready.push_back(sender);
        }
    }

    /// Reconnects the clients that are due, each to a random node.
    pub(crate) fn reconnect(&mut self, connections: &mut impl Connections, now: u64) {
        let is_settled = |time| self.ledgers.iter().all(|ledger| ledger.is_settled_until(time));
        // Selecting from no clients lets only the current batch finish.
        let count = if now < self.window.end && self.left > 0 { self.layout.uids.len() } else { 0 };
        for conn_id in self.reconnects.advance(now, count, is_settled) {
            let uid = self.layout.uids.get(conn_id).map_or("", String::as_str);
            if let Err(error) =
                connections.reopen(conn_id, uid, conn_id + (mix(now) >> 32) as usize)
            {
                self.on_closed(&[(conn_id, CloseReason::Io(format!("{error:#}")))]);
            }
        }
    }

    /// Checks that the other parts' messages reached exactly this part's members, waiting up to
    /// `drain` ns for each further delivery.
    pub(crate) fn verify_shared(
        &mut self,
        connections: &mut impl Connections,
        mut sent: Vec<Sent>,
        drain: u64,
    ) -> anyhow::Result<()> {
        sent.retain(|message| message.id.0 != self.run);
        let start = connections.now();
        loop {
            self.on_closed(&connections.take_closed());
            let (undelivered, misdelivered) = self.audit_shared(&sent, 6 * drain);
            let now = connections.now();
            if undelivered == 0 || now >= self.progress.clamp(start, start + 5 * drain) + drain {
                self.counts.rest.undelivered += undelivered;
                self.counts.misdelivered += misdelivered;
                return Ok(());
            }
            while connections.now() < now + drain / 10 {
                connections.turn(Duration::from_millis(10), self)?;
                connections.flush();
            }
        }
    }

    /// Counts the messages that a member lacks, and the deliveries that `sent` does not explain.
    /// A message may still be in flight to a member that leaves within `delay_max` ns.
    fn audit_shared(&self, sent: &[Sent], delay_max: u64) -> (u64, u64) {
        let groups: HashMap<_, _> =
            self.layout.channels.iter().map(|one| (&one.id, &one.members)).collect();
        let mut unexplained: u64 = self.shared.received.values().map(BitSet::count).sum();
        let mut undelivered = 0;
        for Sent { id, channel, time, is_stored } in sent {
            let Some(Members::Some(members)) = groups.get(channel) else { continue };
            let (received, mut is_missing) = (self.shared.received.get(id), false);
            for member in members {
                if received.zip(u32::try_from(*member).ok()).is_some_and(|(bits, n)| bits.has(n)) {
                    unexplained = unexplained.saturating_sub(1);
                } else {
                    let current = (self.reconnects.online_since.get(member).copied(), u64::MAX);
                    let past = self.reconnects.past_sessions.get(member).into_iter().flatten();
                    is_missing |= past.copied().chain([current]).any(|(login, left)| {
                        let since =
                            login.map_or(self.shared.since, |at| at.saturating_add(CLOCK_MARGIN));
                        (since..left.saturating_sub(delay_max)).contains(time)
                    });
                }
            }
            undelivered += u64::from(is_missing && *is_stored);
        }
        (undelivered, unexplained)
    }

    fn count_delivery(&mut self) {
        self.counts.delivered += 1;
        self.counts.window_delivered += u64::from(self.measuring);
        self.counts.series.delivered(self.now);
    }

    /// Stops sending.
    pub(crate) fn stop(&mut self, now: u64) {
        while self.left > 0 && self.take_due(now).is_some() {
            self.counts.not_offered += 1;
        }
        self.left = 0;
        self.ended.get_or_insert(now);
    }

    /// Whether a reconnect, acknowledgement or delivery is outstanding. Counting all of them would take CPU
    /// time from a server that is draining a backlog.
    pub(crate) fn has_pending(&self) -> bool {
        !self.reconnects.away.is_empty() || self.ledgers.iter().any(|ledger| ledger.pending() > 0)
    }

    /// Counts closed connections and stops expecting deliveries to them.
    pub(crate) fn on_closed(&mut self, closed: &[(usize, CloseReason)]) {
        for (conn_id, reason) in closed {
            self.reconnects.away.remove(conn_id);
            self.reconnects.online_since.insert(*conn_id, u64::MAX);
            self.counts.lost += 1;
            self.counts.series.failed(self.now);
            self.counts.lost_why.get_or_insert_with(|| reason.to_string());
        }
        self.layout.remove_receivers(&closed.iter().map(|(conn_id, _)| *conn_id).collect());
        for sender in 0..self.ledgers.len() {
            let Some(ledger) = self.ledgers.get_mut(sender) else { continue };
            // Most senders have nothing in flight.
            if ledger.is_settled() {
                continue;
            }
            let mut landed = 0;
            for (conn_id, _) in closed {
                let (missed, complete) = ledger.remove_receiver(|seq| {
                    let is_owed = !self.reconnects.optional.contains(&(*conn_id, sender, seq));
                    self.layout.receiver(*conn_id, sender, seq).filter(|_| is_owed)
                });
                self.counts.owed = self.counts.owed.saturating_sub(missed);
                landed += complete;
            }
            if self.until() == Until::Delivered {
                (0..landed).for_each(|_| self.release_in_flight(sender));
            }
        }
    }

    /// Returns the final counts, including outstanding messages. An unacknowledged send is recorded
    /// as completing now; omitting it would make a stalled server look fast.
    pub(crate) fn finish(mut self) -> Counts {
        let dialling = self.reconnects.away.iter().filter(|(_, dialled)| dialled.is_some());
        self.on_closed(&Vec::from_iter(
            dialling.map(|(conn_id, _)| (*conn_id, CloseReason::Timeout)),
        ));
        self.counts.not_offered += self.deferred.expire(u64::MAX);
        for ledger in &self.ledgers {
            for intended in ledger.unanswered() {
                if self.window.contains(intended) {
                    let latency = self.now.saturating_sub(intended);
                    self.counts.ack_latency.record(latency);
                    self.counts.series.record_latency(intended, latency);
                }
            }
            let rest = ledger.unresolved();
            self.counts.rest.undelivered += rest.undelivered;
            self.counts.rest.unanswered += rest.unanswered;
            self.counts.rest.phantoms += rest.phantoms;
        }
        if let Some(ended) = self.ended {
            self.counts.series.truncate(ended);
        }
        self.counts
    }

    /// Describes an acknowledged message for the history check.
    fn sample(&self, sender: usize, response: SendResult) -> Sample {
        let message_no = MsgNo::of_send(self.run, sender, response.client_seq);
        let channel = self.layout.channel(sender, response.client_seq);
        let (channel_id, channel_type) =
            channel.map(|(_, channel)| (channel.id.clone(), channel.kind())).unwrap_or_default();
        Sample {
            from_uid: self.layout.uids.get(sender).cloned().unwrap_or_default(),
            channel_id,
            channel_type,
            payload: self.layout.payload(sender, response.client_seq),
            message_seq: response.message_seq,
            client_msg_no: message_no.as_str().to_owned(),
        }
    }

    fn until(&self) -> Until {
        match &self.pace {
            Pace::Closed { until, .. } => *until,
            Pace::Open(_) => Until::Ack,
        }
    }

    /// The connection's ordering state for the message's channel. If the server assigns no seqs,
    /// order is checked per sender.
    fn seen(
        &mut self,
        conn_id: usize,
        sender: usize,
        seq: u32,
        has_places: bool,
    ) -> Option<&mut SeqTracker> {
        if !has_places && self.layout.senders > 1 {
            return Some(self.seen_in.entry((conn_id, (0, sender))).or_default());
        }
        if !matches!(self.layout.routes, Routes::Cycle { .. }) {
            return self.seen.get_mut(conn_id); // it receives from only one channel
        }
        let (place, channel) = self.layout.channel(sender, seq)?;
        // Both directions of a direct conversation share one channel.
        let channel = if channel.kind() == 1 { (1, sender) } else { (2, place) };
        let seen = self.seen_in.entry((conn_id, channel)).or_default();
        seen.set_login(self.reconnects.online_since.get(&conn_id).copied().unwrap_or(0));
        Some(seen)
    }
}

impl Sink for Traffic {
    fn set_now(&mut self, now: u64) {
        self.now = now;
    }

    fn on_connected(&mut self, conn_id: usize) {
        if let Some(Some(dialled)) = self.reconnects.away.remove(&conn_id) {
            self.reconnects.online_since.insert(conn_id, self.now);
            self.counts.reconnects.record(self.now.saturating_sub(dialled));
        }
    }

    fn on_push(&mut self, conn_id: usize, push: Push<'_>) {
        let Some(apps) = &self.apps else { return };
        match push {
            Push::Recv(recv) => apps.on_recv(conn_id, recv, self.now),
            Push::Event { event_type, data } => apps.on_event(conn_id, event_type, data, self.now),
            Push::Sent { result, message_id } => {
                let Sample { channel_id, channel_type, client_msg_no, payload, .. } =
                    self.sample(conn_id, result);
                let (chat, message_id) =
                    (ChatId { channel_id, channel_type }, message_id.to_owned());
                let own =
                    OwnMessage { chat, message_id, client_msg_no, payload, sent_at: self.now };
                apps.on_sent(conn_id, own, result.message_seq);
            }
        }
    }

    fn on_confirmed(&mut self, conn_id: usize, time: u64) {
        if let Some(taken) = self.confirmed_until.get_mut(conn_id) {
            *taken = time;
        }
    }

    fn on_sendack(&mut self, conn_id: usize, response: SendResult) {
        self.progress = self.now;
        let ack = Ack::from_reason(response.reason);
        let Some(ledger) = self.ledgers.get_mut(conn_id) else {
            return;
        };
        let Outcome::First { intended, complete, .. } = ledger.record_ack(response.client_seq, ack)
        else {
            self.counts.duplicates += 1;
            self.counts.doubled += 1;
            return;
        };
        self.shared.on_ack((self.run, conn_id, response.client_seq), ack);
        if ack == Ack::Stored {
            self.counts.acked += 1;
            self.counts.window_acked += u64::from(self.measuring);
            if self.window.contains(intended) {
                let latency = self.now.saturating_sub(intended);
                self.counts.ack_latency.record(latency);
                if matches!(self.layout.routes, Routes::Cycle { .. })
                    && let Some((_, channel)) = self.layout.channel(conn_id, response.client_seq)
                    && let Some(own) = self.counts.kinds.get_mut(usize::from(channel.kind()) - 1)
                {
                    own.record(latency);
                }
            }
            self.counts.series.acked(self.now, intended);
            if let Some(place) = self.counts.samples.select() {
                let sample = self.sample(conn_id, response);
                self.counts.samples.put(place, sample);
            }
        } else {
            if ack == Ack::Unknown {
                self.counts.unknown += 1;
            } else {
                *self.counts.refused.entry(response.reason).or_default() += 1;
                if self.window.contains(intended) {
                    self.counts.rejection_latency.record(self.now.saturating_sub(intended));
                }
            }
            self.counts.series.failed(self.now);
            let receivers = self.receivers(conn_id, response.client_seq);
            self.counts.owed = self.counts.owed.saturating_sub(receivers.into());
        }
        if complete || self.until() == Until::Ack {
            self.release_in_flight(conn_id);
        }
    }

    fn on_recv(&mut self, conn_id: usize, client_msg_no: &str, message_seq: Option<u32>) {
        self.progress = self.now;
        let id = MsgNo::parse_send(client_msg_no);
        let Some((_, sender, seq)) = id.filter(|(run, ..)| *run == self.run) else {
            return match id.and_then(|id| self.shared.on_recv(id, conn_id)) {
                Some(true) => self.count_delivery(),
                Some(false) => self.counts.duplicates += 1,
                None => self.counts.foreign += 1,
            };
        };
        if self.reconnects.optional.contains(&(conn_id, sender, seq)) {
            return self.count_delivery();
        }
        let Some(receiver) = self.layout.receiver(conn_id, sender, seq) else {
            self.counts.misdelivered += 1;
            return;
        };
        let Some(ledger) = self.ledgers.get_mut(sender) else {
            return;
        };
        match ledger.deliver(seq, receiver) {
            Outcome::First { intended, complete, is_last } => {
                self.count_delivery();
                if self.window.contains(intended) {
                    let latency = self.now.saturating_sub(intended);
                    self.counts.recv_latency.record(latency);
                    if is_last {
                        self.counts.last_latency.record(latency);
                    }
                }
                let now = self.now;
                if let Some(seen) = self.seen(conn_id, sender, seq, message_seq.is_some()) {
                    let is_next = seen.record_first(message_seq.unwrap_or(seq), now);
                    self.counts.disordered += u64::from(!is_next);
                }
                if complete && self.until() == Until::Delivered {
                    self.release_in_flight(sender);
                }
            }
            Outcome::Duplicate => {
                self.counts.duplicates += 1;
                let Some(message_seq) = message_seq else {
                    self.counts.doubled += 1; // a protocol without RECVACK never retransmits
                    return;
                };
                let (now, unread_since) = (self.now, self.turns[0]);
                let acked_until = self.confirmed_until.get(conn_id).copied().unwrap_or(0);
                let timing = ConnectionTiming { unread_since, acked_until };
                let seen = self.seen(conn_id, sender, seq, true);
                let again = seen.map(|seen| seen.record_duplicate(message_seq, now, timing));
                match again {
                    Some(DuplicateKind::Stored) => self.counts.stored_again += 1,
                    Some(DuplicateKind::Spurious) => self.counts.doubled += 1,
                    Some(DuplicateKind::Retransmitted) | None => {}
                }
            }
            Outcome::Unknown => self.counts.foreign += 1,
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use std::collections::BTreeMap;

    use super::*;
    use crate::{
        args::{Arrivals, Sizes},
        client::SUCCESS,
        engine::layout::Channel,
        verify::ledger::Unresolved,
    };

    fn pair(pace: Pace) -> Traffic {
        let uids = vec!["a".to_owned(), "b".to_owned()];
        let channels = ["b", "a"].map(|id| Channel::person(id.to_owned(), true)).to_vec();
        let layout =
            Layout { uids, senders: 2, channels, routes: Routes::Own, sizes: Sizes::one(1) };
        let window = Window { start: 0, begin: 1_000, end: 2_000 };
        Traffic::new(layout, pace, 0xfeed, window, u64::MAX).unwrap()
    }

    fn ack(client_seq: u32, reason: u8) -> SendResult {
        SendResult { client_seq, reason, message_seq: client_seq }
    }

    fn no(sender: usize, seq: u32) -> String {
        MsgNo::of_send(0xfeed, sender, seq).as_str().to_owned()
    }

    #[test]
    fn latency_starts_at_scheduled_time_within_window() {
        let mut traffic = pair(Pace::Open(Schedule::new(0, 3_000, 1e9, Arrivals::Uniform, 1)));
        for intended in [500, 1_000, 1_999, 2_000] {
            traffic.ledgers.first_mut().unwrap().open(intended, 1);
        }
        assert!(traffic.has_pending());
        // All responses arrive late, after a server stall.
        Sink::set_now(&mut traffic, 1_000_000);
        for seq in 1..=4 {
            traffic.on_sendack(0, ack(seq, SUCCESS));
            traffic.on_recv(1, &no(0, seq), Some(seq));
        }
        let acks = traffic.counts.ack_latency.summary();
        assert_eq!((acks.count, traffic.counts.recv_latency.summary().count), (2, 2));
        assert!(acks.max.abs_diff(999_000) < 1_000, "{acks:?}");
        assert_eq!((traffic.counts.acked, traffic.counts.window_acked), (4, 0));
        assert!(!traffic.has_pending());
    }

    #[test]
    fn violations_are_classified() {
        let mut traffic = pair(Pace::Closed { in_flight: vec![8, 8], until: Until::Delivered });
        for _ in 0..5 {
            traffic.ledgers.first_mut().unwrap().open(0, 1);
        }
        traffic.on_recv(1, &no(0, 2), Some(2));
        traffic.on_recv(1, &no(0, 1), Some(1)); // out of order
        traffic.on_recv(1, &no(0, 1), Some(1)); // duplicate
        traffic.on_recv(1, &no(0, 1), Some(3)); // duplicate with a new seq
        traffic.on_recv(0, &no(0, 3), Some(3)); // to its own sender
        traffic.on_recv(1, MsgNo::of_send(0xfeee, 0, 4).as_str(), Some(4)); // another run
        traffic.on_recv(1, &no(0, 9), Some(9)); // never sent
        traffic.on_sendack(0, ack(3, SUCCESS)); // and never delivered
        traffic.on_sendack(0, ack(4, 22));
        traffic.on_sendack(0, ack(4, 22)); // duplicate
        traffic.on_recv(1, &no(0, 4), Some(5)); // rejected but delivered
        let counts = traffic.finish();
        assert_eq!((counts.disordered, counts.duplicates, counts.stored_again), (1, 3, 1));
        assert_eq!(counts.doubled, 2);
        assert_eq!((counts.misdelivered, counts.foreign), (1, 2));
        assert_eq!(counts.refused, BTreeMap::from([(22, 1)]));
        assert_eq!(counts.rest, Unresolved { undelivered: 1, unanswered: 3, phantoms: 1 });
    }

    #[test]
    fn in_flight_until_acked_or_delivered() {
        for (until, after_ack) in [(Until::Ack, 1), (Until::Delivered, 0)] {
            let mut traffic = pair(Pace::Closed { in_flight: vec![1, 1], until });
            traffic.ready.clear();
            traffic.is_ready.fill(false);
            traffic.ledgers.first_mut().unwrap().open(0, 1);
            traffic.on_sendack(0, ack(1, SUCCESS));
            assert_eq!(traffic.ready.len(), after_ack);
            traffic.on_recv(1, &no(0, 1), Some(1));
            assert_eq!(traffic.ready.len(), 1);
        }
    }
}
