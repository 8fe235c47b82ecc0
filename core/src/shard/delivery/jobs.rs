//! Messages on their way to users that this shard leads. Those for a few users go at once, in order. Those for
//! many go in slices, and their channels take turns: nobody waits behind a whole large group. The messages of a
//! channel never overtake each other (G6), and those that wait for the same users go together, so that a
//! connection gets them with one write.

use std::{collections::VecDeque, ops::Deref, sync::Arc};

use crate::{
    envelope::{Except, Part, Parts, Plan},
    id::{ChannelId, SlotId},
    map::Map,
    message::SharedMessage,
    shard::task::Completion,
};

/// A message for more users than this is delivered in slices.
const SMALL_MAX: usize = 32;
/// Messages of a channel that are delivered together, at most.
const JOINT_MAX: usize = 16;
/// What the slices of one step may cost: a RECV counts 1, and the write that takes those of a connection along
/// [`WRITE_COST`]. Well below a millisecond, with the acknowledgements that come back: a message on its way through
/// the log waits for several steps.
pub(super) const SLICES_COST: usize = 256;
const WRITE_COST: usize = 4;
/// What a connection may cost, and how many users who have none cost 1.
pub(super) const CONNECTION_COST_MAX: usize = WRITE_COST + JOINT_MAX;
pub(super) const ABSENT_PER_COST: usize = 16;

/// Whom a message is for.
#[derive(Debug)]
pub(super) enum Recipients {
    /// This shard leads all who get it.
    Whole(Plan),
    /// Those that this shard leads.
    Here(Parts),
}

impl Deref for Recipients {
    type Target = [Part];

    fn deref(&self) -> &[Part] {
        match self {
            Self::Whole(plan) => plan,
            Self::Here(parts) => parts,
        }
    }
}

/// A message on its way to users that this shard leads.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) message: SharedMessage,
    pub(super) parts: Recipients,
    /// The part that is worked on, and the place in it.
    pub(super) part: usize,
    pub(super) next: usize,
    pub(super) except: Except,
    pub(super) completion: Completion,
}

impl Job {
    /// Whether recipients of this slot are left.
    pub(super) fn has_part(&self, slot: SlotId) -> bool {
        self.parts.iter().skip(self.part).any(|part| part.slot == slot)
    }

    /// The part that is worked on, and the place in it.
    pub(super) fn place(&self) -> Option<(&Part, usize)> {
        self.parts.get(self.part).map(|part| (part, self.next))
    }

    pub(super) fn is_done(&self) -> bool {
        self.part >= self.parts.len()
    }

    /// So many more uids of the part that is worked on are done.
    pub(super) fn advance(&mut self, count: usize) {
        self.next += count;
        if self.parts.get(self.part).is_none_or(|part| self.next >= part.uids.len()) {
            (self.part, self.next) = (self.part + 1, 0);
        }
    }

    pub(super) fn is_large(&self) -> bool {
        let left = self.parts.iter().skip(self.part).map(|part| part.uids.len());
        left.sum::<usize>() - self.next > SMALL_MAX
    }

    /// Whether the same users wait for both.
    fn goes_with(&self, other: &Self) -> bool {
        let is_there = (self.part, self.next) == (other.part, other.next);
        let is_same =
            |(own, other): (&Part, &Part)| Arc::ptr_eq(&own.uids, &other.uids) || own == other;
        is_there
            && self.parts.len() == other.parts.len()
            && self.parts.iter().zip(&*other.parts).all(is_same)
    }
}

/// The messages of a channel, the first of which is for many.
#[derive(Debug, Default)]
pub(super) struct Line {
    jobs: VecDeque<Job>,
    /// How many of the first ones go together.
    joint: usize,
}

impl Line {
    /// The messages that go together, and what each connection costs.
    pub(super) fn joint(&mut self) -> (&mut [Job], usize) {
        if self.joint == 0
            && let Some(first) = self.jobs.front()
        {
            let together = self.jobs.iter().take(JOINT_MAX).take_while(|job| job.goes_with(first));
            self.joint = together.count();
        }
        let jobs = self.jobs.make_contiguous();
        (jobs.get_mut(..self.joint).unwrap_or_default(), WRITE_COST + self.joint)
    }

    /// Those that have reached all their users.
    pub(super) fn take_done(&mut self) -> impl Iterator<Item = Job> {
        let is_done = self.jobs.front().is_some_and(Job::is_done);
        let count = if is_done { std::mem::take(&mut self.joint) } else { 0 };
        self.jobs.drain(..count)
    }
}

#[derive(Debug, Default)]
pub(super) struct Jobs {
    /// In the order in which they came, not looked at yet.
    new: VecDeque<Job>,
    /// Channels with a message for many. All in `new` came later.
    lines: Map<ChannelId, Line>,
    /// Whose turn comes when.
    turns: VecDeque<ChannelId>,
    /// Of all lines.
    line_count: usize,
}

impl Jobs {
    pub(super) fn len(&self) -> usize {
        self.new.len() + self.line_count
    }

    pub(super) fn push(&mut self, job: Job) {
        self.new.push_back(job);
    }

    /// The next message for a few users. Others come to their channel's line, and whatever is behind them.
    pub(super) fn next_small(&mut self) -> Option<Job> {
        while let Some(job) = self.new.pop_front() {
            let channel = &job.message.channel;
            if let Some(line) = self.lines.get_mut(channel) {
                line.jobs.push_back(job);
            } else if job.is_large() {
                let channel = channel.clone();
                self.turns.push_back(channel.clone());
                self.lines.insert(channel, Line { jobs: [job].into(), joint: 0 });
            } else {
                return Some(job);
            }
            self.line_count += 1;
        }
        None
    }

    /// The channel whose turn it is; it has to come back.
    pub(super) fn next_line(&mut self) -> Option<(ChannelId, Line)> {
        let channel = self.turns.pop_front()?;
        let line = self.lines.swap_remove(&channel)?;
        self.line_count -= line.jobs.len();
        Some((channel, line))
    }

    /// A channel has had its turn.
    pub(super) fn put_back(&mut self, channel: ChannelId, line: Line) {
        if !line.jobs.is_empty() {
            self.line_count += line.jobs.len();
            self.lines.insert(channel.clone(), line);
            self.turns.push_back(channel);
        }
    }

    /// All of them; those of each channel in order.
    pub(super) fn take(&mut self) -> VecDeque<Job> {
        self.turns.clear();
        self.line_count = 0;
        let lines = std::mem::take(&mut self.lines);
        let mut jobs: VecDeque<Job> = lines.into_values().flat_map(|line| line.jobs).collect();
        jobs.append(&mut self.new);
        jobs
    }

    /// These come before all others.
    pub(super) fn put_first(&mut self, mut first: VecDeque<Job>) {
        first.append(&mut self.take());
        self.new = first;
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

    use super::*;
    use crate::{channel_info::kind, id::Name, message::Message};

    fn job(channel: &str, seq: u64, users: usize) -> Job {
        let uids = (0..users).map(|n| Name::from(format!("{channel}{n}"))).collect();
        let channel = ChannelId::new(channel, kind::GROUP);
        Job {
            message: Message { seq, channel, ..Message::example() }.into(),
            parts: Recipients::Whole(Part::plan(uids, 4)),
            part: 0,
            next: 0,
            except: Except::None,
            completion: Completion::None,
        }
    }

    fn name(job: &Job) -> String {
        format!("{}{}", job.message.channel.id, job.message.seq)
    }

    /// Delivers one slice: which messages, and to how many users.
    fn deliver(jobs: &mut Jobs) -> (String, usize) {
        let (channel, mut line) = jobs.next_line().unwrap();
        let (joint, cost) = line.joint();
        let size = SLICES_COST / cost;
        let names: Vec<String> = joint.iter().map(name).collect();
        let mut left = size;
        while left > 0
            && let Some(part) = joint.first().and_then(|job| job.parts.get(job.part))
        {
            let count = (part.uids.len() - joint[0].next).min(left);
            joint.iter_mut().for_each(|job| job.advance(count));
            left -= count;
        }
        line.take_done().for_each(drop);
        jobs.put_back(channel, line);
        (names.join(" "), size - left)
    }

    #[test]
    fn channels_take_turns_and_a_few_users_never_wait() {
        let mut jobs = Jobs::default();
        jobs.push(job("g", 1, 75));
        jobs.push(job("h", 1, 125));
        jobs.push(job("p", 1, 2));
        assert_eq!(jobs.next_small().as_ref().map(name), Some("p1".to_owned()));
        assert_eq!(deliver(&mut jobs), ("g1".to_owned(), 51));
        jobs.push(job("q", 1, 2));
        assert_eq!(jobs.next_small().as_ref().map(name), Some("q1".to_owned()));
        assert_eq!(deliver(&mut jobs), ("h1".to_owned(), 51));
        assert_eq!(deliver(&mut jobs), ("g1".to_owned(), 24));
        assert_eq!(deliver(&mut jobs), ("h1".to_owned(), 51));
        assert_eq!(deliver(&mut jobs), ("h1".to_owned(), 23));
        assert!(jobs.next_line().is_none());
        assert_eq!(jobs.len(), 0);
    }

    #[test]
    fn what_waits_for_the_same_users_goes_together_and_nothing_overtakes() {
        let mut jobs = Jobs::default();
        jobs.push(job("g", 1, 55));
        assert!(jobs.next_small().is_none());
        assert_eq!(deliver(&mut jobs), ("g1".to_owned(), 51));
        // By now the group has other members.
        for (seq, users) in [(2, 55), (3, 55), (4, 2)] {
            jobs.push(job("g", seq, users));
        }
        assert!(jobs.next_small().is_none(), "the one for a few waits behind its channel's others");
        assert_eq!(jobs.len(), 4);
        assert_eq!(deliver(&mut jobs), ("g1".to_owned(), 4));
        assert_eq!(deliver(&mut jobs), ("g2 g3".to_owned(), 42));
        assert_eq!(deliver(&mut jobs), ("g2 g3".to_owned(), 13));
        assert_eq!(deliver(&mut jobs), ("g4".to_owned(), 2));
        assert_eq!(jobs.len(), 0);
    }

    #[test]
    fn what_is_put_first_goes_before_the_rest_of_its_channel() {
        let mut jobs = Jobs::default();
        jobs.push(job("g", 2, 100));
        assert!(jobs.next_small().is_none());
        assert_eq!(deliver(&mut jobs), ("g2".to_owned(), 51));
        jobs.push(job("g", 3, 75));
        jobs.put_first([job("g", 1, 2)].into());
        assert_eq!(jobs.len(), 3);
        assert_eq!(jobs.next_small().as_ref().map(name), Some("g1".to_owned()));
        assert!(jobs.next_small().is_none());
        assert_eq!(deliver(&mut jobs), ("g2".to_owned(), 49));
        assert_eq!(deliver(&mut jobs), ("g3".to_owned(), 51));
    }
}
