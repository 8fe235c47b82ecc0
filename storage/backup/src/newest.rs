//! Notices or repairs the loss of the newest documents, which no later one reveals
//! (docs/internals/backup-format.md#losses).

use serde::{Deserialize, Serialize};

use crate::{
    Error,
    catalog::Catalog,
    journal,
    loss::last_checkpoint,
    repository::{self, Repository},
};

/// A journal entry that confirms the write of a manifest, or of a run's first document.
#[derive(Serialize, Deserialize)]
struct Receipt {
    stored: String,
    generation: u32,
    time_ms: u64,
}

/// The document is complete without its receipt, so a failure is only logged.
pub(crate) fn write_receipt(
    repository: &Repository,
    stored: String,
    (generation, time_ms): (u32, u64),
    sequence: u64,
) {
    let receipt = serde_json::json!(Receipt { stored, generation, time_ms });
    if let Err(error) = journal::append(repository, &receipt.to_string(), sequence) {
        tracing::warn!(%error, "failed to write a receipt to the backup journal");
    }
}

impl Catalog {
    /// The error for a document that the last receipt names, if it is missing and would end later
    /// than what is left.
    pub(crate) fn missing_end(&self, repository: &Repository) -> Result<Option<Error>, Error> {
        let receipt = journal::find_last(repository, |entry| serde_json::from_str(entry).ok())?;
        let Some(Receipt { stored, generation, time_ms }) = receipt else { return Ok(None) };
        let end = self.latest().map(|latest| (latest.backup.generation, latest.end.time_ms));
        let is_missing = Some((generation, time_ms)) > end && repository.size(&stored)?.is_none();
        Ok(is_missing.then(|| repository::Error::Missing(stored).into()))
    }

    /// Extends the newest run to the last checkpoint in its segments, whose document may be lost.
    pub(crate) fn roll_forward(&mut self, repository: &Repository) -> Result<(), Error> {
        let runs = self.stored_runs.iter_mut().map(|stored| &mut stored.run);
        let Some(run) = runs.max_by_key(|run| run.sequence) else { return Ok(()) };
        let mut end = run.feed.objects;
        while end < u32::MAX && repository.size(&run.feed.object(end))?.is_some() {
            end += 1;
        }
        let last = last_checkpoint(repository, run, run.feed.objects..end)?;
        if let Some(last) = last.filter(|(last, _)| last.cut.contains(&run.end.cut)) {
            (run.end, run.feed.objects) = last;
            self.select_runs();
        }
        Ok(())
    }
}
