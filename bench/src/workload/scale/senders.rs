//! Clients that take turns sending, survive disconnects, and record the outcome of every message. They never retry.

use std::{
    collections::{BTreeSet, VecDeque},
    fmt,
    time::Duration,
};

use serde::Serialize;

use super::{reconnect::Pool, tag::Tag, worker::Accepted};
use crate::{
    client::{SendResult, Sink},
    engine::{
        backpressure::{BACKLOG_MAX, WAIT_MAX},
        connections::{Connections as _, OutgoingMessage},
        nanos,
    },
    verify::ledger::Ack,
};

/// The longest wait for input, ns.
const POLL_MAX: u64 = 20_000_000;

/// One scheduled message.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Record {
    pub(super) due: u64,
    /// `None`: not offered.
    pub(super) ack: Option<Ack>,
    pub(super) acked_at: u64,
    /// When another of these clients first received it.
    pub(super) received_at: Option<u64>,
}

impl Record {
    pub(super) fn is_accepted(&self) -> bool {
        self.ack == Some(Ack::Stored)
    }
}

/// Messages by outcome.
#[derive(Debug, Default, Serialize)]
pub(super) struct Outcomes {
    pub(super) accepted: u64,
    rejected: u64,
    unknown: u64,
    unanswered: u64,
    not_offered: u64,
}

impl Outcomes {
    pub(super) fn count<'a>(records: impl IntoIterator<Item = &'a Record>) -> Self {
        let mut all = Self::default();
        for record in records {
            match record.ack {
                Some(Ack::Stored) => all.accepted += 1,
                Some(Ack::Rejected) => all.rejected += 1,
                Some(Ack::Unknown) => all.unknown += 1,
                Some(Ack::None) => all.unanswered += 1,
                None => all.not_offered += 1,
            }
        }
        all
    }

    pub(super) fn failed(&self) -> u64 {
        self.rejected + self.unknown + self.unanswered + self.not_offered
    }
}

impl fmt::Display for Outcomes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { accepted, rejected, unknown, unanswered, not_offered } = self;
        write!(f, "accepted {accepted}, rejected {rejected}, outcome unknown {unknown}, ")?;
        write!(f, "unanswered {unanswered}, not offered {not_offered}")
    }
}

/// The observations of a run's senders.
#[derive(Default)]
pub(super) struct Log {
    /// By index. Senders take turns, so the index also identifies the sender.
    pub(super) records: Vec<Record>,
    /// Messages that came back on the connection that sent them.
    pub(super) own_received: u64,
    pub(super) disconnects: u64,
    /// When each client last logged in; `None` while it is disconnected.
    pub(super) online_since: Vec<Option<u64>>,
}

impl Log {
    pub(super) fn accepted(&self) -> Accepted {
        let accepted = self.records.iter().enumerate().filter(|(_, record)| record.is_accepted());
        accepted.map(|(index, record)| (index, record.due)).collect()
    }

    /// Whether a client has been online without interruption since `time`.
    pub(super) fn stayed_online(&self, at: usize, time: u64) -> bool {
        self.online_since.get(at).copied().flatten().is_some_and(|since| since <= time)
    }
}

pub(super) struct Senders<'a> {
    pool: Pool<'a>,
    channel_type: u8,
    /// Each client's channel, and the indexes of its messages that are due and not yet written.
    queues: Vec<(String, VecDeque<usize>)>,
    tracker: Tracker,
}

struct Tracker {
    run: u32,
    now: u64,
    /// Indexes of the messages whose SENDACK can still arrive.
    in_flight: BTreeSet<usize>,
    log: Log,
}

impl<'a> Senders<'a> {
    /// `channels`: the destination of each connection of the pool.
    pub(super) fn new(pool: Pool<'a>, channels: Vec<String>, channel_type: u8, run: u32) -> Self {
        let log = Log { online_since: vec![Some(0); channels.len()], ..Log::default() };
        let queues = channels.into_iter().map(|channel| (channel, VecDeque::new())).collect();
        let tracker = Tracker { run, now: 0, in_flight: BTreeSet::new(), log };
        Senders { pool, channel_type, queues, tracker }
    }

    pub(super) fn now(&self) -> u64 {
        self.pool.engine.now()
    }

    /// Sends one message at each of these times. Then waits at most `timeout` for all SENDACKs and for `is_complete`.
    pub(super) fn run(
        mut self,
        schedule: impl Iterator<Item = u64>,
        timeout: Duration,
        is_complete: impl Fn(&Log) -> bool,
    ) -> anyhow::Result<Log> {
        let count = self.queues.len();
        for (index, due) in schedule.enumerate() {
            while self.now() < due {
                self.turn(due)?;
            }
            self.tracker.log.records.push(Record { due, ..Record::default() });
            if let Some((_, queue)) = self.queues.get_mut(index % count) {
                queue.push_back(index);
            }
        }
        let deadline = self.now() + nanos(timeout);
        loop {
            self.turn(deadline)?;
            let is_written = self.queues.iter().all(|(_, queue)| queue.is_empty());
            let is_answered = is_written && self.tracker.in_flight.is_empty();
            if self.now() >= deadline || is_answered && is_complete(&self.tracker.log) {
                return Ok(self.tracker.log);
            }
        }
    }

    fn turn(&mut self, until: u64) -> anyhow::Result<()> {
        self.write()?;
        let timeout = Duration::from_nanos(until.saturating_sub(self.now()).min(POLL_MAX));
        for at in self.pool.turn(timeout, &mut self.tracker)? {
            let Tracker { in_flight, log, .. } = &mut self.tracker;
            if log.online_since.get_mut(at).and_then(Option::take).is_some() {
                log.disconnects += 1;
                in_flight.retain(|index| index % self.queues.len() != at);
            }
        }
        Ok(())
    }

    /// Writes due messages, and drops those that have waited too long for a blocked or closed connection.
    fn write(&mut self) -> anyhow::Result<()> {
        let Tracker { run, in_flight, log, .. } = &mut self.tracker;
        let engine = &mut self.pool.engine;
        let now = engine.now();
        engine.flush();
        for (at, (channel_id, queue)) in self.queues.iter_mut().enumerate() {
            let is_online = log.stayed_online(at, now);
            while let Some(&index) = queue.front()
                && let Some(record) = log.records.get_mut(index)
            {
                if is_online && engine.backlog(at) <= BACKLOG_MAX {
                    let post = OutgoingMessage {
                        channel_id,
                        channel_type: self.channel_type,
                        client_seq: u32::try_from(index + 1)?,
                        client_msg_no: &Tag { run: *run, index, due: record.due }.to_string(),
                        payload: 0,
                    };
                    engine.queue_send(at, &post);
                    record.ack = Some(Ack::None);
                    in_flight.insert(index);
                    if engine.backlog(at) > BACKLOG_MAX {
                        engine.flush();
                    }
                } else if now < record.due + WAIT_MAX {
                    break;
                }
                queue.pop_front();
            }
        }
        Ok(())
    }
}

impl Sink for Tracker {
    fn set_now(&mut self, now: u64) {
        self.now = now;
    }

    fn on_connected(&mut self, at: usize) {
        if let Some(since) = self.log.online_since.get_mut(at) {
            *since = Some(self.now);
        }
    }

    fn on_sendack(&mut self, _: usize, result: SendResult) {
        let index = (result.client_seq as usize).wrapping_sub(1);
        if self.in_flight.remove(&index)
            && let Some(record) = self.log.records.get_mut(index)
        {
            record.ack = Some(Ack::from_reason(result.reason));
            record.acked_at = self.now;
        }
    }

    fn on_recv(&mut self, at: usize, client_msg_no: &str, _: Option<u32>) {
        let Some(tag) = Tag::parse(client_msg_no, self.run) else { return };
        if tag.index % self.log.online_since.len() == at {
            self.log.own_received += u64::from(self.log.stayed_online(at, tag.due));
        } else if let Some(record) = self.log.records.get_mut(tag.index) {
            record.received_at.get_or_insert(self.now);
        }
    }
}
