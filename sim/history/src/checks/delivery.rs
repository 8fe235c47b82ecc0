//! G8 and G9: messages are delivered to all members, and only to members.

use std::collections::{BTreeMap, BTreeSet};

use crate::{Facts, Findings, History, Membership, Message, Session, key};

/// How close to a login a link must reconnect. A group then returns to multicast, and repeats its incomplete messages.
const PATH_CHANGE_NS: u64 = 1_000_000_000;

/// `original` includes the messages that a forced recovery lost.
pub(crate) fn check(facts: &Facts<'_>, original: &History, findings: &mut Findings) {
    let members = Members::new(&facts.history.memberships);
    check_removed_members(facts, &members, findings);
    if facts.history.settled > 0 {
        check_sessions(facts, &members, findings);
        check_readers(facts, original, &members, findings);
    }
}

/// Channel membership over time.
pub(crate) struct Members<'a>(BTreeMap<&'a str, BTreeMap<&'a str, Vec<&'a Membership>>>);

impl<'a> Members<'a> {
    pub(crate) fn new(memberships: &'a [Membership]) -> Self {
        let mut all: BTreeMap<&str, BTreeMap<&str, Vec<&Membership>>> = BTreeMap::new();
        for change in memberships {
            let of = all.entry(&change.channel).or_default();
            of.entry(&change.uid).or_default().push(change);
        }
        for changes in all.values_mut().flat_map(BTreeMap::values_mut) {
            changes.sort_by_key(|change| change.sent);
        }
        Self(all)
    }

    /// Changes to one membership, in request order.
    pub(crate) fn changes(&self, channel: &str, uid: &str) -> &[&'a Membership] {
        let changes = self.0.get(channel).and_then(|of| of.get(uid));
        changes.map_or(&[], Vec::as_slice)
    }

    /// Every user with a membership change in the channel.
    fn of(&self, channel: &str) -> impl Iterator<Item = &'a str> {
        self.0.get(channel).into_iter().flat_map(|of| of.keys().copied())
    }

    /// Whether an unacknowledged change may still take effect at `to`.
    fn is_pending(&self, (channel, uid): (&str, &str), added: bool, to: u64) -> bool {
        let is_it = |change: &&Membership| {
            change.added == added && change.answered.is_none() && change.sent <= to
        };
        self.changes(channel, uid).iter().any(is_it)
    }

    /// Whether `uid` was a member throughout, whatever the outcome of unacknowledged changes.
    pub(crate) fn is_definite_member(&self, channel: &str, uid: &str, from: u64, to: u64) -> bool {
        if self.is_pending((channel, uid), false, to) {
            return false;
        }
        let mut is = false;
        for change in self.changes(channel, uid) {
            if change.added {
                is = is || change.answered.is_some_and(|answered| answered <= from);
            } else if change.sent <= to {
                // Even after a removal that completed before `from`, only a later addition restores
                // certainty.
                is = false;
            }
        }
        is
    }

    /// Whether `uid` may have been a member at any time in the interval.
    pub(crate) fn is_possible_member(&self, channel: &str, uid: &str, from: u64, to: u64) -> bool {
        if self.is_pending((channel, uid), true, to) {
            return true;
        }
        let mut is = false;
        for change in self.changes(channel, uid) {
            if change.added {
                is = is || change.sent <= to;
            } else if change.answered.is_some_and(|answered| answered < from) {
                is = false;
            }
        }
        is
    }
}

/// G9: no RECV of a message that was sent after the removal of its receiver had been acknowledged.
fn check_removed_members(facts: &Facts<'_>, members: &Members<'_>, findings: &mut Findings) {
    for push in &facts.history.pushes {
        if members.changes(&push.channel, &push.uid).is_empty() {
            continue;
        }
        let Some(message) = facts.messages.get(&key(&push.channel, &push.message)) else {
            continue;
        };
        if !members.is_possible_member(&push.channel, &push.uid, message.sent, push.at) {
            let (channel, uid, seq) = (&push.channel, &push.uid, push.message.seq);
            findings.add("G9", format!("{channel}: RECV {seq} went to {uid}, removed before it"));
        }
    }
}

/// Messages of a channel in seq order.
type Placed<'a> = Vec<(u32, &'a Message<'a>)>;

fn placed<'a>(facts: &'a Facts<'_>) -> BTreeMap<&'a str, Placed<'a>> {
    let mut channels: BTreeMap<&str, Placed<'_>> = BTreeMap::new();
    for (key, message) in &facts.messages {
        if let Some(seq) = message.seq {
            channels.entry(key.0).or_default().push((seq, message));
        }
    }
    for all in channels.values_mut() {
        all.sort_unstable_by_key(|(seq, _)| *seq);
    }
    channels
}

/// G8: a connection receives every message that committed after it opened, or follows one that it
/// received. If it closed before the cluster settled,
/// there is no gap before the last message it received.
fn check_sessions(facts: &Facts<'_>, members: &Members<'_>, findings: &mut Findings) {
    let channels = placed(facts);
    let rerouted_ids = BTreeSet::from_iter(&facts.history.rerouted);
    let mut pushed: BTreeMap<u64, BTreeMap<&str, Pushes>> = BTreeMap::new();
    for push in &facts.history.pushes {
        let of = pushed.entry(push.connection).or_default();
        let first = FirstPush { at: push.at, is_rerouted: rerouted_ids.contains(&push.message.id) };
        of.entry(&push.channel).or_default().entry(push.message.seq).or_insert(first);
    }
    for session in &facts.history.sessions {
        let got = pushed.remove(&session.connection).unwrap_or_default();
        for (channel, messages) in &channels {
            if members.changes(channel, &session.uid).is_empty() {
                continue;
            }
            let empty = Pushes::new();
            let got = got.get(channel).unwrap_or(&empty);
            let missing = missing(session, facts.history, messages, got)
                .filter(|(_, message)| {
                    let end = message.acked.unwrap_or(facts.history.settled);
                    members.is_definite_member(channel, &session.uid, message.sent, end)
                })
                .map(|(seq, _)| seq);
            let missing: Vec<u32> = missing.collect();
            if let Some(first) = missing.first() {
                let Session { uid, node, connection, .. } = session;
                let text = format!(
                    "{channel}: {} messages from {first} on were not pushed to {uid} (connection \
                     {connection} to {node}, open {}, closed {:?})",
                    missing.len(),
                    session.open,
                    session.closed,
                );
                findings.add("G8", text);
            }
        }
    }
}

/// What a session received of a channel, by seq.
type Pushes = BTreeMap<u32, FirstPush>;

struct FirstPush {
    at: u64,
    /// The message is in [`History::rerouted`].
    is_rerouted: bool,
}

/// Messages that a session should have received but did not.
fn missing<'a>(
    session: &'a Session,
    history: &History,
    messages: &'a Placed<'a>,
    got: &'a Pushes,
) -> impl Iterator<Item = (u32, &'a Message<'a>)> {
    let to_the_end = session.closed.is_none_or(|closed| closed >= history.settled);
    let last = got.keys().next_back().copied().unwrap_or(0);
    // Seqs are in commit order, so a message may be due although it was sent before the login.
    let first_sent = messages.iter().find(|(_, message)| message.sent > session.open);
    // After a leader change, a repeated login, a reconnection or a change to multicast, a message
    // may be pushed without its successors.
    let around_login = session.open.saturating_sub(PATH_CHANGE_NS)..=session.open + PATH_CHANGE_NS;
    let is_stale = |seq: &u32, FirstPush { at: pushed, is_rerouted }: &FirstPush| {
        let sent = messages.iter().find(|(other, _)| other == seq).map(|(_, it)| it.sent);
        let span = sent.unwrap_or(*pushed)..=*pushed;
        *is_rerouted
            || history.leader_changes.iter().any(|change| span.contains(&change.at))
            || history.repeated_logins.iter().any(|at| span.contains(at) && *at <= session.open)
            || history.reconnections.iter().any(|at| around_login.contains(at) && at <= pushed)
    };
    let first_pushed = got.iter().find(|(seq, push)| !is_stale(seq, push)).map(|(seq, _)| seq);
    let first = first_sent.map(|(seq, _)| seq).into_iter().chain(first_pushed).min();
    (messages.iter())
        .filter(move |(seq, message)| {
            let due = first.is_some_and(|first| seq >= first) && (to_the_end || *seq < last);
            let is_own = || message.attempts.iter().any(|it| it.connection == session.connection);
            due && !got.contains_key(seq) && !is_own()
        })
        .map(|(seq, message)| (*seq, *message))
}

/// G8: a user's pushes and post-reconnect syncs together leave no gap.
fn check_readers(
    facts: &Facts<'_>,
    original: &History,
    members: &Members<'_>,
    findings: &mut Findings,
) {
    let mut known: BTreeMap<(&str, &str), BTreeSet<u32>> = BTreeMap::new();
    for push in &facts.history.pushes {
        known.entry((&push.channel, &push.uid)).or_default().insert(push.message.seq);
    }
    let mut users = BTreeSet::new();
    for session in &facts.history.sessions {
        users.insert(session.uid.as_str());
    }
    for read in facts.history.reads.iter().filter(|read| !read.settled) {
        let seqs = read.messages.iter().map(|stored| stored.seq);
        known.entry((&read.channel, &read.reader)).or_default().extend(seqs);
    }
    for (channel, messages) in placed(facts) {
        let stored = facts.settled.get(channel).into_iter().flat_map(|read| &read.messages);
        let revived = Vec::from_iter(stored.filter(|one| original.is_revived(one.id)));
        for uid in members.of(channel).filter(|uid| users.contains(uid)) {
            let known = known.get(&(channel, uid));
            // A client that had a lost message with the same seq does not sync these.
            let hidden = revived.iter().filter(|one| original.had_seq_of(uid, channel, one.id));
            let hidden: BTreeSet<u32> = hidden.map(|one| one.seq).collect();
            let missing: Vec<u32> = (messages.iter())
                .filter(|(seq, _)| !known.is_some_and(|known| known.contains(seq)))
                .filter(|(seq, _)| !hidden.contains(seq))
                .filter(|(_, message)| {
                    let end = message.acked.unwrap_or(facts.history.settled);
                    members.is_definite_member(channel, uid, message.sent, end)
                })
                .map(|(seq, _)| *seq)
                .collect();
            if let Some(first) = missing.first() {
                let count = missing.len();
                let text = format!("{channel}: {uid} never saw {count} messages, first {first}");
                findings.add("G8", text);
            }
        }
    }
}
