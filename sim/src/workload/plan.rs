//! Generates the users and channels of a workload.

use std::time::Duration;

use crate::{client::Channel, runtime::SimRng};

/// The group that receives bursts.
pub(super) const BURST_GROUP: &str = "crowd";
/// The writers that send them, and nothing else.
pub(super) const BURST_WRITERS: [&str; 2] = ["b0", "b1"];
/// Offline members of that group.
const BURST_GROUP_SIZE: usize = 200;
/// Long uids make a member list large on the links at little CPU cost.
const CROWD_UID_SIZE: usize = 120;

/// Optional client behaviour.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WorkloadFeature {
    /// Writers reuse a `client_msg_no` with a different payload.
    ReusedMsgNo,
    /// Readers mark read or delete up to a given message.
    ReadMarks,
    /// Devices sleep, and wake up on the same connection.
    Sleep,
    /// Clients use the binary protocol, and some payloads exceed the frame limit.
    Large,
    /// A backend streams deltas.
    Streams,
    /// Status and offline webhooks are enabled. Devices log in with tokens, some lose connectivity,
    /// and visitors are logged out.
    Webhooks,
    /// A hook moderates sends: it passes, modifies or times out.
    Hook,
    /// Writers send bursts into a group with many offline members, while members leave and rejoin.
    Bursts,
    /// Recipients of direct messages block their sender.
    Blocks,
    /// Backends edit, remove and trim messages. Retention and expiry are enabled.
    Changes,
}

impl WorkloadFeature {
    /// Features enabled in one run in four. The others cost more and are rarer.
    pub const COMMON: [Self; 8] = [
        Self::ReusedMsgNo,
        Self::ReadMarks,
        Self::Sleep,
        Self::Large,
        Self::Streams,
        Self::Webhooks,
        Self::Hook,
        Self::Blocks,
    ];
}

/// A sending user.
pub struct WriterPlan {
    pub uid: String,
    /// Over HTTP instead of a session.
    pub by_http: bool,
    /// Used round-robin.
    pub channels: Vec<Channel>,
}

/// A receiving user with one or two devices.
pub struct ReaderPlan {
    pub uid: String,
    /// Device flags, one session each.
    pub devices: Vec<u8>,
    pub channels: Vec<Channel>,
}

/// The users and channels of a run.
pub struct WorkloadPlan {
    pub writers: Vec<WriterPlan>,
    pub readers: Vec<ReaderPlan>,
    /// Groups, with their members.
    pub groups: Vec<(Channel, Vec<String>)>,
    /// The writer and reader of each person channel.
    pub persons: Vec<(String, String)>,
    /// Group channels with a reader that leaves and rejoins.
    pub churn: Vec<(Channel, String)>,
    /// Members that never connect.
    pub never_online: Vec<String>,
    /// A user without channels that connects and disconnects.
    pub visitor: Option<String>,
    pub send_interval: Duration,
}

impl WorkloadPlan {
    /// Generates a small plan: many short runs find more bugs than one long run.
    pub fn new(rng: &mut SimRng, client_count_max: usize) -> Self {
        let writers = (2 + rng.below(3)).min(client_count_max);
        let readers = (1 + rng.below(3)).min(client_count_max);
        let writer = |n| WriterPlan { uid: format!("w{n}"), by_http: n == 2, channels: Vec::new() };
        let mut plan = Self {
            writers: (0..writers).map(writer).collect(),
            readers: Vec::new(),
            groups: Vec::new(),
            persons: Vec::new(),
            churn: Vec::new(),
            never_online: Vec::new(),
            visitor: rng.chance(50).then(|| "v".to_owned()),
            send_interval: Duration::from_millis(rng.between(50, 900)),
        };
        for n in 0..readers {
            let devices = if rng.chance(30) { vec![0, 1] } else { vec![0] };
            plan.readers.push(ReaderPlan { uid: format!("r{n}"), devices, channels: Vec::new() });
        }
        for n in 0..1 + rng.below(3) {
            plan.add_group(n, rng);
        }
        for n in 0..1 + rng.below(3) {
            let writer = &mut plan.writers[n % writers];
            let reader = &mut plan.readers[rng.below(readers)];
            let channel = Channel::person(&reader.uid);
            if writer.channels.contains(&channel) {
                continue;
            }
            writer.channels.push(channel);
            reader.channels.push(Channel::person(&writer.uid));
            plan.persons.push((writer.uid.clone(), reader.uid.clone()));
        }
        plan
    }

    /// Adds a few members that never connect to every group.
    pub fn add_offline_members(&mut self) {
        let uids = ["o0", "o1", "o2"].map(str::to_owned);
        self.groups.iter_mut().for_each(|(_, members)| members.extend_from_slice(&uids));
        self.never_online.extend(uids);
    }

    /// Adds the group and the writers of [`WorkloadFeature::Bursts`]. All readers are members.
    pub fn add_burst_group(&mut self) {
        let group = Channel::group(BURST_GROUP);
        let mut members = BURST_WRITERS.map(str::to_owned).to_vec();
        for uid in members.clone() {
            self.writers.push(WriterPlan { uid, by_http: false, channels: vec![group.clone()] });
        }
        for reader in &mut self.readers {
            reader.channels.push(group.clone());
            members.push(reader.uid.clone());
        }
        self.never_online.extend((0..BURST_GROUP_SIZE).map(|n| format!("{n:o<CROWD_UID_SIZE$}")));
        members.extend_from_slice(&self.never_online);
        self.groups.push((group, members));
    }

    /// Whether members leave and rejoin this channel.
    pub(super) fn has_churn(&self, channel: &Channel) -> bool {
        channel.id == BURST_GROUP || self.churn.iter().any(|(group, _)| group == channel)
    }

    fn add_group(&mut self, n: usize, rng: &mut SimRng) {
        let group = Channel::group(&format!("g{n}"));
        let mut members = Vec::new();
        for writer in &mut self.writers {
            writer.channels.push(group.clone());
            members.push(writer.uid.clone());
        }
        for reader in &mut self.readers {
            if rng.chance(70) {
                reader.channels.push(group.clone());
                members.push(reader.uid.clone());
                if n == 0 && self.churn.is_empty() {
                    self.churn.push((group.clone(), reader.uid.clone()));
                }
            }
        }
        self.groups.push((group, members));
    }
}
