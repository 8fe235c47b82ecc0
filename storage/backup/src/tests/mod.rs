//! Tests of all operations against a model cluster and a real directory.

#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

mod archive;
mod bucket;
mod clocks;
mod corruption;
mod create;
mod destination;
mod faults;
mod format;
mod later;
mod loss;
mod model;
mod prune;

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tempfile::TempDir;

use self::{
    bucket::Bucket,
    model::{Model, Restored},
};
use crate::{
    BackupInfo, CreateOptions, Error, Observer, Progress, PruneOptions, PruneReport, Source,
    Target, VerifyOptions, VerifyReport,
    cut::Cut,
    repository::{Config, Repository},
};

const INCREMENTAL: CreateOptions =
    CreateOptions { full: false, is_manual: false, rate_limit: 0, retry_timeout: Duration::MAX };
const FULL: CreateOptions = CreateOptions { full: true, ..INCREMENTAL };
const KEEP_ONE: PruneOptions =
    PruneOptions { keep: 1, keep_for: Duration::ZERO, keeps_manual: false, dry_run: false };

/// Runs a test with consecutive seeds. A seed fixes the operations, but not when a backup's second
/// thread polls.
pub(crate) fn for_seeds(count: u64, test: impl Fn(u64)) {
    let first = std::env::var("JINDOU_SEED").map_or(1, |seed| seed.parse().unwrap());
    for seed in first..first + count {
        println!("replay with JINDOU_SEED={seed}");
        test(seed);
    }
}

struct Fixture {
    model: Model,
    repository: Repository,
    bucket: Arc<Bucket>,
    directory: TempDir,
}

impl Fixture {
    fn new(seed: u64) -> Self {
        // The tests write thousands of objects, each with an fsync.
        let directory = TempDir::new_in("/dev/shm").or_else(|_| TempDir::new()).unwrap();
        let repository = Repository::open_or_create(&Config::directory(directory.path())).unwrap();
        let bucket = Arc::new(Bucket::default());
        bucket.get().rng = seed;
        let repository = repository.with_faults(bucket.clone());
        let fixture = Self { model: Model::new(seed), repository, bucket, directory };
        fixture.advance(0);
        fixture
    }

    /// Advances the model's clock, and sets the destination's to it.
    fn advance(&self, elapsed_ms: u64) {
        let mut state = self.model.state();
        state.clock_ms += elapsed_ms;
        self.bucket.get().clock_ms = state.clock_ms;
    }

    fn create(
        &self,
        options: &CreateOptions,
        observer: &dyn Observer,
    ) -> Result<BackupInfo, Error> {
        self.advance(0);
        crate::create(&self.model, &self.repository, options, observer)
    }

    fn backup(&self, options: &CreateOptions) -> BackupInfo {
        self.create(options, &()).unwrap()
    }

    /// Archives `count` checkpoints and returns their times. `hook` gets the number so far.
    fn archive(&self, count: usize, hook: impl Fn(usize) + Sync) -> Vec<u64> {
        let (times, result) = self.try_archive(count, hook);
        result.unwrap();
        times
    }

    fn try_archive(
        &self,
        count: usize,
        hook: impl Fn(usize) + Sync,
    ) -> (Vec<u64>, Result<(), Error>) {
        self.advance(0);
        let hook = |count| {
            hook(count);
            self.advance(0);
        };
        let observer = Checkpoints { count, hook, times: Mutex::default() };
        let result =
            crate::archive(&self.model, &self.repository, &INCREMENTAL, Duration::MAX, &observer);
        (observer.times.into_inner().unwrap(), result)
    }

    /// Restores, checks that the result is the model's state at a consistent cut, and returns that.
    fn restore(&self, target: &Target) -> Result<Cut, Error> {
        let mut restored = Restored::default();
        let plan = crate::plan(&self.repository, target)?;
        crate::restore(&self.repository, &plan, &mut restored, &())?;
        Ok(self.model.state().check(&restored))
    }

    fn restore_backup(&self, backup: &BackupInfo) -> Cut {
        self.restore(&Target::Backup(backup.id.clone())).unwrap()
    }

    fn prune(&self, options: &PruneOptions) -> PruneReport {
        self.advance(0);
        crate::prune(&self.repository, options, self.model.now_ms(), &()).unwrap()
    }

    fn list(&self) -> crate::Listing {
        crate::list(&self.repository).unwrap()
    }

    fn objects(&self, directory: &str) -> Vec<String> {
        self.repository.list(directory).unwrap().into_iter().map(|object| object.name).collect()
    }

    fn check(&self) -> crate::Listing {
        crate::check(&self.repository, &()).unwrap()
    }

    fn verify(&self) -> VerifyReport {
        crate::verify(&self.repository, &VerifyOptions::default(), &()).unwrap()
    }

    /// Removes an object behind the back of the code under test.
    fn lose(&self, name: &str) {
        std::fs::remove_file(self.directory.path().join(name)).unwrap();
        self.bucket.get().written.remove(name);
    }

    fn assert_no_backup_objects(&self) {
        assert_eq!(["data/", "pending/", "backups/"].map(|name| self.objects(name)), [[""; 0]; 3]);
    }

    fn assert_intact(&self) {
        assert_eq!(self.verify().problems, []);
    }
}

struct Checkpoints<F> {
    count: usize,
    hook: F,
    times: Mutex<Vec<u64>>,
}

impl<F: Fn(usize) + Sync> Observer for Checkpoints<F> {
    fn is_cancelled(&self) -> bool {
        self.times.lock().unwrap().len() >= self.count
    }

    fn wants_flush(&self) -> bool {
        true
    }

    fn archived(&self, time_ms: u64) {
        let mut times = self.times.lock().unwrap();
        times.push(time_ms);
        (self.hook)(times.len());
    }
}

/// Calls `hook` once, when a backup has stored two groups.
fn midway(hook: impl Fn() + Sync) -> impl Observer {
    at_groups(move |done| {
        if done == 2 {
            hook();
        }
    })
}

/// Calls `hook` once for each number of groups that a backup has stored.
fn at_groups(hook: impl Fn(u64) + Sync) -> impl Observer {
    struct AtGroups<F>(F, AtomicU64);
    impl<F: Fn(u64) + Sync> Observer for AtGroups<F> {
        fn progress(&self, progress: Progress) {
            if self.1.fetch_max(progress.done, Ordering::Relaxed) < progress.done {
                self.0(progress.done);
            }
        }
    }
    AtGroups(hook, AtomicU64::new(0))
}
