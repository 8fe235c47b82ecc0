//! Reads every node's final state after the workload has stopped.

use std::{collections::BTreeSet, time::Duration};

use super::{
    Phase, RETRY_DELAY, WorkloadFeature,
    backend::{Backend, READER},
    session::nanos,
};
use crate::{client::Channel, history::Limits};

/// The time allowed for a settled cluster to respond.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// The time allowed for offline status webhooks to arrive.
const WEBHOOK_TIMEOUT: Duration = Duration::from_secs(60);

impl Backend {
    /// Queries every node.
    pub(super) async fn read_final_state(&mut self) {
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
        // Wait until all readers have all messages, or the recovery time expires.
        let end = world.now() + heal;
        while world.now() < end && !(self.all_listen() && self.all_pushed(&lasts)) {
            world.pause(Phase::Finished, RETRY_DELAY).await;
        }
        let settled = world.now();
        world.record(|h| h.settled = settled);
        let readers = world.plan.readers.iter().map(|reader| reader.uid.clone());
        let writers = world.plan.writers.iter().map(|writer| writer.uid.clone());
        for uid in readers.chain(writers) {
            for node in &nodes {
                self.until(async || self.conversations(*node, &uid, true).await).await;
            }
            let (node, size) = (self.random_node(), 1 + self.route.rng.below(3));
            self.until(async || self.listing(node, &uid, Some(size)).await).await;
        }
        self.read_streams().await;
        let last_fault = world.history.borrow().faults.iter().map(|fault| fault.end).max();
        let expected: BTreeSet<_> =
            world.plan.readers.iter().map(|reader| reader.uid.clone()).collect();
        let due = last_fault.unwrap_or(0) + heal;
        for node in &nodes {
            // Retry until presence is correct, with one last query after the deadline.
            while self.presence(*node).await.is_none_or(|online| expected != online) {
                if world.now() > due {
                    self.presence(*node).await;
                    break;
                }
                world.pause(Phase::Finished, RETRY_DELAY).await;
            }
        }
        let end = world.now() + nanos(WEBHOOK_TIMEOUT);
        let is_reported = || world.cluster.receiver.online() == expected;
        while world.has_feature(WorkloadFeature::Webhooks) && world.now() < end && !is_reported() {
            world.pause(Phase::Finished, RETRY_DELAY).await;
        }
    }

    /// Reads every stream on every node.
    async fn read_streams(&self) {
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

    /// Retries until the probe succeeds.
    async fn until<T>(&self, probe: impl AsyncFn() -> Option<T>) -> T {
        let end = self.world.now() + nanos(READ_TIMEOUT);
        loop {
            if let Some(found) = probe().await {
                return found;
            }
            assert!(self.world.now() < end, "the settled cluster did not respond");
            self.world.pause(Phase::Finished, RETRY_DELAY).await;
        }
    }

    /// Whether all devices are receiving. A push is recorded only when the device consumes it.
    fn all_listen(&self) -> bool {
        let devices = self.world.plan.readers.iter().map(|reader| reader.devices.len());
        self.world.listening.get() == devices.sum::<usize>()
    }

    fn all_pushed(&self, lasts: &[(String, u32)]) -> bool {
        let (pushed, plan) = (self.world.pushed.borrow(), &self.world.plan);
        plan.readers.iter().all(|reader| {
            // A member removed at the time may have missed the last messages.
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
