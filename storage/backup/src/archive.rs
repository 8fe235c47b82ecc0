//! Continuous archiving: copies the change feed from the newest restorable point onwards.

use std::time::{Duration, Instant};

use crate::{
    ClusterInfo, CreateOptions, Error, Observer, Source, SourceError,
    catalog::Catalog,
    client::Client,
    create,
    cut::{Checkpoint, Cut},
    follower::Follower,
    manifest::{Document, Manifest, Run},
    repository::Repository,
    segment::Block,
    time::{ABANDONED_MS, HOUR_MS, new_id},
};

/// The time between checkpoints.
pub const ARCHIVE_INTERVAL: Duration = Duration::from_secs(2);

/// Follows the ID in the name of a run's series.
pub(crate) const SERIES_SUFFIX: &str = "/archive";

/// Runs are pruned whole and read from their start, so both their duration and size are limited.
pub(crate) const RUN_MAX_MS: u64 = HOUR_MS;
const RUN_BYTES_MAX: u64 = if cfg!(test) { 4 << 10 } else { 4 << 30 };

/// After a checkpoint with this much data, the next comes early so that no ring overflows.
const BUSY_BYTES: u64 = 2 << 20;

/// Archives until cancelled. It first creates a backup if the archive cannot be continued. After an
/// error, another call resumes from the destination, on this node or any other.
pub fn archive(
    source: &dyn Source,
    repository: &Repository,
    options: &CreateOptions,
    interval: Duration,
    observer: &dyn Observer,
) -> Result<(), Error> {
    let client = Client { source, observer, retry_timeout: options.retry_timeout };
    match (Archiver { client, repository, interval, is_new_window: false }).run(options) {
        Err(Error::Cancelled) => Ok(()),
        result => result,
    }
}

struct Archiver<'a> {
    client: Client<'a>,
    repository: &'a Repository,
    interval: Duration,
    /// No checkpoint has followed the last backup. A gap is then reported instead of repaired.
    is_new_window: bool,
}

impl Archiver<'_> {
    fn run(&mut self, options: &CreateOptions) -> Result<(), Error> {
        let mut next = self.resume_point()?;
        loop {
            let (cluster, start) = match next {
                Some(point) => point,
                None => self.start_window(options)?,
            };
            next = match self.write_run(&cluster, &start) {
                Err(Error::Source(SourceError::Gap)) if !self.is_new_window => {
                    tracing::warn!("archive has a gap; starting a new backup");
                    None
                }
                end => Some((cluster, end?)),
            };
        }
    }

    /// The newest stored checkpoint, if it is part of the cluster's history.
    fn resume_point(&self) -> Result<Option<(ClusterInfo, Checkpoint)>, Error> {
        let source = self.client.source;
        self.client.retry(|| source.renew_lease())?;
        let catalog = Catalog::load(self.repository)?;
        let Some(latest) = catalog.latest() else { return Ok(None) };
        let positions = Cut(self.client.retry(|| {
            source.renew_lease()?;
            source.positions()
        })?);
        let cluster = self.client.retry(|| source.cluster())?;
        let is_continuous = cluster.has_history_of(&latest.backup.info.cluster)
            && positions.contains(&latest.end.cut);
        Ok(is_continuous.then(|| (cluster, latest.end.clone())))
    }

    fn start_window(
        &mut self,
        options: &CreateOptions,
    ) -> Result<(ClusterInfo, Checkpoint), Error> {
        let id = create(self.client.source, self.repository, options, self.client.observer)?.id;
        let backup = Manifest::load(self.repository, &id)?.ok_or(Error::UnknownBackup(id))?;
        self.is_new_window = true;
        Ok((backup.info.cluster, backup.checkpoint))
    }

    /// Writes a run until it is full, and returns its end.
    fn write_run(
        &mut self,
        cluster: &ClusterInfo,
        start: &Checkpoint,
    ) -> Result<Checkpoint, Error> {
        let Client { source, observer, .. } = self.client;
        let started_ms = source.now_ms();
        let id = new_id(started_ms);
        let mut follower =
            Follower::new(self.client, cluster, self.repository, format!("{id}{SERIES_SUFFIX}"));
        (0..cluster.raft_groups).for_each(|group| follower.follow(group, start.cut.get(group)));
        let mut previous_ms = start.time_ms;
        loop {
            let (round_started, bytes_before) = (Instant::now(), follower.bytes_read);
            let mut end = follower.checkpoint()?;
            // Runs are ordered by time, even if the clock steps back.
            end.time_ms = end.time_ms.max(previous_ms.saturating_add(1));
            let new_bytes = follower.bytes_read - bytes_before;
            if new_bytes > 0 {
                Block::Checkpoint(end.clone()).write(&mut follower.writer)?;
            }
            let run = Run {
                id: id.clone(),
                cluster: cluster.clone(),
                start: start.clone(),
                end,
                newest_entry_ms: follower.newest_entry_ms,
                feed: follower.writer.flush()?,
            };
            // Prune may be about to delete the segments of a run that has been silent.
            if source.now_ms().saturating_sub(previous_ms.max(started_ms)) > ABANDONED_MS / 2 {
                return Err(Error::Interrupted("archiving stalled"));
            }
            run.store(self.repository)?;
            previous_ms = run.end.time_ms;
            self.is_new_window = false;
            observer.archived(previous_ms);
            let interval = if new_bytes >= BUSY_BYTES { self.interval / 4 } else { self.interval };
            let left = interval.saturating_sub(round_started.elapsed());
            self.client.wait(left, || observer.wants_flush())?;
            if follower.bytes_read >= RUN_BYTES_MAX
                || previous_ms.saturating_sub(started_ms) >= RUN_MAX_MS
            {
                return Ok(run.end);
            }
        }
    }
}
