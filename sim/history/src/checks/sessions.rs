//! G13: sessions on other nodes survive the loss of one node.

use std::collections::BTreeSet;

use crate::{Fault, Findings, History, Kind};

/// A session's recorded end is its last receive time, which may precede its node's failure by this
/// much.
const CLOSE_TOLERANCE: u64 = 3_000_000_000;
/// A session younger than this when a node fails may be out of sync with the next leader.
const SESSION_AGE_MIN: u64 = 2_000_000_000;
/// A crashed node that serves again this soon may be its own successor, and must then close sessions
/// (docs/internals/delivery.md#restart_gap).
const QUICK_RESTART_MAX: u64 = 1_500_000_000;

/// G13: readers on other nodes stay connected when one node fails or stops. Checked only until
/// another kind of fault, after which a session may have missed a push and must close.
pub(crate) fn check(history: &History, findings: &mut Findings) {
    let is_single = |fault: &&Fault| {
        let kinds = [Kind::Kill, Kind::Vanish, Kind::Wipe, Kind::Stop];
        fault.quorum && fault.nodes.len() == 1 && kinds.contains(&fault.kind)
    };
    let others = history.faults.iter().filter(|fault| !is_single(fault));
    let until = others.map(|fault| fault.start).min().unwrap_or(u64::MAX);
    let readers: BTreeSet<&str> = history.reads.iter().map(|read| &*read.reader).collect();
    for session in &history.sessions {
        let (uid, node) = (&*session.uid, session.node);
        let Some(closed) = session.closed.filter(|at| *at < until) else { continue };
        let is_excused = |fault: &Fault| {
            let is_quick_restart = matches!(fault.kind, Kind::Kill | Kind::Vanish)
                && fault.end.saturating_sub(fault.start) <= QUICK_RESTART_MAX;
            // A node can be ready before all of its links are up, so its close may arrive later.
            let end = if is_quick_restart { fault.start + QUICK_RESTART_MAX } else { fault.end };
            let during = closed + CLOSE_TOLERANCE >= fault.start && closed <= end;
            during && (fault.nodes.contains(&node) || is_quick_restart)
        };
        let was_there =
            |fault: &Fault| fault.start > session.open + SESSION_AGE_MIN && fault.start <= closed;
        let mut gone = history.unacked.iter().map(|unacked| unacked.connection);
        let is_concerned = readers.contains(uid)
            && history.faults.iter().any(was_there)
            && !gone.any(|connection| connection == session.connection);
        if is_concerned && !history.faults.iter().any(is_excused) {
            findings.add("G13", format!("{uid} lost its connection to {node} at {closed}"));
        }
    }
}
