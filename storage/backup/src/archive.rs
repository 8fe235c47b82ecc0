//! Continuous archiving: copies the change feed from the newest restorable point onwards.

use std::time::{Duration, Instant};

use crate::{
    ClusterInfo, CreateOptions, Error, Observer, Source, SourceError, agreed_time,
    catalog::{Catalog, Scope, is_ahead},
    client::Client,
    create,
    cut::{Checkpoint, Cut},
    follower::Follower,
    manifest::{Document, Manifest, Run},
    owner::claim,
    repository::Repository,
    run::{Committer, Stored},
    segment::Block,
    series::{Series, Writer},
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

/// Where the next run starts.
struct Position {
    backup_id: String,
    cluster: ClusterInfo,
    generation: u32,
    checkpoint: Checkpoint,
    /// The journal has been read through this number.
    sequence: u64,
}

/// The writing end of a run.
struct Output<'a> {
    committer: &'a mut Committer,
    /// The newest checkpoint, while the committer is busy with an earlier one.
    waiting: Option<Run>,
}

impl Archiver<'_> {
    fn run(&mut self, options: &CreateOptions) -> Result<(), Error> {
        let mut next = self.resume_point()?;
        loop {
            let mut position = match next {
                Some(position) => position,
                None => self.start_window(options)?,
            };
            let mut committer =
                Committer::new(self.repository, &position.backup_id, position.sequence);
            let result = self.write_runs(&mut position, &mut committer);
            committer.close(self.repository);
            next = match result {
                Ok(()) | Err(Error::Interrupted(Follower::FORMAT_RAISED)) => self.resume_point()?,
                Err(Error::Source(SourceError::Gap)) if !self.is_new_window => {
                    tracing::warn!("archive has a gap; starting a new backup");
                    None
                }
                Err(error) => return Err(error),
            };
        }
    }

    /// The newest restorable checkpoint, if it is part of the cluster's history.
    fn resume_point(&self) -> Result<Option<Position>, Error> {
        let source = self.client.source;
        self.client.retry(|| source.renew_lease())?;
        claim(self.repository, &self.client.retry(|| source.cluster())?.cluster_id)?;
        let catalog = Catalog::load_part(self.repository, Scope::Recent)?;
        let Some(latest) = catalog.latest() else { return Ok(None) };
        let positions = Cut(self.client.retry(|| {
            source.renew_lease()?;
            source.positions()
        })?);
        let cluster = self.client.retry(|| source.cluster())?;
        let is_continuous = cluster.has_history_of(&latest.backup.info.cluster)
            && positions.contains(&latest.end.cut)
            && latest.backup.generation == catalog.generation()
            && !catalog.is_ahead_of(agreed_time(source, self.repository));
        Ok(is_continuous.then(|| Position {
            backup_id: latest.backup.info.id.clone(),
            cluster,
            generation: latest.backup.generation,
            checkpoint: latest.end.clone(),
            sequence: catalog.sequence(),
        }))
    }

    fn start_window(&mut self, options: &CreateOptions) -> Result<Position, Error> {
        let id = create(self.client.source, self.repository, options, self.client.observer)?.id;
        let backup = Manifest::load(self.repository, &id)?.ok_or(Error::UnknownBackup(id))?;
        self.is_new_window = true;
        let Manifest { info, generation, checkpoint, sequence, .. } = backup;
        Ok(Position { backup_id: info.id, cluster: info.cluster, generation, checkpoint, sequence })
    }

    /// Returns when the position is in doubt.
    fn write_runs(
        &mut self,
        position: &mut Position,
        committer: &mut Committer,
    ) -> Result<(), Error> {
        loop {
            let Position { cluster, checkpoint, .. } = &*position;
            let id = new_id(self.client.source.now_ms());
            let name = format!("{id}{SERIES_SUFFIX}");
            let mut follower = Follower::new(self.client, cluster, self.repository, name);
            follower.resume(checkpoint);
            let mut output = Output { committer, waiting: None };
            match self.write_run(&id, position, &mut follower, &mut output) {
                Ok(Some(end)) => position.checkpoint = end,
                Ok(None) => return Ok(()),
                // What was read before the cluster failed may be the last that is left of it.
                Err(error @ (Error::Source(_) | Error::Interrupted(_))) => {
                    self.store(&mut follower.writer, &mut output, Duration::MAX)?;
                    return Err(error);
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Writes a run until it is full, and returns its end; `None` if the position is in doubt.
    fn write_run(
        &mut self,
        id: &str,
        position: &Position,
        follower: &mut Follower<'_>,
        output: &mut Output<'_>,
    ) -> Result<Option<Checkpoint>, Error> {
        let Client { source, observer, .. } = self.client;
        let started_ms = source.now_ms();
        let mut alive_ms = started_ms;
        loop {
            let (round_started, bytes_before) = (Instant::now(), follower.bytes_read);
            let end = follower.checkpoint()?;
            if end.is_disputed && is_ahead(end.time_ms, agreed_time(source, self.repository)) {
                tracing::warn!("the archive is ahead of the clock; starting a new backup");
                return Ok(None);
            }
            // Prune may be about to seal a run that has been silent, or to delete its segments.
            let previous_ms = std::mem::replace(&mut alive_ms, source.now_ms());
            if alive_ms.saturating_sub(previous_ms) > ABANDONED_MS / 2 {
                return Err(Error::Interrupted("archiving stalled"));
            }
            let new_bytes = follower.bytes_read - bytes_before;
            if new_bytes > 0 {
                Block::Checkpoint(end.clone()).write(&mut follower.writer)?;
            }
            output.waiting = Some(Run {
                id: id.into(),
                sequence: 0,
                generation: position.generation,
                cluster: position.cluster.clone(),
                start: position.checkpoint.clone(),
                end: end.clone(),
                newest_entry_ms: follower.newest_entry_ms,
                inexact: Some(follower.inexact.clone()),
                feed: Series::default(),
            });
            let interval = if new_bytes >= BUSY_BYTES { self.interval / 4 } else { self.interval };
            let left = || interval.saturating_sub(round_started.elapsed());
            if !self.store(&mut follower.writer, output, left())? {
                return Ok(None);
            }
            self.client.wait(left(), || observer.wants_flush())?;
            let is_full = follower.bytes_read >= RUN_BYTES_MAX
                || alive_ms.saturating_sub(started_ms) >= RUN_MAX_MS;
            if is_full && output.waiting.is_none() {
                return Ok(Some(end));
            }
        }
    }

    /// Stores the waiting checkpoint, which continues in the background after `timeout`. Returns
    /// false if the position is in doubt.
    fn store(
        &mut self,
        segments: &mut Writer,
        output: &mut Output<'_>,
        timeout: Duration,
    ) -> Result<bool, Error> {
        let started = Instant::now();
        loop {
            if let Some(run) = output.waiting.take_if(|_| output.committer.is_idle()) {
                output.committer.start(run, segments.detach()?)?;
            }
            match output.committer.wait(timeout.saturating_sub(started.elapsed()))? {
                None => return Ok(true),
                Some(Stored::InDoubt) => return Ok(false),
                Some(Stored::Checkpoint { time_ms, is_exact }) => {
                    if !is_exact {
                        self.client.observer.inexact();
                    }
                    self.is_new_window = false;
                    self.client.observer.archived(time_ms);
                }
            }
        }
    }
}
