//! Verifies and times deliveries to online members, using one bit per delivery.

use std::{collections::BTreeMap, ops::Range};

use serde::{Deserialize, Serialize};

use crate::{
    client::{SendResult, Sink},
    stats::latency::Latency,
    verify::ledger::BitSet,
    workload::scale::tag::Tag,
};

/// The observations of one worker's members.
#[derive(Serialize, Deserialize)]
pub(super) struct Findings {
    pub(super) counts: Counts,
    /// From the due time to each first delivery.
    pub(super) delay: Latency,
    /// From a disconnect to the next login.
    pub(super) reconnect: Latency,
    /// When each message reached its last member, by index.
    pub(super) last_delivery: BTreeMap<usize, u64>,
}

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Counts {
    /// Accepted messages that a member lacks although it has been online since they were due.
    pub(super) missing: u64,
    /// Jumps in the seqs of one connection.
    pub(super) gaps: u64,
    pub(super) out_of_order: u64,
    /// Deliveries to a member of another group.
    pub(super) misdelivered: u64,
    /// Retransmissions, which the protocol allows.
    pub(super) duplicates: u64,
    /// Deliveries of a known message with another seq.
    pub(super) stored_again: u64,
    pub(super) disconnects: u64,
}

impl Findings {
    pub(super) fn new() -> anyhow::Result<Self> {
        let (delay, reconnect) = (Latency::new()?, Latency::new()?);
        Ok(Self { counts: Counts::default(), delay, reconnect, last_delivery: BTreeMap::new() })
    }

    pub(super) fn merge(&mut self, other: Findings) -> anyhow::Result<()> {
        self.counts.missing += other.counts.missing;
        self.counts.gaps += other.counts.gaps;
        self.counts.out_of_order += other.counts.out_of_order;
        self.counts.misdelivered += other.counts.misdelivered;
        self.counts.duplicates += other.counts.duplicates;
        self.counts.stored_again += other.counts.stored_again;
        self.counts.disconnects += other.counts.disconnects;
        for (index, time) in other.last_delivery {
            let last = self.last_delivery.entry(index).or_default();
            *last = time.max(*last);
        }
        self.delay.merge(&other.delay)?;
        self.reconnect.merge(&other.reconnect)
    }
}

pub(super) struct Audit {
    run: u32,
    now: u64,
    sender_count: usize,
    groups: Vec<Group>,
    members: Vec<Member>,
    findings: Findings,
}

#[derive(Default)]
struct Group {
    /// Messages that were received or accepted, by index.
    messages: BTreeMap<usize, Message>,
    /// The bit and due time of each accepted message.
    accepted: Vec<(u32, u64)>,
}

struct Message {
    /// Its bit in `Member::received`. Rejected messages take none.
    bit: u32,
    last_delivery: Option<u64>,
}

#[derive(Default)]
struct Member {
    group: usize,
    received: BitSet,
    is_offline: bool,
    /// When `is_offline` last changed.
    since: u64,
    /// The highest seq on this connection, and on any.
    last_seq: Option<u32>,
    highest_seq: u32,
    /// The index of the last stream event on this connection, by sender.
    last_event: BTreeMap<usize, usize>,
    /// How many of `Group::accepted` are known not to be missing.
    verified: usize,
}

impl Group {
    fn message(&mut self, index: usize) -> &mut Message {
        let bit = u32::try_from(self.messages.len()).unwrap_or(u32::MAX);
        self.messages.entry(index).or_insert(Message { bit, last_delivery: None })
    }
}

impl Member {
    fn lacks(&self, (bit, due): (u32, u64)) -> bool {
        !self.is_offline && self.since <= due && !self.received.has(bit)
    }

    fn unverified<'a>(&self, groups: &'a [Group]) -> &'a [(u32, u64)] {
        groups.get(self.group).and_then(|group| group.accepted.get(self.verified..)).unwrap_or(&[])
    }
}

impl Audit {
    pub(super) fn new(
        run: u32,
        members: Range<usize>,
        groups: usize,
        sender_count: usize,
    ) -> anyhow::Result<Self> {
        Ok(Audit {
            run,
            now: 0,
            sender_count,
            members: members.map(|n| Member { group: n % groups, ..Member::default() }).collect(),
            groups: (0..groups).map(|_| Group::default()).collect(),
            findings: Findings::new()?,
        })
    }

    pub(super) fn disconnect(&mut self, at: usize, now: u64) {
        if let Some(member) = self.members.get_mut(at).filter(|member| !member.is_offline) {
            (member.is_offline, member.since, member.last_seq) = (true, now, None);
            member.last_event.clear();
            self.findings.counts.disconnects += 1;
        }
    }

    /// Notes a message that the server accepted.
    pub(super) fn require(&mut self, index: usize, due: u64) {
        let group = index % self.groups.len();
        if let Some(group) = self.groups.get_mut(group) {
            let bit = group.message(index).bit;
            group.accepted.push((bit, due));
        }
    }

    /// Whether every member is online and lacks nothing.
    pub(super) fn is_complete(&mut self) -> bool {
        self.members.iter_mut().all(|member| {
            let rest = member.unverified(&self.groups);
            let lacking = rest.iter().position(|message| member.lacks(*message));
            member.verified += lacking.unwrap_or(rest.len());
            lacking.is_none() && !member.is_offline
        })
    }

    pub(super) fn finish(mut self) -> Findings {
        for member in &self.members {
            let rest = member.unverified(&self.groups).iter();
            self.findings.counts.missing += rest.filter(|m| member.lacks(**m)).count() as u64;
        }
        let messages = self.groups.into_iter().flat_map(|group| group.messages);
        self.findings.last_delivery =
            messages.filter_map(|(index, message)| Some((index, message.last_delivery?))).collect();
        self.findings
    }

    /// Counts a delivery and returns whether it is the first to this member. `None`: it is for another group.
    fn deliver(&mut self, at: usize, tag: Tag) -> Option<bool> {
        let member = self.members.get_mut(at)?;
        if tag.index % self.groups.len() != member.group {
            self.findings.counts.misdelivered += 1;
            return None;
        }
        let message = self.groups.get_mut(member.group)?.message(tag.index);
        let is_first = member.received.set(message.bit);
        if is_first {
            message.last_delivery = Some(self.now);
            self.findings.delay.record(self.now.saturating_sub(tag.due));
        } else {
            self.findings.counts.duplicates += 1;
        }
        Some(is_first)
    }
}

impl Sink for Audit {
    fn set_now(&mut self, now: u64) {
        self.now = now;
    }

    fn on_connected(&mut self, at: usize) {
        if let Some(member) = self.members.get_mut(at).filter(|member| member.is_offline) {
            self.findings.reconnect.record(self.now.saturating_sub(member.since));
            (member.is_offline, member.since) = (false, self.now);
        }
    }

    fn on_sendack(&mut self, _: usize, _: SendResult) {}

    fn on_recv(&mut self, at: usize, client_msg_no: &str, seq: Option<u32>) {
        let Some(tag) = Tag::parse(client_msg_no, self.run) else { return };
        let Some(is_first) = self.deliver(at, tag) else { return };
        let (Some(member), Some(seq)) = (self.members.get_mut(at), seq) else { return };
        let counts = &mut self.findings.counts;
        if let Some(last) = member.last_seq {
            counts.gaps += u64::from(seq.saturating_sub(last) > 1);
            counts.out_of_order += u64::from(is_first && seq <= last);
        }
        counts.stored_again += u64::from(!is_first && seq > member.highest_seq);
        member.last_seq = member.last_seq.max(Some(seq));
        member.highest_seq = member.highest_seq.max(seq);
    }

    fn on_event(&mut self, at: usize, id: &str) {
        if let Some(tag) = Tag::parse(id, self.run)
            && self.deliver(at, tag) == Some(true)
            && let Some(member) = self.members.get_mut(at)
        {
            let last = member.last_event.entry(tag.index % self.sender_count).or_default();
            self.findings.counts.out_of_order += u64::from(tag.index < *last);
            *last = tag.index.max(*last);
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    /// Each message is due at its index.
    fn tag(index: usize) -> String {
        Tag { run: 7, index, due: index as u64 }.to_string()
    }

    #[test]
    fn each_violation_is_counted() {
        let mut audit = Audit::new(7, 0..1, 2, 2).unwrap();
        for (index, seq) in [(0, 1), (4, 3), (2, 2), (2, 2), (4, 4), (1, 9)] {
            audit.on_recv(0, &tag(index), Some(seq));
        }
        audit.on_event(0, &tag(12));
        audit.on_event(0, &tag(10));
        (0..8).for_each(|index| audit.require(index, index as u64));
        assert!(!audit.is_complete());
        let expected = Counts {
            missing: 1,
            gaps: 1,
            out_of_order: 2,
            misdelivered: 1,
            duplicates: 2,
            stored_again: 1,
            disconnects: 0,
        };
        assert_eq!(audit.finish().counts, expected);
    }

    #[test]
    fn reconnected_member_needs_only_later_messages() {
        let mut audit = Audit::new(7, 0..1, 1, 1).unwrap();
        audit.on_recv(0, &tag(0), Some(1));
        audit.disconnect(0, 1);
        audit.disconnect(0, 2);
        assert!(!audit.is_complete());
        audit.set_now(3);
        audit.on_connected(0);
        (0..4).for_each(|index| audit.require(index, index as u64));
        assert!(!audit.is_complete());
        audit.on_recv(0, &tag(3), Some(4));
        assert!(audit.is_complete());
        assert_eq!(audit.finish().counts, Counts { disconnects: 1, ..Counts::default() });
    }
}
