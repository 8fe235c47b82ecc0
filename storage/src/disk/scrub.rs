//! The background scrub: verifies the checksums of all manifests, tables and blob files once a day, at a limited rate.
//!
//! It reads files and never enters the databases. Corruption is logged and counted, and does not stop the node: reads
//! verify their own blocks, so corrupt data is never served, and the operator chooses when to repair.
//!
//! `scrub.progress` lets a restart resume after the last verified file. Its lines are the end of the last pass in Unix
//! seconds, that file (empty between passes), and the corrupt files. Losing it only restarts the pass.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    thread::{Builder, JoinHandle},
    time::{Duration, UNIX_EPOCH},
};

use flume::RecvTimeoutError;

use crate::{
    fjall_internals::data_files::{self, DataFile},
    mutex::lock,
    state::{Partition, partition::layout},
};

pub(crate) const PROGRESS_FILE: &str = "scrub.progress";
const BYTES_PER_SECOND: u64 = 8 << 20;
/// Smaller reads count as this much, which limits operations as well as bytes.
const READ_COST_MIN: u64 = 64 << 10;
/// From the end of a pass to the start of the next.
const INTERVAL: Duration = Duration::from_hours(24);
const RETRY_BACKOFF: Duration = Duration::from_secs(60);

/// Counters of the background scrub.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubStats {
    /// Bytes verified by this process.
    pub bytes: u64,
    /// Passes completed by this process.
    pub passes: u64,
    /// Files that failed their last verification. Survives restarts.
    pub corrupt_files: u64,
    /// When the last pass ended, in Unix seconds; 0: never. Survives restarts.
    pub last_pass_unix_s: u64,
}

/// The scrub thread. Stops when dropped.
pub(crate) struct Scrubber {
    stats: Arc<Mutex<ScrubStats>>,
    running: Mutex<Option<(flume::Sender<()>, JoinHandle<()>)>>,
}

impl Scrubber {
    pub(crate) fn start(root: &Path) -> io::Result<Self> {
        let (stop, stopped) = flume::bounded(0);
        let text = fs::read_to_string(root.join(PROGRESS_FILE)).unwrap_or_default();
        let (progress, stats) = (Progress::parse(&text), Arc::default());
        let scrub = Scrub { root: root.to_owned(), progress, stats: Arc::clone(&stats), stopped };
        scrub.publish();
        let thread = Builder::new().name("scrub".into()).spawn(move || scrub.run())?;
        Ok(Self { stats, running: Mutex::new(Some((stop, thread))) })
    }

    pub(crate) fn stats(&self) -> ScrubStats {
        *lock(&self.stats)
    }

    pub(crate) fn stop(&self) {
        if let Some((stop, thread)) = lock(&self.running).take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}

impl Drop for Scrubber {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Paths are relative to the data directory, and only ever compared.
pub(crate) struct Progress {
    last_pass_unix_s: u64,
    cursor: Option<PathBuf>,
    corrupt: BTreeSet<PathBuf>,
}

impl Progress {
    pub(crate) fn parse(text: &str) -> Self {
        let mut lines = text.lines();
        Self {
            last_pass_unix_s: lines.next().and_then(|line| line.parse().ok()).unwrap_or(0),
            cursor: lines.next().filter(|line| !line.is_empty()).map(PathBuf::from),
            corrupt: lines.map(PathBuf::from).collect(),
        }
    }

    fn encode(&self) -> String {
        let cursor = self.cursor.clone().unwrap_or_default();
        let paths = [&cursor].into_iter().chain(&self.corrupt);
        let lines: Vec<_> = paths.map(|path| path.to_string_lossy()).collect();
        format!("{}\n{}\n", self.last_pass_unix_s, lines.join("\n"))
    }

    /// How long until the scrub continues. A clock that went back does not postpone it.
    fn delay(&self) -> Duration {
        match unix_s().checked_sub(self.last_pass_unix_s) {
            Some(age) if self.cursor.is_none() => INTERVAL.saturating_sub(Duration::from_secs(age)),
            Some(_) | None => Duration::ZERO,
        }
    }
}

fn unix_s() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

struct Target {
    keyspace: PathBuf,
    /// `None`: the keyspace's manifest.
    file: Option<DataFile>,
}

struct Scrub {
    root: PathBuf,
    progress: Progress,
    stats: Arc<Mutex<ScrubStats>>,
    stopped: flume::Receiver<()>,
}

impl Scrub {
    fn run(mut self) {
        while !self.stopped.is_disconnected() {
            if let Err(error) = self.recheck().and_then(|()| self.pass())
                && !self.stopped.is_disconnected()
            {
                tracing::warn!(%error, "scrub failed; retrying");
                let _ = self.sleep(RETRY_BACKOFF);
            }
        }
    }

    /// Fails when the scrubber is stopped.
    fn sleep(&self, time: Duration) -> io::Result<()> {
        match self.stopped.recv_timeout(time) {
            Err(RecvTimeoutError::Timeout) => Ok(()),
            Ok(()) | Err(RecvTimeoutError::Disconnected) => Err(io::ErrorKind::Interrupted.into()),
        }
    }

    /// Files that were corrupt may have been restored or deleted since.
    fn recheck(&mut self) -> io::Result<()> {
        if self.progress.corrupt.is_empty() {
            return Ok(());
        }
        let mut targets = self.targets()?;
        targets.retain(|name, _| self.progress.corrupt.contains(name));
        self.progress.corrupt.retain(|name| targets.contains_key(name));
        targets.iter().try_for_each(|(name, target)| self.check(name, target))?;
        self.save();
        Ok(())
    }

    /// Waits until a pass is due, and completes it.
    fn pass(&mut self) -> io::Result<()> {
        self.sleep(self.progress.delay())?;
        for (name, target) in self.targets()? {
            if Some(&name) > self.progress.cursor.as_ref() {
                self.check(&name, &target)?;
                if target.file.is_some() {
                    self.progress.cursor = Some(name);
                    self.save();
                }
            }
        }
        (self.progress.cursor, self.progress.last_pass_unix_s) = (None, unix_s());
        self.save();
        lock(&self.stats).passes += 1;
        tracing::info!(corrupt_files = self.progress.corrupt.len(), "scrub completed");
        Ok(())
    }

    fn targets(&self) -> io::Result<BTreeMap<PathBuf, Target>> {
        let name = |path: &Path| path.strip_prefix(&self.root).unwrap_or(path).to_owned();
        let mut targets = BTreeMap::new();
        let partitions = layout::existing_counts(&self.root)?.into_iter().flat_map(Partition::all);
        let states = partitions.map(|partition| layout::database(&self.root, partition));
        for database in states.chain([self.root.join("log")]) {
            let keyspaces = data_files::keyspaces_dir(&database);
            for (_, keyspace) in data_files::numbered(&keyspaces, "")? {
                for file in data_files::list(&keyspace)?.unwrap_or_default() {
                    let keyspace = keyspace.clone();
                    targets.insert(name(&file.path), Target { keyspace, file: Some(file) });
                }
                targets.insert(name(&keyspace), Target { keyspace, file: None });
            }
        }
        Ok(targets)
    }

    fn check(&mut self, name: &Path, target: &Target) -> io::Result<()> {
        if let Some(reason) = self.verify(target)? {
            let path = self.root.join(name);
            tracing::error!(path = %path.display(), reason, "scrub found corruption; see docs/operate/disk-failures.md");
            self.progress.corrupt.insert(name.to_owned());
        } else {
            self.progress.corrupt.remove(name);
        }
        Ok(())
    }

    fn verify(&self, Target { keyspace, file }: &Target) -> io::Result<Option<String>> {
        let Some(file) = file else {
            let is_live = || data_files::is_live(keyspace);
            let is_corrupt = is_live() && data_files::list(keyspace)?.is_none() && is_live();
            return Ok(is_corrupt.then(|| "the manifest is corrupt".to_owned()));
        };
        let problem = file.verify(&mut |size| {
            lock(&self.stats).bytes += size;
            self.sleep(Duration::from_micros(
                size.max(READ_COST_MIN) * 1_000_000 / BYTES_PER_SECOND,
            ))
        })?;
        let Some(problem) = problem else { return Ok(None) };
        // A compaction may have replaced the file since it was listed.
        Ok(data_files::list(keyspace)?.unwrap_or_default().contains(file).then_some(problem))
    }

    fn publish(&self) {
        let mut stats = lock(&self.stats);
        stats.corrupt_files = self.progress.corrupt.len() as u64;
        stats.last_pass_unix_s = self.progress.last_pass_unix_s;
    }

    fn save(&self) {
        if let Err(error) = fs::write(self.root.join(PROGRESS_FILE), self.progress.encode()) {
            tracing::debug!(%error, "failed to save scrub progress");
        }
        self.publish();
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]
    use std::time::Instant;

    use fjall::{Database, KeyspaceCreateOptions, KvSeparationOptions};

    use super::*;

    /// Keyspaces 1 and 2 have a table and a blob file each.
    fn directory() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        let database =
            Database::builder(dir.path().join("state")).worker_threads(2).open().unwrap();
        for name in ["a", "b"] {
            let separation = Some(KvSeparationOptions::default());
            let options = || KeyspaceCreateOptions::default().with_kv_separation(separation);
            let keyspace = database.keyspace(name, options).unwrap();
            keyspace.insert("key", vec![1; 10_000]).unwrap();
            keyspace.rotate_memtable_and_wait().unwrap();
        }
        dir
    }

    fn scrub_until(root: &Path, is_done: impl Fn(ScrubStats) -> bool) -> ScrubStats {
        let (scrubber, start) = (Scrubber::start(root).unwrap(), Instant::now());
        while !is_done(scrubber.stats()) {
            assert!(start.elapsed() < Duration::from_secs(30), "{:?}", scrubber.stats());
            std::thread::sleep(Duration::from_millis(1));
        }
        scrubber.stop();
        scrubber.stats()
    }

    fn flip(path: &Path) {
        let mut bytes = fs::read(path).unwrap();
        bytes[10] ^= 1;
        fs::write(path, bytes).unwrap();
    }

    #[test]
    fn corruption_is_counted_across_restarts_until_the_files_are_restored() {
        let dir = directory();
        let keyspaces = dir.path().join("state/keyspaces");
        let paths = ["1/tables/0", "1/blobs/0", "2/current"].map(|name| keyspaces.join(name));
        paths.iter().for_each(|path| flip(path));
        assert_eq!(scrub_until(dir.path(), |stats| stats.passes == 1).corrupt_files, 3);
        assert_eq!(scrub_until(dir.path(), |stats| stats.bytes > 0).corrupt_files, 3);
        paths.iter().for_each(|path| flip(path));
        assert_eq!(scrub_until(dir.path(), |stats| stats.corrupt_files == 0).passes, 0);
    }

    #[test]
    fn a_restart_resumes_after_the_last_verified_file() {
        let dir = directory();
        let cursor = Some("state/keyspaces/2/blobs/0".into());
        let progress = Progress { last_pass_unix_s: unix_s(), cursor, corrupt: BTreeSet::new() };
        fs::write(dir.path().join(PROGRESS_FILE), progress.encode()).unwrap();
        let rest = fs::metadata(dir.path().join("state/keyspaces/2/tables/0")).unwrap().len();
        let stats = scrub_until(dir.path(), |stats| stats.passes == 1);
        assert_eq!((stats.bytes, stats.corrupt_files), (rest, 0));
    }
}
