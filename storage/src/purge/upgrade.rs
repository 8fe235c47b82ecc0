//! Rewrites the tables of earlier releases in the current layout. Progress needs no record: each
//! startup finds the remaining tables by their layout.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use fjall::Keyspace;

use super::{Pacer, Result};
use crate::state::purge::StatePurge;

/// After this long, the purge thread checks for more urgent work.
const STEP_DURATION: Duration = Duration::from_secs(10);

/// The remaining tables, each with its partition and keyspace.
pub(super) struct TableUpgrade<'a>(VecDeque<(&'a StatePurge<'a>, Keyspace, u64)>);

impl<'a> TableUpgrade<'a> {
    pub(super) fn new(partitions: &'a [StatePurge<'a>]) -> Result<Self> {
        let mut tables = VecDeque::new();
        for partition in partitions {
            let outdated = partition.outdated_tables()?.into_iter();
            tables.extend(outdated.map(|(keyspace, id)| (partition, keyspace, id)));
        }
        if !tables.is_empty() {
            tracing::info!(tables = tables.len(), "table upgrade started");
        }
        Ok(Self(tables))
    }

    pub(super) fn is_complete(&self) -> bool {
        self.0.is_empty()
    }

    /// Rewrites the next tables. One that fails goes last, so that it does not block the others.
    pub(super) fn step(&mut self, pacer: &Pacer) -> Result<()> {
        let begin = Instant::now();
        while begin.elapsed() < STEP_DURATION
            && let Some((partition, keyspace, id)) = self.0.front().cloned()
        {
            self.0.rotate_left(1);
            if !partition.upgrade_table(&keyspace, id, pacer)? {
                // A long export would otherwise keep every replaced table on disk.
                self.0.rotate_right(1);
                break;
            }
            self.0.pop_back();
            if self.is_complete() {
                tracing::info!("table upgrade completed");
            }
        }
        Ok(())
    }
}
