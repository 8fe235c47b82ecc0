//! The marker that protects a running backup from prune, and the heartbeats from which another
//! attempt resumes it (docs/internals/backup-format.md#concurrency).

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::{
    ClusterInfo, Error,
    catalog::Catalog,
    journal,
    manifest::{Document, Manifest, StoredSnapshot, encode, read},
    prune::{discard, series_of},
    repository::{Repository, Retry},
    series::DATA,
    time::{ABANDONED_MS, new_id},
};

/// How many of the newest markers are considered for resuming. A write-once bucket keeps them all.
const CANDIDATES_MAX: usize = 8;

/// The destination may be what has failed.
const CLEANUP_RETRY_TIMEOUT: Duration = Duration::from_secs(3);

/// Written once, so that its absence proves to the backup that prune has given up on it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Pending {
    pub(crate) id: String,
    pub(crate) started_ms: u64,
    /// The names of the series that it takes from its parent and from an earlier attempt.
    pub(crate) uses: Vec<String>,
}

/// What a backup has stored so far.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Heartbeat {
    pub(crate) time_ms: u64,
    pub(crate) cluster: ClusterInfo,
    pub(crate) parent: Option<String>,
    pub(crate) chain_started_ms: u64,
    /// By group, the last snapshot that this or an earlier attempt finished.
    pub(crate) snapshots: BTreeMap<u16, StoredSnapshot>,
    /// The backup has failed.
    pub(crate) is_last: bool,
}

impl Document for Pending {
    const DIRECTORY: &'static str = "pending/";

    fn id(&self) -> &str {
        &self.id
    }
}

impl Pending {
    fn directory(&self) -> String {
        format!("{DATA}{}/", self.id)
    }

    fn heartbeats(&self) -> String {
        format!("{}heartbeats/", self.directory())
    }

    /// The newest heartbeat, unless it is corrupt.
    fn heartbeat(&self, repository: &Repository) -> Result<Option<Heartbeat>, Error> {
        match journal::newest(repository, &self.heartbeats(), |name| read(repository, name)) {
            Err(error) if error.problem().is_some() => Ok(None),
            result => result,
        }
    }

    /// Whether it has been silent, both by its own clock and by the destination's.
    pub(crate) fn is_abandoned(&self, repository: &Repository, now_ms: u64) -> Result<bool, Error> {
        let is_old = |time_ms: u64| now_ms.saturating_sub(time_ms) > ABANDONED_MS;
        Ok(is_old(self.started_ms)
            && repository.list(&self.directory())?.iter().all(|object| is_old(object.modified_ms))
            && self.heartbeat(repository)?.is_none_or(|heartbeat| is_old(heartbeat.time_ms)))
    }

    fn exists(&self, repository: &Repository) -> Result<bool, Error> {
        Ok(repository.size(&Self::object(&self.id))?.is_some())
    }
}

/// A backup whose marker is written.
pub(crate) struct Attempt {
    repository: Repository,
    pub(crate) marker: Pending,
    /// The next heartbeat, with the time of the last.
    pub(crate) progress: Heartbeat,
    heartbeats: u64,
    /// The series of earlier attempts.
    inherited: BTreeSet<String>,
    /// The series that a heartbeat may have offered to another attempt.
    finished: BTreeSet<String>,
}

impl Attempt {
    /// Takes over the snapshots of the newest attempt that `can_resume` accepts. Also returns the
    /// parent, unless it was pruned meanwhile.
    pub(crate) fn start<'p>(
        repository: &Repository,
        catalog: &Catalog,
        cluster: &ClusterInfo,
        started_ms: u64,
        mut parent: Option<&'p Manifest>,
        can_resume: impl Fn(&Heartbeat) -> bool,
    ) -> Result<(Self, Option<&'p Manifest>), Error> {
        let mut earlier = resumable(repository, catalog, can_resume)?;
        let shared = parent.into_iter().flat_map(Manifest::series);
        let shared: BTreeSet<String> = shared.map(|series| series.name.clone()).collect();
        let snapshots = earlier.iter().flat_map(|(_, heartbeat)| heartbeat.snapshots.values());
        let layers = snapshots.flat_map(|snapshot| &snapshot.layers).map(|layer| &layer.name);
        let inherited: BTreeSet<String> =
            layers.filter(|name| !shared.contains(*name)).cloned().collect();
        let uses = shared.union(&inherited).cloned().collect();
        let marker = Pending { id: new_id(started_ms), started_ms, uses };
        journal::append(repository, &Pending::object(&marker.id), catalog.sequence())?;
        marker.store(repository)?;

        // A prune that missed the marker has already deleted the document that it relies on.
        if let Some(manifest) = parent
            && repository.size(&Manifest::object(manifest.id()))?.is_none()
        {
            (parent, earlier) = (None, None);
        }
        if let Some((other, _)) = &earlier
            && !other.exists(repository)?
        {
            earlier = None;
        }
        let progress = Heartbeat {
            time_ms: started_ms,
            cluster: cluster.clone(),
            parent: parent.map(|parent| parent.info.id.clone()),
            chain_started_ms: parent.map_or(started_ms, |parent| parent.chain_started_ms),
            snapshots: BTreeMap::new(),
            is_last: false,
        };
        let finished = BTreeSet::new();
        let mut attempt = Self {
            repository: repository.clone(),
            marker,
            progress,
            heartbeats: 0,
            inherited,
            finished,
        };
        if let Some((other, Heartbeat { snapshots, chain_started_ms, is_last, .. })) = earlier {
            attempt.progress = Heartbeat { snapshots, chain_started_ms, ..attempt.progress };
            // Failed attempts must not pile up. If this fails, prune deletes the marker.
            if attempt.write_heartbeat(started_ms).is_ok() && is_last {
                drop(repository.delete(&Pending::object(&other.id)));
            }
        }
        Ok((attempt, parent))
    }

    pub(crate) fn finish_group(&mut self, group: u16, snapshot: StoredSnapshot) {
        self.finished.extend(snapshot.layers.iter().map(|layer| layer.name.clone()));
        self.progress.snapshots.insert(group, snapshot);
    }

    pub(crate) fn write_heartbeat(&mut self, now_ms: u64) -> Result<(), Error> {
        let name = journal::numbered(&self.marker.heartbeats(), self.heartbeats);
        // A write that fails may still arrive, so its name is not used again.
        (self.heartbeats, self.progress.time_ms) = (self.heartbeats + 1, now_ms);
        self.repository.put(&name, &encode(&name, &self.progress)?)?;
        Ok(())
    }

    /// Completes the backup. Prune deletes a marker before it reads the manifests, so if the marker
    /// outlasts the write, prune sees one of the two.
    pub(crate) fn commit(&self, manifest: &Manifest) -> Result<(), Error> {
        let Self { repository, marker, .. } = self;
        let stalled = Error::Interrupted("the backup stalled, and prune deleted its objects");
        if !marker.exists(repository)? {
            return Err(stalled);
        }
        manifest.store(repository)?;
        // If this read fails, both stay, and a check decides whether the backup is intact.
        if !marker.exists(repository)? {
            repository.delete(&Manifest::object(&marker.id))?;
            return Err(stalled);
        }
        let heartbeats = (0..self.heartbeats).map(|n| journal::numbered(&marker.heartbeats(), n));
        // If this fails, prune deletes them.
        let names = Vec::from_iter(heartbeats.chain([Pending::object(&marker.id)]));
        drop(repository.delete_many(&names));
        Ok(())
    }

    /// Ends a backup that never tried to commit. It leaves its finished groups to the next attempt,
    /// unless their space is needed.
    pub(crate) fn give_up(&mut self, now_ms: u64, needs_space: bool) -> Result<(), Error> {
        let retry = Retry { timeout: CLEANUP_RETRY_TIMEOUT, ..Retry::default() };
        self.repository = self.repository.clone().with_retry(retry);
        if needs_space || self.progress.snapshots.is_empty() {
            return discard(&self.repository, &self.marker, &self.inherited);
        }
        self.progress.is_last = true;
        self.write_heartbeat(now_ms)?;
        let mut objects = self.repository.list(&self.marker.directory())?;
        objects.retain(|object| {
            !object.name.starts_with(&self.marker.heartbeats())
                && !self.finished.contains(series_of(object))
        });
        self.repository.delete_many(&Vec::from_iter(objects.iter().map(|object| &object.name)))?;
        Ok(())
    }
}

fn resumable(
    repository: &Repository,
    catalog: &Catalog,
    can_resume: impl Fn(&Heartbeat) -> bool,
) -> Result<Option<(Pending, Heartbeat)>, Error> {
    let mut markers = Pending::load_all(repository, &catalog.journal, &mut Vec::new())?;
    markers.sort_by_key(|marker| marker.started_ms);
    for marker in markers.into_iter().rev().take(CANDIDATES_MAX) {
        let is_finished = repository.size(&Manifest::object(&marker.id))?.is_some();
        if !is_finished && let Some(heartbeat) = marker.heartbeat(repository)?.filter(&can_resume) {
            return Ok(Some((marker, heartbeat)));
        }
    }
    Ok(None)
}
