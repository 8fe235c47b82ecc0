//! Runs the outage tracker, the planner and the status together, on a model of four nodes.

#![expect(clippy::indexing_slicing, reason = "tests")]

use std::{collections::BTreeSet, time::Duration};

use jindou_core::{
    effect::Now,
    model::id::{NodeId, RaftGroupId},
};

use super::{
    cluster_view::{ClusterView, NodeReport},
    healing::{HealingBlocker, HealingState, healing},
    outage::OutageTracker,
    plan::plan,
};
use crate::{
    METADATA_GROUP,
    control::{
        Settings,
        message::{DiskReport, GroupReport, Vitals},
        metadata::{Member, MemberStatus, SharedMetadata, drained_entry, node_entry, outage_entry},
        tests::settings,
    },
    placement::{Step, replicas},
};

const FAILING: NodeId = NodeId(4);
const HEAL_AFTER_S: u64 = 1_800;
const REPLICA_SIZE: u64 = 1_000;

/// Node 1 leads the metadata group, and node 4 starts offline.
struct Model {
    settings: Settings,
    metadata: SharedMetadata,
    tracker: OutageTracker,
    now: Now,
    term: u64,
    groups: Vec<GroupReport>,
    online: BTreeSet<u64>,
    /// The nodes to which node 2 has links.
    linked: Vec<u64>,
    room: u64,
}

impl Model {
    fn new() -> Self {
        let nodes = [1, 2, 3, 4].map(NodeId);
        let group = |slot, voters: Vec<NodeId>| {
            let voters: Vec<u64> = voters.iter().map(|voter| voter.0).collect();
            let leader = voters.iter().copied().find(|voter| *voter != FAILING.0);
            GroupReport { slot, leader, voters, ..GroupReport::default() }
        };
        let mut groups: Vec<_> =
            (0..8).map(|slot| group(slot, replicas(RaftGroupId(slot), &nodes, 3))).collect();
        groups.push(group(METADATA_GROUP.0, nodes.to_vec()));
        let heal_after = Some(Duration::from_secs(HEAL_AFTER_S));
        let model = Self {
            settings: Settings { heal_after, group_count: 8, ..settings(1) },
            metadata: SharedMetadata::default(),
            tracker: OutageTracker::default(),
            now: Now::default(),
            term: 1,
            groups,
            online: [1, 2, 3].into(),
            linked: Vec::new(),
            room: u64::MAX,
        };
        let (addr, api_url) = Default::default();
        let member = Member { addr, api_url, status: MemberStatus::Joined, created_at: 0 };
        nodes.into_iter().for_each(|node| model.write(node_entry(node, &member)));
        model
    }

    fn dead() -> Self {
        let mut model = Self::new();
        model.run(HEAL_AFTER_S + 1);
        assert!(model.is_dead());
        model
    }

    fn write(&self, (key, value): (String, Vec<u8>)) {
        self.metadata.apply(&key, &value.into());
    }

    fn view(&self) -> ClusterView {
        let mut view = ClusterView::default();
        for node in &self.online {
            let held = self.groups.iter().filter(|group| group.voters.contains(node));
            let report = |group: &GroupReport| GroupReport {
                leads: group.leader == Some(*node),
                term: self.term,
                ..group.clone()
            };
            let groups: Vec<_> = held.map(report).collect();
            let count = groups.iter().filter(|group| group.slot != METADATA_GROUP.0).count();
            let disk = DiskReport { data_size: count as u64 * REPLICA_SIZE, room: self.room };
            let linked = if *node == 2 { self.linked.clone() } else { Vec::new() };
            let vitals = Vitals { linked, disk, ..Vitals::default() };
            view.add(NodeId(*node), NodeReport { groups, vitals, ..NodeReport::default() });
        }
        view
    }

    /// One round per second. The wall clock jumps by a day in each.
    fn run(&mut self, seconds: u64) {
        let view = self.view();
        for _ in 0..seconds {
            self.now.mono_ms += 1_000;
            self.now.unix_ms += 86_400_000;
            let metadata = self.metadata.read(Clone::clone);
            for (node, outage) in self.tracker.update(&self.settings, &metadata, &view, self.now) {
                self.write(outage_entry(node, outage));
            }
        }
    }

    fn is_dead(&self) -> bool {
        self.metadata.read(|metadata| metadata.is_dead(FAILING))
    }

    fn state(&self) -> Option<HealingState> {
        let all = self.metadata.read(|metadata| healing(&self.settings, metadata, &self.view()));
        all.get(&FAILING).map(|healing| healing.state)
    }

    /// The planned voter sets, with the index of their group.
    fn changes(&self) -> Vec<(usize, Vec<u64>)> {
        let steps = self
            .metadata
            .read(|metadata| plan(metadata, &self.view(), self.settings.target_replicas(metadata)));
        let change = |step| match step {
            Step::SetVoters { raft_group, voters } => Some((
                self.groups.iter().position(|group| group.slot == raft_group.0)?,
                voters.iter().map(|voter| voter.0).collect(),
            )),
            Step::Transfer { .. } => None,
        };
        steps.into_iter().filter_map(change).collect()
    }

    /// The planned copies: the index of the group, and the target.
    fn copies(&self) -> Vec<(usize, u64)> {
        let target = |(index, voters): (usize, Vec<u64>)| {
            let group: &GroupReport = &self.groups[index];
            let new = voters.into_iter().find(|voter| !group.voters.contains(voter))?;
            (group.slot != METADATA_GROUP.0).then_some((index, new))
        };
        self.changes().into_iter().filter_map(target).collect()
    }

    fn converge(&mut self) {
        for _ in 0..20 {
            for (index, voters) in self.changes() {
                let group = &mut self.groups[index];
                group.leader = group.leader.filter(|id| voters.contains(id)).or(Some(voters[0]));
                group.voters = voters;
            }
        }
        assert_eq!(self.changes(), []);
    }

    fn groups_of_failing(&self) -> usize {
        self.groups.iter().filter(|group| group.voters.contains(&FAILING.0)).count()
    }
}

#[test]
fn replicas_are_rebuilt_after_the_delay_and_return_with_their_node() {
    let mut model = Model::new();
    model.run(HEAL_AFTER_S);
    assert_eq!(model.state(), Some(HealingState::Waiting { seconds_left: 5, blocker: None }));
    assert_eq!(model.changes(), []);
    model.run(1);
    assert_eq!(model.state(), Some(HealingState::Rebuilding { groups_left: 6 }));
    model.converge();
    assert!(model.groups.iter().all(|group| group.voters.len() == 3), "the metadata group too");
    assert_eq!((model.groups_of_failing(), model.state()), (0, Some(HealingState::Rebuilt)));
    model.run(1);
    assert!(model.metadata.read(|metadata| metadata.outages[&FAILING].is_vacated));

    model.online.insert(FAILING.0);
    model.run(60);
    assert_eq!((model.state(), model.copies()), (Some(HealingState::Returned), Vec::new()));
    model.run(1);
    model.converge();
    assert_eq!((model.groups_of_failing(), model.state()), (7, None));
}

#[test]
fn healed_node_neither_raises_the_replica_count_nor_blocks_a_removal() {
    let mut model = Model::dead();
    model.converge();
    model.run(1);
    model.online.insert(5);
    for (status, voter_count) in [(MemberStatus::Joined, 4), (MemberStatus::Leaving, 3)] {
        let (addr, api_url) = Default::default();
        model.write(node_entry(NodeId(5), &Member { addr, api_url, status, created_at: 0 }));
        model.converge();
        assert!(model.groups[..8].iter().all(|group| group.voters.len() == 3));
        assert_eq!(model.groups[8].voters.len(), voter_count);
    }
}

#[test]
fn changes_of_leader_neither_hasten_nor_prevent_healing() {
    let mut model = Model::new();
    let mut seconds = 0;
    while !model.is_dead() {
        // The next leader's monotonic clock is unrelated.
        model.term += 1;
        model.now.mono_ms = model.term % 3 * 10_000_000;
        model.run(20);
        seconds += 20;
        assert!(seconds <= HEAL_AFTER_S * 3 / 2);
    }
    assert!(seconds > HEAL_AFTER_S);
}

#[test]
fn paused_or_isolated_leader_does_not_count() {
    let mut model = Model::new();
    model.run(10);
    model.now.mono_ms += HEAL_AFTER_S * 1_000;
    model.run(1);
    model.groups[8].leader = None;
    model.run(HEAL_AFTER_S);
    assert!(!model.is_dead());
    assert_eq!(model.state(), Some(HealingState::Blocked(HealingBlocker::NoQuorum)));
}

#[test]
fn only_a_lasting_return_resets_the_count() {
    for (online_s, is_dead) in [(30, true), (90, false)] {
        let mut model = Model::new();
        for _ in 0..4 {
            model.online.insert(FAILING.0);
            model.run(online_s);
            model.online.remove(&FAILING.0);
            model.run(HEAL_AFTER_S / 3);
        }
        assert_eq!(model.is_dead(), is_dead, "{online_s} s online");
    }
}

#[test]
fn reachable_or_drained_node_is_not_healed_nor_any_when_it_is_off() {
    let changes: [fn(&mut Model); 3] = [
        |model| model.linked = vec![FAILING.0],
        |model| model.write(drained_entry(FAILING, true)),
        |model| model.settings.heal_after = None,
    ];
    for change in changes {
        for mut model in [Model::new(), Model::dead()] {
            change(&mut model);
            model.run(HEAL_AFTER_S + 1);
            assert_eq!((model.state(), model.changes()), (None, Vec::new()));
        }
    }
}

#[test]
fn copies_are_limited_and_continue() {
    let mut model = Model::dead();
    let copies = model.copies();
    assert_eq!(copies.len(), 2);
    for (index, target) in &copies {
        model.groups[*index].learners = vec![*target];
    }
    // They have used most of the space.
    model.room = 1;
    assert_eq!(model.copies(), copies);
    model.room = 0;
    assert_eq!(model.copies(), []);
}

#[test]
fn no_copy_starts_that_would_reach_the_reserve() {
    let mut model = Model::dead();
    model.room = 4 * REPLICA_SIZE - 1;
    assert_eq!(model.copies(), []);
    assert_eq!(model.state(), Some(HealingState::Blocked(HealingBlocker::DiskReserve)));
    // Only node 3 is spare, and it has room for one replica.
    model.room += 1;
    for group in &mut model.groups[..8] {
        (group.voters, group.leader) = (vec![1, 2, 4], Some(1));
    }
    let copies = model.copies();
    assert_eq!(copies.len(), 1);
    model.groups[copies[0].0].learners = vec![3];
    assert_eq!(model.copies(), copies);
}

#[test]
fn large_groups_wait_for_space_without_blocking_the_others() {
    let mut model = Model::dead();
    for (index, _) in model.copies() {
        model.groups[index].size = Some(3 * REPLICA_SIZE);
    }
    model.room = 4 * 3 * REPLICA_SIZE - 1;
    assert_eq!(model.copies().len(), 2);
    model.converge();
    assert!(model.groups.iter().all(|of| of.voters.contains(&FAILING.0) == of.size.is_some()));
    assert_eq!(model.state(), Some(HealingState::Blocked(HealingBlocker::DiskReserve)));
    model.room += 1;
    model.converge();
    assert_eq!(model.state(), Some(HealingState::Rebuilt));
}

/// Its disk still holds the replicas that it has lost.
#[test]
fn returned_node_without_space_receives_only_missing_replicas() {
    let mut model = Model::dead();
    model.converge();
    model.online.insert(FAILING.0);
    model.run(61);
    assert_ne!(model.copies(), []);
    model.room = REPLICA_SIZE;
    assert_eq!(model.copies(), []);
    model.groups[0].voters.pop();
    assert!(model.copies().iter().any(|(index, _)| *index == 0));
}

#[test]
fn status_names_what_blocks_healing() {
    let blocked = |blocker| (Some(HealingState::Blocked(blocker)), Vec::new());
    let mut model = Model::dead();
    model.groups.iter_mut().for_each(|group| group.voters = vec![1, 2, 3, 4]);
    assert_eq!(model.state(), blocked(HealingBlocker::NoSpareNode).0);
    model.groups[..8].iter_mut().for_each(|group| group.leader = None);
    assert_eq!((model.state(), model.copies()), blocked(HealingBlocker::NoQuorum));
}

#[test]
fn status_promises_no_healing_without_a_spare_node() {
    let mut model = Model::new();
    model.groups.iter_mut().for_each(|group| group.voters = vec![1, 2, 3, 4]);
    model.run(10);
    let text = model.state().map(|state| state.to_string()).unwrap_or_default();
    assert!(
        text.starts_with("offline; its replicas cannot be rebuilt: there is no spare"),
        "{text}"
    );
}
