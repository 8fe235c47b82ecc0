//! The checker: what clients did and saw, and what was done to the nodes, held against G1 to G14.
//!
//! A time-out or a lost connection makes an attempt *unknown*: its message may be there, once, or
//! not at all. Times are nanoseconds of one clock; an attempt counts as sent just before its bytes
//! are written, as answered just after they were read, so every rule errs on the safe side.
//!
//! A history that lacks a kind of record (no sessions, no faults) is not held against its rules.

#![expect(
    clippy::cast_possible_truncation,
    clippy::indexing_slicing,
    clippy::unwrap_used,
    clippy::wildcard_enum_match_arm,
    reason = "a test stops at the first answer that makes no sense"
)]

mod back_end;
mod cluster;
mod delivery;
mod file;
mod health;
mod list;
mod log;
mod offline;
mod presence;
mod record;
mod stream;
#[cfg(test)]
mod tests;
mod unread;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

pub use back_end::{Logout, Offline, Status, Unacked, told_online};
pub use cluster::{Gaps, gaps};
pub use file::{base64, load, save};
pub use health::Probe;
pub use list::{Listing, Place};
pub use record::{
    Attempt, Conversation, Counts, Fault, Kind, Membership, Outcome, Position, Presence, Push,
    RATE_LIMITED, Read, Session, Silence, Spread, Stored, TRY_AGAIN,
};
pub use stream::{Append, Stream, StreamSeen, Words};

/// All that was done and seen.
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
    pub silences: Vec<Silence>,
    pub probes: Vec<Probe>,
    pub spreads: Vec<Spread>,
    pub listings: Vec<Listing>,
    pub streams: Vec<Stream>,
    pub statuses: Vec<Status>,
    pub logouts: Vec<Logout>,
    pub unacked: Vec<Unacked>,
    pub offline: Vec<Offline>,
    /// Users that never connect, if `msg.offline` is enabled.
    pub never_online: Vec<String>,
    /// When everything had settled; 0: it was not waited for.
    pub settled: u64,
}

/// How long the promises leave.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// After a fault begins or ends, until presence and writes are right again (G11, G12).
    pub heal: Duration,
    /// Until a connection whose client has gone counts as dead (G11).
    pub idle: Duration,
    /// Without an acknowledgement on a channel when one node of several is killed (G13).
    pub failover: Duration,
    /// For an answer, whatever it says.
    pub answer: Duration,
    /// Faults may follow each other at once, as in the simulator: G13 is then asked only of those
    /// that begin when the others are long over, and up to the next.
    pub is_crowded: bool,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            heal: Duration::from_secs(10),
            idle: Duration::from_secs(20),
            failover: Duration::from_secs(3),
            answer: Duration::from_millis(6500),
            is_crowded: false,
        }
    }
}

/// A promise that was broken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// `G1` to `G14`, or what it is about.
    pub rule: &'static str,
    pub text: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.rule, self.text)
    }
}

/// Everything in `history` that breaks G1 to G14 or what messages.md says; empty when all hold.
pub fn check(history: &History) -> Vec<Violation> {
    check_within(history, &Limits::default())
}

/// The same, with other limits.
pub fn check_within(history: &History, limits: &Limits) -> Vec<Violation> {
    let mut found = Findings::default();
    let facts = Facts::gather(history, &mut found);
    log::check(&facts, &mut found);
    delivery::check(&facts, &mut found);
    unread::check(&facts, &mut found);
    presence::check(history, limits, &mut found);
    list::check(&facts, &mut found);
    stream::check(history, &mut found);
    back_end::check(history, limits, &mut found);
    offline::check(&facts, &mut found);
    cluster::check(&facts, limits, &mut found);
    health::check(history, &mut found);
    found.0
}

/// Panics with the first violations, if there are any.
pub fn assert_holds(history: &History) {
    let found = check(history);
    assert!(found.is_empty(), "{}", summary(&found));
}

/// How often each rule was broken, and the first times.
pub fn summary(found: &[Violation]) -> String {
    let mut rules: BTreeMap<&str, Vec<&Violation>> = BTreeMap::new();
    for violation in found {
        rules.entry(violation.rule).or_default().push(violation);
    }
    let mut out = format!("{} violations", found.len());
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

/// Channel, sender, client_msg_no, content: what makes a message the same one (G4).
type Key<'a> = (&'a str, &'a str, &'a str, Content<'a>);

/// What a hook has added to a content stands behind this: it is the same message without.
pub const CHANGED: &[u8] = b"\0changed ";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Content<'a>(&'a [u8]);

impl<'a> Content<'a> {
    fn of(payload: &'a [u8]) -> Self {
        // No hook changes a long one.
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

/// What is known of a message over all its attempts.
#[derive(Default)]
struct Message<'a> {
    attempts: Vec<&'a Attempt>,
    wanted: u64,
    /// First moment at which it may have been taken.
    sent: u64,
    /// First moment at which it was acknowledged.
    acked: Option<u64>,
    /// Where it stands in the settled history.
    seq: Option<u32>,
}

/// A history, ordered for the rules.
struct Facts<'a> {
    history: &'a History,
    messages: BTreeMap<Key<'a>, Message<'a>>,
    /// The last settled read of each channel from its beginning.
    settled: BTreeMap<&'a str, &'a Read>,
}

impl<'a> Facts<'a> {
    fn gather(history: &'a History, found: &mut Findings) -> Self {
        let mut messages = log::gather(history, found);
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
