//! Records of missing or corrupt objects (docs/internals/backup-format.md#losses).
//!
//! Listings and restore plans rely on the documents that describe the data, so they would keep
//! offering a time whose data is gone. A check or verification therefore stores each finding in the
//! destination as a *loss*, which every reader applies. A backup with a loss is excluded. A *run*,
//! the archive that one coordinator wrote as numbered *segments*, ends at its last *checkpoint*
//! (restorable point) before the first lost segment.
//!
//! For example, a run has segments 0 to 9, and a check finds that 6 is missing. Readers now end the
//! run at the last checkpoint in segments 0 to 5. Each reader first tries segment 6 again, so
//! putting it back makes the whole run restorable. That does not apply to an object that was
//! readable but had the wrong contents.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::{
    Error, Problem,
    cut::Checkpoint,
    journal,
    manifest::{Document, Run},
    records,
    repository::Repository,
    segment::Block,
    time::{new_id, now_ms},
};

/// The missing or corrupt objects of one backup or run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Loss {
    id: String,
    /// The ID of the backup or run.
    pub(crate) of: String,
    pub(crate) problems: Vec<Problem>,
    /// The objects can be read, but their contents are wrong.
    is_readable: bool,
    /// The last checkpoint of a run before the loss, and the number of segments that it needs.
    intact: Option<(Checkpoint, u32)>,
}

impl Document for Loss {
    const DIRECTORY: &'static str = "losses/";

    fn id(&self) -> &str {
        &self.id
    }
}

impl Loss {
    pub(crate) fn new(
        repository: &Repository,
        of: &str,
        run: Option<&Run>,
        problems: Vec<Problem>,
    ) -> Result<Self, Error> {
        let number = |found: &Problem| found.object.rsplit_once('.')?.1.parse::<u32>().ok();
        let first_lost = problems.iter().map(|found| number(found).unwrap_or(0)).min().unwrap_or(0);
        Ok(Self {
            id: new_id(now_ms()),
            of: of.into(),
            is_readable: first_unreadable(repository, &problems)?.is_none(),
            intact: run.map_or(Ok(None), |run| last_checkpoint(repository, run, 0..first_lost))?,
            problems,
        })
    }

    /// The error that a restore would meet, unless the objects have been put back.
    pub(crate) fn confirm(&self, repository: &Repository) -> Result<Option<Error>, Error> {
        if self.is_readable {
            let first = self.problems.first();
            return Ok(first.map(|found| Error::corrupt(&found.object, "failed verification")));
        }
        first_unreadable(repository, &self.problems)
    }

    /// The part of the run before the loss.
    pub(crate) fn intact_part(&self, mut run: Run) -> Option<Run> {
        let (end, objects) = self.intact.clone()?;
        if objects <= run.feed.objects {
            (run.end, run.feed.objects) = (end, objects);
        }
        Some(run)
    }

    /// Makes the loss known to other readers and the archiver. The caller may only have read access.
    pub(crate) fn record(&self, repository: &Repository, sequence: u64) {
        let stored = self.store(repository);
        let name = Self::object(&self.id);
        if let Err(error) = stored.and_then(|()| journal::append(repository, &name, sequence)) {
            tracing::warn!(%error, "failed to record a loss in the backup destination");
        }
    }
}

/// Makes a running archiver find its place in the destination again.
pub(crate) fn alert_archiver(repository: &Repository, sequence: u64) {
    if let Err(error) = journal::append(repository, Loss::DIRECTORY, sequence) {
        tracing::warn!(%error, "failed to notify the archiver through the backup destination");
    }
}

fn first_unreadable(repository: &Repository, problems: &[Problem]) -> Result<Option<Error>, Error> {
    // The other problems name a whole series.
    for found in problems.iter().filter(|found| found.object.contains('.')) {
        match repository.get(&found.object).map_err(Error::from) {
            Err(error) if error.problem().is_some() => return Ok(Some(error)),
            result => drop(result?),
        }
    }
    Ok(None)
}

/// The last checkpoint in these segments, and the number of segments that it needs.
pub(crate) fn last_checkpoint(
    repository: &Repository,
    run: &Run,
    segments: Range<u32>,
) -> Result<Option<(Checkpoint, u32)>, Error> {
    for number in segments.rev() {
        let segment = match repository.get(&run.feed.object(number)).map_err(Error::from) {
            Err(error) if error.problem().is_some() => continue,
            segment => segment?,
        };
        let blocks = records(&segment).flatten();
        let checkpoints = blocks.filter_map(|record| {
            match Block::decode(record, run.cluster.raft_groups.into()).ok()? {
                Block::Checkpoint(checkpoint) => Some(checkpoint),
                Block::Page(..) => None,
            }
        });
        if let Some(checkpoint) = checkpoints.last() {
            return Ok(Some((checkpoint, number + 1)));
        }
    }
    Ok(None)
}
