//! Creates a backup: one snapshot after another, while a second thread copies the change feed.

use std::{
    collections::{BTreeMap, BTreeSet},
    panic::resume_unwind,
    sync::mpsc::{self, Receiver, RecvTimeoutError, Sender},
    thread,
    time::{Duration, Instant},
};

use crate::{
    BackupInfo, ClusterInfo, Error, Observer, Snapshot, Source, SourceError, Trust, agreed_time,
    catalog::{Catalog, Scope},
    client::{Client, RateLimit, check_size},
    cut::Checkpoint,
    follower::Follower,
    journal,
    layer::LayerWriter,
    loss::alert_archiver,
    manifest::{CHAIN_MAX, Document, Manifest, StoredSnapshot},
    newest::write_receipt,
    observer::Meter,
    owner::claim,
    pending::{Attempt, Heartbeat},
    repository::{self, Repository},
    series::Series,
    time::{self, HOUR_MS, MINUTE_MS},
};

/// Uncompressed bytes per second.
pub const DEFAULT_RATE_LIMIT: u64 = 32 << 20;

/// Removed content stays in a chain's older layers, so chains must end.
const CHAIN_AGE_MAX_MS: u64 = 7 * 24 * HOUR_MS;

/// A backup without a heartbeat for this long has probably failed.
const SILENCE_MS: u64 = 3 * MINUTE_MS;

/// A clock that is this far behind every backup was reset, rather than corrected.
const CLOCK_RESET_MS: u64 = 30 * 24 * HOUR_MS;

/// The limit on attempts at one snapshot, and on passes over the groups with a gap.
const ATTEMPTS_MAX: u32 = 6;

/// How often the feed is read while it has new entries. Otherwise it is four times as long.
const POLL_INTERVAL: Duration = Duration::from_millis(if cfg!(test) { 5 } else { 250 });

/// The options of [`create`].
#[derive(Clone, Debug)]
pub struct CreateOptions {
    /// Shares no objects with earlier backups.
    pub full: bool,
    /// See [`crate::PruneOptions::keeps_manual`].
    pub is_manual: bool,
    /// Uncompressed snapshot bytes per second; 0 is unlimited. The feed is never limited.
    pub rate_limit: u64,
    /// How long a request is retried while the cluster is unavailable.
    pub retry_timeout: Duration,
}

impl Default for CreateOptions {
    fn default() -> Self {
        Self {
            full: false,
            is_manual: false,
            rate_limit: DEFAULT_RATE_LIMIT,
            retry_timeout: Duration::from_secs(60),
        }
    }
}

/// Backs up a running cluster. The backup has everything acknowledged before this call. It reuses
/// the uploads of a recent attempt that failed.
pub fn create(
    source: &dyn Source,
    repository: &Repository,
    options: &CreateOptions,
    observer: &dyn Observer,
) -> Result<BackupInfo, Error> {
    let client = Client { source, observer, retry_timeout: options.retry_timeout };
    let cluster = client.retry(|| source.cluster())?;
    claim(repository, &cluster.cluster_id)?;
    let started = agreed_time(source, repository);
    let started_ms = started.ms;
    let catalog = Catalog::load_part(repository, Scope::Recent)?;
    let oldest_ms = catalog.backups.iter().map(|backup| backup.info.started_ms).min().unwrap_or(0);
    if started.trust != Trust::Disputed && oldest_ms.saturating_sub(started_ms) > CLOCK_RESET_MS {
        return Err(Error::ClockBehind(time::format(oldest_ms)));
    }
    let is_young =
        |chain_started_ms| started_ms.saturating_sub(chain_started_ms) < CHAIN_AGE_MAX_MS;
    let parent = catalog.backups.last().filter(|newest| {
        !options.full
            && newest.info.cluster.has_layout_of(&cluster)
            && newest.chain_length < CHAIN_MAX
            && is_young(newest.chain_started_ms)
    });
    let can_resume = |earlier: &Heartbeat| {
        earlier.cluster.has_layout_of(&cluster)
            && earlier.parent.as_deref() == parent.map(Manifest::id)
            && is_young(earlier.chain_started_ms)
            // One that is still running may complete, and share its objects.
            && (!options.full || earlier.is_last || started_ms.saturating_sub(earlier.time_ms) > SILENCE_MS)
    };
    let (attempt, parent) =
        Attempt::start(repository, &catalog, &cluster, started_ms, parent, can_resume)?;
    let mut backup = Backup {
        client,
        repository,
        attempt,
        parent,
        rate_limit: RateLimit::new(options.rate_limit, Instant::now()),
        meter: Meter::new(observer, cluster.raft_groups.into()),
        layers_started: 0,
        snapshots: BTreeMap::new(),
    };
    let (manifest, is_new_generation) = match backup.write(&cluster, options.is_manual) {
        Ok(written) => written,
        Err(error) => {
            let is_full = matches!(error.repository(), Some(repository::Error::Full { .. }));
            // Prune deletes whatever cannot be deleted now.
            drop(backup.attempt.give_up(source.now_ms(), is_full || observer.needs_space()));
            return Err(error);
        }
    };
    backup.attempt.commit(&manifest)?;
    let end = (manifest.generation, manifest.checkpoint.time_ms);
    write_receipt(repository, Manifest::object(manifest.id()), end, manifest.sequence);
    if is_new_generation {
        alert_archiver(repository, manifest.sequence);
    }
    observer.backup_completed(&manifest.info);
    Ok(manifest.info)
}

/// A backup in progress.
struct Backup<'a> {
    client: Client<'a>,
    repository: &'a Repository,
    attempt: Attempt,
    parent: Option<&'a Manifest>,
    rate_limit: RateLimit,
    meter: Meter<'a>,
    /// Gives each attempt at a snapshot its own object names.
    layers_started: u32,
    /// By group.
    snapshots: BTreeMap<u16, StoredSnapshot>,
}

/// The thread that copies the feed.
struct FeedThread<'scope> {
    /// The group and index of each opened snapshot. Dropping it stops the thread.
    snapshots: Sender<(u16, u64)>,
    handle: thread::ScopedJoinHandle<'scope, Result<(), Error>>,
}

impl Backup<'_> {
    /// Writes all objects except the manifest. Also returns whether it starts a generation.
    fn write(&mut self, cluster: &ClusterInfo, is_manual: bool) -> Result<(Manifest, bool), Error> {
        let (id, started_ms) = (self.attempt.marker.id.clone(), self.attempt.marker.started_ms);
        let mut follower =
            Follower::new(self.client, cluster, self.repository, format!("{id}/feed"));
        let checkpoint = self.copy_cluster(&mut follower)?;
        let now = || agreed_time(self.client.source, self.repository);
        let finished_ms = now().ms.max(checkpoint.time_ms);
        let feed = follower.writer.flush()?;

        // Other backups may have finished meanwhile.
        let catalog = Catalog::load_part(self.repository, Scope::Recent)?;
        let is_new_generation = catalog.is_ahead_of(now());
        let sequence =
            journal::append(self.repository, &Manifest::object(&id), catalog.sequence())?;

        let snapshots = Vec::from_iter(std::mem::take(&mut self.snapshots).into_values());
        let shared: BTreeSet<&Series> =
            self.parent.into_iter().flat_map(Manifest::series).collect();
        let layers = snapshots.iter().flat_map(|snapshot| &snapshot.layers);
        let added = layers.filter(|layer| !shared.contains(layer)).chain([&feed]);
        let depths = snapshots.iter().map(|snapshot| snapshot.layers.len());
        let manifest = Manifest {
            info: BackupInfo {
                id,
                parent: self.parent.map(|parent| parent.info.id.clone()),
                cluster: cluster.clone(),
                started_ms: checkpoint.time_ms.min(started_ms),
                finished_ms,
                records: snapshots.iter().map(|snapshot| snapshot.digest.records).sum(),
                data_bytes: snapshots.iter().map(|snapshot| snapshot.digest.bytes).sum(),
                stored_bytes: added.map(|series| series.bytes).sum(),
            },
            sequence,
            generation: catalog.generation().saturating_add(is_new_generation.into()),
            is_manual,
            chain_length: depths
                .fold(self.parent.map_or(1, |old| old.chain_length + 1), usize::max),
            chain_started_ms: self.attempt.progress.chain_started_ms,
            snapshots,
            feed,
            checkpoint,
        };
        Ok((manifest, is_new_generation))
    }

    fn copy_cluster(&mut self, follower: &mut Follower<'_>) -> Result<Checkpoint, Error> {
        for _ in 0..ATTEMPTS_MAX {
            self.copy_missing_groups(follower)?;
            match follower.checkpoint() {
                Err(Error::Source(SourceError::Gap)) => {
                    let groups = follower.missing_groups().len();
                    tracing::warn!(groups, "change feed has a gap; repeating snapshots");
                }
                result => return result,
            }
        }
        Err(SourceError::Gap.into())
    }

    fn copy_missing_groups(&mut self, follower: &mut Follower<'_>) -> Result<(), Error> {
        let groups = follower.missing_groups();
        self.meter.progress.done = self.meter.progress.total - groups.len() as u64;
        thread::scope(|scope| {
            let (snapshots, opened) = mpsc::channel();
            let handle = thread::Builder::new()
                .name("backup-feed".into())
                .spawn_scoped(scope, move || copy_feed(follower, &opened))
                .map_err(Error::Thread)?;
            let feed = FeedThread { snapshots, handle };
            let copied = groups.into_iter().try_for_each(|group| self.copy_group(group, &feed));
            drop(feed.snapshots);
            feed.handle.join().unwrap_or_else(|panic| resume_unwind(panic)).and(copied)
        })
    }

    /// Starts over if the replica fails, because no other has a view at the same index.
    fn copy_group(&mut self, group: u16, feed: &FeedThread<'_>) -> Result<(), Error> {
        let source = self.client.source;
        // The difference to what an earlier attempt stored is as exact as that to the parent.
        let resumed = self.attempt.progress.snapshots.get(&group).cloned();
        let mut parent = resumed.as_ref().filter(|resumed| resumed.layers.len() < CHAIN_MAX);
        parent = parent.or(self.parent.and_then(|parent| parent.snapshots.get(usize::from(group))));
        let empty = StoredSnapshot::default();
        let mut attempts = 0;
        let stored = loop {
            attempts += 1;
            let mut snapshot = self.client.retry(|| {
                source.renew_lease()?;
                source.snapshot(group)
            })?;
            feed.snapshots.send((group, snapshot.index())).map_err(|_| Error::Cancelled)?;
            match self.write_layer(group, &mut *snapshot, parent.unwrap_or(&empty), feed) {
                Err(Error::Source(error @ (SourceError::Unavailable(_) | SourceError::Gap)))
                    if attempts < ATTEMPTS_MAX =>
                {
                    tracing::warn!(group, %error, "backup snapshot failed; retrying");
                }
                Err(error) if parent.is_some() && error.problem().is_some() => {
                    tracing::warn!(group, %error, "previous backup is corrupt; copying the whole group");
                    parent = None;
                }
                result => break result?,
            }
        };
        self.attempt.finish_group(group, stored.clone());
        self.snapshots.insert(group, stored);
        self.meter.add(1, 0)
    }

    fn write_layer(
        &mut self,
        group: u16,
        snapshot: &mut dyn Snapshot,
        parent: &StoredSnapshot,
        feed: &FeedThread<'_>,
    ) -> Result<StoredSnapshot, Error> {
        let name = format!("{}/group{group}-{}", self.attempt.marker.id, self.layers_started);
        self.layers_started += 1;
        let mut layer = LayerWriter::new(self.repository, name, parent)?;
        while !feed.handle.is_finished() {
            let now_ms = self.client.source.now_ms();
            if now_ms.abs_diff(self.attempt.progress.time_ms) >= MINUTE_MS {
                self.attempt.write_heartbeat(now_ms)?;
            }
            let page = check_size(snapshot.next_page()?)?;
            if page.is_empty() {
                return layer.finish(snapshot.index());
            }
            layer.add_page(&page)?;
            self.meter.add(0, page.len() as u64)?;
            self.client.wait(self.rate_limit.delay(page.len() as u64, Instant::now()), || false)?;
        }
        // The caller reports the feed thread's error instead.
        Err(Error::Cancelled)
    }
}

/// Follows each group from its latest snapshot, until `opened` is closed.
fn copy_feed(follower: &mut Follower<'_>, opened: &Receiver<(u16, u64)>) -> Result<(), Error> {
    let mut due = Instant::now() + POLL_INTERVAL;
    loop {
        match opened.recv_timeout(due.saturating_duration_since(Instant::now())) {
            Ok((group, index)) => follower.follow(group, index),
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
            Err(RecvTimeoutError::Timeout) => {
                let (started, bytes_before) = (Instant::now(), follower.bytes_read);
                follower.poll()?;
                let is_idle = follower.bytes_read == bytes_before;
                due = started + if is_idle { POLL_INTERVAL * 4 } else { POLL_INTERVAL };
            }
        }
    }
}
