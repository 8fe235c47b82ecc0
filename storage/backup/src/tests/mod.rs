//! Tests of all operations against a model cluster and a real directory.

#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

mod archive;
mod corruption;
mod create;
mod format;
mod model;
mod prune;

use std::{
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tempfile::TempDir;

use self::model::{Model, Restored};
use crate::{
    BackupInfo, CreateOptions, Error, Observer, Progress, PruneOptions, PruneReport, Source,
    Target,
    cut::Cut,
    repository::{Config, Repository},
};

const INCREMENTAL: CreateOptions =
    CreateOptions { full: false, rate_limit: 0, retry_timeout: Duration::MAX };
const FULL: CreateOptions = CreateOptions { full: true, ..INCREMENTAL };
const KEEP_ONE: PruneOptions = PruneOptions { keep: 1, keep_for: Duration::ZERO, dry_run: false };

/// Runs a test with consecutive seeds. A seed fixes the operations, but not when a backup's second
/// thread polls.
fn for_seeds(count: u64, test: impl Fn(u64)) {
    let first = std::env::var("JINDOU_SEED").map_or(1, |seed| seed.parse().unwrap());
    for seed in first..first + count {
        println!("replay with JINDOU_SEED={seed}");
        test(seed);
    }
}

struct Fixture {
    model: Model,
    repository: Repository,
    directory: TempDir,
}

impl Fixture {
    fn new(seed: u64) -> Self {
        // The tests write thousands of objects, each with an fsync.
        let directory = TempDir::new_in("/dev/shm").or_else(|_| TempDir::new()).unwrap();
        let repository = Repository::open_or_create(&Config::directory(directory.path())).unwrap();
        Self { model: Model::new(seed), repository, directory }
    }

    fn create(
        &self,
        options: &CreateOptions,
        observer: &dyn Observer,
    ) -> Result<BackupInfo, Error> {
        crate::create(&self.model, &self.repository, options, observer)
    }

    fn backup(&self, options: &CreateOptions) -> BackupInfo {
        self.create(options, &()).unwrap()
    }

    /// Archives `count` checkpoints and returns their times. `hook` gets the number so far.
    fn archive(&self, count: usize, hook: impl Fn(usize) + Sync) -> Vec<u64> {
        let observer = Checkpoints { count, hook, times: Mutex::default() };
        crate::archive(&self.model, &self.repository, &INCREMENTAL, Duration::MAX, &observer)
            .unwrap();
        observer.times.into_inner().unwrap()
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
        crate::prune(&self.repository, options, self.model.now_ms(), &()).unwrap()
    }

    fn list(&self) -> crate::Listing {
        crate::list(&self.repository).unwrap()
    }

    fn objects(&self, directory: &str) -> Vec<String> {
        self.repository.list(directory).unwrap().into_iter().map(|object| object.name).collect()
    }

    fn assert_intact(&self) {
        assert_eq!(crate::verify(&self.repository, None, &()).unwrap().problems, []);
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
    struct Midway<F>(F, AtomicBool);
    impl<F: Fn() + Sync> Observer for Midway<F> {
        fn progress(&self, progress: Progress) {
            if progress.done == 2 && !self.1.swap(true, Ordering::Relaxed) {
                self.0();
            }
        }
    }
    Midway(hook, AtomicBool::new(false))
}
