//! Checks that removed and replaced content does not return by another way than the history
//! (docs/develop/message-changes.md#what-a-removal-reaches).

use std::{collections::BTreeMap, ops::Range};

use serde::{Deserialize, Serialize};

use super::changes::{SECOND, text_of};
use crate::{ChangeCall, ChangeLog, ChangeOp, Fault, Findings, History, Kind, Limits};

/// The time after a change in which a push or an event may still have the old content.
const PUSH_GRACE: u64 = SECOND;

/// Content of the [`ChangeLog`]'s channel that has left the cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Sighting {
    pub source: Source,
    /// The start of a read, or the arrival of a push or an event.
    pub at: u64,
    /// The end of a read, or else the same as `at`.
    pub end: u64,
    pub seq: u64,
    pub text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Source {
    UpdatesFeed,
    PinsFeed,
    Lookup,
    Conversation,
    /// A RECV that its connection had already received.
    Retransmission,
    OfflineEvent,
}

impl Source {
    pub const ALL: [Self; 6] = [
        Self::UpdatesFeed,
        Self::PinsFeed,
        Self::Lookup,
        Self::Conversation,
        Self::Retransmission,
        Self::OfflineEvent,
    ];

    fn is_read(self) -> bool {
        !matches!(self, Self::Retransmission | Self::OfflineEvent)
    }
}

impl Sighting {
    /// Returns `None` for a tombstone.
    pub fn new(source: Source, at: u64, end: u64, seq: u64, payload: &[u8]) -> Option<Self> {
        Some(Self { source, at, end, seq, text: text_of(payload)? })
    }

    /// Whether a fault allows it to be outdated. A node reads the current content before it pushes
    /// late, but that response can be delayed.
    pub fn is_excused(&self, faults: &[Fault], limits: &Limits) -> bool {
        let excuses = |fault: &Fault| match fault.kind {
            Kind::Join | Kind::Kill | Kind::Vanish | Kind::Stop | Kind::Wipe => false,
            Kind::Pause | Kind::Cut | Kind::Flap | Kind::DiskFull | Kind::Slow => {
                fault.overlaps(self.at, self.at, limits)
            }
        };
        !self.source.is_read() && faults.iter().any(excuses)
    }
}

pub(crate) fn check(history: &History, limits: &Limits, findings: &mut Findings) {
    let log = &history.changes;
    let (mut origins, calls) = (BTreeMap::new(), log.calls_by_message());
    for call in &log.calls {
        match &call.op {
            ChangeOp::Send { id, text, .. } => origins.insert(text, (id, 0)),
            ChangeOp::Edit { id, version, text } => origins.insert(text, (id, *version)),
            ChangeOp::Remove { .. } | ChangeOp::Trim { .. } => None,
        };
    }
    for sighting in &log.sightings {
        let Some(&(id, version)) = origins.get(&sighting.text) else {
            findings.add("G5", format!("this content was never written: {sighting:?}"));
            continue;
        };
        let grace = if sighting.source.is_read() { 0 } else { PUSH_GRACE };
        let time = sighting.at.saturating_sub(grace)..sighting.end;
        if let Some(state) = outdated(log, &calls[id], (sighting.seq, version), time)
            && !sighting.is_excused(&history.faults, limits)
        {
            findings.add("removal", format!("{state} content in {sighting:?}"));
        }
    }
}

/// Why a version of a message was certainly not current at any time in an interval.
fn outdated(
    log: &ChangeLog,
    calls: &[&ChangeCall],
    (seq, version): (u64, u64),
    Range { start: time, end }: Range<u64>,
) -> Option<&'static str> {
    if log.was_trimmed(seq, time) {
        return Some("trimmed");
    }
    calls.iter().filter(|call| call.precedes(time)).find_map(|call| match call.op {
        ChangeOp::Remove { .. } => Some("removed"),
        ChangeOp::Edit { version: newer, .. } if newer > version => Some("replaced"),
        ChangeOp::Send { expire: expire @ 1.., .. } => {
            let is_due = log.must_have_passed(call.acked? + expire * SECOND, time..end);
            is_due.then_some("expired")
        }
        _ => None,
    })
}
