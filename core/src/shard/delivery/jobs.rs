//! The queue of messages that need a session lookup on this shard. Direct messages, for a few
//! users, are served immediately and in order. Bulk messages are queued per channel and served
//! round-robin. A channel's messages never overtake each other (G6).

use std::{collections::VecDeque, ops::Deref};

use crate::{
    model::{
        id::{ChannelId, RaftGroupId, SessionAddr},
        message::SharedMessage,
    },
    peer::envelope::{DeliveryPlan, Except, Part, Parts, Uids},
    shard::{flow::FairQueue, task::Completion},
    util::prefetch,
};

/// The maximum number of jobs whose recipients are prefetched in a turn.
const PREFETCH_COUNT_MAX: usize = 1_024;

/// The recipients of a job.
#[derive(Debug)]
pub(super) enum Recipients {
    /// The whole plan: this shard owns the presence of every recipient.
    Whole(DeliveryPlan),
    /// The subset whose presence this shard owns.
    Local(Parts),
}

impl Deref for Recipients {
    type Target = [Part];

    fn deref(&self) -> &[Part] {
        match self {
            Self::Whole(plan) => plan,
            Self::Local(parts) => parts,
        }
    }
}

/// A message to deliver to users whose presence this shard owns.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) message: SharedMessage,
    pub(super) parts: Recipients,
    /// The next part to serve.
    pub(super) part: usize,
    pub(super) is_bulk: bool,
    pub(super) except: Except,
    pub(super) completion: Completion,
}

impl Job {
    pub(super) fn remaining(&self) -> &[Part] {
        self.parts.get(self.part..).unwrap_or_default()
    }

    /// Whether any remaining recipient is in this Raft group.
    pub(super) fn has_part(&self, raft_group: RaftGroupId) -> bool {
        self.remaining().iter().any(|part| part.raft_group == raft_group)
    }

    pub(super) fn skips_node_of(&self, session: SessionAddr) -> bool {
        self.except.node().is_some_and(|node| node != session.node)
    }

    pub(super) fn is_done(&self) -> bool {
        self.part >= self.parts.len()
    }
}

#[derive(Debug, Default)]
pub(super) struct Jobs {
    /// In order of arrival, not classified yet.
    new: VecDeque<Job>,
    /// Bulk messages, and direct ones behind them. All in `new` came later.
    bulk: FairQueue<ChannelId, Job>,
}

impl Jobs {
    pub(super) fn len(&self) -> usize {
        self.new.len() + self.bulk.len()
    }

    pub(super) fn direct_count(&self) -> usize {
        self.new.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Job> {
        self.bulk.iter().chain(&self.new)
    }

    pub(super) fn push(&mut self, job: Job) {
        self.new.push_back(job);
    }

    /// Prefetches the first uids of the next `count` jobs, which are all those of a person channel.
    pub(super) fn prefetch_recipients(&self, count: usize) {
        for job in self.new.iter().take(count.min(PREFETCH_COUNT_MAX)) {
            for part in job.remaining().iter().take(2) {
                if let Uids::List(uids) = &part.uids {
                    uids.iter().take(2).for_each(prefetch::shared);
                }
            }
        }
    }

    /// The next direct message. Others move to their channel's queue.
    pub(super) fn next_direct(&mut self) -> Option<Job> {
        while let Some(job) = self.new.pop_front() {
            if !job.is_bulk && !self.bulk.contains(&job.message.channel) {
                return Some(job);
            }
            self.bulk.push(job.message.channel.clone(), job);
        }
        None
    }

    pub(super) fn next_bulk(&mut self) -> Option<Job> {
        self.bulk.pop()
    }

    /// Returns an unfinished job to the front of its channel's queue.
    pub(super) fn put_back(&mut self, job: Job) {
        self.bulk.push_front(job.message.channel.clone(), job);
    }

    /// Removes all jobs, preserving the order within each channel.
    pub(super) fn take(&mut self) -> VecDeque<Job> {
        self.bulk.take().chain(self.new.drain(..)).collect()
    }

    /// Inserts jobs ahead of all others.
    pub(super) fn prepend(&mut self, mut first: VecDeque<Job>) {
        first.append(&mut self.take());
        self.new = first;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{channel_info::kind, message::Message};

    fn job(channel: &str, seq: u64, is_bulk: bool) -> Job {
        let channel = ChannelId::new(channel, kind::GROUP);
        Job {
            message: Message { seq, channel, ..Message::example() }.into(),
            parts: Recipients::Local(Parts::new()),
            part: 0,
            is_bulk,
            except: Except::None,
            completion: Completion::None,
        }
    }

    fn names(next: impl FnMut() -> Option<Job>) -> Vec<String> {
        let name = |job: Job| format!("{}{}", job.message.channel.id, job.message.seq);
        std::iter::from_fn(next).map(name).collect()
    }

    #[test]
    fn direct_message_waits_only_for_own_channel() {
        let mut jobs = Jobs::default();
        for job in [job("g", 1, true), job("g", 2, false), job("h", 1, true), job("p", 1, false)] {
            jobs.push(job);
        }
        assert_eq!(names(|| jobs.next_direct()), ["p1"]);
        assert_eq!(names(|| jobs.next_bulk()), ["g1", "h1", "g2"]);
    }

    #[test]
    fn prepended_job_precedes_its_channel() {
        let mut jobs = Jobs::default();
        jobs.push(job("g", 2, true));
        assert!(jobs.next_direct().is_none());
        jobs.push(job("g", 3, true));
        jobs.prepend([job("g", 1, false)].into());
        assert_eq!(names(|| jobs.next_direct()), ["g1"]);
        assert_eq!(names(|| jobs.next_bulk()), ["g2", "g3"]);
    }
}
