//! The users, channels and features of a workload, and the pace of its clients.

use std::time::Duration;

use jindou_history::Limits;

use crate::{Channel, SimRng};

/// The group that receives bursts.
pub const BURST_GROUP: &str = "crowd";
/// The writers that send them, and nothing else.
pub const BURST_WRITERS: [&str; 2] = ["b0", "b1"];
/// Offline members of that group.
const BURST_GROUP_SIZE: usize = 200;
/// Long uids make a member list large on the links at little CPU cost.
const CROWD_UID_SIZE: usize = 120;

/// Optional client behaviour.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WorkloadFeature {
    /// Writers reuse a `client_msg_no` with a different payload.
    ReusedMsgNo,
    /// Readers mark read or delete up to a given message. So does an outsider.
    ReadMarks,
    /// Devices sleep or read slowly. They continue on the same connection, unless their output has overflowed.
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
    /// Viewers watch a room, while a backend sends to it, changes its settings and kicks users.
    Rooms,
    /// Users create data and are then erased, and others register their uids.
    Erasure,
    /// A user calls the client API while being removed from a group and added again.
    ClientApi,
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

    /// Whether its checks hold across a forced recovery.
    pub fn allows_lost_writes(self) -> bool {
        matches!(self, Self::ReusedMsgNo | Self::ReadMarks | Self::Sleep)
    }

    /// Whether the nodes must run the retention and erasure jobs.
    pub fn needs_jobs(self) -> bool {
        matches!(self, Self::Changes | Self::Erasure)
    }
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

/// What depends on the speed of the cluster and the cost of a run.
#[derive(Clone, Copy, Debug)]
pub struct Tuning {
    /// The limits that the history will be checked against.
    pub limits: Limits,
    /// A connection that does not respond to pings for this long is closed.
    pub heartbeat_timeout: Duration,
    /// Must exceed [`Limits::response`].
    pub request_timeout: Duration,
    /// The timeout of a reader's sync, during which it sends no pings.
    pub sync_timeout: Duration,
    /// The backend repeats each kind of read after a few of these.
    pub read_interval: Duration,
    /// The longest times that a visitor stays online and offline, in seconds.
    pub visit_max_s: u64,
    pub absence_max_s: u64,
    /// Maximum SENDs in flight per connection.
    pub send_window: usize,
    /// How far a writer's schedule may fall behind before sends are skipped.
    pub send_backlog: Duration,
    /// Payloads end with up to this many random bytes.
    pub padding_max: usize,
    /// Successive membership changes and HTTP sends use different nodes, and the sends overlap.
    pub rotates_nodes: bool,
    /// A failed membership change may still be applied after its retry has succeeded.
    pub has_late_requests: bool,
}

impl Default for Tuning {
    /// For short runs under virtual time.
    fn default() -> Self {
        // Some requests query two Raft groups in sequence, with 5 s for each.
        let request_timeout = Duration::from_secs(11);
        Self {
            limits: Limits::default(),
            heartbeat_timeout: Duration::from_secs(3),
            request_timeout,
            sync_timeout: request_timeout,
            read_interval: Duration::from_millis(100),
            visit_max_s: 8,
            absence_max_s: 10,
            send_window: 8,
            send_backlog: Duration::from_secs(5),
            padding_max: 0,
            rotates_nodes: false,
            has_late_requests: true,
        }
    }
}

/// The users and channels of a run.
#[derive(Default)]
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
    /// Users without channels that connect and disconnect.
    pub visitors: Vec<String>,
    /// The interval between one writer's sends.
    pub send_interval: Duration,
    pub features: Vec<WorkloadFeature>,
    pub tuning: Tuning,
    /// Appended to the names that features choose, so that workloads can follow each other on one cluster.
    pub suffix: String,
}

impl WorkloadPlan {
    /// Generates a small plan: many short runs find more bugs than one long run.
    pub fn new(rng: &mut SimRng, client_count_max: usize) -> Self {
        let writers = (2 + rng.below(3)).min(client_count_max);
        let readers = (1 + rng.below(3)).min(client_count_max);
        let writer = |n| WriterPlan { uid: format!("w{n}"), by_http: n == 2, channels: Vec::new() };
        let mut plan = Self {
            writers: (0..writers).map(writer).collect(),
            visitors: rng.chance(50).then(|| "v".to_owned()).into_iter().collect(),
            send_interval: Duration::from_millis(rng.between(50, 900)),
            ..Self::default()
        };
        for n in 0..readers {
            let devices = if rng.chance(30) { vec![0, 1] } else { vec![0] };
            plan.readers.push(ReaderPlan { uid: format!("r{n}"), devices, channels: Vec::new() });
        }
        for n in 0..1 + rng.below(3) {
            let (id, members) =
                (format!("g{n}"), Vec::from_iter((0..readers).filter(|_| rng.chance(70))));
            plan.add_group(&id, &Vec::from_iter(0..writers), &members);
            if let (0, Some(reader)) = (n, members.first()) {
                plan.add_churn(&id, *reader);
            }
        }
        for n in 0..1 + rng.below(3) {
            plan.add_chat(n % writers, rng.below(readers));
        }
        plan
    }

    /// Adds the person channel of a writer and a reader, given by index, unless it exists.
    pub fn add_chat(&mut self, writer: usize, reader: usize) {
        let (writer, reader) = (&mut self.writers[writer], &mut self.readers[reader]);
        let channel = Channel::person(&reader.uid);
        if !writer.channels.contains(&channel) {
            writer.channels.push(channel);
            reader.channels.push(Channel::person(&writer.uid));
            self.persons.push((writer.uid.clone(), reader.uid.clone()));
        }
    }

    /// Adds a group of writers and readers, given by index. Returns its member list.
    pub fn add_group(
        &mut self,
        id: &str,
        writers: &[usize],
        readers: &[usize],
    ) -> &mut Vec<String> {
        let (group, mut members) = (Channel::group(id), Vec::new());
        for index in writers {
            self.writers[*index].channels.push(group.clone());
            members.push(self.writers[*index].uid.clone());
        }
        for index in readers {
            self.readers[*index].channels.push(group.clone());
            members.push(self.readers[*index].uid.clone());
        }
        &mut self.groups.push_mut((group, members)).1
    }

    /// Lets a reader, given by index, leave and rejoin a group.
    pub fn add_churn(&mut self, group: &str, reader: usize) {
        self.churn.push((Channel::group(group), self.readers[reader].uid.clone()));
    }

    /// Adds a few members that never connect to every group.
    pub fn add_offline_members(&mut self) {
        let uids = ["o0", "o1", "o2"].map(str::to_owned);
        self.groups.iter_mut().for_each(|(_, members)| members.extend_from_slice(&uids));
        self.never_online.extend(uids);
    }

    /// Adds the group and the writers of [`WorkloadFeature::Bursts`]. All readers are members.
    pub fn add_burst_group(&mut self) {
        let first = self.writers.len();
        let writer =
            |uid: &str| WriterPlan { uid: uid.to_owned(), by_http: false, channels: Vec::new() };
        self.writers.extend(BURST_WRITERS.map(writer));
        self.never_online.extend((0..BURST_GROUP_SIZE).map(|n| format!("{n:o<CROWD_UID_SIZE$}")));
        let (writers, readers) =
            (Vec::from_iter(first..self.writers.len()), Vec::from_iter(0..self.readers.len()));
        let offline = self.never_online.clone();
        self.add_group(BURST_GROUP, &writers, &readers).extend(offline);
    }

    /// The name of a feature's user or channel.
    pub(crate) fn name(&self, base: &str) -> String {
        format!("{base}{}", self.suffix)
    }

    /// Whether members leave and rejoin this channel.
    pub(crate) fn has_churn(&self, channel: &Channel) -> bool {
        channel.id == BURST_GROUP || self.churn.iter().any(|(group, _)| group == channel)
    }

    /// Whether this user may leave and rejoin the channel.
    pub(crate) fn is_churned(&self, channel: &Channel, uid: &str) -> bool {
        channel.id == BURST_GROUP || self.churn.iter().any(|(of, who)| of == channel && who == uid)
    }
}
