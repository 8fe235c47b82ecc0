//! G13: a join, a restart or the loss of one node closes no session on another node.

use std::collections::BTreeSet;

use crate::{Fault, Findings, History, Kind, Limits, Session};

/// A session's recorded end is its last receive time, which may precede its node's failure by this
/// much.
const CLOSE_TOLERANCE: u64 = 3_000_000_000;
/// A crashed node that serves again this soon may be its own successor, and must then close sessions.
const QUICK_RESTART_MAX: u64 = 1_500_000_000;

/// Checks the sessions of readers, which never close them unless they lose connectivity.
pub(crate) fn check(history: &History, limits: &Limits, findings: &mut Findings) {
    let readers: BTreeSet<&str> = history.reads.iter().map(|read| &*read.reader).collect();
    let lost: BTreeSet<u64> = history.unacked.iter().map(|unacked| unacked.connection).collect();
    for session in &history.sessions {
        let Session { uid, node, connection, .. } = session;
        let Some(closed) = session.closed else { continue };
        let is_concerned = readers.contains(&**uid)
            && !lost.contains(connection)
            && history.faults.iter().any(|fault| fault.start <= closed);
        let explains = |fault| {
            may_close(fault, *node, closed, limits)
                || is_second_crash(history, fault, closed, limits)
        };
        if is_concerned && !history.faults.iter().any(explains) {
            findings.add("G13", format!("{uid} lost its connection to {node} at {closed}"));
        }
    }
}

/// Whether a session closed during the failover of a crash that closely followed another fault. A
/// replica that has just returned may then be elected before it can redeliver.
fn is_second_crash(history: &History, fault: &Fault, closed: u64, limits: &Limits) -> bool {
    let failover = limits.failover.as_nanos() as u64;
    let is_recent = |other: &Fault| {
        other.start < fault.start && fault.start < other.end.saturating_add(failover)
    };
    matches!(fault.kind, Kind::Kill | Kind::Vanish | Kind::Wipe)
        && (fault.start..=fault.start + failover).contains(&closed)
        && history.faults.iter().any(is_recent)
}

/// Whether a fault explains that a session on `node` closed at this time.
fn may_close(fault: &Fault, node: u16, closed: u64, limits: &Limits) -> bool {
    let is_single = fault.quorum && fault.nodes.len() == 1;
    let is_until = |end: u64| closed + CLOSE_TOLERANCE >= fault.start && closed <= end;
    let is_quick = fault.end.saturating_sub(fault.start) <= QUICK_RESTART_MAX;
    match fault.kind {
        Kind::Join => false,
        Kind::Kill | Kind::Vanish if is_single && is_quick => {
            // A node can be ready before all of its links are up, so its close may arrive later.
            is_until(fault.start + QUICK_RESTART_MAX)
        }
        Kind::Kill | Kind::Vanish | Kind::Wipe | Kind::Stop if is_single => {
            fault.nodes.contains(&node) && is_until(fault.end)
        }
        // The session may have missed a push.
        _ => fault.overlaps(closed, closed + CLOSE_TOLERANCE, limits),
    }
}
