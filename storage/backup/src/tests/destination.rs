//! Destinations that lag, stall, fill, refuse overwrites or are claimed twice.

use std::{
    sync::{
        Arc, Barrier, Mutex,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread,
    time::Duration,
};

use super::{
    FULL, Fixture, INCREMENTAL, KEEP_ONE, archive::check_window, at_groups, bucket::unavailable,
    midway,
};
use crate::{
    Error, Observer, SourceError, Target,
    owner::claim,
    repository::{self, Verb},
    time::{HOUR_MS, MINUTE_MS},
};

fn hide_new_objects(fixture: &Fixture) {
    let mut bucket = fixture.bucket.get();
    (bucket.lag_ms, bucket.hides_all) = (30 * MINUTE_MS, true);
}

#[test]
fn prune_spares_backups_that_the_listing_lacks() {
    let fixture = Fixture::new(2);
    hide_new_objects(&fixture);
    let mut previous = None;
    for _ in 0..3 {
        // Its data is listed by the end, and is older than any grace period. Its manifest is not.
        let backup =
            fixture.create(&INCREMENTAL, &midway(|| fixture.advance(2 * HOUR_MS))).unwrap();
        assert_eq!(backup.parent, previous);
        assert!(fixture.objects("backups/").is_empty() || previous.is_some());
        assert_eq!(fixture.prune(&KEEP_ONE).kept, [backup.id.as_str()]);
        fixture.restore_backup(&backup);
        assert_eq!(fixture.check().problems, []);
        previous = Some(backup.id);
    }
}

#[test]
fn latest_point_is_found_although_nothing_is_listed() {
    let fixture = Fixture::new(1);
    hide_new_objects(&fixture);
    for _ in 0..3 {
        fixture.archive(4, |_| {
            let now_ms = fixture.model.state().clock_ms;
            let latest_ms = fixture.list().latest_ms.unwrap();
            let acknowledged = fixture.model.state().applied_before(latest_ms);
            assert!(fixture.restore(&Target::Latest).unwrap().contains(&acknowledged));
            assert!(latest_ms + 1000 > now_ms);
            fixture.advance(1000);
        });
    }
    assert_eq!((fixture.objects("").len(), fixture.list().backups.len()), (0, 1));
}

#[test]
fn write_once_bucket_is_pruned_when_its_retention_ends() {
    let fixture = Fixture::new(1);
    fixture.bucket.get().retention_ms = 24 * HOUR_MS;
    fixture.archive(3, |_| ());
    // It writes several heartbeats.
    let newest = fixture.create(&FULL, &at_groups(|_| fixture.advance(2 * MINUTE_MS))).unwrap();
    fixture.archive(3, |_| ());
    let (before, report) = (fixture.list().windows, fixture.prune(&KEEP_ONE));
    assert!(report.retained > 0 && report.removed.is_empty() && report.objects == 0, "{report:?}");
    assert_eq!(fixture.check().windows, before);
    check_window(&fixture, before[0]);

    fixture.advance(25 * HOUR_MS);
    let report = fixture.prune(&KEEP_ONE);
    assert_eq!(fixture.objects("pending/"), [format!("pending/{}", newest.id)]);
    assert_eq!((report.kept, report.retained), (vec![newest.id], 0));
    assert_eq!(fixture.bucket.get().overwritten, [""; 0]);
    fixture.assert_intact();
}

#[test]
fn full_destination_is_pruned_without_a_write() {
    let fixture = Fixture::new(2);
    fixture.backup(&FULL);
    let newest = fixture.backup(&FULL).id;
    let outage = Some(SourceError::Rejected("killed".into()));
    fixture
        .create(&FULL, &midway(|| fixture.model.state().outage.clone_from(&outage)))
        .unwrap_err();
    fixture.model.state().outage = None;
    fixture.bucket.get().capacity = Some(0);
    fixture.advance(2 * HOUR_MS);
    assert_eq!(fixture.prune(&KEEP_ONE).kept, [newest.as_str()]);
    assert_eq!(fixture.repository.directories("data/").unwrap(), [newest]);

    // A backup that does not fit leaves its space to the archive.
    let data = fixture.objects("data/");
    let used = fixture.bucket.get().written.len();
    fixture.bucket.get().capacity = Some(used + 4);
    let full = fixture.create(&FULL, &()).unwrap_err();
    assert!(matches!(full, Error::Repository(repository::Error::Full { .. })), "{full}");
    assert_eq!(fixture.objects("data/"), data);
    fixture.bucket.get().capacity = None;
    fixture.restore_backup(&fixture.backup(&INCREMENTAL));
}

#[test]
fn only_one_of_two_clusters_claims_a_destination() {
    for has_conditional_writes in [true, false] {
        let fixture = Fixture::new(0);
        hide_new_objects(&fixture);
        let claim = |id| claim(&fixture.repository, id).is_ok();
        let results = if has_conditional_writes {
            let barrier = Barrier::new(2);
            fixture.bucket.intercept(move |verb, name| {
                if (verb, name) == (Verb::Put, "claims/first") {
                    barrier.wait();
                }
                Ok(())
            });
            thread::scope(|scope| {
                ["a", "b"].map(|id| scope.spawn(move || claim(id))).map(|one| one.join().unwrap())
            })
        } else {
            // The second replaces the first claim, and has not seen the owner yet.
            let first = claim("a");
            ["claims/first", "owner"].into_iter().for_each(|name| fixture.lose(name));
            [first, claim("b")]
        };
        assert_eq!(results.iter().filter(|has_won| **has_won).count(), 1);
    }
}

#[test]
fn stalled_write_does_not_stop_the_feed() {
    struct UntilStored(AtomicBool, Mutex<Vec<u64>>);
    impl Observer for UntilStored {
        fn is_cancelled(&self) -> bool {
            self.0.load(Ordering::SeqCst) && self.1.lock().unwrap().len() >= 3
        }

        fn archived(&self, time_ms: u64) {
            self.1.lock().unwrap().push(time_ms);
        }
    }
    let fixture = Fixture::new(1);
    fixture.backup(&FULL);
    let (resume, stalled) = mpsc::channel::<()>();
    let stalled = Mutex::new(stalled);
    fixture.bucket.intercept(move |verb, name| {
        // Of every run, because the second run's upload can overtake the first's.
        if verb == Verb::Put && name.ends_with("/archive.000000") {
            stalled.lock().unwrap().recv().unwrap_or_default();
        }
        Ok(())
    });
    let observer = UntilStored(AtomicBool::new(false), Mutex::default());
    let (model, repository, interval) =
        (&fixture.model, &fixture.repository, Duration::from_millis(1));
    // The first checkpoint needs entries, so that it waits for the stalled segment.
    model.state().run(50);
    thread::scope(|scope| {
        let archiver =
            scope.spawn(|| crate::archive(model, repository, &FULL, interval, &observer));
        // Many more objects than may be in flight.
        for _ in 0..20 {
            model.state().run(50);
            let applied = model.state().applied();
            model.wait_until(|state| state.served.contains(&applied));
        }
        let stored = observer.1.lock().unwrap().len();
        observer.0.store(true, Ordering::SeqCst);
        drop(resume);
        archiver.join().unwrap().unwrap();
        assert_eq!(stored, 0);
    });
    let listing = fixture.check();
    assert_eq!((listing.backups.len(), listing.windows.len()), (1, 1));
    assert!(listing.latest_ms >= observer.1.into_inner().unwrap().pop());
    check_window(&fixture, listing.windows[0]);
}

#[test]
fn failed_backup_is_resumed_from_its_finished_groups() {
    for (options, is_killed) in [(FULL, false), (INCREMENTAL, true)] {
        let fixture = Fixture::new(2);
        fixture.model.state().is_idle = true;
        // A killed process writes nothing more, and leaves only its heartbeats.
        let is_down = Arc::new(AtomicBool::new(false));
        let flag = is_down.clone();
        fixture.bucket.intercept(move |_, name| {
            if is_killed && flag.load(Ordering::SeqCst) { Err(unavailable(name)) } else { Ok(()) }
        });
        let fail = at_groups(|done| {
            if done == 2 && is_killed {
                fixture.advance(MINUTE_MS);
            } else if done == 3 {
                fixture.model.state().outage = Some(SourceError::Rejected("no".into()));
                is_down.store(true, Ordering::SeqCst);
            }
        });
        fixture.create(&options, &fail).unwrap_err();
        is_down.store(false, Ordering::SeqCst);
        fixture.model.state().outage = None;
        fixture.model.state().write(0, 1, Some(1));
        fixture.bucket.get().requests.clear();

        let backup = fixture.backup(&options);
        let uploads = |group| {
            let prefix = format!("data/{}/group{group}-", backup.id);
            let bucket = fixture.bucket.get();
            let uploads = bucket.requests.iter().filter(|(verb, _)| *verb == Verb::Put);
            uploads.filter(|(_, name)| name.starts_with(&prefix)).count()
        };
        assert_eq!([uploads(0), uploads(1), uploads(3).min(1)], [1, 0, 1]);
        fixture.advance(2 * HOUR_MS);
        fixture.prune(&KEEP_ONE);
        assert_eq!(fixture.objects("pending/"), [""; 0]);
        let applied = fixture.model.state().applied();
        assert_eq!((fixture.restore_backup(&backup), backup.parent), (applied, None));
    }
}

#[test]
fn failed_read_does_not_delete_a_finished_manifest() {
    let fixture = Fixture::new(1);
    let is_written = AtomicBool::new(false);
    fixture.bucket.intercept(move |verb, name| {
        is_written.fetch_or(verb == Verb::Put && name.starts_with("backups/"), Ordering::SeqCst);
        let fails = verb == Verb::Size && name.starts_with("pending/");
        if fails && is_written.load(Ordering::SeqCst) { Err(unavailable(name)) } else { Ok(()) }
    });
    fixture.create(&FULL, &()).unwrap_err();
    fixture.restore(&Target::Latest).unwrap();
}

#[test]
fn cost_of_resuming_and_idling_does_not_grow_with_the_archive() {
    let fixture = Fixture::new(0);
    fixture.model.state().is_idle = true;
    let mut costs = Vec::new();
    for _ in 0..6 {
        fixture.archive(24, |_| fixture.advance(20 * MINUTE_MS));
        fixture.backup(&INCREMENTAL);
        fixture.prune(&crate::PruneOptions { keep: usize::MAX, ..KEEP_ONE });
        fixture.bucket.get().requests.clear();
        fixture.archive(1, |_| ());
        let requests = fixture.bucket.get().requests.len();
        costs.push((
            requests,
            fixture.objects("checkpoints/").len() + fixture.objects("journal/").len(),
        ));
    }
    assert!(costs[5].0 <= costs[2].0 + 2 && costs[5].1 <= costs[2].1 + 2, "{costs:?}");
    fixture.bucket.get().requests.clear();
    assert_eq!(fixture.list().backups.len(), 7);
    let requests = fixture.bucket.get().requests.len();
    assert!(requests < fixture.objects("sealed/").len() + 30, "{requests}");
}
