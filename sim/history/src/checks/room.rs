//! Checks a room (docs/develop/rooms.md). Viewers are outside G8, so a room has records of its own.

use std::{collections::BTreeMap, ops::RangeInclusive, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{
    BARRED, Content, Fault, Findings, History, Kind, Limits, NOT_ALLOWED, Outcome, RATE_LIMITED,
    SUCCESS, Stored, TRY_AGAIN, record::DISK_FULL,
};

/// Viewers may take this much longer to resume than senders.
const RESUME_MARGIN: Duration = Duration::from_secs(2);
/// How long a count may lag behind a join or a kick (docs/reference/http-api.md).
const COUNT_LAG: u64 = 2_000_000_000;
/// The missed messages that a viewer receives after a failover.
const CATCH_UP_MAX: u32 = 50;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RoomLog {
    /// The setting, which never changes.
    pub backlog: u32,
    /// The users that keep watching until the end, with one connection each.
    pub viewers: Vec<String>,
    /// Ordered by `sent`.
    pub sends: Vec<RoomSend>,
    pub updates: Vec<RoomUpdate>,
    pub kicks: Vec<Kick>,
    pub statuses: Vec<RoomStatus>,
    pub stays: Vec<Stay>,
    /// A time after the last fault.
    pub healed: u64,
    /// The room's final history. Without it, nothing is checked.
    pub messages: Option<Vec<Stored>>,
}

/// A message with all its retries.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RoomSend {
    pub sender: String,
    /// The index of a viewer's stay. `None` for the host, who is exempt from the room's limits.
    pub stay: Option<usize>,
    /// Its payload and `client_msg_no`.
    pub text: String,
    pub sent: u64,
    /// When the outcome became known, if it did.
    pub answered: u64,
    pub outcome: Outcome,
}

/// The settings that change during a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoomSettings {
    pub rate: u64,
    pub is_muted: bool,
}

/// One attempt to change the settings.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RoomUpdate {
    pub settings: RoomSettings,
    pub sent: u64,
    /// If `None`, it may take effect at any later time.
    pub acked: Option<u64>,
}

/// A kick with all its retries. Its bar outlasts the run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Kick {
    pub uid: String,
    pub sent: u64,
    pub acked: u64,
}

/// A response to `GET /room`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RoomStatus {
    pub node: u16,
    pub start: u64,
    pub end: u64,
    pub settings: RoomSettings,
    pub backlog: u32,
    pub viewers: usize,
    /// The count has had time to converge.
    pub is_final: bool,
}

/// A connection's request to join, and its time in the room.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Stay {
    pub uid: String,
    pub node: u16,
    /// When the join was sent.
    pub asked: u64,
    /// The reason code and time of the response; without one, `TRY_AGAIN` and `asked`.
    pub reason: u8,
    pub joined: u64,
    /// When the connection last received anything.
    pub alive: u64,
    /// The messages, with their arrival times.
    pub received: Vec<(u64, Stored)>,
    /// When `roomLeft` reported a kick.
    pub removed: Option<u64>,
}

impl RoomLog {
    /// The viewers whose last connection has received nothing that was sent after `healed`.
    pub fn stalled_viewers(&self) -> Vec<&str> {
        let recent = &self.sends[self.sends.partition_point(|send| send.sent <= self.healed)..];
        let has_resumed = |uid: &str| {
            let stay = self.stays.iter().rfind(|stay| stay.uid == uid && !stay.received.is_empty());
            let mut received = stay.into_iter().flat_map(|stay| stay.received.iter().rev());
            received
                .any(|(_, message)| recent.iter().any(|send| send.text == message.client_msg_no))
        };
        self.viewers.iter().map(String::as_str).filter(|uid| !has_resumed(uid)).collect()
    }

    /// The settings that may have applied at some time in the interval.
    fn possible_settings(&self, from: u64, to: u64) -> impl Iterator<Item = RoomSettings> {
        let precedes = |update: &RoomUpdate, time| update.acked.is_some_and(|acked| acked < time);
        let applied = self.updates.iter().filter(|update| precedes(update, from));
        let last_sent = applied.map(|update| update.sent).max().unwrap_or(0);
        let updates = self.updates.iter().filter(move |update| update.sent <= to);
        updates.filter(move |update| !precedes(update, last_sent)).map(|update| update.settings)
    }
}

pub(crate) fn check(history: &History, limits: &Limits, findings: &mut Findings) {
    let log = &history.room;
    let Some(messages) = &log.messages else { return };
    let sends = match match_sends(log, messages) {
        Ok(sends) => sends,
        Err(text) => return findings.add("room", text),
    };
    let room = Room { history, limits, messages, sends };
    for (index, stay) in log.stays.iter().enumerate() {
        let checked = room.check_messages(index, stay).and_then(|()| room.check_backlog(stay));
        let checked = checked.and_then(|()| room.check_gaps(stay));
        let results =
            [("room", checked), ("G9", room.check_bar(stay)), ("G13", room.check_delays(stay))];
        for (rule, result) in results {
            if let Err(text) = result {
                let Stay { uid, node, joined, .. } = stay;
                findings.add(rule, format!("{uid}, who joined on node {node} at {joined}, {text}"));
            }
        }
    }
    for uid in log.stalled_viewers() {
        findings.add("G13", format!("{uid} received nothing in the room after the faults"));
    }
    check_statuses(log, findings);
    check_count_recovers(history, limits, findings);
    check_viewer_sends(log, &history.faults, findings);
}

/// Finds the send of each stored message. Every acknowledged send must be stored once, and after
/// those that were acknowledged before it began.
fn match_sends<'a>(log: &'a RoomLog, messages: &[Stored]) -> Result<Vec<&'a RoomSend>, String> {
    let mut unmatched: BTreeMap<_, _> = log.sends.iter().map(|send| (&*send.text, send)).collect();
    let (mut sends, mut last_sent) = (Vec::new(), 0);
    for (seq, message) in (1..).zip(messages) {
        let is_source = |send: &&RoomSend| {
            let is_accepted = match send.outcome {
                Outcome::Acked { at, id, seq: acked } => {
                    id == message.id && acked.is_none_or(|acked| acked == seq) && at >= last_sent
                }
                Outcome::Refused { reason } => reason == TRY_AGAIN,
                Outcome::Unknown => true,
            };
            is_accepted
                && send.sender == message.from
                && Content::of(&message.payload) == Content(send.text.as_bytes())
        };
        let send = unmatched.remove(&*message.client_msg_no).filter(is_source);
        let Some(send) = send.filter(|_| message.seq == seq) else {
            return Err(format!("no send explains {message:?} at position {seq} of the history"));
        };
        last_sent = send.sent.max(last_sent);
        sends.push(send);
    }
    match unmatched.into_values().find(|send| send.outcome.acked().is_some()) {
        Some(lost) => Err(format!("the history lacks {lost:?}")),
        None => Ok(sends),
    }
}

struct Room<'a> {
    history: &'a History,
    limits: &'a Limits,
    messages: &'a [Stored],
    /// The sends of `messages`.
    sends: Vec<&'a RoomSend>,
}

impl Room<'_> {
    fn sends(&self) -> impl Iterator<Item = (u32, &RoomSend)> {
        (1..).zip(self.sends.iter().copied())
    }

    fn send(&self, seq: u32) -> Option<&RoomSend> {
        self.sends.get(seq.checked_sub(1)? as usize).copied()
    }

    /// The highest seq whose send matches, or 0.
    fn last_seq(&self, matches: impl Fn(&RoomSend) -> bool) -> u32 {
        self.sends.iter().rposition(|send| matches(send)).map_or(0, |index| index as u32 + 1)
    }

    /// Only stored messages of other connections arrive, once and in order.
    fn check_messages(&self, index: usize, stay: &Stay) -> Result<(), String> {
        let mut last = 0;
        for (_, message) in &stay.received {
            if message.seq <= last {
                return Err(format!("received seq {} after {last}", message.seq));
            }
            last = message.seq;
            if self.messages.get(last as usize - 1) != Some(message) {
                return Err(format!("received {message:?}, which is not in the history"));
            }
            if self.sends[last as usize - 1].stay == Some(index) {
                return Err(format!("received its own message, seq {last}"));
            }
        }
        Ok(())
    }

    /// The backlog is no longer than its setting.
    fn check_backlog(&self, stay: &Stay) -> Result<(), String> {
        let stored =
            self.last_seq(|send| send.outcome.acked().is_some_and(|acked| acked < stay.asked));
        match stay.received.first() {
            Some((_, first)) if first.seq + self.history.room.backlog <= stored => {
                Err(format!("got a backlog from seq {}, of {stored} messages", first.seq))
            }
            _ => Ok(()),
        }
    }

    /// From the backlog on, only a long outage skips a message of the host.
    fn check_gaps(&self, stay: &Stay) -> Result<(), String> {
        let stored = self.last_seq(|send| send.sent <= stay.joined);
        let mut last = stored.saturating_sub(self.history.room.backlog);
        for (at, Stored { seq, .. }) in &stay.received {
            let is_owed = |seq: &u32| self.send(*seq).is_some_and(|send| send.stay.is_none());
            if let Some(missed) = (last + 1..*seq).rfind(is_owed)
                && self.last_seq(|send| send.sent <= *at) < missed + CATCH_UP_MAX
            {
                return Err(format!("missed seq {missed} and received {seq} at {at}"));
            }
            last = last.max(*seq);
        }
        Ok(())
    }

    /// A kick removes and bars its user, and nothing else does.
    fn check_bar(&self, stay: &Stay) -> Result<(), String> {
        let kick = self.history.room.kicks.iter().find(|kick| kick.uid == stay.uid);
        let is_kicked = |time| kick.is_some_and(|kick| kick.sent <= time);
        match stay.reason {
            SUCCESS => {}
            TRY_AGAIN => return Ok(()),
            BARRED if is_kicked(stay.joined) => return Ok(()),
            reason => return Err(format!("was rejected with reason {reason}")),
        }
        if stay.removed.is_some_and(|at| !is_kicked(at)) {
            return Err("was removed without a kick".to_owned());
        }
        let Some(Kick { acked, .. }) = kick else { return Ok(()) };
        if *acked < stay.asked {
            let may_have_ended = self.history.changes.lacks_correct_clocks(stay.joined);
            return may_have_ended.then_some(()).ok_or(format!("had been barred at {acked}"));
        }
        let is_later = |seq| self.send(seq).is_some_and(|send| send.sent > *acked);
        if let Some((_, message)) = stay.received.iter().find(|(_, message)| is_later(message.seq))
        {
            return Err(format!("received seq {}, sent after its kick at {acked}", message.seq));
        }
        match self.deadline(stay, *acked) {
            Some(due) if stay.removed.is_none_or(|at| at > due) => {
                Err(format!("was not notified of its kick at {acked}"))
            }
            _ => Ok(()),
        }
    }

    /// An acknowledged message of the host, or a later one, arrives soon without a new join.
    fn check_delays(&self, stay: &Stay) -> Result<(), String> {
        if self.history.room.kicks.iter().any(|kick| kick.uid == stay.uid) {
            return Ok(());
        }
        for (seq, send) in self.sends().filter(|(_, send)| send.stay.is_none()) {
            let Some(acked) = send.outcome.acked().filter(|_| send.sent > stay.joined) else {
                continue;
            };
            let Some(due) = self.deadline(stay, acked) else { continue };
            let next = stay.received.partition_point(|(_, message)| message.seq < seq);
            if stay.received.get(next).is_none_or(|(at, _)| *at > due) {
                return Err(format!("lacked seq {seq}, acknowledged at {acked}, until {due}"));
            }
        }
        Ok(())
    }

    /// When an event must reach a viewer, if the connection lasts that long and at most other nodes
    /// fail, stop or join.
    fn deadline(&self, stay: &Stay, acked: u64) -> Option<u64> {
        let due = acked + (self.limits.failover + RESUME_MARGIN).as_nanos() as u64;
        let is_tolerated = |fault: &Fault| is_failover(fault) && !fault.nodes.contains(&stay.node);
        let mut faults =
            self.history.faults.iter().filter(|fault| fault.overlaps(acked, due, self.limits));
        (due < stay.alive && faults.all(is_tolerated)).then_some(due)
    }
}

/// Whether nodes only fail, stop or join, and a quorum remains.
fn is_failover(fault: &Fault) -> bool {
    let kinds = [Kind::Kill, Kind::Vanish, Kind::Pause, Kind::Wipe, Kind::Stop, Kind::Join];
    fault.quorum && kinds.contains(&fault.kind)
}

/// The viewer counts that are correct for a read. `None` near a fault other than a failover.
fn possible_counts(
    history: &History,
    limits: &Limits,
    status: &RoomStatus,
) -> Option<RangeInclusive<usize>> {
    let (log, &RoomStatus { start, end, .. }) = (&history.room, status);
    let recent = || history.faults.iter().filter(|fault| fault.overlaps(start, end, limits));
    let is_certain = |stay: &&Stay| {
        stay.reason == SUCCESS
            && stay.joined + COUNT_LAG <= start
            && stay.alive >= end
            && !log.kicks.iter().any(|kick| kick.uid == stay.uid && kick.sent <= end)
            && !recent().any(|fault| fault.nodes.contains(&stay.node))
    };
    // An abandoned connection counts until its node notices.
    let timeout = (limits.idle + limits.heal).as_nanos() as u64;
    let is_possible = |stay: &&Stay| {
        let ends_it = |fault: &Fault| {
            matches!(fault.kind, Kind::Kill | Kind::Vanish | Kind::Wipe | Kind::Stop)
                && fault.nodes.contains(&stay.node)
                && (stay.asked..start).contains(&fault.start)
                && stay.alive < start.min(fault.end)
        };
        matches!(stay.reason, SUCCESS | TRY_AGAIN)
            && stay.asked <= end
            && stay.alive + timeout >= start
            && stay.removed.is_none_or(|at| at + COUNT_LAG >= start)
            && !history.faults.iter().any(ends_it)
    };
    let stays = || log.stays.iter();
    recent()
        .all(is_failover)
        .then(|| stays().filter(is_certain).count()..=stays().filter(is_possible).count())
}

/// G11: a count is wrong only briefly. Only a leader responds, so the time starts at the first wrong
/// response, and starts again with each fault.
fn check_count_recovers(history: &History, limits: &Limits, findings: &mut Findings) {
    let limit = (limits.failover + RESUME_MARGIN).as_nanos() as u64;
    let mut wrong = None;
    for status in &history.room.statuses {
        let counts = possible_counts(history, limits, status);
        let Some(counts) = counts.filter(|counts| !counts.contains(&status.viewers)) else {
            wrong = None;
            continue;
        };
        wrong.take_if(|since| {
            let mut changes = history.faults.iter().flat_map(|fault| [fault.start, fault.end]);
            changes.any(|at| (*since..=status.end).contains(&at))
        });
        let since = *wrong.get_or_insert(status.end);
        if status.start > since + limit {
            let text = format!(
                "the count has been wrong since {since}, and must be in {counts:?}: {status:?}"
            );
            return findings.add("G11", text);
        }
    }
}

/// G7 for the settings, and G11 for the count.
fn check_statuses(log: &RoomLog, findings: &mut Findings) {
    for status in &log.statuses {
        let mut possible = log.possible_settings(status.start, status.end);
        if status.backlog != log.backlog || !possible.any(|one| one == status.settings) {
            findings.add("G7", format!("the room's settings are wrong in {status:?}"));
        }
        if status.is_final && status.viewers != log.viewers.len() {
            findings
                .add("G11", format!("{} viewers are in the room: {status:?}", log.viewers.len()));
        }
    }
}

/// A viewer's message is rejected if the room is muted, and otherwise only if the disks are full.
fn check_viewer_sends(log: &RoomLog, faults: &[Fault], findings: &mut Findings) {
    for send in log.sends.iter().filter(|send| send.stay.is_some()) {
        let was = |is_muted| {
            log.possible_settings(send.sent, send.answered).any(|one| one.is_muted == is_muted)
        };
        let is_valid = match send.outcome {
            Outcome::Acked { .. } => was(false),
            Outcome::Refused { reason: NOT_ALLOWED } => was(true),
            Outcome::Refused { reason: TRY_AGAIN | RATE_LIMITED } | Outcome::Unknown => true,
            Outcome::Refused { reason: DISK_FULL } => {
                faults.iter().any(|fault| fault.fills_disks_at(send.sent))
            }
            Outcome::Refused { .. } => false,
        };
        if !is_valid {
            findings.add("room", format!("the settings do not explain {send:?}"));
        }
    }
}
