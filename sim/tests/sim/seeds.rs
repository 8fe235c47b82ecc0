//! The seeds run for every change. To run more: `cargo xtask sim --seeds 10000`.

use std::{collections::BTreeSet, sync::Mutex, time::Duration};

use jindou_core::model::content_epoch::SEQ_MARGIN;
use jindou_sim::{
    Case, Outcome, TraceLevel,
    faults::FaultScenario::{
        self, ClockJump, ForcedRecovery, Kill, KillAll, NodeLoss, Partition, Rolling, Upgrade,
        Wipe, ZoneLoss,
    },
    history::{BARRED, ErasureState, History, ItemKind, Limits, Source, Stay},
    run_case,
    runner::case::{Startup, Topology},
    sweep,
    workload::{OUTSIDER, WorkloadFeature},
};

#[test]
fn g1_to_g16_hold_for_a_few_seeds() {
    check_seeds(0..25);
}

#[test]
fn g1_to_g16_hold_under_random_faults() {
    check_seeds(25..200);
}

fn check_seeds(seeds: std::ops::Range<u64>) {
    let broken = Mutex::new(Vec::new());
    sweep(seeds, |seed| {
        for violation in run_case(&Case::from_seed(seed), TraceLevel::None).violations {
            broken.lock().unwrap().push(format!("seed {seed}: {violation}"));
        }
    });
    let broken = broken.into_inner().unwrap();
    assert!(broken.is_empty(), "{}\nreplay: cargo xtask sim --seed N --trace", broken.join("\n"));
}

/// One short run of each outage. For random ones: `cargo xtask sim --large --seeds 1000`.
#[test]
fn large_clusters_survive_the_loss_of_zones_nodes_and_quorums() {
    let cases = [(9, ZoneLoss), (4, NodeLoss), (5, ForcedRecovery)];
    for (seed, (node_count, fault)) in (0..).zip(cases) {
        let topology = Topology {
            zone_count: 3,
            is_labelled: true,
            replica_count: Some(3),
            heal_after: Some(Duration::from_secs(6)),
        };
        let case = Case {
            raft_group_count: 3,
            topology,
            faults: vec![fault],
            probes_health: true,
            ..Case::minimal(seed, node_count)
        };
        let Outcome { violations, history, .. } = run_case(&case, TraceLevel::None);
        assert_eq!(violations, [], "{case:?}");
        assert_eq!(history.faults[0].quorum, fault != ForcedRecovery, "{case:?}");
        let mut seqs = history.reads.iter().flat_map(|read| &read.messages).map(|one| one.seq);
        let has_gap = seqs.any(|seq| u64::from(seq) > SEQ_MARGIN);
        assert_eq!(has_gap, fault == ForcedRecovery, "{case:?}");
    }
}

/// Its leaders have the same terms, so they could seem to have replaced this cluster's entries.
#[test]
fn another_cluster_makes_no_message_look_revived() {
    for seed in 0..4 {
        let faults = vec![FaultScenario::Foreign, ForcedRecovery];
        let case = Case { raft_group_count: 3, faults, ..Case::minimal(seed, 3) };
        let Outcome { violations, history, .. } = run_case(&case, TraceLevel::None);
        let recovery = &history.recoveries[0];
        let mut earlier = history.pushes.iter().filter(|push| push.at < recovery.lost);
        assert!(!earlier.any(|push| recovery.revived.contains(&push.message.id)), "{case:?}");
        assert_eq!(violations, [], "{case:?}");
    }
}

/// Runs features on three nodes, once per pair of faults. Returns the checked histories.
fn run_features(features: &[WorkloadFeature], scenarios: &[[FaultScenario; 2]]) -> Vec<History> {
    let run = |(seed, faults): (u64, &[FaultScenario; 2])| {
        let case = Case {
            node_count: 3,
            startup: Startup::Together,
            faults: faults.to_vec(),
            features: features.to_vec(),
            client_count_max: 1,
            ..Case::unconstrained(seed)
        };
        let outcome = run_case(&case, TraceLevel::None);
        assert_eq!(outcome.violations, [], "{case:?}");
        outcome.history
    };
    (0..).zip(scenarios).map(run).collect()
}

/// A wiped node receives a snapshot, and a partitioned one returns with outdated content.
#[test]
fn changes_survive_failover_snapshots_and_a_wrong_clock() {
    let scenarios = [[Kill, Wipe], [Partition, Rolling], [ClockJump, Kill], [Upgrade, KillAll]];
    let features =
        [WorkloadFeature::Changes, WorkloadFeature::Webhooks, WorkloadFeature::ReadMarks];
    let histories = run_features(&features, &scenarios);
    for source in Source::ALL {
        let checked = |History { changes, faults, .. }: &History| {
            let later = changes.sightings.iter().filter(|seen| seen.at > faults[0].start);
            later
                .filter(|seen| {
                    seen.source == source && !seen.is_excused(faults, &Limits::default())
                })
                .count()
        };
        let count: usize = histories.iter().map(checked).sum();
        assert!(count > 0, "no {source:?} was checked after a fault");
    }
    for History { conversations, faults, .. } in &histories {
        let is_checked =
            conversations.iter().any(|seen| seen.uid == OUTSIDER && seen.start > faults[0].start);
        assert!(is_checked, "the outsider listed nothing after {:?}", faults[0]);
    }
}

/// Viewers also join on a wiped node that does not know the cluster's entry format yet.
#[test]
fn rooms_deliver_and_bar_across_faults() {
    let scenarios = [[Kill, Wipe], [Partition, Rolling], [Wipe, Wipe], [Upgrade, KillAll]];
    let histories = run_features(&[WorkloadFeature::Rooms], &scenarios);
    for History { room, .. } in &histories {
        let deliveries: usize = room.stays.iter().map(|stay| stay.received.len()).sum();
        assert!(room.messages.is_some() && deliveries > 50, "{deliveries} deliveries");
        assert!(room.stays.iter().any(|stay| stay.removed.is_some()));
        assert!(room.stays.iter().any(|stay| stay.reason == BARRED));
        assert!(room.sends.iter().any(|send| send.stay.is_some()));
    }
    let fault = &histories[0].faults[0];
    let survives = |stay: &Stay| {
        stay.joined < fault.start && stay.received.iter().any(|(at, _)| *at > fault.end)
    };
    assert!(histories[0].room.stays.iter().any(survives), "no viewer stayed during {fault:?}");
}

#[test]
fn client_api_denies_removed_members_across_faults() {
    let scenarios = [[Kill, Wipe], [Partition, Rolling], [Upgrade, KillAll]];
    let mut checked = BTreeSet::new();
    for History { access, faults, .. } in run_features(&[WorkloadFeature::ClientApi], &scenarios) {
        let later = access.calls.iter().filter(|call| call.start > faults[0].start);
        let certain = later.filter(|call| access.is_member_during(call).is_some());
        checked.extend(certain.map(|call| (call.path.clone(), call.is_allowed)));
    }
    assert_eq!(
        checked.len(),
        20,
        "each of nine client routes and the backend's is allowed and denied: {checked:?}"
    );
}

#[test]
fn erasures_finish_across_faults() {
    let scenarios = [[Kill, Wipe], [Partition, Rolling], [KillAll, KillAll], [Upgrade, Kill]];
    let (mut interrupted, mut checked) = (0, BTreeSet::new());
    let features = [WorkloadFeature::Erasure, WorkloadFeature::Webhooks];
    for History { erasures, faults, .. } in run_features(&features, &scenarios) {
        assert!(!erasures.is_empty());
        for erasure in erasures {
            let done = erasure.states.iter().find(|read| read.state == ErasureState::Done).unwrap();
            let running = erasure.acked..done.start;
            interrupted += faults.iter().filter(|fault| running.contains(&fault.start)).count();
            assert!(erasure.views.len() >= 3, "{erasure:?}");
            if erasure.next_owner.is_some_and(|owner| owner.reasons.len() >= 2) {
                checked.extend(erasure.before.iter().map(|item| item.kind));
            }
        }
    }
    assert!(interrupted >= 3, "only {interrupted} faults began during an erasure");
    assert_eq!(checked, ItemKind::ALL.into(), "the data that a next owner did not inherit");
}
