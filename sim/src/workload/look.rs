//! What every node says when nothing goes on any more, and what every reader got.

use std::{collections::BTreeSet, time::Duration};

use super::{
    AGAIN, Habit, Phase,
    back_end::{BackEnd, READER},
    session::nanos,
};
use crate::{client::Channel, history::Limits};

/// A settled cluster answers by then, or never.
const PATIENCE: Duration = Duration::from_secs(30);
/// By then a back end has been told who did not come back.
const TOLD_MAX: Duration = Duration::from_secs(60);

impl BackEnd {
    /// Asks every node.
    pub(super) async fn look_at_the_end(&mut self) {
        let (world, nodes) = (self.world.clone(), self.world.cluster.nodes());
        let heal = nanos(Limits::default().heal);
        let mut lasts = Vec::new();
        for (uid, channel) in self.channels() {
            for node in &nodes {
                let last =
                    self.until(async || self.read(*node, &uid, &channel, 1, true).await).await;
                lasts.push((channel.name(&uid), last));
            }
        }
        // Every reader gets all that there is, or has had the time for it.
        let end = world.now() + heal;
        while world.now() < end && !(self.all_listen() && self.all_pushed(&lasts)) {
            world.pause(Phase::Over, AGAIN).await;
        }
        let settled = world.now();
        world.record(|h| h.settled = settled);
        let readers = world.plan.readers.iter().map(|reader| reader.uid.clone());
        let writers = world.plan.writers.iter().map(|writer| writer.uid.clone());
        for uid in readers.chain(writers) {
            for node in &nodes {
                self.until(async || self.conversations(*node, &uid, true).await).await;
            }
            let (node, size) = (self.some_node(), 1 + self.route.dice.below(3));
            self.until(async || self.listing(node, &uid, Some(size)).await).await;
        }
        self.look_at_streams().await;
        let last_fault = world.history.borrow().faults.iter().map(|fault| fault.end).max();
        let expected: BTreeSet<_> =
            world.plan.readers.iter().map(|reader| reader.uid.clone()).collect();
        let due = last_fault.unwrap_or(0) + heal;
        for node in &nodes {
            // Right at once, or asked once more when it must be.
            while self.presence(*node).await.is_none_or(|online| expected != online) {
                if world.now() > due {
                    self.presence(*node).await;
                    break;
                }
                world.pause(Phase::Over, AGAIN).await;
            }
        }
        let end = world.now() + nanos(TOLD_MAX);
        let is_told = || world.cluster.receiver.online() == expected;
        while world.does(Habit::Webhooks) && world.now() < end && !is_told() {
            world.pause(Phase::Over, AGAIN).await;
        }
    }

    /// Streams as every node shows them.
    async fn look_at_streams(&self) {
        let world = self.world.clone();
        let mut streams = std::mem::take(&mut world.history.borrow_mut().streams);
        for stream in &mut streams {
            let (of, number) = (Channel::group(&stream.channel), &stream.client_msg_no);
            for node in world.cluster.nodes() {
                let seen = async || world.stream(node, READER, &of, number).await;
                stream.seen.push(self.until(seen).await);
            }
        }
        world.record(|h| h.streams = streams);
    }

    /// Asks until it is answered.
    async fn until<T>(&self, probe: impl AsyncFn() -> Option<T>) -> T {
        let end = self.world.now() + nanos(PATIENCE);
        loop {
            if let Some(found) = probe().await {
                return found;
            }
            assert!(self.world.now() < end, "a settled cluster does not answer");
            self.world.pause(Phase::Over, AGAIN).await;
        }
    }

    /// Whether no device is away: what waits for it counts as pushed only when it looks.
    fn all_listen(&self) -> bool {
        let devices = self.world.plan.readers.iter().map(|reader| reader.devices.len());
        self.world.listening.get() == devices.sum::<usize>()
    }

    fn all_pushed(&self, lasts: &[(String, u32)]) -> bool {
        let (pushed, plan) = (self.world.pushed.borrow(), &self.world.plan);
        plan.readers.iter().all(|reader| {
            // Who was away at the end of a channel need not have been pushed it.
            let stays = |of: &&Channel| !plan.has_churn(of);
            let mine = reader.channels.iter().filter(stays);
            let mine: BTreeSet<_> = mine.map(|of| of.name(&reader.uid)).collect();
            let due = lasts.iter().filter(|(channel, _)| mine.contains(channel));
            due.into_iter().all(|(channel, last)| {
                let key = (reader.uid.clone(), channel.clone());
                pushed.get(&key).copied().unwrap_or(0) >= *last
            })
        })
    }
}
