//! Archiving and point-in-time restore.

use super::{Fixture, INCREMENTAL, for_seeds};
use crate::{Error, Source, Target, Window, plan};

/// Compares restores to the start of the window and to random times in it with the model.
pub(super) fn check_window(fixture: &Fixture, window: Window) {
    let backups = fixture.list().backups;
    for sample in 0..6 {
        let offset = fixture.model.state().random(window.to_ms - window.from_ms + 1);
        let time_ms = window.from_ms + if sample == 0 { 0 } else { offset };
        let target = Target::Time(time_ms);
        let base = plan(&fixture.repository, &target).unwrap().manifest.checkpoint.cut;
        let cut = fixture.restore(&target).unwrap();
        let expected = fixture.model.state().cut_at(&base, time_ms);
        if backups.iter().any(|backup| backup.finished_ms == time_ms) {
            // A backup is restorable even if no archive continues it.
            assert!(expected.contains(&cut) && cut.contains(&base));
        } else {
            assert_eq!(cut, expected, "at {time_ms}");
        }
    }
}

fn assert_archived(fixture: &Fixture, times: &[u64]) {
    let acknowledged = fixture.model.state().applied_before(*times.last().unwrap());
    assert!(fixture.restore(&Target::Latest).unwrap().contains(&acknowledged));
}

#[test]
fn any_time_restores_across_failovers_and_overlapping_coordinators() {
    for_seeds(8, |seed| {
        let fixture = Fixture::new(seed);
        assert_archived(&fixture, &fixture.archive(3, |_| ()));
        fixture.model.state().run(20);
        let times = fixture.archive(6, |count| match count {
            2 => assert_archived(&fixture, &fixture.archive(2, |_| ())),
            4 => drop(fixture.backup(&INCREMENTAL)),
            _ => (),
        });
        assert_archived(&fixture, &times);
        let listing = fixture.list();
        let window = Window { from_ms: listing.backups[0].finished_ms, to_ms: times[5] };
        assert_eq!((listing.backups.len(), listing.windows), (2, vec![window]));
        check_window(&fixture, window);
        fixture.assert_intact();
    });
}

#[test]
fn new_record_version_starts_a_run_in_the_same_window() {
    let fixture = Fixture::new(1);
    let times = fixture.archive(6, |count| {
        if count == 2 {
            fixture.model.state().cluster.record_version = 2;
        }
    });
    let listing = fixture.list();
    assert_eq!((listing.backups.len(), listing.windows.len()), (1, 1));
    let version = |to| plan(&fixture.repository, &to).unwrap().newest_format().record_version;
    assert_eq!([Target::Time(times[1]), Target::Latest].map(version), [1, 2]);
    assert_archived(&fixture, &times);
    check_window(&fixture, listing.windows[0]);
}

#[test]
fn gap_starts_a_new_window() {
    let fixture = Fixture::new(1);
    let times = fixture.archive(4, |count| {
        if count == 2 {
            fixture.model.state().overflow();
        }
    });
    let listing = fixture.list();
    assert_eq!(listing.backups[1].parent.as_ref(), Some(&listing.backups[0].id));
    let [first, second] = listing.windows[..] else { panic!("{listing:?}") };
    assert_eq!([first.to_ms, second.to_ms], [times[1], times[3]]);
    for window in [first, second] {
        check_window(&fixture, window);
    }
    for (time_ms, hint) in [(0, "earliest"), (times[1] + 1, "nearest"), (u64::MAX, "latest")] {
        let result = fixture.restore(&Target::Time(time_ms));
        assert!(matches!(&result, Err(Error::NotRestorable(text)) if text.contains(hint)));
    }
}

#[test]
fn idle_cluster_extends_the_window_without_segments() {
    let fixture = Fixture::new(1);
    fixture.model.state().is_idle = true;
    let applied = fixture.model.state().applied();
    fixture.backup(&INCREMENTAL);
    let before = fixture.objects("data/");
    let times = fixture.archive(3, |_| ());
    assert_eq!((fixture.objects("data/"), fixture.objects("archive/").len()), (before, 1));
    assert_eq!(fixture.restore(&Target::Time(times[2])).unwrap(), applied);
}

#[test]
fn histories_before_and_after_a_rollback_are_never_mixed() {
    for raises_epoch in [false, true] {
        let fixture = Fixture::new(1);
        fixture.archive(1, |_| ());
        let mut rolled_back = fixture.model.state().clone();
        let old_times = fixture.archive(3, |_| fixture.model.state().run(50));
        rolled_back.clock_ms = fixture.model.now_ms();
        if raises_epoch {
            rolled_back.cluster.content_epoch += 1;
            rolled_back.run(500);
        }
        let original = std::mem::replace(&mut *fixture.model.state(), rolled_back);
        assert_archived(&fixture, &fixture.archive(3, |_| fixture.model.state().run(100)));
        let windows = fixture.list().windows;
        assert_eq!((windows.len(), windows[0].to_ms), (2, old_times[2]));
        check_window(&fixture, windows[1]);
        *fixture.model.state() = original;
        check_window(&fixture, windows[0]);
    }
}
