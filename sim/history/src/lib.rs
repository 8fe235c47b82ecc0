//! Checks a history of client operations and faults against guarantees G1 to G14.
//!
//! A timeout or disconnect makes an attempt *unknown*: its message may be stored once or not at
//! all. Times are nanoseconds on one clock. An attempt is timestamped just before its write and
//! just after its response is read, so all checks are conservative.
//!
//! Checks are skipped if the history lacks the records they need, such as sessions or faults.

#![expect(
    clippy::cast_possible_truncation,
    clippy::indexing_slicing,
    clippy::unwrap_used,
    clippy::wildcard_enum_match_arm,
    reason = "test code panics on invalid responses"
)]

mod checks;
mod file;
mod record;
#[cfg(test)]
mod tests;

use crate::checks::{
    access, availability, changes, channel_log, conversation_list, delivery, erasure,
    forced_recovery, health, offline, presence, room, send_order, sessions, sightings, stream,
    unread, webhook,
};
use std::{collections::BTreeMap, fmt, time::Duration};

pub use checks::{
    access::{AccessLog, ClientCall},
    availability::{Gaps, gaps},
    changes::{
        ChangeCall, ChangeLog, ChangeOp, ChannelView, MessageView, TOMBSTONE_PAYLOAD, text_of,
    },
    conversation_list::{ListEntry, Listing},
    erasure::{Erasure, ErasureState, ErasureView, Item, ItemKind, NextOwner, StateRead},
    forced_recovery::ForcedRecovery,
    health::{Probe, Served},
    room::{Kick, RoomLog, RoomSend, RoomSettings, RoomStatus, RoomUpdate, Stay},
    sightings::{Sighting, Source},
    stream::{Append, Stream, StreamOp, StreamSeen},
    webhook::{Logout, Offline, Status, Unacked, reported_online},
};
pub use file::{base64, load, save};
pub use record::{
    Attempt, BARRED, Conversation, Counts, Fault, HookStall, Kind, LeaderChange, Membership,
    NOT_ALLOWED, Outcome, Placement, Position, Presence, Push, RATE_LIMITED, Read, RequestTimeout,
    SUCCESS, Session, Stored, TRY_AGAIN,
};

/// All recorded operations, observations and faults.
#[derive(Clone, Debug, Default)]
pub struct History {
    pub attempts: Vec<Attempt>,
    pub reads: Vec<Read>,
    pub pushes: Vec<Push>,
    pub sessions: Vec<Session>,
    pub memberships: Vec<Membership>,
    pub positions: Vec<Position>,
    pub conversations: Vec<Conversation>,
    pub presences: Vec<Presence>,
    pub faults: Vec<Fault>,
    /// In order. Streams, changes, rooms, erasures and webhooks cannot be checked across them.
    pub recoveries: Vec<ForcedRecovery>,
    /// Ordered by start.
    pub hook_stalls: Vec<HookStall>,
    pub leader_changes: Vec<LeaderChange>,
    /// When a presence owner got a login for the second time. Only the simulator records this.
    pub repeated_logins: Vec<u64>,
    /// When a link between nodes reconnected. Only the simulator records this.
    pub reconnections: Vec<u64>,
    /// The IDs of messages that went to the presence owners, and were repeated by multicast when their
    /// group changed to it. Only the simulator records this.
    pub rerouted: Vec<i64>,
    pub silences: Vec<RequestTimeout>,
    pub probes: Vec<Probe>,
    pub spreads: Vec<Placement>,
    pub listings: Vec<Listing>,
    pub streams: Vec<Stream>,
    pub statuses: Vec<Status>,
    pub logouts: Vec<Logout>,
    pub unacked: Vec<Unacked>,
    pub offline: Vec<Offline>,
    pub changes: ChangeLog,
    pub room: RoomLog,
    pub erasures: Vec<Erasure>,
    pub access: AccessLog,
    /// Users that never connect, if `msg.offline` is enabled.
    pub never_online: Vec<String>,
    /// When the cluster settled, or 0 if the run did not wait for that.
    pub settled: u64,
}

impl History {
    /// The number of acknowledged attempts.
    pub fn acked(&self) -> usize {
        self.attempts.iter().filter_map(Attempt::acked).count()
    }

    /// Whether no fault or recovery period overlaps this interval.
    fn is_fault_free(&self, from: u64, to: u64, limits: &Limits) -> bool {
        !self.faults.iter().any(|fault| fault.overlaps(from, to, limits))
    }
}

/// Time limits of the guarantees.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Recovery time for presence and writes after a fault starts or ends (G11, G12).
    pub heal: Duration,
    /// Time to detect a dead client connection (G11).
    pub idle: Duration,
    /// Maximum gap between a channel's acknowledgements when one of several nodes fails (G13).
    pub failover: Duration,
    /// Maximum time to any response, including an error.
    pub response: Duration,
    /// Faults may occur back to back, as in the simulator. G13 then applies only to faults that
    /// start well after the previous one, and only until the next.
    pub has_back_to_back_faults: bool,
    /// The workload exceeds the limits of flow control, so sends may be rate limited at any time.
    pub has_overload: bool,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            heal: Duration::from_secs(10),
            idle: Duration::from_secs(20),
            failover: Duration::from_secs(3),
            response: Duration::from_millis(6500),
            has_back_to_back_faults: false,
            has_overload: false,
        }
    }
}

/// A violated guarantee.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// `G1` to `G14`, or the name of another check.
    pub rule: &'static str,
    pub text: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.rule, self.text)
    }
}

/// Returns all violations of G1 to G14 and of the behaviour in messages.md.
pub fn check(history: &History) -> Vec<Violation> {
    check_within(history, &Limits::default())
}

/// Like [`check`], with custom limits.
pub fn check_within(history: &History, limits: &Limits) -> Vec<Violation> {
    let mut findings = Findings::default();
    let remaining = forced_recovery::check(history, &mut findings);
    let original = remaining.is_some().then(|| Facts::build(history, &mut Findings::default()));
    let history = remaining.as_ref().unwrap_or(history);
    let facts = Facts::build(history, &mut findings);
    let original = original.as_ref().unwrap_or(&facts);
    channel_log::check(&facts, &mut findings);
    send_order::check(&facts, &mut findings);
    delivery::check(&facts, original.history, &mut findings);
    unread::check(&facts, &mut findings);
    presence::check(history, limits, &mut findings);
    conversation_list::check(&facts, &mut findings);
    stream::check(history, &mut findings);
    changes::check(&history.changes, &mut findings);
    sightings::check(history, limits, &mut findings);
    room::check(history, limits, &mut findings);
    erasure::check(history, limits, &mut findings);
    access::check(&history.access, &mut findings);
    webhook::check(history, limits, &mut findings);
    offline::check(&facts, &mut findings);
    availability::check(original, &facts, limits, &mut findings);
    sessions::check(history, limits, &mut findings);
    health::check(history, limits, &mut findings);
    findings.0
}

/// Panics with the first violations, if there are any.
pub fn assert_holds(history: &History) {
    let findings = check(history);
    assert!(findings.is_empty(), "{}", summary(&findings));
}

/// Formats the count and first examples of violations for each rule.
pub fn summary(findings: &[Violation]) -> String {
    let mut rules: BTreeMap<&str, Vec<&Violation>> = BTreeMap::new();
    for violation in findings {
        rules.entry(violation.rule).or_default().push(violation);
    }
    let mut out = format!("{} violations", findings.len());
    for (rule, all) in rules {
        out += &format!("\n  {rule}: {} times", all.len());
        for violation in all.iter().take(6) {
            out += &format!("\n    {}", violation.text);
        }
    }
    out
}

#[derive(Default)]
struct Findings(Vec<Violation>);

impl Findings {
    fn add(&mut self, rule: &'static str, text: String) {
        self.0.push(Violation { rule, text });
    }
}

/// A message's identity: channel, sender, client_msg_no and content (G4).
type Key<'a> = (&'a str, &'a str, &'a str, Content<'a>);

/// Precedes content appended by a hook, which is not part of the message's identity.
pub const CHANGED: &[u8] = b"\0changed ";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Content<'a>(&'a [u8]);

impl<'a> Content<'a> {
    fn of(payload: &'a [u8]) -> Self {
        // Hooks do not modify long payloads.
        let mut places = payload.windows(CHANGED.len()).take(2_000);
        let changed = places.position(|part| part == CHANGED);
        Self(&payload[..changed.unwrap_or(payload.len())])
    }
}

impl fmt::Debug for Content<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let begin = &self.0[..self.0.len().min(40)];
        write!(f, "{:?} ({} bytes)", String::from_utf8_lossy(begin), self.0.len())
    }
}

/// A message, aggregated over all its attempts.
#[derive(Default)]
struct Message<'a> {
    attempts: Vec<&'a Attempt>,
    scheduled: u64,
    /// The earliest time it could have been accepted.
    sent: u64,
    /// The time of the first acknowledgement.
    acked: Option<u64>,
    /// Its seq in the settled history.
    seq: Option<u32>,
}

/// A history indexed for the checks.
struct Facts<'a> {
    history: &'a History,
    messages: BTreeMap<Key<'a>, Message<'a>>,
    /// The last settled read of each channel from its beginning.
    settled: BTreeMap<&'a str, &'a Read>,
}

impl<'a> Facts<'a> {
    fn build(history: &'a History, findings: &mut Findings) -> Self {
        let mut messages = channel_log::collect_messages(history, findings);
        let whole = history.reads.iter().filter(|read| read.settled && read.from == 1);
        let settled: BTreeMap<_, _> = whole.map(|read| (read.channel.as_str(), read)).collect();
        for read in settled.values() {
            for stored in &read.messages {
                if let Some(message) = messages.get_mut(&key(&read.channel, stored)) {
                    message.seq.get_or_insert(stored.seq);
                }
            }
        }
        Self { history, messages, settled }
    }
}

fn key<'a>(channel: &'a str, stored: &'a Stored) -> Key<'a> {
    (channel, &stored.from, &stored.client_msg_no, Content::of(&stored.payload))
}
