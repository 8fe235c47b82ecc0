//! Checks a channel whose messages are edited, removed, trimmed and expired.
//!
//! The other checks assume immutable messages, so such a channel has records of its own.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use serde::{Deserialize, Serialize};

use crate::{Findings, Sighting};

pub(super) const SECOND: u64 = 1_000_000_000;
/// The payload of a removed message.
pub const TOMBSTONE_PAYLOAD: &[u8] = br#"{"type":1006,"content":""}"#;

/// The text that a backend wrote; `None` for a tombstone. A hook's addition starts with a zero byte.
pub fn text_of(payload: &[u8]) -> Option<String> {
    let text = payload.iter().copied().take_while(|byte| *byte != 0).map(char::from);
    (payload != TOMBSTONE_PAYLOAD).then(|| text.collect())
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ChangeLog {
    /// The retention policy, in seconds and messages. 0 is unlimited.
    pub max_age: u64,
    pub max_count: u64,
    /// From this time, a clock may be wrong, so expiry may be late.
    pub one_clock_wrong: Option<u64>,
    /// From this time, no majority of correct clocks is certain, so removal may be early.
    pub many_clocks_wrong: Option<u64>,
    pub calls: Vec<ChangeCall>,
    pub views: Vec<ChannelView>,
    pub sightings: Vec<Sighting>,
}

/// A request with all its retries.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ChangeCall {
    pub op: ChangeOp,
    pub sent: u64,
    /// If `None`, it may or may not have taken effect.
    pub acked: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeOp {
    /// Always acknowledged, with `id`. A repeated text is a resend.
    Send { id: i64, text: String, expire: u64 },
    /// `version` is the one that it creates.
    Edit { id: i64, version: u64, text: String },
    /// A recall or a deletion for everyone.
    Remove { id: i64 },
    /// `through` is a seq that has been read.
    Trim { through: u64 },
}

/// A sync of the updates feed, followed by a read of the whole history.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ChannelView {
    pub start: u64,
    pub end: u64,
    pub floor: u64,
    pub messages: Vec<MessageView>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MessageView {
    pub seq: u64,
    pub id: i64,
    pub version: u64,
    /// `None` for a tombstone.
    pub text: Option<String>,
    /// The last version that this reader got from the feed, or 0.
    pub feed_version: u64,
}

impl ChangeCall {
    pub(super) fn precedes(&self, time: u64) -> bool {
        self.acked.is_some_and(|acked| acked < time)
    }
}

/// The error of a correct clock: its skew, plus its drift until `time`.
fn tolerance(time: u64) -> u64 {
    SECOND / 2 + time / 500
}

pub(crate) fn check(log: &ChangeLog, findings: &mut Findings) {
    check_identities(log, findings);
    let mut calls = log.calls_by_message();
    let mut by_end: Vec<_> = log.views.iter().collect();
    by_end.sort_by_key(|view| view.end);
    // When each version of a message was first read.
    let mut first_seen = BTreeMap::<i64, BTreeMap<u64, u64>>::new();
    for view in by_end {
        let mut fail =
            |rule, text: &str| findings.add(rule, format!("read at {}: {text}", view.end));
        check_range(log, view, &mut fail);
        for message in &view.messages {
            let mut fail = |rule, text: &str| fail(rule, &format!("{text}: {message:?}"));
            let versions = first_seen.entry(message.id).or_default();
            if versions.range(message.feed_version + 1..).any(|(_, at)| *at < view.start) {
                fail("G7", "the feed lacks a version that was read earlier");
            }
            versions.entry(message.version).or_insert(view.end);
            if message.version < message.feed_version {
                fail("G7", "the history is behind the feed");
            }
            check_content(log, view, message, calls.entry(message.id).or_default(), &mut fail);
        }
    }
}

/// A seq names one message, a version one content, and a resend its original.
fn check_identities(log: &ChangeLog, findings: &mut Findings) {
    let (mut sent, mut contents) = (BTreeMap::new(), Vec::new());
    for call in log.calls.iter().filter(|call| call.acked.is_some()) {
        match &call.op {
            ChangeOp::Send { id, text, .. } if *sent.entry(text).or_insert(id) != id => {
                findings.add("G4", format!("the resend of {text} got a new ID"));
            }
            ChangeOp::Edit { id, version, text } => contents.push(((id, version), text)),
            _ => {}
        }
    }
    let (mut ids, mut seqs, mut texts) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
    for MessageView { seq, id, version, text, .. } in log.views.iter().flat_map(|v| &v.messages) {
        if *ids.entry(seq).or_insert(id) != id || *seqs.entry(id).or_insert(seq) != seq {
            findings.add("G2", format!("seq {seq} or message {id} was assigned twice"));
        }
        contents.extend(text.as_ref().map(|text| ((id, version), text)));
    }
    for (key, text) in contents {
        if *texts.entry(key).or_insert(text) != text {
            findings.add("G3", format!("message and version {key:?} have two contents"));
        }
    }
}

/// The floor and the last seq.
fn check_range(log: &ChangeLog, view: &ChannelView, fail: &mut impl FnMut(&'static str, &str)) {
    let sends = |is_counted: &dyn Fn(&ChangeCall) -> bool| {
        let texts = log.calls.iter().filter_map(|call| match &call.op {
            ChangeOp::Send { text, .. } if is_counted(call) => Some(text),
            _ => None,
        });
        texts.collect::<BTreeSet<_>>().len() as u64
    };
    let (floor, count) = (view.floor, view.messages.len() as u64);
    if !view.messages.iter().map(|message| message.seq).eq(floor + 1..=floor + count) {
        fail("G2", "seqs are not dense above the floor");
    }
    if floor + count < sends(&|call| call.precedes(view.start)) {
        fail("G1", "there are fewer seqs than acknowledged messages");
    }
    if floor + count > sends(&|call| call.sent <= view.end) {
        fail("G4", "there are more seqs than distinct messages");
    }
    if log.was_trimmed(floor + 1, view.start) {
        fail("G7", "trimmed messages are visible");
    }
    let is_old = |call: &ChangeCall| log.may_have_passed(call.sent + log.max_age * SECOND, view);
    let is_justified = floor == 0
        || log.trims(floor).any(|call| call.sent <= view.end)
        || (log.max_count > 0 && count >= log.max_count)
        || (log.max_age > 0 && sends(&is_old) >= floor);
    if !is_justified {
        fail("retention", &format!("seq {floor} was trimmed early"));
    }
}

impl ChangeLog {
    pub(super) fn calls_by_message(&self) -> BTreeMap<i64, Vec<&ChangeCall>> {
        let mut calls = BTreeMap::<i64, Vec<&ChangeCall>>::new();
        for call in &self.calls {
            if let ChangeOp::Send { id, .. } | ChangeOp::Edit { id, .. } | ChangeOp::Remove { id } =
                call.op
            {
                calls.entry(id).or_default().push(call);
            }
        }
        calls
    }

    /// The calls that trim this seq.
    fn trims(&self, seq: u64) -> impl Iterator<Item = &ChangeCall> {
        let calls = self.calls.iter();
        calls.filter(move |call| matches!(call.op, ChangeOp::Trim { through } if through >= seq))
    }

    /// Whether a trim of this seq was acknowledged or read before `time`.
    pub(super) fn was_trimmed(&self, seq: u64, time: u64) -> bool {
        self.trims(seq).any(|call| call.precedes(time))
            || self.views.iter().any(|view| view.end < time && view.floor >= seq)
    }

    /// Whether a period may have ended early by this time (docs/operate/retention.md#clocks).
    pub(crate) fn lacks_correct_clocks(&self, time: u64) -> bool {
        self.many_clocks_wrong.is_some_and(|at| at <= time)
    }

    fn may_have_passed(&self, time: u64, view: &ChannelView) -> bool {
        time <= view.end + tolerance(view.end) || self.lacks_correct_clocks(view.end)
    }

    /// Clock samples lag by up to their round trip, of at most 2 s.
    pub(super) fn must_have_passed(&self, time: u64, read: Range<u64>) -> bool {
        time + 2 * SECOND + tolerance(read.end) < read.start
            && self.one_clock_wrong.is_none_or(|at| at > read.end)
    }
}

/// The content comes from one of the message's calls, and no earlier call has replaced it.
fn check_content(
    log: &ChangeLog,
    view: &ChannelView,
    message: &MessageView,
    calls: &[&ChangeCall],
    fail: &mut impl FnMut(&'static str, &str),
) {
    let (mut has_source, is_tombstone) = (false, message.text.is_none());
    let shows = |version, text| message.version == version && message.text.as_ref() == Some(text);
    for call in calls.iter().filter(|call| call.sent <= view.end) {
        match &call.op {
            ChangeOp::Send { text, expire: 0, .. } => has_source |= shows(0, text),
            ChangeOp::Send { text, expire, .. } => {
                // Expiry counts from the timestamp, which is rounded down.
                let earliest = call.sent + (expire - 1) * SECOND;
                has_source |=
                    shows(0, text) || (is_tombstone && log.may_have_passed(earliest, view));
                let is_due =
                    |acked| log.must_have_passed(acked + expire * SECOND, view.start..view.end);
                if !is_tombstone && call.acked.is_some_and(is_due) {
                    fail("retention", "expired content is visible");
                }
            }
            ChangeOp::Edit { version, text, .. } => {
                has_source |= shows(*version, text);
                if call.precedes(view.start) && message.feed_version < *version {
                    fail("G7", "an acknowledged edit is missing");
                }
            }
            ChangeOp::Remove { .. } => {
                has_source |= is_tombstone && message.version > 0;
                if call.precedes(view.start) && !is_tombstone {
                    fail("G7", "removed content is visible");
                }
            }
            ChangeOp::Trim { .. } => {}
        }
    }
    if !has_source && is_tombstone {
        fail("retention", "a message was removed early");
    } else if !has_source {
        fail("G5", "this content was never written");
    }
}
