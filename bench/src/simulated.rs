//! A simulated server with a virtual clock. Its delays, losses and reorderings are exact, so tests
//! can check the generator's measurements against them.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use crate::client::{Answer, Closed, SUCCESS, Sink};
use crate::wire::{Post, Wire};

pub(crate) const MS: u64 = 1_000_000;
pub(crate) const S: u64 = 1_000 * MS;

/// Injected delays and faults. An `*_each` field applies to every Nth message; 0 disables it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Ways {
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
    pub(crate) refuse_each: u64,
    /// Neither acknowledged nor delivered.
    pub(crate) ignore_each: u64,
    /// The first connection is not read between these times, in ns.
    pub(crate) blocks_first: (u64, u64),
    /// The last connection is closed at this time, in ns.
    pub(crate) ends_last: u64,
}

/// Connections to the simulated server. User `pN` has connection N.
pub(crate) struct Simulated {
    ways: Ways,
    people: usize,
    clock: u64,
    /// Time at which the server's queue is empty.
    free: u64,
    messages: u64,
    seq: u32,
    /// Ordered by time, then by creation.
    events: BinaryHeap<Reverse<(u64, u64, Event)>>,
    made: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Ack { at: usize, client_seq: u32, message_seq: u32, reason: u8 },
    Recv { at: usize, client_msg_no: String, message_seq: u32 },
}

impl Simulated {
    pub(crate) fn new(people: usize, ways: Ways) -> Simulated {
        let events = BinaryHeap::new();
        Simulated { ways, people, clock: 0, free: 0, messages: 0, seq: 0, events, made: 0 }
    }

    fn at(&mut self, moment: u64, event: Event) {
        self.made += 1;
        self.events.push(Reverse((moment, self.made, event)));
    }

    fn receivers(&self, sender: usize, post: &Post<'_>) -> Vec<usize> {
        match post.channel_type {
            1 => {
                post.channel_id.strip_prefix('p').and_then(|n| n.parse().ok()).into_iter().collect()
            }
            _ => (0..self.people).filter(|at| *at != sender).collect(),
        }
    }
}

impl Wire for Simulated {
    fn now(&self) -> u64 {
        self.clock
    }

    fn post(&mut self, at: usize, post: &Post<'_>) -> bool {
        let ways = self.ways;
        self.messages += 1;
        let is_each = |n: u64| n != 0 && self.messages.is_multiple_of(n);
        let (stalls, serves) = ways.stall;
        let begin = self.free.max(self.clock);
        let begin = if (stalls..serves).contains(&begin) { serves } else { begin };
        let done = begin + ways.service;
        if is_each(ways.ignore_each) {
            return true;
        }
        let (refused, lost) = (is_each(ways.refuse_each), is_each(ways.lose_each));
        let (repeated, doubled) = (is_each(ways.repeat_each), is_each(ways.double_each));
        let late = if is_each(ways.swap_each) { ways.swap_delay } else { 0 };
        self.free = done;
        let client_seq = post.client_seq;
        if refused {
            let refusal = Event::Ack { at, client_seq, message_seq: 0, reason: 22 };
            self.at(done + ways.ack_delay, refusal);
            return true;
        }
        self.seq += 1;
        let message_seq = self.seq;
        self.at(done + ways.ack_delay, Event::Ack { at, client_seq, message_seq, reason: SUCCESS });
        let mut seqs = vec![message_seq; if lost { 0 } else { 1 + usize::from(repeated) }];
        if doubled {
            self.seq += 1;
            seqs.push(self.seq);
        }
        for receiver in self.receivers(at, post) {
            for message_seq in &seqs {
                let client_msg_no = post.client_msg_no.to_owned();
                let recv = Event::Recv { at: receiver, client_msg_no, message_seq: *message_seq };
                self.at(done + ways.recv_delay + late, recv);
            }
        }
        true
    }

    fn backlog(&self, at: usize) -> usize {
        let (from, to) = self.ways.blocks_first;
        if at == 0 && (from..to).contains(&self.clock) { usize::MAX } else { 0 }
    }

    fn flush(&mut self) {}

    fn turn(&mut self, wait: Duration, sink: &mut impl Sink) -> anyhow::Result<()> {
        let until = self.clock + u64::try_from(wait.as_nanos())?;
        let next = self.events.peek().map_or(u64::MAX, |Reverse((moment, ..))| *moment);
        self.clock = self.clock.max(until.min(next));
        sink.now(self.clock);
        while let Some(Reverse((moment, ..))) = self.events.peek()
            && *moment <= self.clock
            && let Some(Reverse((_, _, event))) = self.events.pop()
        {
            match event {
                Event::Ack { at, client_seq, message_seq, reason } => {
                    sink.answer(at, Answer { client_seq, reason, message_seq });
                }
                Event::Recv { at, client_msg_no, message_seq } => {
                    sink.recv(at, &client_msg_no, Some(message_seq));
                }
            }
        }
        Ok(())
    }

    fn lose(&mut self) -> Vec<(usize, Closed)> {
        let is_due = self.ways.ends_last > 0 && self.clock >= self.ways.ends_last;
        if !is_due {
            return Vec::new();
        }
        self.ways.ends_last = 0;
        self.people -= 1;
        let last = self.people;
        self.events.retain(|Reverse((_, _, event))| match event {
            Event::Ack { at, .. } | Event::Recv { at, .. } => *at != last,
        });
        vec![(last, Closed::End)]
    }
}

mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::args::{Arrivals, Sizes, Until};
    use crate::chat::{Chat, Pace};
    use crate::counts::Counts;
    use crate::drive::{Watch, drive};
    use crate::knee::{Step, search};
    use crate::layout::{Channel, Layout, Members, Routes};
    use crate::ledger::Rest;
    use crate::process::Usage;
    use crate::schedule::{Schedule, Window};

    const WINDOW: Window = Window { start: 0, begin: S, end: 11 * S };

    /// Two users exchange messages; ten seconds are measured.
    fn run(ways: Ways, pace: Pace) -> Counts {
        let uids = ["p0", "p1"].map(str::to_owned).to_vec();
        let channels = ["p1", "p0"].map(|id| Channel::person(id.to_owned(), true)).to_vec();
        let layout =
            Layout { uids, senders: 2, channels, routes: Routes::Own, sizes: Sizes::one(1) };
        drive_all(Simulated::new(2, ways), layout, pace)
    }

    fn drive_all(mut server: Simulated, layout: Layout, pace: Pace) -> Counts {
        let mut chat = Chat::new(layout, pace, 7, WINDOW, u64::MAX).unwrap();
        let watch = Watch { usage: Some(&Usage::default), live: None, heed: None };
        let (elapsed, ..) = drive(&mut server, &mut chat, WINDOW, S, &watch).unwrap().unwrap();
        assert_eq!(elapsed, Duration::from_secs(10));
        chat.finish()
    }

    fn open(rate: f64) -> Pace {
        Pace::Open(Schedule::new(0, WINDOW.end, rate, Arrivals::Uniform, 1))
    }

    /// Histograms keep three digits.
    fn is_about(found: u64, wanted: u64) -> bool {
        found.abs_diff(wanted) <= wanted / 1000 + 1
    }

    #[test]
    fn delays_are_told_as_they_are() {
        let ways = Ways { ack_delay: 3 * MS, recv_delay: 5 * MS, ..Ways::default() };
        let counts = run(ways, open(1_000.0));
        for (latency, wanted) in [(&counts.ack_latency, 3 * MS), (&counts.recv_latency, 5 * MS)] {
            let told = latency.summary();
            assert_eq!(told.count, 10_000);
            for figure in [told.p50, told.p99, told.p999, told.max] {
                assert!(is_about(figure, wanted), "{told:?}");
            }
        }
        assert_eq!((counts.sent, counts.acked, counts.delivered), (11_000, 11_000, 11_000));
        assert_eq!((counts.window_acked, counts.window_delivered), (10_000, 10_000));
        assert_eq!(counts.rest, Rest::default());
        let series = counts.series.json();
        let rates = series.get("acked_per_s").unwrap().as_array().unwrap();
        assert!(rates.len() == 100 && rates.iter().all(|rate| *rate == 1_000.0), "{rates:?}");
    }

    #[test]
    fn an_open_loop_counts_the_queue_behind_a_stall_and_a_closed_one_hides_it() {
        let ways = Ways { stall: (5 * S, 6 * S), ack_delay: MS, recv_delay: MS, ..Ways::default() };
        let told = run(ways, open(1_000.0)).ack_latency.summary();
        // One message in ten was due in that second; the first of them waited for all of it.
        assert!(is_about(told.p50, MS) && is_about(told.max, 1_001 * MS), "{told:?}");
        assert!(told.p99.abs_diff(901 * MS) <= 2 * MS, "{told:?}");
        let closed = Pace::Closed { in_flight: vec![1, 1], until: Until::Ack };
        let told = run(ways, closed).ack_latency.summary();
        assert!(is_about(told.p999, MS) && is_about(told.max, 1_001 * MS), "{told:?}");
    }

    #[test]
    fn blocked_connection_defers_then_drops_only_its_own_sends() {
        let blocked = |blocks_first| run(Ways { blocks_first, ..Ways::default() }, open(1_000.0));
        let counts = blocked((2 * S, 5 * S));
        assert!(counts.not_offered.abs_diff(1_000) <= 2, "{}", counts.not_offered);
        assert_eq!(counts.acked + counts.not_offered, 11_000);
        assert!(counts.ack_latency.summary().max.abs_diff(S) <= 3 * MS);
        let counts = blocked((0, u64::MAX));
        assert_eq!((counts.acked, counts.not_offered), (5_500, 5_500));
    }

    #[test]
    fn a_closed_loop_finds_the_capacity() {
        let ways = Ways { service: 2 * MS, ..Ways::default() };
        let counts = run(ways, Pace::Closed { in_flight: vec![5, 5], until: Until::Ack });
        assert_eq!(counts.window_acked, 5_000);
        // Ten are in the queue all the time.
        assert!(is_about(counts.ack_latency.summary().p50, 20 * MS));
    }

    #[test]
    fn every_broken_promise_is_counted_once() {
        let each =
            |ways: Ways| run(Ways { ack_delay: MS, recv_delay: 2 * MS, ..ways }, open(1_000.0));
        let counts = each(Ways { lose_each: 50, ..Ways::default() });
        assert_eq!(counts.rest, Rest { undelivered: 220, ..Rest::default() });
        assert_eq!((counts.acked, counts.delivered), (11_000, 10_780));
        let counts = each(Ways { repeat_each: 100, ..Ways::default() });
        assert_eq!((counts.duplicates, counts.stored_again, counts.disordered), (110, 0, 0));
        assert_eq!(counts.doubled, 110);
        let counts = each(Ways { double_each: 100, ..Ways::default() });
        assert_eq!((counts.duplicates, counts.stored_again, counts.disordered), (110, 110, 0));
        assert_eq!(counts.doubled, 0);
        // Every fifth message of one user is 3 ms late, and its successor follows after 2 ms. The
        // final message has no successor.
        let counts = each(Ways { swap_each: 10, swap_delay: 3 * MS, ..Ways::default() });
        assert_eq!((counts.duplicates, counts.disordered), (0, 1_099));
        assert_eq!((counts.delivered, counts.rest), (11_000, Rest::default()));
        let counts = each(Ways { refuse_each: 10, ..Ways::default() });
        assert_eq!((counts.refused.get(&22), counts.acked), (Some(&1_100), 9_900));
        let counts = each(Ways { ignore_each: 1_000, ..Ways::default() });
        assert_eq!(counts.rest, Rest { unanswered: 11, ..Rest::default() });
        // Ten of them were scheduled within the window and count with their full wait.
        assert_eq!(counts.ack_latency.summary().count, 10_000);
        assert!(counts.ack_latency.summary().max >= S);
    }

    #[test]
    fn a_group_has_a_last_receiver() {
        let uids: Vec<String> = (0..5).map(|i| format!("p{i}")).collect();
        let group = Channel { id: "g".to_owned(), members: Members::All, receivers: 4 };
        let (channels, routes) = (vec![group], Routes::First);
        let layout = Layout { uids, senders: 1, channels, routes, sizes: Sizes::one(1) };
        let ways = Ways { recv_delay: 4 * MS, lose_each: 1_000, ..Ways::default() };
        let counts = drive_all(Simulated::new(5, ways), layout, open(100.0));
        assert_eq!((counts.acked, counts.delivered, counts.rest.undelivered), (1_100, 4_396, 1));
        assert_eq!(counts.last_latency.summary().count, 999);
        assert!(is_about(counts.last_latency.summary().p50, 4 * MS));
    }

    #[test]
    fn nothing_is_awaited_of_a_member_who_is_gone() {
        let uids: Vec<String> = (0..5).map(|i| format!("p{i}")).collect();
        let group = Channel { id: "g".to_owned(), members: Members::All, receivers: 4 };
        let (channels, routes) = (vec![group], Routes::First);
        let layout = Layout { uids, senders: 1, channels, routes, sizes: Sizes::one(1) };
        let ways = Ways { recv_delay: 4 * MS, ends_last: 6 * S, ..Ways::default() };
        // Each message is sent once all members have received the previous one.
        let pace = Pace::Closed { in_flight: vec![1], until: Until::Delivered };
        let counts = drive_all(Simulated::new(5, ways), layout, pace);
        assert_eq!((counts.lost, counts.rest), (1, Rest::default()));
        assert!(counts.acked.abs_diff(2_750) <= 2, "{}", counts.acked);
        assert_eq!(counts.owed, counts.delivered);
    }

    #[test]
    fn the_knee_is_where_the_servers_capacity_is() {
        let knee = search(60.0, |rate| {
            let counts = run(Ways { service: 2 * MS, ..Ways::default() }, open(rate));
            let p99 = counts.ack_latency.summary().p99;
            let missed = (p99 > 20 * MS).then(|| "too slow".to_owned());
            Ok(Step { rate, p99_us: p99 as f64 / 1e3, missed, is_generators: false })
        });
        let knee = knee.unwrap();
        // 500/s, plus the excess that a 20 ms queue absorbs.
        assert!(knee.held >= 475.0 && knee.missed.rate <= 530.0, "{knee:?}");
    }
}
