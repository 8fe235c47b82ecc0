//! The schedule in virtual time. A task takes one second, so a backup and its prune take three.

#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

mod world;

use anyhow::ensure;
use proptest::{collection::vec, prelude::*, test_runner::RngSeed};

use self::world::World;
use super::*;

const DAY: Duration = Duration::from_hours(24);
const WEEK: Duration = Duration::from_hours(7 * 24);
const MINUTE: Duration = Duration::from_mins(1);

/// The default settings.
const DIRECTORY: Settings = Settings {
    interval: DAY,
    archive_on: true,
    retention: WEEK,
    verify_interval: WEEK,
    is_directory: true,
};
const BUCKET: Settings = Settings { is_directory: false, ..DIRECTORY };
const DAILY: Settings = Settings { archive_on: false, ..DIRECTORY };
const EVERY_MINUTE: Settings = Settings { interval: MINUTE, ..DAILY };

#[test]
fn jobs_run_at_their_intervals() {
    let mut world =
        World::new(Settings { interval: 150 * MINUTE, verify_interval: 120 * MINUTE, ..DAILY });
    world.run(3 * 3600);
    assert_eq!(world.gaps(&Task::Create), [9003]);
    assert_eq!(world.gaps(&Task::Verify(String::new())), [7201]);
    assert_eq!(world.gaps(&Task::Check).iter().max(), Some(&601));
    assert_eq!(world.gaps(&Task::Prune), [3600, 3600, 1800, 4], "also around a backup");
}

#[test]
fn outage_is_retried_with_backoff_and_its_error_outlasts_a_failover() {
    let mut world = World::new(DIRECTORY);
    (world.model.is_down, world.started) = (true, Vec::new());
    world.run(120);
    assert_eq!(world.gaps(&Task::Archive), [3, 6, 12, 24, 31, 31]);
    world.handle(Event::RoleLost);
    world.run(5);
    assert_eq!((world.status.failing_since_ms, world.status.restorable_ms), (31_000, 30_000));
    world.model.is_down = false;
    world.run(30);
    assert_eq!((world.status.failing_since_ms, world.status.integrity.loss_found_ms), (0, 0));
    assert!(world.status.restorable_ms + 10_000 > world.model.now_ms);
}

/// No backup is due for a day, so each new one replaces a loss.
#[test]
fn corrupt_or_emptied_bucket_gets_a_new_backup() {
    for archive_on in [false, true] {
        for (is_emptied, restarts) in [(false, false), (true, false), (true, true)] {
            let mut world = World::new(Settings {
                verify_interval: Duration::from_secs(9),
                archive_on,
                ..BUCKET
            });
            assert_eq!(world.status.integrity.loss, "");
            match is_emptied {
                true => drop(world.model.empty()),
                false => world.model.is_corrupt = true,
            }
            if restarts {
                world.handle(Event::RoleLost);
            }
            world.run(30);
            let BackupStatus { backups, integrity, restorable_ms, .. } = &world.status;
            assert_eq!((backups.len(), world.status.error()), (1, None));
            assert!(backups[0].time_ms.min(*restorable_ms).min(integrity.loss_found_ms) > 30_000);
            assert_eq!(integrity.loss.contains("repository.json"), is_emptied);
        }
    }
}

#[test]
fn loss_that_the_destination_cannot_record_gets_a_new_backup() {
    let mut world = World::new(DAILY);
    world.handle(Event::RoleLost);
    world.status.integrity.restorable_ms_max = Some(0);
    world.run(30);
    assert!(world.status.restorable_ms > 30_000, "{:?}", world.status);
}

#[test]
fn destination_that_loses_every_backup_gets_one_per_check_interval() {
    let mut world = World::new(DAILY);
    for _ in 0..100 {
        world.model.damage();
        world.model.manual_ms += 1;
        world.run(10);
    }
    assert_eq!(world.gaps(&Task::Create)[1..], [603]);
}

#[test]
fn full_destination_is_pruned_once_the_clocks_agree_and_backups_resume() {
    let mut world = World::new(Settings { retention: MINUTE, ..EVERY_MINUTE });
    (world.model.capacity, world.model.is_disputed) = (Some(4), true);
    world.run(600);
    assert!(world.status.backup_error.contains("full") && world.status.backups.len() == 4);
    assert!(world.status.prune_error.contains("disagree"));
    world.model.is_disputed = false;
    world.run(90);
    assert!(world.status.last_success_ms > 630_000 && world.status.error().is_none());
}

#[test]
fn unmounted_directory_is_not_restorable_despite_a_backup_elsewhere() {
    let mut world = World::new(DAILY);
    let (before, unmounted) = (world.status.restorable_ms, world.model.empty());
    world.model.manual_ms = world.model.now_ms;
    world.run(60);
    let loss = world.status.integrity.loss.clone();
    assert!(before > 0 && !loss.is_empty() && world.status.error().is_some());
    assert!(world.status.restorable_ms == 0 && world.model.stored.is_none());
    world.model.stored = unmounted;
    world.run(40);
    assert_eq!((world.status.restorable_ms, world.status.error()), (before, None));
    assert_eq!(world.status.integrity.loss, loss);
}

#[test]
fn listing_that_outlasts_the_check_interval_does_not_prevent_backups() {
    let mut world = World::new(EVERY_MINUTE);
    for _ in 0..10 {
        world.model.stalled.insert(Job::Backup);
        world.run(70);
        world.model.stalled.clear();
        world.run(1);
    }
    assert!(world.gaps(&Task::Create).len() >= 3, "{:?}", world.gaps(&Task::Create));
}

#[test]
fn check_of_an_earlier_term_is_ignored() {
    let mut world = World::new(DAILY);
    (world.model.stalled, world.model.manual_ms) = ([Job::Check].into(), 1);
    world.run(5);
    world.handle(Event::RoleLost);
    // Another coordinator finds a loss.
    (world.model.stored, world.status.restorable_ms) = (None, 0);
    world.run(5);
    world.model.stalled.clear();
    world.run(1);
    assert_eq!(world.status.restorable_ms, 0);
}

#[test]
fn retries_show_in_the_status_and_do_not_delay_a_shutdown() {
    let mut world = World::new(BUCKET);
    world.model.stalled.insert(Job::Archive);
    world.handle(Event::ShardsStopped);
    for (seconds, error) in [(9, None), (10, Some("throttled"))] {
        let age = Duration::from_secs(seconds);
        world.model.retrying = Some(Retrying { age, last_error: "throttled".into() });
        world.run(1);
        assert_eq!(world.status.error(), error);
        assert_eq!(world.schedule.term().unwrap().delays_shutdown(), error.is_none());
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn random_faults_keep_the_invariants_and_the_schedule_recovers(
        archive_on: bool,
        faults in vec((0..16_usize, 0..12_u64), 0..50),
    ) {
        let mut world = World::new(Settings {
            interval: MINUTE,
            retention: 2 * MINUTE,
            verify_interval: Duration::from_secs(20),
            archive_on,
            ..BUCKET
        });
        for (fault, seconds) in faults.into_iter().chain([(15, 240)]) {
            let (model, jobs) = (&mut world.model, [Job::Backup, Job::Prune, Job::Check, Job::Verify]);
            match fault {
                0..4 => model.stalled.extend([jobs[fault]]),
                4 => model.is_follower = true,
                5 => model.is_down = true,
                6 => model.is_disputed = true,
                7 => model.is_corrupt = true,
                8 => model.manual_ms = model.now_ms,
                9 => model.damage(),
                10 => drop(model.empty()),
                11 => world.handle(Event::RoleLost),
                _ => (model.stalled, model.is_follower, model.is_down, model.is_disputed) = <_>::default(),
            }
            world.run(seconds);
        }
        let lag_ms = world.model.now_ms - world.status.restorable_ms;
        prop_assert!(lag_ms < if archive_on { 10_000 } else { 70_000 }, "{:?}", world.status);
        prop_assert_eq!(world.status.error(), None);
    }
}
