//! Reads every node's final state after the workload has stopped.

use std::{collections::BTreeSet, time::Duration};

use crate::{Channel, Phase, RETRY_DELAY, Workload, backend::Backend, nanos};

/// The time allowed for a settled cluster to respond.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// The time allowed for offline status webhooks to arrive.
const WEBHOOK_TIMEOUT: Duration = Duration::from_secs(60);

impl Workload {
    /// Retries a probe of the settled cluster until it succeeds.
    pub(crate) async fn until<T>(&self, mut probe: impl AsyncFnMut() -> Option<T>) -> T {
        let end = self.now() + nanos(READ_TIMEOUT);
        loop {
            if let Some(found) = probe().await {
                return found;
            }
            assert!(self.now() < end, "the settled cluster did not respond");
            self.pause(Phase::Finished, RETRY_DELAY).await;
        }
    }
}

impl Backend {
    /// Queries every node.
    pub(crate) async fn read_final_state(&mut self) {
        let (workload, nodes) = (self.workload.clone(), self.workload.env.nodes());
        let heal = nanos(workload.plan.tuning.limits.heal);
        let mut lasts = Vec::new();
        for (uid, channel) in self.channels() {
            for node in &nodes {
                let last =
                    workload.until(async || self.read(*node, &uid, &channel, 1, true).await).await;
                lasts.push((channel.name(&uid), last));
            }
        }
        // Wait until all readers have all messages, or the recovery time expires.
        let end = workload.now() + heal;
        while workload.now() < end && !(self.all_listen() && self.all_pushed(&lasts)) {
            workload.pause(Phase::Finished, RETRY_DELAY).await;
        }
        let settled = workload.now();
        workload.record(|h| h.settled = settled);
        let readers = workload.plan.readers.iter().map(|reader| reader.uid.clone());
        let writers = workload.plan.writers.iter().map(|writer| writer.uid.clone());
        for uid in readers.chain(writers) {
            for node in &nodes {
                workload.until(async || self.conversations(*node, &uid, true).await).await;
            }
            let (node, size) = (self.route.random_node(), 1 + self.route.rng.below(3));
            workload.until(async || self.listing(node, &uid, Some(size)).await).await;
        }
        self.read_streams().await;
        let last_fault = workload.history.lock().faults.iter().map(|fault| fault.end).max();
        let expected: BTreeSet<_> =
            workload.plan.readers.iter().map(|reader| reader.uid.clone()).collect();
        let due = last_fault.unwrap_or(0) + heal;
        for node in &nodes {
            // Retry until presence is correct, with one last query after the deadline.
            while self.presence(*node).await.is_none_or(|online| expected != online) {
                if workload.now() > due {
                    self.presence(*node).await;
                    break;
                }
                workload.pause(Phase::Finished, RETRY_DELAY).await;
            }
        }
        let end = workload.now() + nanos(WEBHOOK_TIMEOUT);
        let is_wrong = || workload.env.reported_online().is_some_and(|online| online != expected);
        while workload.now() < end && is_wrong() {
            workload.pause(Phase::Finished, RETRY_DELAY).await;
        }
    }

    /// Reads every stream on every node.
    async fn read_streams(&self) {
        let workload = self.workload.clone();
        let mut streams = std::mem::take(&mut workload.history.lock().streams);
        for stream in &mut streams {
            let (of, number) = (Channel::group(&stream.channel), &stream.client_msg_no);
            for node in workload.env.nodes() {
                let seen = async || workload.stream(node, &of, number).await;
                stream.seen.push(workload.until(seen).await);
            }
        }
        workload.record(|h| h.streams = streams);
    }

    /// Whether all devices are receiving. A push is recorded only when the device consumes it.
    fn all_listen(&self) -> bool {
        let devices = self.workload.listeners.iter().map(|reader| reader.devices.len());
        self.workload.listening.get() == devices.sum::<usize>()
    }

    fn all_pushed(&self, lasts: &[(String, u32)]) -> bool {
        let (pushed, plan) = (self.workload.pushed.borrow(), &self.workload.plan);
        self.workload.listeners.iter().all(|reader| {
            // A member removed at the time may have missed the last messages.
            let stays = |of: &&Channel| !plan.is_churned(of, &reader.uid);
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
