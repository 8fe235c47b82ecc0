//! Checks online status webhooks, offline notifications and forced logouts
//! (docs/develop/webhooks.md).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{Findings, History, Limits};

/// A `user.onlinestatus` item, recorded in delivery order.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Status {
    pub uid: String,
    pub device_flag: u8,
    pub is_online: bool,
}

/// A recipient of `msg.offline`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Offline {
    pub uid: String,
    /// The message ID.
    pub id: i64,
    /// When the receiver got the event.
    pub at: u64,
}

/// All devices of a user are logged out.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Logout {
    pub uid: String,
    pub sent: u64,
    pub answered: Option<u64>,
}

/// A user's only master device disconnected with received but unacknowledged messages.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Unacked {
    pub uid: String,
    pub connection: u64,
    pub at: u64,
    /// The message IDs.
    pub ids: Vec<i64>,
}

pub(crate) fn check(history: &History, limits: &Limits, findings: &mut Findings) {
    check_statuses(history, findings);
    check_logouts(history, limits, findings);
    check_unacked(history, limits, findings);
}

/// Each user's last reported status is correct, even if the user's node crashed.
fn check_statuses(history: &History, findings: &mut Findings) {
    for (uid, is_reported) in reported_online(&history.statuses) {
        let mut sessions = history.sessions.iter().filter(|session| session.uid == uid);
        let is_connected = sessions.any(|session| session.closed.is_none());
        if is_connected != is_reported {
            let text =
                format!("{uid}: reported online is {is_reported}, but connected is {is_connected}");
            findings.add("webhook", text);
        }
    }
}

/// Whether each user was last reported online on any device.
pub fn reported_online(statuses: &[Status]) -> BTreeMap<&str, bool> {
    let mut devices = BTreeMap::new();
    for Status { uid, device_flag, is_online } in statuses {
        devices.insert((uid.as_str(), *device_flag), *is_online);
    }
    let mut users = BTreeMap::new();
    for ((uid, _), is_online) in devices {
        *users.entry(uid).or_default() |= is_online;
    }
    users
}

/// No session survives a logout of all devices.
fn check_logouts(history: &History, limits: &Limits, findings: &mut Findings) {
    let heal = limits.heal.as_nanos() as u64;
    for Logout { uid, sent, answered } in &history.logouts {
        let Some(due) = answered.map(|at| at + heal) else { continue };
        let stays = |closed: Option<u64>| closed.is_none_or(|closed| closed > due);
        let mut sessions = history.sessions.iter().filter(|session| session.uid == *uid);
        let left = sessions.find(|session| session.open < *sent && stays(session.closed));
        if let Some(session) = left.filter(|_| history.is_fault_free(*sent, due, limits)) {
            let (node, open) = (session.node, session.open);
            let text = format!(
                "{uid} is still connected to {node} since {open}, despite a logout at {sent}"
            );
            findings.add("logout", text);
        }
    }
}

/// A user who reconnects within this time may be online before the offline check, and syncs
/// instead.
const RECONNECT_GRACE: u64 = 1_000_000_000;

/// `msg.offline` also covers messages that a master device never acknowledged, unless the user
/// reconnects.
fn check_unacked(history: &History, limits: &Limits, findings: &mut Findings) {
    let heal = limits.heal.as_nanos() as u64;
    let notified: BTreeSet<_> =
        history.offline.iter().map(|event| (event.id, &event.uid)).collect();
    for Unacked { uid, at, ids, .. } in &history.unacked {
        let soon = *at..at + RECONNECT_GRACE;
        let is_back = history.sessions.iter().any(|s| s.uid == *uid && soon.contains(&s.open));
        if is_back || !history.is_fault_free(*at, at + heal, limits) {
            continue;
        }
        for id in ids {
            if !notified.contains(&(*id, uid)) {
                let text = format!(
                    "{uid} disconnected at {at} with {id} unacknowledged, but got no msg.offline"
                );
                findings.add("webhook", text);
            }
        }
    }
}
