//! A simulated server with a virtual clock. Its delays, losses and reorderings are exact, so tests
//! can check the generator's measurements against them.

use std::{cmp::Reverse, collections::BinaryHeap, time::Duration};

use crate::{
    client::{CloseReason, SUCCESS, SendResult, Sink},
    engine::connections::{Connections, OutgoingMessage},
};

pub(crate) const MS: u64 = 1_000_000;
pub(crate) const S: u64 = 1_000 * MS;

/// Injected delays and faults. An `*_each` field applies to every Nth message; 0 disables it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Behaviour {
    /// Service time per message in ns. Messages are processed serially.
    pub(crate) service: u64,
    /// Delay from service to SENDACK, in ns.
    pub(crate) ack_delay: u64,
    /// Delay from service to RECV, in ns.
    pub(crate) recv_delay: u64,
    /// Start and end of a stall, in ns.
    pub(crate) stall: (u64, u64),
    /// Acknowledged and never delivered.
    pub(crate) lose_each: u64,
    /// Delivered twice with one seq.
    pub(crate) repeat_each: u64,
    /// Stored and delivered twice, with two seqs.
    pub(crate) double_each: u64,
    /// Delayed by `swap_delay` ns, so that it arrives after the next message.
    pub(crate) swap_each: u64,
    pub(crate) swap_delay: u64,
    /// Rejected with reason 22.
    pub(crate) reject_each: u64,
    /// Neither acknowledged nor delivered.
    pub(crate) ignore_each: u64,
    /// The first connection is not read between these times, in ns.
    pub(crate) blocks_first: (u64, u64),
    /// The last connection is closed at this time, in ns.
    pub(crate) closes_last: u64,
}

/// Connections to the simulated server. User `pN` has connection N.
pub(crate) struct Simulated {
    ways: Behaviour,
    user_count: usize,
    clock: u64,
    /// Time at which the server's queue is empty.
    free: u64,
    messages: u64,
    seq: u32,
    /// Ordered by time, then by creation.
    events: BinaryHeap<Reverse<(u64, u64, Event)>>,
    event_count: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Connected { at: usize },
    Ack { at: usize, client_seq: u32, message_seq: u32, reason: u8 },
    Recv { at: usize, client_msg_no: String, message_seq: u32 },
}

impl Simulated {
    pub(crate) fn new(user_count: usize, behaviour: Behaviour) -> Simulated {
        let events = BinaryHeap::new();
        Simulated {
            ways: behaviour,
            user_count,
            clock: 0,
            free: 0,
            messages: 0,
            seq: 0,
            events,
            event_count: 0,
        }
    }

    fn schedule(&mut self, time: u64, event: Event) {
        self.event_count += 1;
        self.events.push(Reverse((time, self.event_count, event)));
    }

    fn drop_events(&mut self, conn_id: usize) {
        self.events.retain(|Reverse((_, _, event))| match event {
            Event::Connected { at } | Event::Ack { at, .. } | Event::Recv { at, .. } => {
                *at != conn_id
            }
        });
    }

    fn receivers(&self, sender: usize, post: &OutgoingMessage<'_>) -> Vec<usize> {
        match post.channel_type {
            1 => {
                post.channel_id.strip_prefix('p').and_then(|n| n.parse().ok()).into_iter().collect()
            }
            _ => (0..self.user_count).filter(|conn_id| *conn_id != sender).collect(),
        }
    }
}

impl Connections for Simulated {
    fn now(&self) -> u64 {
        self.clock
    }

    fn queue_send(&mut self, conn_id: usize, post: &OutgoingMessage<'_>) -> bool {
        let behaviour = self.ways;
        self.messages += 1;
        let is_each = |n: u64| n != 0 && self.messages.is_multiple_of(n);
        let (stalls, serves) = behaviour.stall;
        let begin = self.free.max(self.clock);
        let begin = if (stalls..serves).contains(&begin) { serves } else { begin };
        let done = begin + behaviour.service;
        if is_each(behaviour.ignore_each) {
            return true;
        }
        let (rejected, lost) = (is_each(behaviour.reject_each), is_each(behaviour.lose_each));
        let (repeated, doubled) = (is_each(behaviour.repeat_each), is_each(behaviour.double_each));
        let late = if is_each(behaviour.swap_each) { behaviour.swap_delay } else { 0 };
        self.free = done;
        let client_seq = post.client_seq;
        if rejected {
            let rejection = Event::Ack { at: conn_id, client_seq, message_seq: 0, reason: 22 };
            self.schedule(done + behaviour.ack_delay, rejection);
            return true;
        }
        self.seq += 1;
        let message_seq = self.seq;
        self.schedule(
            done + behaviour.ack_delay,
            Event::Ack { at: conn_id, client_seq, message_seq, reason: SUCCESS },
        );
        let mut seqs = vec![message_seq; if lost { 0 } else { 1 + usize::from(repeated) }];
        if doubled {
            self.seq += 1;
            seqs.push(self.seq);
        }
        for receiver in self.receivers(conn_id, post) {
            for message_seq in &seqs {
                let client_msg_no = post.client_msg_no.to_owned();
                let recv = Event::Recv { at: receiver, client_msg_no, message_seq: *message_seq };
                self.schedule(done + behaviour.recv_delay + late, recv);
            }
        }
        true
    }

    fn backlog(&self, conn_id: usize) -> usize {
        let (from, to) = self.ways.blocks_first;
        if conn_id == 0 && (from..to).contains(&self.clock) { usize::MAX } else { 0 }
    }

    /// Drops everything in flight to the connection.
    fn reopen(&mut self, conn_id: usize, _: &str, _: usize) -> anyhow::Result<()> {
        self.drop_events(conn_id);
        self.schedule(self.clock + 7 * MS, Event::Connected { at: conn_id });
        Ok(())
    }

    fn flush(&mut self) {}

    fn turn(&mut self, wait: Duration, sink: &mut impl Sink) -> anyhow::Result<()> {
        let until = self.clock + u64::try_from(wait.as_nanos())?;
        let next = self.events.peek().map_or(u64::MAX, |Reverse((time, ..))| *time);
        self.clock = self.clock.max(until.min(next));
        sink.set_now(self.clock);
        while let Some(Reverse((time, ..))) = self.events.peek()
            && *time <= self.clock
            && let Some(Reverse((_, _, event))) = self.events.pop()
        {
            match event {
                Event::Connected { at } => sink.on_connected(at),
                Event::Ack { at: conn_id, client_seq, message_seq, reason } => {
                    sink.on_sendack(conn_id, SendResult { client_seq, reason, message_seq });
                }
                Event::Recv { at: conn_id, client_msg_no, message_seq } => {
                    sink.on_recv(conn_id, &client_msg_no, Some(message_seq));
                }
            }
        }
        Ok(())
    }

    fn take_closed(&mut self) -> Vec<(usize, CloseReason)> {
        let is_due = self.ways.closes_last > 0 && self.clock >= self.ways.closes_last;
        if !is_due {
            return Vec::new();
        }
        self.ways.closes_last = 0;
        self.user_count -= 1;
        let last = self.user_count;
        self.drop_events(last);
        vec![(last, CloseReason::Eof)]
    }
}

mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::{
        args::{Arrivals, Sizes, Until},
        content::msg_no::MsgNo,
        engine::{
            driver::{Observers, drive},
            layout::{Channel, Layout, Members, Routes},
            schedule::{Schedule, Window},
            traffic::{Pace, Traffic},
        },
        knee::{Step, search},
        stats::{counts::Counts, process::Usage},
        verify::{
            ledger::Unresolved,
            shared::{Sent, SharedGroups},
        },
    };

    const WINDOW: Window = Window { start: 0, begin: S, end: 11 * S };

    /// Two users exchange messages; ten seconds are measured.
    fn run(behaviour: Behaviour, pace: Pace) -> Counts {
        let uids = ["p0", "p1"].map(str::to_owned).to_vec();
        let channels = ["p1", "p0"].map(|id| Channel::person(id.to_owned(), true)).to_vec();
        let layout =
            Layout { uids, senders: 2, channels, routes: Routes::Own, sizes: Sizes::one(1) };
        drive_all(Simulated::new(2, behaviour), layout, pace)
    }

    fn drive_all(mut server: Simulated, layout: Layout, pace: Pace) -> Counts {
        let mut chat = Traffic::new(layout, pace, 7, WINDOW, u64::MAX).unwrap();
        let watch = Observers { usage: Some(&Usage::default), progress: None, monitor: None };
        let (elapsed, ..) = drive(&mut server, &mut chat, WINDOW, S, &watch).unwrap().unwrap();
        assert_eq!(elapsed, Duration::from_secs(10));
        chat.finish()
    }

    fn open(rate: f64) -> Pace {
        Pace::Open(Schedule::new(0, WINDOW.end, rate, Arrivals::Uniform, 1))
    }

    /// Histograms keep three digits.
    fn is_about(found: u64, expected: u64) -> bool {
        found.abs_diff(expected) <= expected / 1000 + 1
    }

    /// Eight users, of whom the first `members` are in one group.
    fn group_traffic(members: u32) -> Traffic {
        let senders = members as usize;
        let group = Channel {
            id: "g".to_owned(),
            members: Members::Some((0..senders).collect()),
            receivers: members - 1,
        };
        let uids = (0..8).map(|n| format!("p{n}")).collect();
        let layout = Layout {
            uids,
            senders,
            channels: vec![group],
            routes: Routes::First,
            sizes: Sizes::one(1),
        };
        Traffic::new(layout, open(100.0), 7, WINDOW, u64::MAX).unwrap()
    }

    #[test]
    fn reconnects_neither_cause_nor_hide_losses() {
        for (lose_each, undelivered, reconnects) in [(0, 0, 54..56), (500, 2, 20..30)] {
            let behaviour = Behaviour {
                ack_delay: 80 * MS,
                recv_delay: 150 * MS,
                lose_each,
                ..Behaviour::default()
            };
            let mut traffic = group_traffic(8);
            traffic.reconnects.schedule =
                Some(Schedule::new(0, WINDOW.end, 5.0, Arrivals::Uniform, 1));
            let watch = Observers { usage: None, progress: None, monitor: None };
            drive(&mut Simulated::new(8, behaviour), &mut traffic, WINDOW, S, &watch).unwrap();
            let counts = traffic.finish();
            assert_eq!(counts.rest, Unresolved { undelivered, ..Unresolved::default() });
            assert_eq!((counts.acked, counts.duplicates, counts.lost), (1_100, 0, 0));
            let logins = counts.reconnects.summary();
            assert!(
                reconnects.contains(&logins.count) && is_about(logins.max, 7 * MS),
                "{logins:?}"
            );
        }
    }

    #[test]
    fn messages_of_other_parts_must_reach_exactly_the_members() {
        for (receivers, is_stored, expected) in [
            (&[0, 1][..], Some(true), (0, 0)),
            (&[0, 0], Some(true), (1, 0)),
            (&[0, 1, 2], Some(true), (0, 1)),
            (&[0], Some(false), (0, 0)),
            (&[0], None, (0, 1)),
        ] {
            let mut traffic = group_traffic(2);
            traffic.shared = SharedGroups::new(["g".to_owned()].into(), [7, 8].into(), 0);
            for conn_id in receivers {
                traffic.on_recv(*conn_id, MsgNo::of_send(8, 0, 1).as_str(), Some(1));
            }
            let sent = is_stored.map(|is_stored| Sent {
                id: (8, 0, 1),
                channel: "g".to_owned(),
                time: 0,
                is_stored,
            });
            let mut server = Simulated::new(8, Behaviour::default());
            traffic.verify_shared(&mut server, Vec::from_iter(sent), S).unwrap();
            let counts = traffic.finish();
            assert_eq!((counts.rest.undelivered, counts.misdelivered), expected, "{receivers:?}");
        }
    }

    #[test]
    fn later_reconnect_does_not_hide_a_loss_of_another_part() {
        for (time, undelivered) in [(S, 1), (19 * S, 0), (20 * S, 0), (30 * S, 1)] {
            let mut traffic = group_traffic(2);
            traffic.shared = SharedGroups::new(["g".to_owned()].into(), [7, 8].into(), 0);
            traffic.on_recv(0, MsgNo::of_send(8, 0, 1).as_str(), Some(1));
            traffic.reconnects.past_sessions.insert(1, vec![(None, 20 * S)]);
            traffic.reconnects.online_since.insert(1, 21 * S);
            let sent = Sent { id: (8, 0, 1), channel: "g".to_owned(), time, is_stored: true };
            let mut server = Simulated::new(8, Behaviour::default());
            traffic.verify_shared(&mut server, vec![sent], S).unwrap();
            assert_eq!(traffic.finish().rest.undelivered, undelivered, "{time}");
        }
    }

    #[test]
    fn reports_exact_delays() {
        let behaviour = Behaviour { ack_delay: 3 * MS, recv_delay: 5 * MS, ..Behaviour::default() };
        let counts = run(behaviour, open(1_000.0));
        for (latency, expected) in [(&counts.ack_latency, 3 * MS), (&counts.recv_latency, 5 * MS)] {
            let summary = latency.summary();
            assert_eq!(summary.count, 10_000);
            for value in [summary.p50, summary.p99, summary.p999, summary.max] {
                assert!(is_about(value, expected), "{summary:?}");
            }
        }
        assert_eq!((counts.sent, counts.acked, counts.delivered), (11_000, 11_000, 11_000));
        assert_eq!((counts.window_acked, counts.window_delivered), (10_000, 10_000));
        assert_eq!(counts.rest, Unresolved::default());
        let series = counts.series.json();
        let rates = series.get("acked_per_s").unwrap().as_array().unwrap();
        assert!(rates.len() == 100 && rates.iter().all(|rate| *rate == 1_000.0), "{rates:?}");
    }

    #[test]
    fn open_loop_exposes_stall_and_closed_loop_hides_it() {
        let behaviour = Behaviour {
            stall: (5 * S, 6 * S),
            ack_delay: MS,
            recv_delay: MS,
            ..Behaviour::default()
        };
        let summary = run(behaviour, open(1_000.0)).ack_latency.summary();
        // One message in ten was due in that second; the first of them waited for all of it.
        assert!(is_about(summary.p50, MS) && is_about(summary.max, 1_001 * MS), "{summary:?}");
        assert!(summary.p99.abs_diff(901 * MS) <= 2 * MS, "{summary:?}");
        let closed = Pace::Closed { in_flight: vec![1, 1], until: Until::Ack };
        let summary = run(behaviour, closed).ack_latency.summary();
        assert!(is_about(summary.p999, MS) && is_about(summary.max, 1_001 * MS), "{summary:?}");
    }

    #[test]
    fn blocked_connection_defers_then_drops_only_its_own_sends() {
        let blocked =
            |blocks_first| run(Behaviour { blocks_first, ..Behaviour::default() }, open(1_000.0));
        let counts = blocked((2 * S, 5 * S));
        assert!(counts.not_offered.abs_diff(1_000) <= 2, "{}", counts.not_offered);
        assert_eq!(counts.acked + counts.not_offered, 11_000);
        assert!(counts.ack_latency.summary().max.abs_diff(S) <= 3 * MS);
        let counts = blocked((0, u64::MAX));
        assert_eq!((counts.acked, counts.not_offered), (5_500, 5_500));
    }

    #[test]
    fn closed_loop_finds_capacity() {
        let behaviour = Behaviour { service: 2 * MS, ..Behaviour::default() };
        let counts = run(behaviour, Pace::Closed { in_flight: vec![5, 5], until: Until::Ack });
        assert_eq!(counts.window_acked, 5_000);
        // Ten are in the queue all the time.
        assert!(is_about(counts.ack_latency.summary().p50, 20 * MS));
    }

    #[test]
    fn each_violation_is_counted_once() {
        let each = |behaviour: Behaviour| {
            run(Behaviour { ack_delay: MS, recv_delay: 2 * MS, ..behaviour }, open(1_000.0))
        };
        let counts = each(Behaviour { lose_each: 50, ..Behaviour::default() });
        assert_eq!(counts.rest, Unresolved { undelivered: 220, ..Unresolved::default() });
        assert_eq!((counts.acked, counts.delivered), (11_000, 10_780));
        let counts = each(Behaviour { repeat_each: 100, ..Behaviour::default() });
        assert_eq!((counts.duplicates, counts.stored_again, counts.disordered), (110, 0, 0));
        assert_eq!(counts.doubled, 110);
        let counts = each(Behaviour { double_each: 100, ..Behaviour::default() });
        assert_eq!((counts.duplicates, counts.stored_again, counts.disordered), (110, 110, 0));
        assert_eq!(counts.doubled, 0);
        // Every fifth message of one user is 3 ms late, and its successor follows after 2 ms. The
        // final message has no successor.
        let counts = each(Behaviour { swap_each: 10, swap_delay: 3 * MS, ..Behaviour::default() });
        assert_eq!((counts.duplicates, counts.disordered), (0, 1_099));
        assert_eq!((counts.delivered, counts.rest), (11_000, Unresolved::default()));
        let counts = each(Behaviour { reject_each: 10, ..Behaviour::default() });
        assert_eq!((counts.refused.get(&22), counts.acked), (Some(&1_100), 9_900));
        let counts = each(Behaviour { ignore_each: 1_000, ..Behaviour::default() });
        assert_eq!(counts.rest, Unresolved { unanswered: 11, ..Unresolved::default() });
        // Ten of them were scheduled within the window and count with their full wait.
        assert_eq!(counts.ack_latency.summary().count, 10_000);
        assert!(counts.ack_latency.summary().max >= S);
    }

    #[test]
    fn measures_last_receiver_latency() {
        let uids: Vec<String> = (0..5).map(|i| format!("p{i}")).collect();
        let group = Channel { id: "g".to_owned(), members: Members::All, receivers: 4 };
        let (channels, routes) = (vec![group], Routes::First);
        let layout = Layout { uids, senders: 1, channels, routes, sizes: Sizes::one(1) };
        let behaviour = Behaviour { recv_delay: 4 * MS, lose_each: 1_000, ..Behaviour::default() };
        let counts = drive_all(Simulated::new(5, behaviour), layout, open(100.0));
        assert_eq!((counts.acked, counts.delivered, counts.rest.undelivered), (1_100, 4_396, 1));
        assert_eq!(counts.last_latency.summary().count, 999);
        assert!(is_about(counts.last_latency.summary().p50, 4 * MS));
    }

    #[test]
    fn disconnected_member_is_not_awaited() {
        let uids: Vec<String> = (0..5).map(|i| format!("p{i}")).collect();
        let group = Channel { id: "g".to_owned(), members: Members::All, receivers: 4 };
        let (channels, routes) = (vec![group], Routes::First);
        let layout = Layout { uids, senders: 1, channels, routes, sizes: Sizes::one(1) };
        let behaviour =
            Behaviour { recv_delay: 4 * MS, closes_last: 6 * S, ..Behaviour::default() };
        // Each message is sent once all members have received the previous one.
        let pace = Pace::Closed { in_flight: vec![1], until: Until::Delivered };
        let counts = drive_all(Simulated::new(5, behaviour), layout, pace);
        assert_eq!((counts.lost, counts.rest), (1, Unresolved::default()));
        assert!(counts.acked.abs_diff(2_750) <= 2, "{}", counts.acked);
        assert_eq!(counts.owed, counts.delivered);
    }

    #[test]
    fn knee_matches_server_capacity() {
        let knee = search(60.0, |rate| {
            let counts = run(Behaviour { service: 2 * MS, ..Behaviour::default() }, open(rate));
            let p99 = counts.ack_latency.summary().p99;
            let missed = (p99 > 20 * MS).then(|| "too slow".to_owned());
            Ok(Step {
                rate,
                p50_us: 0.0,
                p99_us: p99 as f64 / 1e3,
                missed,
                is_generator_limited: false,
            })
        });
        let knee = knee.unwrap();
        // 500/s, plus the excess that a 20 ms queue absorbs.
        assert!(knee.sustained >= 475.0 && knee.missed.rate <= 530.0, "{knee:?}");
    }
}
