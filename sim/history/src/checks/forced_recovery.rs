//! G1 and G2 across a forced recovery: only messages that no surviving replica held may be missing,
//! and no seq is reused.
//!
//! The other checks then get a history in which the lost messages were never sent, and in which
//! seqs are positions in the channel.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{Attempt, Findings, History, Membership, Outcome, Read};

/// A permanent loss of nodes, followed by `jindou cluster recover`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ForcedRecovery {
    /// When the last of the nodes was lost.
    pub lost: u64,
    /// When every channel existed and was served again.
    pub end: u64,
    /// The IDs of messages that a surviving node is known to have held. This must not come from the
    /// recovery's own plan or report.
    pub held: BTreeSet<i64>,
    /// The IDs of messages whose entries a lost leader had replaced, kept by a follower or a restarted
    /// replica that missed its election. Only the simulator records them.
    #[serde(default)]
    pub revived: BTreeSet<i64>,
}

impl History {
    pub(crate) fn is_revived(&self, id: i64) -> bool {
        self.recoveries.iter().any(|recovery| recovery.revived.contains(&id))
    }

    /// Whether a user received or synced another message with the seq of this stored one.
    pub(crate) fn had_seq_of(&self, uid: &str, channel: &str, id: i64) -> bool {
        let reads = || self.reads.iter().filter(|read| read.channel == channel);
        let mut stored = reads().filter(|read| read.settled).flat_map(|read| &read.messages);
        let seq = stored.find(|one| one.id == id).map(|one| one.seq);
        let syncs = reads().filter(|read| !read.settled && read.reader == uid);
        let pushes = self.pushes.iter().filter(|push| push.channel == channel && push.uid == uid);
        let mut seen = syncs.flat_map(|read| &read.messages).chain(pushes.map(|it| &it.message));
        seen.any(|one| Some(one.seq) == seq && one.id != id)
    }
}

/// The seq and ID of each message in a channel's settled history.
type Kept<'a> = BTreeMap<&'a str, Vec<(u32, i64)>>;

/// A message that was acknowledged, read or pushed.
struct Observed {
    /// When it was first sent, or else first seen.
    sent: u64,
    /// Empty if it was only acknowledged over HTTP.
    seqs: BTreeSet<u32>,
    is_acked: bool,
}

/// By channel and message ID.
type Observations<'a> = BTreeMap<(&'a str, i64), Observed>;

/// Checks the losses. Returns the history without them, unless it needs no change.
pub(crate) fn check(history: &History, findings: &mut Findings) -> Option<History> {
    if history.recoveries.is_empty() {
        return None;
    }
    let whole = history.reads.iter().filter(|read| read.settled && read.from == 1);
    let seqs_and_ids = |read: &Read| read.messages.iter().map(|one| (one.seq, one.id)).collect();
    let kept: Kept<'_> = whole.map(|read| (read.channel.as_str(), seqs_and_ids(read))).collect();
    let observed = observations(history);
    let mut missing: BTreeSet<_> =
        observed.keys().copied().filter(|(channel, _)| kept.contains_key(channel)).collect();
    for (channel, messages) in &kept {
        for (_, id) in messages {
            missing.remove(&(*channel, *id));
        }
    }
    let losses = Losses { history, kept, observed, missing };
    losses.check_missing(findings);
    losses.check_seqs(findings);
    Some(losses.remaining_history())
}

fn observations(history: &History) -> Observations<'_> {
    let mut all = Observations::new();
    let acks = history.attempts.iter().filter_map(|attempt| match attempt.outcome {
        Outcome::Acked { id, seq, .. } => Some((attempt.channel.as_str(), id, seq, attempt.sent)),
        _ => None,
    });
    let reads = history.reads.iter().flat_map(|read| {
        read.messages.iter().map(|one| (read.channel.as_str(), one.id, Some(one.seq), read.start))
    });
    let pushes = (history.pushes.iter())
        .map(|push| (push.channel.as_str(), push.message.id, Some(push.message.seq), push.at));
    let seen = reads.chain(pushes).map(|one| (one, false));
    for ((channel, id, seq, at), is_acked) in acks.map(|one| (one, true)).chain(seen) {
        let first = Observed { sent: at, seqs: BTreeSet::new(), is_acked };
        let one = all.entry((channel, id)).or_insert(first);
        one.sent = one.sent.min(at);
        one.seqs.extend(seq);
    }
    all
}

struct Losses<'a> {
    history: &'a History,
    kept: Kept<'a>,
    observed: Observations<'a>,
    /// Observed messages that the settled history lacks.
    missing: BTreeSet<(&'a str, i64)>,
}

impl Losses<'_> {
    /// Whether the survivors held no message of a channel, which may then be gone until the recovery
    /// ends. HTTP sends to it are rejected with status 200.
    fn is_emptied(&self, recovery: &ForcedRecovery, channel: &str) -> bool {
        let mut ids = self.observed.range((channel, i64::MIN)..=(channel, i64::MAX));
        !ids.any(|((_, id), _)| recovery.held.contains(id))
    }

    /// G1: a missing message was sent before a loss, and no survivor of that loss held it.
    fn check_missing(&self, findings: &mut Findings) {
        for &(channel, id) in &self.missing {
            let Observed { sent, seqs, is_acked } = &self.observed[&(channel, id)];
            let may_lose = |recovery: &ForcedRecovery| {
                // Without an acknowledgement, only the time of a push is known, which may be late.
                let is_late = !is_acked || self.is_emptied(recovery, channel);
                let is_exposed = *sent <= if is_late { recovery.end } else { recovery.lost };
                is_exposed && !recovery.held.contains(&id)
            };
            if !self.history.recoveries.iter().any(may_lose) {
                let is_held = self.history.recoveries.iter().any(|one| one.held.contains(&id));
                let reason = if is_held {
                    "a surviving replica held it"
                } else {
                    "it was sent after the loss"
                };
                let text =
                    format!("{channel}: message {id} {seqs:?} is missing, although {reason}");
                findings.add("G1", text);
            }
        }
    }

    /// G2: a message keeps its seq, a recovery leaves at most one gap, and new messages are above
    /// every lost one.
    fn check_seqs(&self, findings: &mut Findings) {
        for ((channel, id), Observed { seqs, .. }) in &self.observed {
            if seqs.len() > 1 {
                findings.add("G2", format!("{channel}: message {id} has the seqs {seqs:?}"));
            }
        }
        for (channel, messages) in &self.kept {
            let seqs = || std::iter::once(0).chain(messages.iter().map(|(seq, _)| *seq));
            let gaps: Vec<_> = seqs().zip(seqs().skip(1)).filter(|(a, b)| a + 1 != *b).collect();
            if gaps.len() > self.history.recoveries.len() || gaps.iter().any(|(a, b)| a >= b) {
                findings.add("G2", format!("{channel} has the gaps {gaps:?}"));
            }
        }
        for &(channel, lost_id) in &self.missing {
            let lost = &self.observed[&(channel, lost_id)];
            let Some(&lost_seq) = lost.seqs.last() else { continue };
            let mut losses = self.history.recoveries.iter().map(|recovery| recovery.lost);
            let lost_at = losses.find(|at| *at >= lost.sent).unwrap_or(u64::MAX);
            let reuses = |(seq, id): &&(u32, i64)| {
                *seq == lost_seq || *seq < lost_seq && self.observed[&(channel, *id)].sent > lost_at
            };
            let mut kept =
                self.kept[channel].iter().filter(|(_, id)| !self.history.is_revived(*id));
            if let Some((seq, id)) = kept.find(reuses) {
                let text = format!(
                    "{channel}: message {id} reuses seq {seq}, after the lost message {lost_id} had {lost_seq}"
                );
                findings.add("G2", text);
            }
        }
    }

    fn is_missing(&self, channel: &str, id: i64) -> bool {
        self.missing.contains(&(channel, id))
    }

    /// The number of remaining messages up to this seq.
    fn position(&self, channel: &str, seq: u32) -> u32 {
        let count = |messages: &Vec<(u32, i64)>| messages.partition_point(|(of, _)| *of <= seq);
        self.kept.get(channel).map_or(seq, |messages| count(messages) as u32)
    }

    /// The number of a channel's first `count` messages that were revived after a later loss.
    fn revived_after(&self, time: u64, channel: &str, count: u32) -> u32 {
        let is_later = |(_, id): &&(u32, i64)| {
            let first = self.history.recoveries.iter().find(|one| one.revived.contains(id));
            first.is_some_and(|recovery| time <= recovery.lost)
        };
        let messages = self.kept.get(channel).into_iter().flatten();
        messages.take(count as usize).filter(is_later).count() as u32
    }

    fn remaining_history(&self) -> History {
        let mut history = self.history.clone();
        self.forget_sends(&mut history.attempts);
        for attempt in &mut history.attempts {
            if let Outcome::Acked { seq: Some(seq), .. } = &mut attempt.outcome {
                *seq = self.position(&attempt.channel, *seq);
            }
        }
        for Read { channel, start, from, messages, .. } in &mut history.reads {
            messages.retain(|one| !self.is_missing(channel, one.id));
            let skipped = self.position(channel, *from - 1);
            // Without messages, it may show the lost history, which had no revived ones.
            let absent =
                if messages.is_empty() { self.revived_after(*start, channel, skipped) } else { 0 };
            *from = skipped - absent + 1;
            messages.iter_mut().for_each(|one| one.seq = self.position(channel, one.seq));
        }
        history.pushes.retain(|push| !self.is_missing(&push.channel, push.message.id));
        for push in &mut history.pushes {
            push.message.seq = self.position(&push.channel, push.message.seq);
        }
        self.doubt_other_writes(&mut history);
        history
    }

    /// Removes the attempts of lost messages, and those that met an emptied channel. If another
    /// attempt stored the message, they remain with an unknown outcome.
    fn forget_sends(&self, attempts: &mut Vec<Attempt>) {
        let identity = |attempt: &Attempt| (attempt.channel.clone(), attempt.payload.clone());
        let mut forgotten = BTreeSet::new();
        for attempt in attempts.iter_mut() {
            let is_void = match attempt.outcome {
                Outcome::Acked { id, .. } => self.is_missing(&attempt.channel, id),
                Outcome::Refused { .. } => self.history.recoveries.iter().any(|recovery| {
                    attempt.sent <= recovery.end && self.is_emptied(recovery, &attempt.channel)
                }),
                Outcome::Unknown => false,
            };
            if is_void {
                attempt.outcome = Outcome::Unknown;
                forgotten.insert(identity(attempt));
            }
        }
        for read in self.history.reads.iter().filter(|read| read.settled) {
            for stored in &read.messages {
                forgotten.remove(&(read.channel.clone(), stored.payload.clone()));
            }
        }
        attempts.retain(|attempt| !forgotten.contains(&identity(attempt)));
    }

    /// Whether the survivors of each later loss held a message that follows the change in its log.
    fn is_held(&self, change: &Membership) -> bool {
        let channel = change.channel.as_str();
        let mut later = self.history.recoveries.iter().filter(|one| change.sent <= one.end);
        later.all(|recovery| {
            // An earlier attempt may have stored the message.
            let attempts = || self.history.attempts.iter().filter(|one| one.channel == channel);
            let early = attempts().filter(|one| change.answered.is_none_or(|at| one.sent <= at));
            let sent: BTreeSet<_> = early.map(|one| &one.payload).collect();
            attempts().filter(|one| !sent.contains(&one.payload)).any(
                |one| matches!(one.outcome, Outcome::Acked { id, .. } if recovery.held.contains(&id)),
            )
        })
    }

    /// Membership changes that no survivor held may have been lost too, as may read positions and
    /// conversations (docs/concepts/guarantees.md#forced-recovery).
    fn doubt_other_writes(&self, history: &mut History) {
        let end = history.recoveries.iter().map(|recovery| recovery.end).max().unwrap_or(0);
        let mut initial = BTreeSet::new();
        for change in history.memberships.iter_mut().filter(|change| change.sent <= end) {
            if !initial.insert((change.channel.clone(), change.uid.clone())) {
                change.answered = change.answered.filter(|_| self.is_held(change));
            } else if history.recoveries.iter().any(|one| self.is_emptied(one, &change.channel)) {
                // It stores messages without members until it is created again.
                change.answered = change.answered.map(|_| end);
            }
        }
        history.conversations.retain(|seen| seen.start > end && seen.state.is_some());
        for position in &mut history.positions {
            position.seen = position.seen.map(|seq| self.position(&position.channel, seq));
            // Deleting a missing conversation has no effect.
            let mut earlier = history.conversations.iter().filter(|seen| seen.end < position.sent);
            let has_effect = !position.deletes
                || earlier.any(|seen| seen.channel == position.channel && seen.uid == position.uid);
            position.answered.take_if(|_| position.sent <= end || !has_effect);
        }
        for seen in &mut history.conversations {
            if let Some(counts) = &mut seen.state {
                counts.last_seq = self.position(&seen.channel, counts.last_seq);
                counts.read_seq = self.position(&seen.channel, counts.read_seq);
            }
        }
    }
}
