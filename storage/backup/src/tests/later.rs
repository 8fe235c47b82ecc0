//! The search for records that follow a restored point.

use std::collections::BTreeSet;

use super::*;
use crate::{LaterQuery, LaterReport, later_records, plan};

const LIFETIME_MS: u64 = 1_000_000;

/// The model's own keys are below 60, so these sort among them and never collide.
fn mark(fixture: &Fixture, number: u64) {
    let group = u16::try_from(number).unwrap() % model::GROUPS;
    fixture.model.state().write(group, 33_000 + number, Some(1));
}

/// The marks that follow the cut and the other marks. Also returns the bytes read.
fn search(fixture: &Fixture, target: &Target) -> ([Vec<u64>; 2], LaterReport, u64) {
    struct Bytes(Mutex<u64>);
    impl Observer for Bytes {
        fn progress(&self, progress: Progress) {
            *self.0.lock().unwrap() = progress.bytes;
        }
    }
    let (plan, read) = (plan(&fixture.repository, target).unwrap(), Bytes(Mutex::new(0)));
    let query = LaterQuery { prefix: b"330", lifetime_ms: LIFETIME_MS };
    let mut found = [BTreeSet::new(), BTreeSet::new()];
    let report = later_records(&fixture.repository, &plan, query, &read, &mut |record| {
        let number = str::from_utf8(&record.key[3..]).unwrap().parse().unwrap();
        found[usize::from(!record.follows_cut)].insert(number);
        Ok(())
    });
    (found.map(Vec::from_iter), report.unwrap(), read.0.into_inner().unwrap())
}

/// Returns the archive segments.
fn archive_mark(fixture: &Fixture, number: u64) -> Vec<String> {
    let before = fixture.objects("data/");
    fixture.archive(3, |count| {
        if count == 1 {
            mark(fixture, number);
        }
    });
    let mut segments = fixture.objects("data/");
    segments.retain(|name| name.contains("/archive.") && !before.contains(name));
    segments
}

#[test]
fn records_are_found_in_runs_and_backups_across_gaps_and_epochs() {
    for_seeds(5, |seed| {
        let fixture = Fixture::new(seed);
        let target = Target::Backup(fixture.backup(&FULL).id);
        archive_mark(&fixture, 1);
        mark(&fixture, 2);
        fixture.model.state().overflow();
        fixture.backup(&INCREMENTAL);
        archive_mark(&fixture, 3);
        let ([later, _], report, _) = search(&fixture, &target);
        assert_eq!(later, [1, 2, 3]);
        assert_eq!((report.problems, report.blind_periods), (vec![], vec![]));
        assert_eq!(report.until_ms, fixture.list().windows.last().unwrap().to_ms);
        assert_eq!(search(&fixture, &Target::Latest).2, 0);

        mark(&fixture, 4);
        fixture.model.state().cluster.content_epoch += 1;
        fixture.model.state().clock_ms += 2 * LIFETIME_MS;
        fixture.backup(&FULL);
        let ([later, undated], report, _) = search(&fixture, &target);
        assert_eq!((later, undated), (vec![1, 2, 3], vec![1, 2, 3, 4]));
        assert_eq!(report.blind_periods.len(), 1);
    });
}

#[test]
fn backup_is_searched_instead_of_the_archive_unless_it_is_unreadable() {
    let fixture = Fixture::new(1);
    let target = Target::Backup(fixture.backup(&FULL).id);
    let segments = archive_mark(&fixture, 1);
    // Otherwise each poll adds entries, so a slow backup has a larger feed.
    fixture.model.state().is_idle = true;
    for key in 100..3_000 {
        fixture.model.state().write(1, 4 * key + 100_000 * (key % 9 + 4), Some(10));
    }
    let backup = fixture.backup(&FULL);
    let ([later, _], _, bytes) = search(&fixture, &target);
    assert!(later == [1] && bytes < backup.data_bytes / 4, "{bytes} of {}", backup.data_bytes);

    let layer = format!("data/{}/group1", backup.id);
    let mut lost = fixture.objects("data/");
    lost.retain(|name| name.starts_with(&layer));
    lost.iter().for_each(|name| fixture.repository.delete(name).unwrap());
    let ([later, _], report, _) = search(&fixture, &target);
    assert_eq!((later, report.problems.len()), (vec![1], 1));

    segments.iter().for_each(|name| fixture.repository.delete(name).unwrap());
    let ([later, _], report, _) = search(&fixture, &target);
    assert_eq!((later, report.problems.len()), (vec![], 1 + segments.len()));
}
