//! `msg.offline` names exactly the members among the users that never connect (docs/develop/webhooks.md#msgoffline).

use std::collections::{BTreeMap, BTreeSet};

use super::delivery::Members;
use crate::{Facts, Findings, Offline, key};

pub(crate) fn check(facts: &Facts<'_>, findings: &mut Findings) {
    let history = facts.history;
    let members = Members::new(&history.memberships);
    // By message id: the time of its last event, and the users named.
    let mut events: BTreeMap<i64, (u64, BTreeSet<&str>)> = BTreeMap::new();
    for Offline { uid, id, at } in &history.offline {
        let (last, uids) = events.entry(*id).or_default();
        *last = (*last).max(*at);
        uids.insert(uid);
    }
    for (channel, read) in &facts.settled {
        for stored in &read.messages {
            let Some(message) = facts.messages.get(&key(channel, stored)) else { continue };
            // Recipients are looked up at some moment between the send and the event.
            let (until, named) = events.remove(&stored.id).unwrap_or((u64::MAX, BTreeSet::new()));
            let wrong = history.never_online.iter().find_map(|uid| {
                if named.contains(uid.as_str()) {
                    let may = members.is_possible_member(channel, uid, message.sent, until);
                    (!may).then(|| format!("names non-member {uid}"))
                } else {
                    let must = members.is_definite_member(channel, uid, message.sent, until);
                    must.then(|| format!("omits {uid}"))
                }
            });
            if let Some(wrong) = wrong {
                findings
                    .add("webhook", format!("{channel}: msg.offline of {} {wrong}", stored.seq));
            }
        }
    }
}
