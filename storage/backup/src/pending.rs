//! The marker that protects a running backup from prune
//! (docs/internals/backup-format.md#concurrency).

use serde::{Deserialize, Serialize};

use crate::{
    Error,
    manifest::{Document, Manifest},
    repository::{self, Repository},
    series::DATA,
    time::ABANDONED_MS,
};

/// Written once, so that its absence proves to the backup that prune has given up on it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Pending {
    pub(crate) id: String,
    pub(crate) started_ms: u64,
    /// The names of the parent's series.
    pub(crate) uses: Vec<String>,
}

impl Document for Pending {
    const DIRECTORY: &'static str = "pending/";

    fn id(&self) -> &str {
        &self.id
    }
}

impl Pending {
    fn heartbeat_object(&self) -> String {
        format!("{DATA}{}/heartbeat", self.id)
    }

    pub(crate) fn heartbeat(&self, repository: &Repository, now_ms: u64) -> Result<(), Error> {
        repository.put(&self.heartbeat_object(), &now_ms.to_be_bytes())?;
        Ok(())
    }

    pub(crate) fn is_abandoned(&self, repository: &Repository, now_ms: u64) -> Result<bool, Error> {
        let alive_ms = match repository.get(&self.heartbeat_object()) {
            Err(repository::Error::Missing(_)) => self.started_ms,
            time => time?.try_into().map_or(self.started_ms, u64::from_be_bytes),
        };
        Ok(now_ms.saturating_sub(alive_ms) > ABANDONED_MS)
    }

    /// Completes the backup. Prune deletes a marker before it reads the manifests, so if the marker
    /// outlasts the write, prune sees one of the two.
    pub(crate) fn commit(&self, repository: &Repository, manifest: &Manifest) -> Result<(), Error> {
        let check = || {
            let marker = Self::load(repository, &self.id)?;
            marker.ok_or(Error::Interrupted("the backup stalled, and prune deleted its objects"))
        };
        check()?;
        manifest.store(repository)?;
        if let Err(error) = check() {
            repository.delete(&Manifest::object(&self.id))?;
            return Err(error);
        }
        // If this fails, prune deletes them.
        drop(repository.delete(&Self::object(&self.id)));
        drop(repository.delete(&self.heartbeat_object()));
        Ok(())
    }

    /// Deletes a backup that never tried to commit.
    pub(crate) fn discard(&self, repository: &Repository) -> Result<(), Error> {
        repository.delete(&Self::object(&self.id))?;
        for object in repository.list(&format!("{DATA}{}/", self.id))? {
            repository.delete(&object.name)?;
        }
        Ok(())
    }
}
