//! Full and incremental backups.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, Instant},
};

use super::{FULL, Fixture, INCREMENTAL, KEEP_ONE, for_seeds, midway, model::GROUPS};
use crate::{
    CreateOptions, Error, Observer, Progress, SourceError, Target, client::RateLimit,
    manifest::CHAIN_MAX, time::HOUR_MS,
};

#[test]
fn backups_are_complete_and_consistent_under_load_and_faults() {
    for_seeds(12, |seed| {
        let fixture = Fixture::new(seed);
        for _ in 0..4 {
            fixture.model.state().faults = 4;
            let acknowledged = fixture.model.state().applied();
            let backup = fixture.backup(&INCREMENTAL);
            let cut = fixture.restore(&Target::Latest).unwrap();
            assert!(cut.contains(&acknowledged));
            assert!(fixture.model.state().applied_before(backup.finished_ms).contains(&cut));
        }
        fixture.assert_intact();
    });
}

#[test]
fn incremental_has_the_size_of_scattered_changes() {
    let fixture = Fixture::new(0);
    fixture.model.state().is_idle = true;
    for key in 0..2000 {
        fixture.model.state().write(1, 2 * key, Some(16));
    }
    let full = fixture.backup(&INCREMENTAL);
    assert_eq!((full.parent, full.records), (None, 2001));
    assert_eq!(fixture.backup(&INCREMENTAL).stored_bytes, 0);
    for key in 0..20 {
        fixture.model.state().write(1, 200 * key + 1, Some(16));
        fixture.model.state().write(1, 200 * key + 50, None);
    }
    let incremental = fixture.backup(&INCREMENTAL);
    assert!(incremental.stored_bytes * 50 < full.stored_bytes, "{incremental:?}");
    let applied = fixture.model.state().applied();
    assert_eq!(fixture.restore_backup(&incremental), applied);
}

#[test]
fn chain_ends_by_length_age_layout_or_request() {
    let fixture = Fixture::new(0);
    fixture.model.state().is_idle = true;
    for length in 0..CHAIN_MAX as u64 {
        fixture.model.state().write(1, length % 5, (length % 3).checked_sub(1));
        assert_eq!(fixture.backup(&INCREMENTAL).parent.is_some(), length > 0);
    }
    assert_eq!(fixture.restore(&Target::Latest).unwrap().get(1), CHAIN_MAX as u64);
    assert_eq!(fixture.backup(&INCREMENTAL).parent, None);
    assert_eq!(fixture.backup(&FULL).parent, None);
    for is_incremental in [true, false] {
        fixture.model.state().clock_ms += 4 * 24 * HOUR_MS;
        assert_eq!(fixture.backup(&INCREMENTAL).parent.is_some(), is_incremental);
    }
    fixture.model.state().cluster.record_version += 1;
    assert_eq!(fixture.backup(&INCREMENTAL).parent, None);
}

#[test]
fn only_a_group_whose_feed_was_lost_is_copied_again() {
    let fixture = Fixture::new(1);
    fixture.model.state().is_idle = true;
    let observer = midway(|| {
        let index = fixture.model.state().write(0, 1, None);
        fixture.model.wait_until(|state| state.served.get(0) == index);
        let mut state = fixture.model.state();
        state.write(0, 2, None);
        state.discarded.set(0, index);
        let unread = state.write(1, 1, None);
        state.discarded.set(1, unread);
    });
    let cut = fixture.restore_backup(&fixture.create(&FULL, &observer).unwrap());
    let state = fixture.model.state();
    assert_eq!((state.snapshots_opened, cut), (GROUPS + 1, state.applied()));
}

#[test]
fn failed_backup_is_not_listed_and_prune_deletes_its_objects() {
    type Inject = fn(&Fixture);
    let failures: [(Inject, &str); 7] = [
        (|f| f.model.state().outage = Some(SourceError::Rejected("no".into())), "rejected"),
        (|f| f.model.state().cluster.content_epoch += 1, "content epoch"),
        (|f| f.model.state().alter_snapshot = |page| page.push(0x80), "malformed snapshot"),
        (|f| f.model.state().alter_snapshot = |page| page.extend_from_within(..), "unsorted"),
        (|f| f.model.state().alter_snapshot = |page| *page = vec![0; 57 << 20], "size limit"),
        (|f| f.model.state().alter_feed = |page| page.push(0x80), "invalid feed"),
        (|f| f.model.state().alter_feed = |page| page.extend_from_within(..), "invalid feed"),
    ];
    for (inject, message) in failures {
        let fixture = Fixture::new(1);
        let observer = midway(|| {
            assert_eq!(fixture.list().backups, []);
            inject(&fixture);
            fixture.model.state().run(20);
        });
        let error = fixture.create(&FULL, &observer).unwrap_err().to_string();
        assert!(error.contains(message), "{error}");
        assert_eq!(fixture.list().backups, []);
        fixture.advance(2 * HOUR_MS);
        fixture.prune(&KEEP_ONE);
        fixture.assert_no_backup_objects();
    }
}

#[test]
fn retries_are_limited() {
    struct Overflow<'a>(&'a Fixture);
    impl Observer for Overflow<'_> {
        fn progress(&self, _: Progress) {
            self.0.model.state().overflow();
        }
    }
    let fixture = Fixture::new(0);
    let result = fixture.create(&FULL, &Overflow(&fixture));
    assert!(matches!(result, Err(Error::Source(SourceError::Gap))), "{result:?}");
    fixture.model.state().outage = Some(SourceError::Unavailable("down".into()));
    let result = fixture.create(&CreateOptions { retry_timeout: Duration::ZERO, ..FULL }, &());
    assert!(matches!(result, Err(Error::Source(SourceError::Unavailable(_)))), "{result:?}");
}

#[test]
fn cancelled_backup_leaves_nothing_if_its_space_is_needed() {
    struct Cancel(AtomicBool);
    impl Observer for Cancel {
        fn progress(&self, progress: Progress) {
            self.0.store(progress.done > 1, Ordering::Relaxed);
        }

        fn is_cancelled(&self) -> bool {
            self.0.load(Ordering::Relaxed)
        }

        fn needs_space(&self) -> bool {
            true
        }
    }
    let fixture = Fixture::new(1);
    assert!(matches!(fixture.create(&FULL, &Cancel(false.into())), Err(Error::Cancelled)));
    fixture.assert_no_backup_objects();
    assert!(matches!(fixture.restore(&Target::Latest), Err(Error::NoBackup)));
}

#[test]
fn another_cluster_cannot_write_to_the_destination() {
    let fixture = Fixture::new(1);
    fixture.backup(&FULL);
    let before = fixture.objects("");
    fixture.model.state().cluster.cluster_id = "restored".into();
    assert!(matches!(fixture.create(&FULL, &()), Err(Error::OtherCluster { .. })));
    let archived = crate::archive(&fixture.model, &fixture.repository, &FULL, Duration::ZERO, &());
    assert!(matches!(archived, Err(Error::OtherCluster { .. })));
    assert_eq!(fixture.objects(""), before);
}

#[test]
fn rate_limit_counts_work_but_does_not_save_up() {
    let (start, ms) = (Instant::now(), Duration::from_millis);
    let mut limit = RateLimit::new(1000, start);
    assert_eq!(limit.delay(500, start), ms(500));
    assert_eq!(limit.delay(500, start + ms(550)), ms(450));
    assert_eq!(limit.delay(500, start + ms(60_000)), ms(400));
    assert_eq!(RateLimit::new(0, start).delay(u64::MAX, start), ms(0));
}
