//! All operations in a seeded order, on a destination with all kinds of faults.

use std::time::Duration;

use super::{FULL, Fixture, INCREMENTAL, archive::check_window, for_seeds};
use crate::{
    Error, Listing, PruneOptions, Target,
    time::{HOUR_MS, MINUTE_MS},
};

const LAG_MS: u64 = 20 * MINUTE_MS;
const RETENTION: PruneOptions =
    PruneOptions { keep: 1, keep_for: Duration::from_hours(1), keeps_manual: true, dry_run: false };

struct Scenario {
    fixture: Fixture,
    /// The newest time that was reported as stored. A loss takes the promise back.
    promised_ms: u64,
    has_lost_objects: bool,
}

impl Scenario {
    fn random(&self, limit: u64) -> u64 {
        self.fixture.model.state().random(limit)
    }

    fn inject_faults(&self) {
        let [fails, fills, room, retains] = [3, 6, 12, 8].map(|limit| self.random(limit));
        let mut bucket = self.fixture.bucket.get();
        bucket.failure_odds = if fails == 0 { 60 } else { 0 };
        let used = bucket.written.len();
        bucket.capacity = (fills == 0).then(|| used + usize::try_from(room).unwrap());
        bucket.retention_ms = if retains == 0 { 3 * HOUR_MS } else { 0 };
    }

    fn clear_faults(&self) {
        let mut bucket = self.fixture.bucket.get();
        (bucket.failure_odds, bucket.capacity) = (0, None);
    }

    /// An operation may fail, but only with an error that was injected.
    fn operate(&mut self) {
        let fixture = &self.fixture;
        let result = match self.random(8) {
            0..3 => {
                let (times, result) = fixture.try_archive(3, |_| fixture.advance(MINUTE_MS));
                self.promised_ms = times.last().copied().unwrap_or(self.promised_ms);
                result
            }
            3 | 4 => {
                let options = if self.random(3) == 0 { &FULL } else { &INCREMENTAL };
                fixture.create(options, &()).map(|backup| self.promised_ms = backup.finished_ms)
            }
            5 | 6 => {
                // The caller's clock may be days ahead.
                let now_ms = self.random(2) * 100 * HOUR_MS + fixture.model.state().clock_ms;
                crate::prune(&fixture.repository, &RETENTION, now_ms, &()).map(drop)
            }
            _ => {
                fixture.model.state().overflow();
                Ok(())
            }
        };
        if let Err(error) = result {
            assert!(error.to_string().contains("injected"), "{error}");
        }
    }

    fn lose_object(&mut self) {
        let mut names = Vec::from_iter(self.fixture.bucket.get().written.keys().cloned());
        names.retain(|name| !name.starts_with("claims/"));
        let index = usize::try_from(self.random(names.len() as u64 + 1)).unwrap();
        if let Some(name) = names.get(index) {
            println!("losing {name}");
            self.fixture.lose(name);
            if name.starts_with("journal/") {
                // Until it is listed, nothing else leads to the document that it announced.
                self.fixture.advance(LAG_MS);
            }
            (self.promised_ms, self.has_lost_objects) = (0, true);
        }
    }

    fn assert_restorable(&self, listing: &Listing) {
        let fixture = &self.fixture;
        assert!(self.has_lost_objects || listing.problems.is_empty(), "{listing:?}");
        assert!(listing.latest_ms.unwrap_or(0) >= self.promised_ms, "{listing:?}");
        assert_eq!(fixture.list().windows, listing.windows);
        let pick = |count: usize| usize::try_from(self.random(count.max(1) as u64)).unwrap();
        if let Some(window) = listing.windows.get(pick(listing.windows.len())) {
            check_window(fixture, *window);
        }
        if let Some(backup) = listing.backups.get(pick(listing.backups.len())) {
            let restored = fixture.restore(&Target::Backup(backup.id.clone()));
            // A feed can end with a segment beyond the checkpoint, which a restore does not read.
            let feed = format!("{}/feed.", backup.id);
            let may_be_unread = listing.problems.iter().any(|lost| lost.object.contains(&feed));
            let is_unrestorable = listing.unrestorable.contains(&backup.id);
            assert!(restored.is_ok() || is_unrestorable, "{restored:?}");
            assert!(restored.is_err() || !is_unrestorable || may_be_unread, "{listing:?}");
        }
        match (fixture.restore(&Target::Latest), listing.latest_ms) {
            (Ok(cut), Some(latest_ms)) => {
                // A backup ends a little after its checkpoint.
                let mut backups = listing.backups.iter();
                let backup = backups.find(|backup| backup.finished_ms == latest_ms);
                let time_ms = backup.map_or(latest_ms, |backup| backup.started_ms);
                assert!(cut.contains(&fixture.model.state().applied_before(time_ms)));
            }
            (Err(Error::NoBackup), None) => (),
            (result, _) => assert!(result.is_err() && !listing.problems.is_empty(), "{result:?}"),
        }
    }
}

#[test]
fn every_reported_time_restores_exactly() {
    let count = std::env::var("JINDOU_CASES").map_or(4, |count| count.parse().unwrap());
    for_seeds(count, |seed| {
        let fixture = Fixture::new(seed);
        fixture.bucket.get().lag_ms = LAG_MS;
        let mut scenario = Scenario { fixture, promised_ms: 0, has_lost_objects: false };
        for _ in 0..16 {
            scenario.inject_faults();
            scenario.operate();
            scenario.clear_faults();
            if seed % 2 == 0 && scenario.random(2) == 0 {
                scenario.lose_object();
            }
            scenario.assert_restorable(&scenario.fixture.check());
            scenario.fixture.advance(scenario.random(2) * scenario.random(40 * MINUTE_MS));
        }
        // Whatever happened, archiving alone makes the present restorable again.
        scenario.promised_ms = scenario.fixture.archive(1, |_| ())[0];
        scenario.fixture.restore(&Target::Latest).unwrap();
        let listing = scenario.fixture.check();
        assert_eq!(scenario.fixture.verify().windows, listing.windows);
        scenario.assert_restorable(&listing);
        assert_eq!(scenario.fixture.bucket.get().overwritten, [""; 0]);
    });
}
