//! G9 on the client API: a request that begins after an acknowledged removal is denied, and one that
//! begins after an acknowledged addition is not.

use serde::{Deserialize, Serialize};

use crate::{Findings, Membership};

/// The memberships of the client API's users, and their requests.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct AccessLog {
    pub memberships: Vec<Membership>,
    pub calls: Vec<ClientCall>,
}

/// A read or change that succeeded or was forbidden.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ClientCall {
    pub channel: String,
    pub uid: String,
    pub path: String,
    pub node: u16,
    pub start: u64,
    pub end: u64,
    pub is_allowed: bool,
}

impl AccessLog {
    /// Whether the user was a member throughout the call; `None` if that is uncertain.
    pub fn is_member_during(&self, call: &ClientCall) -> Option<bool> {
        let changes = self.memberships.iter();
        let changes = changes.filter(|one| one.channel == call.channel && one.uid == call.uid);
        let acked = changes.clone().filter(|one| one.answered.is_some_and(|at| at < call.start));
        let last = acked.max_by_key(|one| one.sent)?;
        let may_follow = |other: &Membership| {
            other.sent <= call.end && other.answered.is_none_or(|at| at >= last.sent)
        };
        let is_undone = changes.filter(|other| other.added != last.added).any(may_follow);
        (!is_undone).then_some(last.added)
    }
}

pub(crate) fn check(log: &AccessLog, findings: &mut Findings) {
    for call in &log.calls {
        match (log.is_member_during(call), call.is_allowed) {
            (Some(false), true) => findings.add("G9", format!("allowed after a removal: {call:?}")),
            (Some(true), false) => findings.add("G9", format!("forbidden to a member: {call:?}")),
            _ => {}
        }
    }
}
