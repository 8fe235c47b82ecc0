//! One pass: reads both servers, writes the differences and reads them back.

use std::time::Duration;

use serde_json::json;

use super::{
    client::{Result, across_failover},
    diff::{Change, Owner, diff},
    guard::{self, Checkpoint, Refusal},
    history::{Histories, Servers},
    jindou::Jindou,
    model::{Keys, Snapshot},
    parallel::Workers,
    report::Report,
    source::{Source, SourceState},
    write,
};

/// How often the final pass copies again if the source has changed meanwhile. v2.2.5 stores messages
/// and conversations asynchronously, also after its writers have stopped.
const REPEATS_MAX: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    DryRun,
    /// Copies the source as it was at the start of the pass.
    CatchUp,
    /// Also verifies that the source has not changed since.
    Final,
}

pub(super) struct Importer {
    source: Box<dyn Source>,
    target: Jindou,
    histories: Histories,
    workers: Workers,
    /// Disables the guard for the first pass.
    overwrites: bool,
    retry_timeout: Duration,
    pub(super) has_paused_writes: bool,
    /// Whether to pause logins if removals may be missing. A conversion waits for its operator instead.
    pub(super) guards_logins: bool,
}

impl Importer {
    pub(super) fn new(
        source: Box<dyn Source>,
        target: Jindou,
        workers: Workers,
        overwrites: bool,
        retry_timeout: Duration,
    ) -> Self {
        let histories = Histories::default();
        Self {
            source,
            target,
            histories,
            workers,
            overwrites,
            retry_timeout,
            has_paused_writes: false,
            guards_logins: false,
        }
    }

    pub(super) fn pass(&mut self, mode: Mode) -> Result<Report> {
        let (mut source, _) = self.read_source()?;
        let mut actual = self.target.snapshot(&source.snapshot, &self.workers)?;
        let changes = diff(&source.snapshot, &actual);
        let refusal = self.check(&source.snapshot, &actual, &changes)?;
        let mut report = Report { refusal, is_dry_run: mode == Mode::DryRun, ..Report::default() };
        if refusal.is_some() {
            report.changes = changes;
        } else if mode == Mode::DryRun {
            report.changes = changes;
            self.sync_histories(&source.snapshot, &actual, &mut report)?;
        } else {
            // Only after the guard, so that a mistaken `--to` does not stop a production cluster.
            if mode == Mode::CatchUp && !self.has_paused_writes {
                self.pause_writes(true)?;
            }
            if source.findings.may_lack_removals && self.guards_logins {
                let body = json!({"writes": u8::from(self.has_paused_writes), "logins": 1});
                self.target.api.write("/migrate/pause", &body)?;
                report.has_paused_logins = true;
            }
            self.copy(&source, &mut actual, changes, &mut report)?;
            if mode == Mode::Final {
                self.settle(&mut source, &mut actual, &mut report)?;
                if report.is_clean() {
                    self.pause_writes(false)?;
                }
            }
        }
        (report.omitted, report.findings) = (source.omitted, source.findings);
        report.omitted.extend(self.histories.omitted());
        report.finish(&source.snapshot, &actual);
        Ok(report)
    }

    fn pause_writes(&mut self, is_paused: bool) -> Result<()> {
        self.target.api.write("/migrate/pause", &json!({"writes": u8::from(is_paused)}))?;
        self.has_paused_writes = is_paused;
        Ok(())
    }

    /// Also returns the streams and the copied messages that have changed.
    fn read_source(&mut self) -> Result<(SourceState, Vec<Change>)> {
        let mut source = across_failover(self.retry_timeout, || self.source.read(&self.workers))?;
        let mut changed = self.histories.invalidate(std::mem::take(&mut source.changed_streams));
        changed.extend(self.histories.find_revised(
            &*self.source,
            &source.snapshot,
            &self.workers,
        )?);
        Ok((source, changed))
    }

    fn check(
        &self,
        wanted: &Snapshot,
        actual: &Snapshot,
        changes: &[Change],
    ) -> Result<Option<Refusal>> {
        if self.overwrites {
            return Ok(None);
        }
        let checkpoint = self.target.checkpoint()?;
        if let Some(checkpoint) = &checkpoint
            && !self.source.contains(&checkpoint.positions)?
        {
            return Ok(Some(Refusal::OtherSource));
        }
        Ok(guard::check(checkpoint.as_ref(), wanted, actual, changes))
    }

    /// Writes `changes`, updates `actual` from the target, and reports what still differs.
    fn copy(
        &mut self,
        source: &SourceState,
        actual: &mut Snapshot,
        changes: Vec<Change>,
        report: &mut Report,
    ) -> Result<()> {
        let wanted = &source.snapshot;
        if !changes.is_empty() {
            self.save_checkpoint(source, None)?;
        }
        report.errors.extend(write::apply(&self.target.api, &changes, wanted, &self.workers)?);
        self.sync_histories(wanted, actual, report)?;
        self.target.refresh(actual, keys_of(&changes), wanted, &self.workers)?;
        self.save_checkpoint(source, Some(guard::digest(actual)))?;
        report.changes.extend(changes);
        report.differences.extend(diff(wanted, actual));
        (self.overwrites, self.workers.progress.is_brief) = (false, true);
        Ok(())
    }

    /// Copies until a fresh read of the source shows no change.
    fn settle(
        &mut self,
        source: &mut SourceState,
        actual: &mut Snapshot,
        report: &mut Report,
    ) -> Result<()> {
        let mut repeats = 0;
        while report.is_clean() {
            let contents;
            (*source, contents) = self.read_source()?;
            let changes = diff(&source.snapshot, actual);
            if changes.is_empty() && contents.is_empty() {
                break;
            }
            if repeats == REPEATS_MAX {
                report.differences = [changes, contents].concat();
                report.errors.push("the source is still changing: stop its writers".to_owned());
                break;
            }
            self.copy(source, actual, changes, report)?;
            repeats += 1;
        }
        Ok(())
    }

    fn sync_histories(
        &mut self,
        wanted: &Snapshot,
        actual: &Snapshot,
        report: &mut Report,
    ) -> Result<()> {
        let (source, target, is_dry_run) = (&*self.source, &self.target, report.is_dry_run);
        let servers = Servers { source, target, wanted, actual, is_dry_run };
        self.histories.sync(&servers, &self.workers, report)
    }

    fn save_checkpoint(&self, source: &SourceState, digest: Option<u64>) -> Result<()> {
        let checkpoint = Checkpoint { positions: source.positions.clone(), digest };
        let body =
            json!({"checkpoint": checkpoint, "content_epoch": source.snapshot.content_epoch});
        self.target.api.write("/migrate/checkpoint", &body)
    }
}

fn keys_of(changes: &[Change]) -> Keys {
    let mut keys = Keys::default();
    for change in changes {
        match change.row.owner() {
            Owner::Cluster => {}
            Owner::User(uid) => keys.uids.extend([uid.clone()]),
            Owner::Channel(channel) => keys.channels.extend([channel.clone()]),
        }
    }
    keys
}
