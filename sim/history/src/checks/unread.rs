//! G10: unread counts are exact. G9: removed members and outsiders have no conversation.

use std::collections::{BTreeMap, BTreeSet};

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
    for seen in &facts.history.conversations {
        // A new chat or a membership change reaches the user's conversations asynchronously.
        let is_stable =
            seen.state.is_some() && members.changes(&seen.channel, &seen.uid).len() == 1;
        if seen.settled || is_stable {
            check_exact(facts, &members, &channels, seen, findings);
        }
    }
}

/// A read position never moves back before the user first leaves the channel.
fn check_backwards(facts: &Facts<'_>, findings: &mut Findings) {
    let history = facts.history;
    let members = Members::new(&history.memberships);
    let mut all: BTreeMap<(&str, &str), Vec<&Conversation>> = BTreeMap::new();
    for seen in &history.conversations {
        all.entry((&seen.channel, &seen.uid)).or_default().push(seen);
    }
    for ((channel, uid), mut all) in all {
        let removal = members.changes(channel, uid).iter().find(|change| !change.added);
        all.retain(|seen| removal.is_none_or(|removal| seen.end < removal.sent));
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

/// Times in ascending order, each with the highest seq until then.
type Timeline = Vec<(u64, u32)>;

/// The messages and read positions, indexed by channel and user.
#[derive(Default)]
struct Channels<'a> {
    sent: BTreeMap<&'a str, Timeline>,
    acked: BTreeMap<&'a str, Timeline>,
    own: BTreeMap<(&'a str, &'a str), BTreeSet<u32>>,
    positions: BTreeMap<(&'a str, &'a str), Vec<&'a Position>>,
}

impl<'a> Channels<'a> {
    fn new(facts: &Facts<'a>) -> Self {
        let mut all = Self::default();
        for (key, message) in &facts.messages {
            if let Some(seq) = message.seq {
                all.sent.entry(key.0).or_default().push((message.sent, seq));
                all.acked.entry(key.0).or_default().extend(message.acked.map(|at| (at, seq)));
                all.own.entry((key.0, key.1)).or_default().insert(seq);
            }
        }
        for timeline in all.sent.values_mut().chain(all.acked.values_mut()) {
            timeline.sort_unstable();
            for index in 1..timeline.len() {
                timeline[index].1 = timeline[index].1.max(timeline[index - 1].1);
            }
        }
        for position in &facts.history.positions {
            all.positions.entry((&position.channel, &position.uid)).or_default().push(position);
        }
        all
    }

    /// A lower bound of the last seq at time `at`.
    fn low(&self, channel: &str, at: u64) -> u32 {
        self.acked.get(channel).map_or(0, |timeline| highest_before(timeline, at))
    }

    /// An upper bound of the last seq at time `at`.
    fn high(&self, channel: &str, at: u64) -> u32 {
        self.sent.get(channel).map_or(0, |timeline| highest_before(timeline, at.saturating_add(1)))
    }
}

fn highest_before(timeline: &Timeline, time: u64) -> u32 {
    timeline[..timeline.partition_point(|(at, _)| *at < time)].last().map_or(0, |(_, seq)| *seq)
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
    let (channel, uid) = (seen.channel.as_str(), seen.uid.as_str());
    // While sends continue, any last seq from the time of the request is correct.
    let last = seen.state.filter(|_| !seen.settled).map_or(read.last(), |counts| {
        counts.last_seq.min(channels.high(channel, seen.end)).max(channels.low(channel, seen.start))
    });
    if last == 0 || !members.is_definite_member(channel, uid, seen.start, seen.end) {
        return;
    }
    let own = channels.own.get(&(channel, uid)).and_then(|own| own.range(..=last).next_back());
    let own = own.copied().unwrap_or(0);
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
    for position in channels.positions.get(&(channel, uid)).into_iter().flatten() {
        if !(since..=seen.end).contains(&position.sent) {
            continue;
        }
        let mut reach = SeqBounds::of(channels, position, last);
        if position.answered.is_some_and(|at| at > seen.start) {
            reach.low = 0;
        }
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
