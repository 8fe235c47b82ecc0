//! Retention, alone and beside other writers.

use std::{collections::BTreeSet, thread, time::Duration};

use super::{
    FULL, Fixture, INCREMENTAL, KEEP_ONE, archive::check_window, at_groups, for_seeds, midway,
};
use crate::{
    CreateOptions, Error, PruneOptions, Source, Target,
    catalog::Catalog,
    manifest::{Document, Manifest},
    pending::Pending,
    time::{HOUR_MS, MINUTE_MS, new_id},
};

fn assert_no_garbage(fixture: &Fixture) {
    let Catalog { backups, runs, .. } = Catalog::load(&fixture.repository).unwrap();
    let series = backups.iter().flat_map(Manifest::series).chain(runs.iter().map(|run| &run.feed));
    let named = series.flat_map(|series| (0..series.objects).map(|number| series.object(number)));
    assert_eq!(BTreeSet::from_iter(fixture.objects("data/")), named.collect());
}

#[test]
fn retained_period_stays_restorable_and_nothing_else_remains() {
    for_seeds(3, |seed| {
        let fixture = Fixture::new(seed);
        // A checkpoint every 20 minutes, and a backup every hour.
        let times = fixture.archive(14, |count| {
            if count % 3 == 0 {
                let is_full = fixture.model.state().random(2) == 0;
                fixture.backup(if is_full { &FULL } else { &INCREMENTAL });
            }
            fixture.model.state().clock_ms += 20 * MINUTE_MS;
        });
        let options = PruneOptions { keep_for: Duration::from_secs(90 * 60), ..KEEP_ONE };
        let (before, runs) = (fixture.objects(""), fixture.objects("archive/").len());
        let dry_run = fixture.prune(&PruneOptions { dry_run: true, ..options });
        assert_eq!(fixture.objects(""), before);
        // The period's longest silence counts only in part, and depends on where the runs end.
        assert!(matches!((dry_run.removed.len(), dry_run.kept.len()), (3, 2) | (2, 3)));
        assert_eq!(
            fixture.prune(&PruneOptions { keep: 4, dry_run: true, ..options }).kept.len(),
            4
        );
        assert_eq!(fixture.prune(&options), dry_run);
        assert!(fixture.objects("archive/").len() < runs);
        let window = fixture.list().windows[0];
        assert!(window.from_ms < fixture.model.now_ms() - 90 * MINUTE_MS);
        assert_eq!(window.to_ms, times[13]);
        check_window(&fixture, window);
        fixture.model.state().clock_ms += 1000 * HOUR_MS;
        // Nothing that is stored confirms that this time has passed.
        assert_eq!(fixture.prune(&options).kept, dry_run.kept);
        assert_eq!(fixture.prune(&PruneOptions { keep: 0, ..KEEP_ONE }).kept.len(), 1);
        assert_eq!(fixture.list().windows[0].to_ms, times[13]);
        assert_no_garbage(&fixture);
        fixture.assert_intact();
    });
}

#[test]
fn long_backup_survives_the_expiry_of_its_parent() {
    let fixture = Fixture::new(2);
    let parent = fixture.backup(&FULL).id;
    // It writes a heartbeat in between.
    let observer = at_groups(|done| {
        if done == 1 {
            fixture.advance(5 * HOUR_MS);
        }
        if done != 2 {
            return;
        }
        fixture.backup(&FULL);
        assert_eq!(fixture.prune(&KEEP_ONE).removed, [parent.as_str()]);
    });
    let backup = fixture.create(&INCREMENTAL, &observer).unwrap();
    assert_eq!(backup.parent.as_ref(), Some(&parent));
    assert_eq!(fixture.prune(&KEEP_ONE).kept, [backup.id.as_str()]);
    fixture.restore_backup(&backup);
    assert_no_garbage(&fixture);
}

#[test]
fn backup_that_prune_gave_up_on_does_not_complete() {
    let fixture = Fixture::new(1);
    // An upload of the feed would be a sign of life.
    fixture.model.state().is_idle = true;
    let observer = midway(|| {
        fixture.advance(2 * HOUR_MS);
        assert!(fixture.prune(&KEEP_ONE).objects > 0);
    });
    assert!(fixture.create(&FULL, &observer).is_err());
    assert!(matches!(fixture.restore(&Target::Latest), Err(Error::NoBackup)));
}

#[test]
fn objects_of_crashed_writers_are_deleted_after_a_delay() {
    let fixture = Fixture::new(0);
    let started_ms = fixture.model.now_ms();
    let (id, run) = (new_id(started_ms), new_id(started_ms));
    let unrelated = "data/notes/today.txt";
    for name in
        [&*format!("data/{id}/feed.000000"), &format!("data/{run}/archive.000000"), unrelated]
    {
        fixture.repository.put(name, b"contents").unwrap();
    }
    Pending { id, started_ms, uses: Vec::new() }.store(&fixture.repository).unwrap();
    fixture.model.state().clock_ms += 59 * MINUTE_MS;
    assert_eq!(fixture.prune(&KEEP_ONE).objects, 0);
    fixture.model.state().clock_ms += 2 * MINUTE_MS;
    assert_eq!(fixture.prune(&KEEP_ONE).objects, 1);
    fixture.model.state().clock_ms += HOUR_MS;
    // A run has no marker, so a stored time must confirm its age.
    assert_eq!(fixture.prune(&KEEP_ONE).objects, 0);
    fixture.backup(&FULL);
    assert_eq!(fixture.prune(&KEEP_ONE).objects, 1);
    assert_eq!(
        (fixture.objects("data/notes"), fixture.objects("pending")),
        (vec![unrelated.into()], vec![])
    );
}

#[test]
fn clock_that_is_days_ahead_expires_nothing() {
    const DAY_MS: u64 = 24 * HOUR_MS;
    let week = PruneOptions { keep_for: Duration::from_hours(7 * 24), ..KEEP_ONE };
    for is_shared_with_destination in [false, true] {
        let fixture = Fixture::new(1);
        let daily_backup = || {
            fixture.advance(DAY_MS);
            fixture.backup(&INCREMENTAL)
        };
        let first = [(); 4].map(|()| daily_backup().id);
        let wrong_ms = fixture.model.now_ms() + 30 * DAY_MS;
        let pruned = crate::prune(&fixture.repository, &week, wrong_ms, &()).unwrap();
        assert_eq!(pruned.kept, first);

        fixture.model.state().coordinator_skew_ms = (30 * DAY_MS).cast_signed();
        if is_shared_with_destination {
            fixture.bucket.get().clock_ms = wrong_ms;
        }
        let misdated =
            crate::create(&fixture.model, &fixture.repository, &INCREMENTAL, &()).unwrap();
        let pruned = crate::prune(&fixture.repository, &week, misdated.finished_ms, &()).unwrap();
        assert_eq!(pruned.removed, [""; 0]);

        // Once the clock is corrected, backups continue in order, and expire on time.
        fixture.model.state().coordinator_skew_ms = 0;
        let next = daily_backup();
        assert_eq!(next.parent, Some(misdated.id));
        let listing = fixture.list();
        assert_eq!(
            (listing.backups.last(), listing.latest_ms),
            (Some(&next), Some(next.finished_ms))
        );
        assert_eq!(fixture.restore(&Target::Latest).unwrap(), fixture.restore_backup(&next));
        assert_eq!(fixture.prune(&week).removed, [""; 0]);
        let later = [(); 9].map(|()| daily_backup().id);
        assert!(later.ends_with(&fixture.prune(&week).kept));
    }
}

#[test]
fn archive_that_was_dated_ahead_is_replaced_when_the_clock_returns() {
    let fixture = Fixture::new(1);
    let before = fixture.archive(2, |_| ());
    fixture.model.state().coordinator_skew_ms = (100 * HOUR_MS).cast_signed();
    let times = fixture.archive(4, |count| {
        if count == 2 {
            fixture.model.state().coordinator_skew_ms = 0;
        }
    });
    let windows = fixture.list().windows;
    assert_eq!(Vec::from_iter(windows.iter().map(|window| window.to_ms)), [before[1], times[3]]);
    windows.into_iter().for_each(|window| check_window(&fixture, window));
    let acknowledged = fixture.model.state().applied_before(times[3]);
    assert!(fixture.restore(&Target::Latest).unwrap().contains(&acknowledged));
    // The run that noticed the jump may have left a segment without a document, which is spared
    // for two hours.
    fixture.advance(3 * HOUR_MS);
    fixture.archive(1, |_| ());
    fixture.prune(&KEEP_ONE);
    assert_no_garbage(&fixture);

    fixture.model.state().coordinator_skew_ms = -(1000 * HOUR_MS).cast_signed();
    assert!(matches!(fixture.create(&FULL, &()), Err(Error::ClockBehind(_))));
}

#[test]
fn two_coordinators_back_up_and_prune_concurrently() {
    for_seeds(3, |seed| {
        let fixture = Fixture::new(seed);
        fixture.backup(&FULL);
        thread::scope(|scope| {
            for options in [&FULL, &INCREMENTAL] {
                let fixture = &fixture;
                scope.spawn(move || {
                    for _ in 0..4 {
                        fixture.backup(options);
                        fixture.prune(&KEEP_ONE);
                    }
                });
            }
        });
        fixture.assert_intact();
        fixture.restore(&Target::Latest).unwrap();
    });
}

#[test]
fn schedule_keeps_manual_backups_but_not_their_archive() {
    for_seeds(3, |seed| {
        let fixture = Fixture::new(seed);
        let manual = fixture.backup(&CreateOptions { is_manual: true, ..FULL });
        fixture.archive(14, |count| {
            if count % 3 == 0 {
                fixture.backup(&INCREMENTAL);
            }
            fixture.model.state().clock_ms += 20 * MINUTE_MS;
        });
        let runs = fixture.objects("archive/").len();
        let report = fixture.prune(&PruneOptions { keeps_manual: true, ..KEEP_ONE });
        assert_eq!((report.kept.len(), &report.kept[0]), (2, &manual.id));
        assert!(fixture.objects("archive/").len() < runs);
        assert_eq!(fixture.list().problems, []);
        fixture.restore_backup(&manual);
        fixture.assert_intact();
        assert_eq!(fixture.prune(&KEEP_ONE).removed, [manual.id]);
        assert_no_garbage(&fixture);
    });
}
