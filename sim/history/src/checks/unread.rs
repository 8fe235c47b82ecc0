//! G10: unread counts are exact. G9: removed members and outsiders have no conversation.

use std::collections::BTreeMap;

use super::delivery::Members;
use crate::{Conversation, Facts, Findings, Position};

pub(crate) fn check(facts: &Facts<'_>, findings: &mut Findings) {
    check_backwards(facts, findings);
    let members = Members::new(&facts.history.memberships);
    let channels = Channels::new(facts);
    for seen in facts.history.conversations.iter().filter(|seen| seen.state.is_some()) {
        let (channel, uid) = (&seen.channel, &seen.uid);
        if !members.changes(channel, uid).is_empty()
            && !members.is_possible_member(channel, uid, seen.start, seen.end)
        {
            findings
                .add("G9", format!("{channel}: {uid} is not a member, and sees a conversation"));
        }
    }
    for seen in facts.history.conversations.iter().filter(|seen| seen.settled) {
        check_exact(facts, &members, &channels, seen, findings);
    }
}

/// A read position never moves back, unless the membership changed and with it the conversation.
fn check_backwards(facts: &Facts<'_>, findings: &mut Findings) {
    let history = facts.history;
    let members = Members::new(&history.memberships);
    let mut all: BTreeMap<(&str, &str), Vec<&Conversation>> = BTreeMap::new();
    for seen in &history.conversations {
        all.entry((&seen.channel, &seen.uid)).or_default().push(seen);
    }
    for ((channel, uid), mut all) in all {
        if members.changes(channel, uid).len() > 1 {
            continue;
        }
        all.sort_by_key(|seen| seen.end);
        let mut highest = (0, 0);
        let mut later: Vec<_> = all.iter().map(|seen| (seen.start, seen.state)).collect();
        later.sort_by_key(|(start, _)| *start);
        let mut ends = all.iter();
        let mut next = ends.next();
        for (start, state) in later {
            while let Some(seen) = next.filter(|seen| seen.end < start) {
                if let Some(counts) = seen.state.filter(|counts| counts.read_seq > highest.0) {
                    highest = (counts.read_seq, seen.end);
                }
                next = ends.next();
            }
            if let Some(counts) = state.filter(|counts| counts.read_seq < highest.0) {
                let (now, was) = (counts.read_seq, highest.0);
                findings.add("G10", format!("{channel}: {uid} had read {was}, later {now}"));
            }
        }
    }
}

/// When a message was sent and acknowledged, and its seq.
type Placed = (u64, Option<u64>, u32);

/// Bounds of the last seq of each channel at a moment.
struct Channels<'a>(BTreeMap<&'a str, Vec<Placed>>);

impl<'a> Channels<'a> {
    fn new(facts: &Facts<'a>) -> Self {
        let mut all: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        for (key, message) in &facts.messages {
            if let Some(seq) = message.seq {
                all.entry(key.0).or_default().push((message.sent, message.acked, seq));
            }
        }
        Self(all)
    }

    /// A lower bound of the last seq at time `at`.
    fn low(&self, channel: &str, at: u64) -> u32 {
        let all = self.0.get(channel).into_iter().flatten();
        let there = all.filter(|(_, acked, _)| acked.is_some_and(|acked| acked < at));
        there.map(|(_, _, seq)| *seq).max().unwrap_or(0)
    }

    /// An upper bound of the last seq at time `at`.
    fn high(&self, channel: &str, at: u64) -> u32 {
        let all = self.0.get(channel).into_iter().flatten();
        all.filter(|(sent, _, _)| *sent <= at).map(|(_, _, seq)| *seq).max().unwrap_or(0)
    }
}

/// Lower and upper bounds of a seq.
#[derive(Clone, Copy, Default)]
struct SeqBounds {
    low: u32,
    high: u32,
}

impl SeqBounds {
    /// The seq covered by a request, in a channel whose final seq is `last`.
    fn of(channels: &Channels<'_>, position: &Position, last: u32) -> Self {
        let Position { channel, seen, sent, answered, .. } = position;
        let seen = seen.unwrap_or(u32::MAX);
        let low = answered.map_or(0, |_| channels.low(channel, *sent));
        let high = answered.map_or(last, |at| channels.high(channel, at));
        Self { low: low.min(seen), high: high.min(seen) }
    }

    fn extend(&mut self, other: Self) {
        (self.low, self.high) = (self.low.max(other.low), self.high.max(other.high));
    }
}

/// unread = last seq − read seq, where the read seq is at least that of the user's own last
/// message. Deleting marks messages read and hides the conversation until a new message arrives.
fn check_exact(
    facts: &Facts<'_>,
    members: &Members<'_>,
    channels: &Channels<'_>,
    seen: &Conversation,
    findings: &mut Findings,
) {
    let Some(read) = facts.settled.get(seen.channel.as_str()) else {
        return;
    };
    let (channel, uid, last) = (&seen.channel, &seen.uid, read.last());
    if last == 0 || !members.is_definite_member(channel, uid, seen.start, seen.end) {
        return;
    }
    let own = read.messages.iter().filter(|stored| stored.from == *uid);
    let own = own.map(|stored| stored.seq).max().unwrap_or(0);
    // Rejoining starts at the end of the channel, whichever attempt was applied.
    let changes = members.changes(channel, uid);
    let first = changes.iter().rev().take_while(|change| change.added).last();
    let again = first.zip(changes.last()).filter(|_| changes.len() > 1);
    let (mut reads, mut deletes, mut since) = (SeqBounds::default(), SeqBounds::default(), 0);
    if let Some((first, answered)) = again.map(|(first, joined)| (first, joined.answered)) {
        reads.low = channels.low(channel, first.sent);
        reads.high = answered.map_or(last, |at| channels.high(channel, at));
        since = answered.unwrap_or(u64::MAX);
    }
    for position in &facts.history.positions {
        if position.channel != *channel || position.uid != *uid || position.sent < since {
            continue;
        }
        let reach = SeqBounds::of(channels, position, last);
        reads.extend(reach);
        if position.deletes {
            deletes.extend(reach);
        }
    }
    let Some(counts) = seen.state else {
        if deletes.high < last {
            findings.add("G10", format!("{channel}: no conversation of {uid}"));
        }
        return;
    };
    if deletes.low >= last {
        findings.add("G10", format!("{channel}: {uid} has deleted all, and sees a conversation"));
    }
    let (low, high) = (reads.low.max(own).min(last), reads.high.max(own).min(last));
    let right = last - high..=last - low;
    if counts.last_seq != last || !right.contains(&counts.unread) {
        let text = format!(
            "{channel}: {uid} has {counts:?} where last is {last}, unread within {right:?}"
        );
        findings.add("G10", text);
    }
}
