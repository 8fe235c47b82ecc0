//! G1 to G7: durability, ordering and consistency of a channel's log.

use std::collections::{BTreeMap, BTreeSet};

use crate::{Content, Facts, Findings, History, Key, Message, Outcome, Read, Stored, key};

pub(crate) fn check(facts: &Facts<'_>, findings: &mut Findings) {
    let Facts { history, messages, settled } = facts;
    check_dense(history, findings);
    check_one_order(history, findings);
    check_once(settled, findings);
    check_known(history, messages, findings);
    check_durable(messages, settled, findings);
    check_real_time(messages, findings);
    check_push_order(history, findings);
    check_fresh(facts, findings);
    check_monotonic_reads(history, findings);
}

pub(crate) fn collect_messages<'a>(
    history: &'a History,
    findings: &mut Findings,
) -> BTreeMap<Key<'a>, Message<'a>> {
    let mut messages: BTreeMap<Key<'_>, Message<'_>> = BTreeMap::new();
    for attempt in &history.attempts {
        let (channel, sender) = (attempt.channel.as_str(), attempt.sender.as_str());
        let key = (channel, sender, attempt.client_msg_no.as_str(), Content(&attempt.payload));
        let message = messages.entry(key).or_insert_with(|| Message {
            scheduled: u64::MAX,
            sent: u64::MAX,
            ..Message::default()
        });
        message.scheduled = message.scheduled.min(attempt.wanted);
        if !attempt.is_rate_limited() {
            message.sent = message.sent.min(attempt.sent);
        }
        if let Outcome::Acked { at, id, seq } = attempt.outcome {
            message.acked = Some(message.acked.map_or(at, |first| first.min(at)));
            for other in &message.attempts {
                let Outcome::Acked { id: other_id, seq: other_seq, .. } = other.outcome else {
                    continue;
                };
                let same_seq = seq.is_none() || other_seq.is_none() || seq == other_seq;
                if other_id != id || !same_seq {
                    let first = (other_id, other_seq);
                    findings
                        .add("G4", format!("{key:?} got {first:?}, sent again {:?}", (id, seq)));
                }
            }
        }
        message.attempts.push(attempt);
    }
    messages
}

/// G2: seqs are 1..n without gaps.
fn check_dense(history: &History, findings: &mut Findings) {
    for read in &history.reads {
        for (expected, stored) in (read.from..).zip(&read.messages) {
            if stored.seq != expected {
                let (channel, got) = (&read.channel, stored.seq);
                findings.add("G2", format!("{channel}: seq {got} where {expected} should be"));
                break;
            }
        }
    }
}

/// G2, G3: a seq identifies the same message in every read and push.
fn check_one_order(history: &History, findings: &mut Findings) {
    let mut named: BTreeMap<(&str, u32), &Stored> = BTreeMap::new();
    let reads = history
        .reads
        .iter()
        .flat_map(|read| read.messages.iter().map(|stored| (read.channel.as_str(), stored)));
    let pushes = history.pushes.iter().map(|push| (push.channel.as_str(), &push.message));
    for (channel, stored) in reads.chain(pushes) {
        let first = *named.entry((channel, stored.seq)).or_insert(stored);
        if first.payload != stored.payload {
            findings.add("G2", format!("{channel} seq {} carries two payloads", stored.seq));
        } else if first != stored {
            findings.add("G3", format!("{channel}: {first:?} and {stored:?} have one seq"));
        }
    }
}

/// G4: a channel contains each (sender, client_msg_no, content) and each message ID at most once.
fn check_once(settled: &BTreeMap<&str, &Read>, findings: &mut Findings) {
    for (channel, read) in settled {
        let (mut numbers, mut ids) = (BTreeMap::new(), BTreeMap::new());
        for stored in &read.messages {
            let message = key(channel, stored);
            if let Some(first) = numbers.insert(message, stored.seq) {
                findings.add("G4", format!("{message:?} at {first} and {}", stored.seq));
            }
            if let Some(first) = ids.insert(stored.id, stored.seq) {
                let (id, again) = (stored.id, stored.seq);
                findings.add("G3", format!("{channel}: id {id} at {first} and {again}"));
            }
        }
    }
}

/// G5: every observed message was sent and not rejected.
fn check_known(
    history: &History,
    messages: &BTreeMap<Key<'_>, Message<'_>>,
    findings: &mut Findings,
) {
    let reads = (history.reads.iter())
        .flat_map(|read| read.messages.iter().map(|stored| (key(&read.channel, stored), read.end)));
    let pushes = history.pushes.iter().map(|push| (key(&push.channel, &push.message), push.at));
    let mut first_seen = BTreeMap::new();
    for (key, at) in reads.chain(pushes) {
        let first = first_seen.entry(key).or_insert(at);
        *first = at.min(*first);
    }
    for (key, at) in first_seen {
        let Some(message) = messages.get(&key) else {
            findings.add("G5", format!("{key:?} was never sent"));
            continue;
        };
        if message.attempts.iter().all(|attempt| attempt.is_rejected()) {
            findings.add("G5", format!("{key:?} was rejected but stored"));
        } else if at < message.sent && message.attempts.iter().any(|one| one.is_rate_limited()) {
            findings.add("G5", format!("{key:?} was rejected and appeared before its retry"));
        }
    }
}

/// G1: acknowledged messages are stored with the acknowledged ID and seq.
fn check_durable(
    messages: &BTreeMap<Key<'_>, Message<'_>>,
    settled: &BTreeMap<&str, &Read>,
    findings: &mut Findings,
) {
    for (key, message) in messages {
        let Some(read) = settled.get(key.0) else {
            continue;
        };
        for attempt in &message.attempts {
            let Outcome::Acked { id, seq, .. } = attempt.outcome else {
                continue;
            };
            let stored = match message.seq {
                Some(place) => read.messages.get(place as usize - 1),
                None => None,
            };
            let Some(stored) = stored else {
                findings.add("G1", format!("{key:?} was acknowledged as {seq:?} and is missing"));
                continue;
            };
            if stored.id != id || seq.is_some_and(|seq| seq != stored.seq) {
                let (is, was) = ((stored.id, stored.seq), (id, seq));
                findings.add("G1", format!("{key:?} was acknowledged as {was:?} and is {is:?}"));
            }
        }
    }
}

/// G6: acknowledged before another was sent means a lower seq.
fn check_real_time(messages: &BTreeMap<Key<'_>, Message<'_>>, findings: &mut Findings) {
    let mut channels: BTreeMap<&str, Vec<(u32, &Message<'_>)>> = BTreeMap::new();
    for (key, message) in messages {
        if let Some(seq) = message.seq {
            channels.entry(key.0).or_default().push((seq, message));
        }
    }
    for (channel, mut placed) in channels {
        placed.sort_by_key(|(seq, _)| *seq);
        // The latest send time among lower seqs. No higher seq may have been acknowledged before
        // it.
        let mut latest = (0, 0);
        for (seq, message) in placed {
            if message.acked.is_some_and(|acked| acked < latest.1) {
                let before = latest.0;
                findings.add(
                    "G6",
                    format!("{channel}: {seq} was acknowledged before {before} was sent"),
                );
            }
            if message.sent > latest.1 {
                latest = (seq, message.sent);
            }
        }
    }
}

/// G6: a connection receives a channel's RECVs in seq order, except for retransmissions.
fn check_push_order(history: &History, findings: &mut Findings) {
    let mut last: BTreeMap<(u64, &str), (u32, BTreeSet<i64>)> = BTreeMap::new();
    for push in &history.pushes {
        let (seq, ids) = last.entry((push.connection, &push.channel)).or_default();
        let message = &push.message;
        if message.seq == 0 || !ids.insert(message.id) {
            continue;
        }
        if message.seq <= *seq {
            let (channel, uid, got) = (&push.channel, &push.uid, message.seq);
            findings.add("G6", format!("{channel}: RECV {got} of {uid} came after {seq}"));
        }
        *seq = message.seq.max(*seq);
    }
}

/// G7: a read includes everything that any node acknowledged before it started. Reads have no gaps
/// (G2), so checking the highest seq is enough.
fn check_fresh(facts: &Facts<'_>, findings: &mut Findings) {
    let mut acked: BTreeMap<&str, Vec<(u64, u32, &str)>> = BTreeMap::new();
    for (key, message) in &facts.messages {
        for attempt in &message.attempts {
            let Outcome::Acked { at, seq, .. } = attempt.outcome else {
                continue;
            };
            if let Some(seq) = seq.or(message.seq) {
                acked.entry(key.0).or_default().push((at, seq, key.2));
            }
        }
    }
    for all in acked.values_mut() {
        all.sort_unstable();
        let mut highest = (0, "");
        for (_, seq, number) in all {
            if *seq > highest.0 {
                highest = (*seq, *number);
            }
            (*seq, *number) = highest;
        }
    }
    for read in &facts.history.reads {
        let Some(all) = acked.get(read.channel.as_str()) else {
            continue;
        };
        let before = all.partition_point(|(at, _, _)| *at < read.start);
        if let Some((_, seq, number)) = before.checked_sub(1).and_then(|last| all.get(last))
            && *seq > read.last()
        {
            let (channel, reader, end) = (&read.channel, &read.reader, read.last());
            let text = format!(
                "{channel}: {reader} read to {end} without {number} ({seq}), acknowledged before"
            );
            findings.add("G7", text);
        }
    }
}

/// G7: a read is never older than the reader's earlier reads or pushes.
fn check_monotonic_reads(history: &History, findings: &mut Findings) {
    /// A reader's observation, ordered by the time it takes effect.
    enum Seen {
        Known(u32),
        Read(u32),
    }
    let mut readers: BTreeMap<(&str, &str), Vec<(u64, Seen)>> = BTreeMap::new();
    for read in &history.reads {
        let all = readers.entry((&read.channel, &read.reader)).or_default();
        all.push((read.end, Seen::Known(read.last())));
        all.push((read.start, Seen::Read(read.last())));
    }
    for push in &history.pushes {
        let all = readers.entry((&push.channel, &push.uid)).or_default();
        all.push((push.at, Seen::Known(push.message.seq)));
    }
    for ((channel, reader), mut all) in readers {
        // A read that starts exactly when another ends is concurrent with it.
        all.sort_by_key(|(at, seen)| (*at, matches!(seen, Seen::Known(_))));
        let mut known = 0;
        for (_, seen) in all {
            match seen {
                Seen::Known(seq) => known = known.max(seq),
                Seen::Read(last) if last < known => {
                    findings
                        .add("G7", format!("{channel} regressed for {reader}: {last} < {known}"));
                }
                Seen::Read(_) => {}
            }
        }
    }
}
