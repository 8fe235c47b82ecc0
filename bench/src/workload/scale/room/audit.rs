//! Verifies what the viewers of one worker receive: order, duplicates, skipped messages and pauses.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    client::{SendResult, Sink},
    stats::latency::Latency,
    workload::scale::{tag::Tag, worker::Accepted},
};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Counts {
    /// Accepted messages that a viewer lacks, among those due since its last join.
    pub(super) skipped: u64,
    pub(super) out_of_order: u64,
    pub(super) duplicates: u64,
    pub(super) wrong_payloads: u64,
    pub(super) disconnects: u64,
    /// Viewers that were disconnected at the end.
    pub(super) offline: u64,
    /// Viewers that stayed connected and received nothing.
    pub(super) starved: u64,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Findings {
    pub(super) counts: Counts,
    /// From the due time to each delivery.
    pub(super) delay: Latency,
    /// The longest time without a delivery, in ns, among viewers that were never disconnected.
    pub(super) longest_pause: u64,
    /// Indexes of the messages that reached a viewer.
    pub(super) seen: BTreeSet<usize>,
}

impl Findings {
    pub(super) fn new() -> anyhow::Result<Self> {
        let (counts, delay) = (Counts::default(), Latency::new()?);
        Ok(Self { counts, delay, longest_pause: 0, seen: BTreeSet::new() })
    }

    pub(super) fn merge(&mut self, other: Self) -> anyhow::Result<()> {
        self.counts.skipped += other.counts.skipped;
        self.counts.out_of_order += other.counts.out_of_order;
        self.counts.duplicates += other.counts.duplicates;
        self.counts.wrong_payloads += other.counts.wrong_payloads;
        self.counts.disconnects += other.counts.disconnects;
        self.counts.offline += other.counts.offline;
        self.counts.starved += other.counts.starved;
        self.longest_pause = self.longest_pause.max(other.longest_pause);
        self.seen.extend(other.seen);
        self.delay.merge(&other.delay)
    }
}

#[derive(Clone, Copy, Default)]
struct Viewer {
    joined_at: Option<u64>,
    was_disconnected: bool,
    /// The seq of the last message, or its index plus one if the server assigns no seqs.
    position: u64,
    received_at: Option<u64>,
    longest_pause: u64,
}

/// The viewers that received one message.
struct Receivers {
    bits: Vec<u64>,
    count: usize,
}

impl Receivers {
    fn contains(&self, at: usize) -> bool {
        self.bits.get(at / 64).is_some_and(|word| word >> (at % 64) & 1 == 1)
    }

    /// Returns whether the viewer is new.
    fn insert(&mut self, at: usize) -> bool {
        let is_new = !self.contains(at);
        if let Some(word) = self.bits.get_mut(at / 64) {
            *word |= 1 << (at % 64);
        }
        self.count += usize::from(is_new);
        is_new
    }
}

pub(super) struct Audit {
    run: u32,
    now: u64,
    last_delivery: u64,
    viewers: Vec<Viewer>,
    joined_count: usize,
    /// By message index.
    messages: BTreeMap<usize, Receivers>,
    counts: Counts,
    delay: Latency,
}

impl Audit {
    pub(super) fn new(run: u32, count: usize, have_joined: bool) -> anyhow::Result<Self> {
        let viewer = Viewer { joined_at: have_joined.then_some(0), ..Viewer::default() };
        Ok(Self {
            run,
            now: 0,
            last_delivery: 0,
            viewers: vec![viewer; count],
            joined_count: if have_joined { count } else { 0 },
            messages: BTreeMap::new(),
            counts: Counts::default(),
            delay: Latency::new()?,
        })
    }

    pub(super) fn joined_count(&self) -> usize {
        self.joined_count
    }

    pub(super) fn last_delivery(&self) -> u64 {
        self.last_delivery
    }

    pub(super) fn disconnect(&mut self, at: usize) {
        if let Some(viewer) = self.viewers.get_mut(at)
            && viewer.joined_at.take().is_some()
        {
            viewer.was_disconnected = true;
            self.joined_count -= 1;
            self.counts.disconnects += 1;
        }
    }

    /// Whether every viewer has every one of these messages.
    pub(super) fn has_all(&self, accepted: &Accepted) -> bool {
        let count = |index| self.messages.get(index).map(|receivers| receivers.count);
        accepted.iter().rev().all(|(index, _)| count(index) == Some(self.viewers.len()))
    }

    pub(super) fn findings(&self, accepted: &Accepted, wrong_payloads: u64) -> Findings {
        let mut skipped = 0;
        for (index, due) in accepted {
            let receivers = self.messages.get(index);
            let lacking = self.viewers.iter().enumerate().filter(|(at, viewer)| {
                viewer.joined_at.is_some_and(|joined_at| joined_at <= *due)
                    && !receivers.is_some_and(|receivers| receivers.contains(*at))
            });
            skipped += lacking.count() as u64;
        }
        let [first_due, last_due] =
            [accepted.first(), accepted.last()].map(|message| message.map_or(0, |(_, due)| *due));
        // A viewer that never resumes pauses until the last message.
        let pauses = self.viewers.iter().filter(|viewer| !viewer.was_disconnected).map(|viewer| {
            let at_end = last_due.saturating_sub(viewer.received_at.unwrap_or(first_due));
            viewer.longest_pause.max(at_end)
        });
        let offline = (self.viewers.len() - self.joined_count) as u64;
        let is_starved =
            |viewer: &&Viewer| !viewer.was_disconnected && viewer.received_at.is_none();
        let starved = self.viewers.iter().filter(is_starved).count() as u64;
        Findings {
            counts: Counts { skipped, wrong_payloads, offline, starved, ..self.counts },
            delay: self.delay.clone(),
            longest_pause: pauses.max().unwrap_or(0),
            seen: self.messages.keys().copied().collect(),
        }
    }
}

impl Sink for Audit {
    fn set_now(&mut self, now: u64) {
        self.now = now;
    }

    fn on_connected(&mut self, at: usize) {
        if let Some(viewer) = self.viewers.get_mut(at) {
            self.joined_count += usize::from(viewer.joined_at.replace(self.now).is_none());
        }
    }

    fn on_sendack(&mut self, _: usize, _: SendResult) {}

    fn on_recv(&mut self, at: usize, client_msg_no: &str, seq: Option<u32>) {
        let words = self.viewers.len().div_ceil(64);
        let (Some(tag), Some(viewer)) =
            (Tag::parse(client_msg_no, self.run), self.viewers.get_mut(at))
        else {
            return;
        };
        let receivers = self.messages.entry(tag.index);
        if !receivers.or_insert_with(|| Receivers { bits: vec![0; words], count: 0 }).insert(at) {
            self.counts.duplicates += 1;
            return;
        }
        let position = seq.map_or(tag.index as u64 + 1, u64::from);
        self.counts.out_of_order += u64::from(position <= viewer.position);
        viewer.position = viewer.position.max(position);
        let since = viewer.received_at.replace(self.now).unwrap_or(tag.due);
        viewer.longest_pause = viewer.longest_pause.max(self.now.saturating_sub(since));
        self.delay.record(self.now.saturating_sub(tag.due));
        self.last_delivery = self.now;
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    /// Message `index` is due at ten times its index, and arrives at the given time.
    fn receive(audit: &mut Audit, at: usize, arrivals: &[(usize, u64)]) {
        for &(index, time) in arrivals {
            audit.set_now(time);
            audit.on_recv(at, &Tag { run: 7, index, due: 10 * index as u64 }.to_string(), None);
        }
    }

    fn accepted() -> Accepted {
        (0..4).map(|index| (index, 10 * index as u64)).collect()
    }

    #[test]
    fn counts_skipped_reordered_and_duplicate_messages() {
        let mut audit = Audit::new(7, 4, true).unwrap();
        receive(&mut audit, 0, &[(0, 1), (1, 11), (2, 21), (3, 31)]);
        receive(&mut audit, 1, &[(0, 1), (2, 21), (1, 22), (2, 23), (3, 31)]);
        receive(&mut audit, 2, &[(0, 1)]);
        assert!(!audit.has_all(&accepted()));
        let findings = audit.findings(&accepted(), 0);
        let expected =
            Counts { skipped: 7, out_of_order: 1, duplicates: 1, starved: 1, ..Counts::default() };
        assert_eq!((findings.counts, findings.longest_pause), (expected, 30));
    }

    #[test]
    fn messages_due_before_a_rejoin_are_not_skipped() {
        let mut audit = Audit::new(7, 2, true).unwrap();
        audit.disconnect(0);
        audit.disconnect(1);
        audit.set_now(15);
        audit.on_connected(0);
        receive(&mut audit, 0, &[(3, 31)]);
        let findings = audit.findings(&accepted(), 0);
        let expected = Counts { skipped: 1, disconnects: 2, offline: 1, ..Counts::default() };
        assert_eq!((findings.counts, findings.longest_pause), (expected, 0));
    }
}
