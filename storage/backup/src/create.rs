//! Creates a backup: one snapshot after another, while a second thread copies the change feed.

use std::{
    collections::BTreeMap,
    panic::resume_unwind,
    sync::mpsc::{self, Receiver, RecvTimeoutError, Sender},
    thread,
    time::{Duration, Instant},
};

use crate::{
    BackupInfo, ClusterInfo, Error, Observer, Snapshot, Source, SourceError,
    client::{Client, RateLimit, check_size},
    cut::Checkpoint,
    follower::Follower,
    layer::LayerWriter,
    manifest::{CHAIN_MAX, Document, Manifest, StoredSnapshot},
    observer::Meter,
    pending::Pending,
    repository::Repository,
    time::{HOUR_MS, MINUTE_MS, new_id},
};

/// Uncompressed bytes per second.
pub const DEFAULT_RATE_LIMIT: u64 = 32 << 20;

/// Removed content stays in a chain's older layers, so chains must end.
const CHAIN_AGE_MAX_MS: u64 = 7 * 24 * HOUR_MS;

/// The limit on attempts at one snapshot, and on passes over the groups with a gap.
const ATTEMPTS_MAX: u32 = 6;

/// How often the feed is read while it has new entries. Otherwise it is four times as long.
const POLL_INTERVAL: Duration = Duration::from_millis(if cfg!(test) { 5 } else { 250 });

/// The options of [`create`].
#[derive(Clone, Debug)]
pub struct CreateOptions {
    /// Shares no objects with earlier backups.
    pub full: bool,
    /// Uncompressed snapshot bytes per second; 0 is unlimited. The feed is never limited.
    pub rate_limit: u64,
    /// How long a request is retried while the cluster is unavailable.
    pub retry_timeout: Duration,
}

impl Default for CreateOptions {
    fn default() -> Self {
        Self { full: false, rate_limit: DEFAULT_RATE_LIMIT, retry_timeout: Duration::from_secs(60) }
    }
}

/// Backs up a running cluster. The backup has everything acknowledged before this call.
pub fn create(
    source: &dyn Source,
    repository: &Repository,
    options: &CreateOptions,
    observer: &dyn Observer,
) -> Result<BackupInfo, Error> {
    let client = Client { source, observer, retry_timeout: options.retry_timeout };
    let cluster = client.retry(|| source.cluster())?;
    let started_ms = source.now_ms();
    let parent = choose_parent(repository, &cluster, started_ms)?.filter(|_| !options.full);
    let uses = parent.iter().flat_map(Manifest::series).map(|series| series.name.clone()).collect();
    let pending = Pending { id: new_id(started_ms), started_ms, uses };
    pending.store(repository)?;
    // A prune that missed the marker has already deleted the parent's manifest.
    let parent = parent.map_or(Ok(None), |parent| Manifest::load(repository, parent.id()))?;
    let backup = Backup {
        client,
        repository,
        pending: &pending,
        parent: parent.as_ref(),
        rate_limit: RateLimit::new(options.rate_limit, Instant::now()),
        meter: Meter::new(observer, cluster.raft_groups.into()),
        layers_started: 0,
        snapshots: BTreeMap::new(),
    };
    // Prune deletes whatever cannot be discarded now.
    let manifest = backup.write(&cluster).inspect_err(|_| drop(pending.discard(repository)))?;
    pending.commit(repository, &manifest)?;
    observer.backup_completed(&manifest.info);
    Ok(manifest.info)
}

fn choose_parent(
    repository: &Repository,
    cluster: &ClusterInfo,
    now_ms: u64,
) -> Result<Option<Manifest>, Error> {
    let backups = Manifest::load_all(repository, &mut Vec::new())?;
    let mut clusters = backups.iter().map(|backup| &backup.info.cluster.cluster_id);
    if let Some(stored) = clusters.find(|id| **id != cluster.cluster_id).cloned() {
        return Err(Error::OtherCluster { stored, current: cluster.cluster_id.clone() });
    }
    Ok(backups.into_iter().max_by_key(|backup| backup.info.finished_ms).filter(|newest| {
        newest.info.cluster.has_layout_of(cluster)
            && newest.chain_length < CHAIN_MAX
            && now_ms.saturating_sub(newest.chain_started_ms) < CHAIN_AGE_MAX_MS
    }))
}

/// A backup in progress.
struct Backup<'a> {
    client: Client<'a>,
    repository: &'a Repository,
    pending: &'a Pending,
    parent: Option<&'a Manifest>,
    rate_limit: RateLimit,
    meter: Meter<'a>,
    /// Gives each attempt its own object names.
    layers_started: u32,
    /// By group, with the bytes that each added.
    snapshots: BTreeMap<u16, (StoredSnapshot, u64)>,
}

/// The thread that copies the feed.
struct FeedThread<'scope> {
    /// The group and index of each opened snapshot. Dropping it stops the thread.
    snapshots: Sender<(u16, u64)>,
    handle: thread::ScopedJoinHandle<'scope, Result<(), Error>>,
}

impl Backup<'_> {
    /// Writes all objects except the manifest.
    fn write(mut self, cluster: &ClusterInfo) -> Result<Manifest, Error> {
        let Pending { id, started_ms, .. } = self.pending;
        let mut follower =
            Follower::new(self.client, cluster, self.repository, format!("{id}/feed"));
        let checkpoint = self.copy_cluster(&mut follower)?;
        let finished_ms = self.client.source.now_ms().max(checkpoint.time_ms);
        let feed = follower.writer.flush()?;
        let (snapshots, added): (Vec<StoredSnapshot>, Vec<u64>) =
            self.snapshots.into_values().unzip();
        Ok(Manifest {
            info: BackupInfo {
                id: id.clone(),
                parent: self.parent.map(|parent| parent.info.id.clone()),
                cluster: cluster.clone(),
                started_ms: checkpoint.time_ms.min(*started_ms),
                finished_ms,
                records: snapshots.iter().map(|snapshot| snapshot.digest.records).sum(),
                data_bytes: snapshots.iter().map(|snapshot| snapshot.digest.bytes).sum(),
                stored_bytes: added.iter().sum::<u64>() + follower.writer.stored_bytes,
            },
            chain_length: self.parent.map_or(1, |parent| parent.chain_length + 1),
            chain_started_ms: self.parent.map_or(*started_ms, |parent| parent.chain_started_ms),
            snapshots,
            feed,
            checkpoint,
        })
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
        let (source, repository, pending) = (self.client.source, self.repository, self.pending);
        let mut alive_ms = pending.started_ms;
        let heartbeat = move || {
            if source.now_ms().abs_diff(alive_ms) < MINUTE_MS {
                return Ok(());
            }
            alive_ms = source.now_ms();
            pending.heartbeat(repository, alive_ms)
        };
        thread::scope(|scope| {
            let (snapshots, opened) = mpsc::channel();
            let handle = thread::Builder::new()
                .name("backup-feed".into())
                .spawn_scoped(scope, move || copy_feed(follower, &opened, heartbeat))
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
        let mut parent = self.parent.and_then(|parent| parent.snapshots.get(usize::from(group)));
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
        self.snapshots.insert(group, stored);
        self.meter.add(1, 0)
    }

    fn write_layer(
        &mut self,
        group: u16,
        snapshot: &mut dyn Snapshot,
        parent: &StoredSnapshot,
        feed: &FeedThread<'_>,
    ) -> Result<(StoredSnapshot, u64), Error> {
        let name = format!("{}/group{group}-{}", self.pending.id, self.layers_started);
        self.layers_started += 1;
        let mut layer = LayerWriter::new(self.repository, name, parent)?;
        while !feed.handle.is_finished() {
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
fn copy_feed(
    follower: &mut Follower<'_>,
    opened: &Receiver<(u16, u64)>,
    mut heartbeat: impl FnMut() -> Result<(), Error>,
) -> Result<(), Error> {
    let mut due = Instant::now() + POLL_INTERVAL;
    loop {
        match opened.recv_timeout(due.saturating_duration_since(Instant::now())) {
            Ok((group, index)) => follower.follow(group, index),
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
            Err(RecvTimeoutError::Timeout) => {
                let (started, bytes_before) = (Instant::now(), follower.bytes_read);
                heartbeat()?;
                follower.poll()?;
                let is_idle = follower.bytes_read == bytes_before;
                due = started + if is_idle { POLL_INTERVAL * 4 } else { POLL_INTERVAL };
            }
        }
    }
}
