//! After a loss, only what still restores is reported, and the archive recovers by itself.

use std::{
    fs,
    sync::Mutex,
    time::{Duration, Instant},
};

use super::{FULL, Fixture, INCREMENTAL, KEEP_ONE, archive::check_window};
use crate::{Error, Observer, Target, VerifyOptions, repository, time::HOUR_MS, verify};

fn segments(fixture: &Fixture) -> Vec<String> {
    fixture.objects("data/").into_iter().filter(|name| name.contains("/archive.")).collect()
}

#[test]
fn window_ends_at_the_last_checkpoint_before_a_lost_segment() {
    let fixture = Fixture::new(1);
    fixture.model.state().is_idle = true;
    fixture.backup(&FULL);
    fixture.model.state().run(1);
    let times = fixture.archive(4, |_| fixture.model.state().run(1));
    let lost = &segments(&fixture)[2];
    fixture.lose(lost);
    assert_eq!(fixture.list().latest_ms, Some(times[3]));
    for listing in [fixture.check(), fixture.list()] {
        assert_eq!((listing.latest_ms, &listing.problems[0].object), (Some(times[1]), lost));
        check_window(&fixture, listing.windows[0]);
    }
    assert_eq!(&fixture.restore(&Target::Latest).unwrap_err().problem().unwrap().object, lost);

    // The rings still have the entries.
    let healed = fixture.archive(1, |_| ());
    let listing = fixture.check();
    assert_eq!((listing.backups.len(), listing.latest_ms), (1, Some(healed[0])));
    check_window(&fixture, listing.windows[0]);
    fixture.restore(&Target::Latest).unwrap();
}

#[test]
fn running_archiver_starts_a_sound_window_after_any_loss() {
    for prefix in ["data/", "backups/", "archive/", ""] {
        let fixture = Fixture::new(1);
        let times = fixture.archive(4, |count| {
            if count == 2 {
                fixture.objects(prefix).iter().for_each(|name| fixture.lose(name));
                let mut state = fixture.model.state();
                state.discarded = state.applied_before(state.clock_ms - 20);
                drop(state);
                // An emptied destination needs no check.
                if !prefix.is_empty() {
                    fixture.check();
                }
            }
        });
        let listing = fixture.check();
        assert_eq!(listing.latest_ms, Some(times[3]), "{prefix}");
        listing.windows.into_iter().for_each(|window| check_window(&fixture, window));
        fixture.restore(&Target::Latest).unwrap();
    }
}

#[test]
fn archiver_notices_a_destination_that_is_emptied_between_runs() {
    let fixture = Fixture::new(1);
    let times = fixture.archive(4, |count| match count {
        // The next checkpoint fills the run.
        1 => fixture.model.state().run(200),
        2 => fixture.objects("").iter().for_each(|name| fixture.lose(name)),
        _ => {}
    });
    assert_eq!(fixture.list().latest_ms, Some(times[3]));
    fixture.restore(&Target::Latest).unwrap();
}

#[test]
fn nothing_is_written_without_the_descriptor() {
    let fixture = Fixture::new(1);
    let (times, archived) = fixture.try_archive(3, |_| fixture.lose("repository.json"));
    let checked = crate::check(&fixture.repository, &()).map(drop);
    for result in [archived, checked, fixture.create(&FULL, &()).map(drop)] {
        use repository::Error::{NotARepository, Unavailable};
        assert!(matches!(result, Err(Error::Repository(NotARepository(_) | Unavailable { .. }))));
    }
    assert_eq!(times.len(), 1);
}

#[test]
fn prune_keeps_the_last_intact_backup() {
    let fixture = Fixture::new(2);
    let [intact, broken] = [(); 2].map(|()| fixture.backup(&FULL).id);
    let name = fixture.objects(&format!("data/{broken}")).pop().unwrap();
    // Only a verification sees this.
    let path = fixture.directory.path().join(name);
    fs::write(&path, fs::read(&path).unwrap().iter().map(|byte| !byte).collect::<Vec<_>>())
        .unwrap();
    assert_eq!(fixture.check().problems, []);
    assert_eq!(fixture.verify().unrestorable, [broken.as_str()]);
    assert_eq!(fixture.check().unrestorable, [broken.as_str()]);
    assert_eq!(fixture.prune(&KEEP_ONE).kept, [intact, broken]);

    let next = fixture.backup(&INCREMENTAL);
    assert_eq!(fixture.prune(&KEEP_ONE).kept, [next.id]);
    fixture.advance(HOUR_MS);
    fixture.prune(&KEEP_ONE);
    fixture.assert_intact();
    assert_eq!(fixture.objects("losses/"), [""; 0]);
}

#[test]
fn prune_during_a_verification_is_no_loss() {
    struct PruneAfter<'a>(&'a Fixture, String);
    impl Observer for PruneAfter<'_> {
        fn verified(&self, cursor: &str) {
            if cursor.ends_with(&self.1) {
                assert_eq!(self.0.prune(&KEEP_ONE).removed, [self.1.as_str()]);
            }
        }
    }
    let fixture = Fixture::new(1);
    let oldest = fixture.backup(&FULL).id;
    fixture.model.state().run(5);
    fixture.archive(2, |_| fixture.advance(1000));
    fixture.archive(3, |count| {
        if count == 2 {
            fixture.backup(&FULL);
        }
    });
    let observer = PruneAfter(&fixture, oldest);
    let report = verify(&fixture.repository, &VerifyOptions::default(), &observer).unwrap();
    assert_eq!((report.problems, report.windows), (vec![], fixture.list().windows));
}

#[test]
fn verification_is_rate_limited_and_resumes_after_cancellation() {
    #[derive(Default)]
    struct Interrupted(Mutex<String>);
    impl Observer for Interrupted {
        fn is_cancelled(&self) -> bool {
            !self.0.lock().unwrap().is_empty()
        }

        fn verified(&self, cursor: &str) {
            *self.0.lock().unwrap() = cursor.into();
        }
    }
    let fixture = Fixture::new(2);
    fixture.backup(&FULL);
    fixture.advance(1000);
    let newest = fixture.backup(&FULL).id;
    fixture.archive(2, |_| ());
    let one = VerifyOptions { backup: Some(newest), ..VerifyOptions::default() };
    let first_bytes = verify(&fixture.repository, &one, &()).unwrap().bytes;

    let (observer, started) = (Interrupted::default(), Instant::now());
    let limited = VerifyOptions { rate_limit: 10 * first_bytes, ..VerifyOptions::default() };
    assert!(matches!(verify(&fixture.repository, &limited, &observer), Err(Error::Cancelled)));
    assert!(started.elapsed() >= Duration::from_millis(99));
    let resume_after = observer.0.into_inner().unwrap();
    let rest = VerifyOptions { resume_after, ..VerifyOptions::default() };
    let rest = verify(&fixture.repository, &rest, &()).unwrap();
    assert_eq!(first_bytes + rest.bytes, fixture.verify().bytes);
    assert_eq!(rest.windows, fixture.list().windows);
}

#[test]
fn lost_newest_manifest_or_run_fails_a_restore_to_the_latest_point() {
    for is_run in [false, true] {
        let fixture = Fixture::new(1);
        let first = fixture.backup(&FULL);
        fixture.advance(1000);
        let lost = if is_run {
            // A busy log can fill the run, and IDs do not order the runs of one second.
            fixture.model.state().is_idle = true;
            fixture.archive(2, |_| fixture.model.state().run(1));
            ["archive/", "checkpoints/", "sealed/"].map(|name| fixture.objects(name)).concat()
        } else {
            vec![format!("backups/{}", fixture.backup(&INCREMENTAL).id)]
        };
        lost.iter().for_each(|name| fixture.lose(name));
        let problem = fixture.restore(&Target::Latest).unwrap_err().problem().unwrap();
        assert_eq!(problem.object, lost[0]);
        assert_eq!(fixture.check().problems, [problem]);
        fixture.restore_backup(&first);
        let one = VerifyOptions { backup: Some(first.id), ..VerifyOptions::default() };
        assert_eq!(verify(&fixture.repository, &one, &()).unwrap().problems, []);

        fixture.backup(&INCREMENTAL);
        fixture.restore(&Target::Latest).unwrap();
        fixture.assert_intact();
    }
}

#[test]
fn lost_newest_checkpoints_are_recovered_from_the_segments() {
    let fixture = Fixture::new(1);
    fixture.model.state().is_idle = true;
    fixture.archive(4, |_| fixture.model.state().run(1));
    assert_eq!(fixture.objects("checkpoints/").len(), 3, "one run");
    let complete = fixture.restore(&Target::Latest).unwrap();
    for name in ["checkpoints/", "sealed/"].map(|name| fixture.objects(name)).concat().iter().rev()
    {
        fixture.lose(name);
        assert_eq!(fixture.restore(&Target::Latest).unwrap(), complete, "{name}");
    }
}
