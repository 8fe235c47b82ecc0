//! Restores with wrong clocks, compared with the model's true time.

use serde_json::json;

use super::{Fixture, INCREMENTAL, for_seeds, model::GROUPS};
use crate::{
    Error, Record, Source, Target, Trust, Window, exact, plan,
    time::{HOUR_MS, new_id},
};

const DAYS_MS: i64 = 3 * 86_400_000;

/// The error of two groups' leader, and the error and trust of the coordinator's time.
type Fault = (i64, i64, Trust);
const NO_FAULT: Fault = (0, 0, Trust::Agreed);

/// Sets the clocks, and applies entries for 2 s.
fn run_interval(fixture: &Fixture, (leader_ms, coordinator_ms, trust): Fault) {
    let mut state = fixture.model.state();
    state.leader_skew_ms = [0, leader_ms, 0, leader_ms];
    (state.coordinator_skew_ms, state.trust) = (coordinator_ms, trust);
    for _ in 0..4 {
        state.run(2);
        state.clock_ms += 500;
    }
    fixture.bucket.get().clock_ms = state.clock_ms;
}

fn true_ms(fixture: &Fixture) -> u64 {
    fixture.model.state().clock_ms
}

/// Whether the time can be restored. If so, the result is exact.
fn restores(fixture: &Fixture, time_ms: u64) -> bool {
    let target = Target::Time(time_ms);
    match plan(&fixture.repository, &target) {
        Ok(plan) => {
            let cut = fixture.restore(&target).unwrap();
            let (state, base) = (fixture.model.state(), &plan.manifest.checkpoint.cut);
            assert!(state.applied_before(time_ms + 1).contains(base), "base for {time_ms}");
            assert_eq!(cut, state.cut_at(base, time_ms), "at {time_ms}");
            true
        }
        Err(Error::NotRestorable(text)) => {
            assert!(text.contains("restorable time"), "{text}");
            false
        }
        Err(error) => panic!("{error}"),
    }
}

fn is_listed(windows: &[Window], time_ms: u64) -> bool {
    windows.iter().any(|window| (window.from_ms..=window.to_ms).contains(&time_ms))
}

#[test]
fn listed_times_are_exact_and_a_wrong_clock_costs_only_its_period() {
    let faults = [
        // Leaders that do not follow the median.
        (DAYS_MS, 0, Trust::Agreed),
        (5_000, 0, Trust::Agreed),
        (-60_000, 0, Trust::Agreed),
        (-DAYS_MS, 0, Trust::Agreed),
        // One or two nodes.
        (1_500, 0, Trust::Disputed),
        (-3_000, 0, Trust::Disputed),
        (-3_000, -3_000, Trust::Disputed),
        (-DAYS_MS, -DAYS_MS, Trust::Disputed),
        // A single node that started with a wrong clock, which only the destination disputes.
        (DAYS_MS, DAYS_MS, Trust::Alone),
        (-DAYS_MS, -DAYS_MS, Trust::Alone),
    ];
    for_seeds(faults.len() as u64, |seed| {
        let fixture = Fixture::new(seed);
        let fault = faults[usize::try_from(seed).unwrap() % faults.len()];
        let before = fixture.archive(3, |_| run_interval(&fixture, NO_FAULT));
        // A backup and a failover happen meanwhile.
        run_interval(&fixture, fault);
        fixture.archive(2, |count| {
            run_interval(&fixture, fault);
            if count == 1 {
                fixture.backup(&INCREMENTAL);
            }
        });
        fixture.archive(1, |_| run_interval(&fixture, fault));
        run_interval(&fixture, NO_FAULT);
        let after = fixture.archive(4, |_| run_interval(&fixture, NO_FAULT));

        let windows = fixture.list().windows;
        for time_ms in (before[0]..after[3]).step_by(700) {
            let is_restorable = restores(&fixture, time_ms);
            assert_eq!(is_restorable, is_listed(&windows, time_ms), "{fault:?} at {time_ms}");
            assert!(is_restorable || (before[2]..after[1]).contains(&time_ms), "{fault:?}");
        }
        assert!(windows.iter().all(|at| at.from_ms + HOUR_MS > before[0] && at.to_ms <= after[3]));
        let acknowledged = fixture.model.state().applied_before(after[3]);
        assert!(fixture.restore(&Target::Latest).unwrap().contains(&acknowledged));
    });
}

#[test]
fn destination_disputes_a_single_clock() {
    let fixture = Fixture::new(1);
    for (given, skew_ms, expected) in [
        (Trust::Agreed, DAYS_MS, (Trust::Agreed, DAYS_MS)),
        (Trust::Alone, 0, (Trust::Alone, 0)),
        (Trust::Alone, DAYS_MS, (Trust::Disputed, 0)),
        (Trust::Alone, -DAYS_MS, (Trust::Disputed, -DAYS_MS)),
    ] {
        run_interval(&fixture, (0, skew_ms, given));
        let time = crate::agreed_time(&fixture.model, &fixture.repository);
        let error_ms = time.ms.wrapping_sub(true_ms(&fixture)).cast_signed();
        assert!(time.trust == expected.0 && error_ms.abs_diff(expected.1) < 10, "{time:?}");
    }
}

/// Writes a run as release 0.3.0 did, with one checkpoint for each item of `faults`.
fn write_legacy_run(fixture: &Fixture, end: &mut (u64, Vec<u64>), faults: &[Fault]) {
    let Fixture { model, repository, .. } = fixture;
    let (start, mut id, mut segment, mut newest_ms) = (end.clone(), None, Vec::new(), 0);
    for fault in faults {
        run_interval(fixture, *fault);
        id.get_or_insert_with(|| new_id(model.now_ms()));
        let (time_ms, applied) = (model.now_ms().max(end.0 + 1), model.state().applied());
        for (group, cursor) in (0..GROUPS).zip(&mut end.1) {
            while *cursor < applied.get(group) {
                let page = model.feed(group, *cursor).unwrap();
                for entry in crate::entries(&page).map(Result::unwrap) {
                    (*cursor, newest_ms) = (entry.index, entry.time_ms.max(newest_ms));
                }
                Record { key: &group.to_be_bytes(), value: Some(&page) }.encode(&mut segment);
            }
        }
        end.0 = time_ms;
        let numbers = [time_ms].into_iter().chain(applied.0).flat_map(u64::to_be_bytes);
        Record { key: &[], value: Some(&Vec::from_iter(numbers)) }.encode(&mut segment);
    }
    let (id, cluster) = (id.unwrap(), model.state().cluster.clone());
    let document = json!({"version": 1, "body": {
        "id": id, "cluster": cluster, "newest_entry_ms": newest_ms,
        "start": {"time_ms": start.0, "cut": start.1}, "end": {"time_ms": end.0, "cut": end.1},
        "feed": {"name": format!("{id}/archive"), "objects": 1},
    }});
    repository.put(&format!("data/{id}/archive.000000"), &segment).unwrap();
    repository.put(&format!("archive/{id}"), document.to_string().as_bytes()).unwrap();
}

#[test]
fn archive_of_0_3_0_restores_exactly_or_fails() {
    let skews_ms = [DAYS_MS, 20_000, -20_000, -DAYS_MS];
    let faults = skews_ms.into_iter().flat_map(|ms| [(ms, 0), (0, ms), (ms, ms)]);
    for (seed, (leader_ms, coordinator_ms)) in (1..).zip(faults.chain([(0, 0)])) {
        let (fixture, fault) = (Fixture::new(seed), (leader_ms, coordinator_ms, Trust::Agreed));
        fixture.model.state().is_idle = true;
        let backup = fixture.backup(&INCREMENTAL);
        let start = plan(&fixture.repository, &Target::Latest).unwrap().manifest.checkpoint;
        let mut end = (start.time_ms, start.cut.0);
        write_legacy_run(&fixture, &mut end, &[NO_FAULT; 3]);
        let correct_until_ms = end.0;
        write_legacy_run(&fixture, &mut end, &[fault, fault, NO_FAULT, NO_FAULT]);
        write_legacy_run(&fixture, &mut end, &[NO_FAULT; 3]);
        for time_ms in (backup.finished_ms + 1..true_ms(&fixture) - 100).step_by(1_300) {
            // A clock that is behind may as well show that the earlier times were ahead.
            let is_unaffected = time_ms <= correct_until_ms && leader_ms.min(coordinator_ms) >= 0;
            let is_restorable = restores(&fixture, time_ms);
            assert!(is_restorable || (fault != NO_FAULT && !is_unaffected), "{fault:?} {time_ms}");
        }
        if fault == (DAYS_MS, 0, Trust::Agreed) {
            assert_eq!(fixture.list().windows.last().unwrap().to_ms, correct_until_ms);
            // The misdated entries are in the next backup, so they do not affect later times.
            fixture.backup(&INCREMENTAL);
            let times = fixture.archive(2, |_| run_interval(&fixture, NO_FAULT));
            assert!(restores(&fixture, times[1]));
            assert_eq!(fixture.list().latest_ms, Some(times[1]));
        }
    }
}

#[test]
fn recorded_periods_are_limited_without_losing_any() {
    let (mut periods, starts) = (Vec::new(), (0..1_000).step_by(10));
    for from_ms in starts.clone() {
        exact::add(&mut periods, Window { from_ms, to_ms: from_ms + 1 });
    }
    assert_eq!(periods.len(), 64);
    assert!(exact::is_exact(&periods, 5));
    assert!(starts.into_iter().all(|time_ms| !exact::is_exact(&periods, time_ms)));
}
