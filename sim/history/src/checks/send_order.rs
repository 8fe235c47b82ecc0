//! G6: a connection's sends to a channel keep their order.
//!
//! A retried message takes the position of the attempt that was stored, which a client cannot
//! observe. So the check searches for one attempt per message that explains the seqs. Choosing an
//! attempt rules out the earlier writes of its connection for all higher seqs. Only the choices that
//! rule out least are kept, and they merge as soon as the retries end, so the cost is near linear.

use std::collections::{BTreeMap, BTreeSet};

use crate::{Attempt, Facts, Findings, Message};

/// An attempt's connection, and its position among that connection's writes.
type Write = (u64, u64);

pub(crate) fn check(facts: &Facts<'_>, findings: &mut Findings) {
    let mut channels: BTreeMap<&str, BTreeMap<u32, (&str, &Message<'_>)>> = BTreeMap::new();
    for (key, message) in &facts.messages {
        // A stored message that was always rejected violates G5.
        let is_accepted = message.attempts.iter().any(|attempt| !attempt.is_rejected());
        if let Some(seq) = message.seq.filter(|_| is_accepted) {
            channels.entry(key.0).or_default().insert(seq, (key.1, message));
        }
    }
    for (channel, messages) in channels {
        let mut senders: BTreeMap<&str, BTreeMap<u32, Vec<Write>>> = BTreeMap::new();
        // A message was stored before it or any higher seq was acknowledged.
        let mut stored_by = u64::MAX;
        for (seq, (sender, message)) in messages.iter().rev() {
            stored_by = stored_by.min(message.acked.unwrap_or(u64::MAX));
            let may_be_stored = |one: &&&Attempt| !one.is_rejected() && one.sent <= stored_by;
            let attempts = message.attempts.iter().filter(may_be_stored);
            let writes = attempts.map(|one| (one.connection, one.place)).collect();
            senders.entry(sender).or_default().insert(*seq, writes);
        }
        for (sender, candidates) in senders {
            if let Some(seq) = first_unexplained(&candidates) {
                let kind =
                    if messages[&seq].1.attempts.len() > 1 { "retried send" } else { "send" };
                let writes = &candidates[&seq];
                let text = format!(
                    "{channel}: the {kind} of {sender} at seq {seq} is out of order as each of {writes:?} (connection, place)"
                );
                findings.add("G6", text);
            }
        }
    }
}

/// The first seq at which every choice of attempts has failed.
fn first_unexplained(candidates: &BTreeMap<u32, Vec<Write>>) -> Option<u32> {
    let mut later: BTreeSet<Write> = candidates.values().flatten().copied().collect();
    // For each viable choice so far, the later writes that it rules out.
    let mut choices = vec![BTreeSet::new()];
    for (seq, writes) in candidates {
        for write in writes {
            later.remove(write);
        }
        let mut next: Vec<BTreeSet<Write>> = Vec::new();
        for before in &choices {
            for write in writes.iter().filter(|write| !before.contains(*write)) {
                let overtaken = later.range((write.0, 0)..*write);
                let ruled_out = before.intersection(&later).chain(overtaken).copied().collect();
                if !next.iter().any(|other| other.is_subset(&ruled_out)) {
                    next.retain(|other| !other.is_superset(&ruled_out));
                    next.push(ruled_out);
                }
            }
        }
        if next.is_empty() {
            return Some(*seq);
        }
        choices = next;
    }
    None
}
