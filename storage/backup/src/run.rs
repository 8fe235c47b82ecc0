//! The documents of an archive run: one for each checkpoint, and a seal that repeats the last
//! (docs/internals/backup-format.md#archiving).

use std::{
    sync::mpsc::{self, Receiver, RecvTimeoutError},
    time::Duration,
};

use crate::{
    Error, exact, journal,
    loss::Loss,
    manifest::{Document, Manifest, Run, encode},
    newest::write_receipt,
    repository::Repository,
    series::{Series, Transfers},
};

pub(crate) const CHECKPOINTS: &str = "checkpoints/";
pub(crate) const SEALED: &str = "sealed/";

/// The destination is inspected after this many checkpoints.
const WATCH_INTERVAL: u64 = if cfg!(test) { 1 } else { 5 };

/// A run as its newest document describes it.
pub(crate) struct StoredRun {
    pub(crate) run: Run,
    pub(crate) is_sealed: bool,
}

impl StoredRun {
    /// Takes one request if the seal was listed.
    pub(crate) fn load(
        repository: &Repository,
        id: &str,
        is_seal_listed: bool,
    ) -> Result<Option<Self>, Error> {
        let read = |name: &str| Run::read(repository, name, id);
        let sealed = |run| Self { run, is_sealed: true };
        if is_seal_listed && let Some(run) = read(&seal_object(id))? {
            return Ok(Some(sealed(run)));
        }
        let first = Run::load(repository, id)?;
        if first.as_ref().is_some_and(|run| run.sequence == 0) {
            // Release 0.3.0 replaced this document at every checkpoint.
            return Ok(first.map(sealed));
        }
        let newest = journal::newest(repository, &checkpoints(id), read)?.or(first);
        // Read last, because prune deletes the checkpoints of a sealed run.
        let seal = read(&seal_object(id))?;
        Ok(seal.map(sealed).or(newest.map(|run| Self { run, is_sealed: false })))
    }
}

pub(crate) fn checkpoints(id: &str) -> String {
    format!("{CHECKPOINTS}{id}/")
}

pub(crate) fn seal_object(id: &str) -> String {
    format!("{SEALED}{id}")
}

/// Declares that `run` is the last checkpoint.
pub(crate) fn seal(repository: &Repository, run: &Run) -> Result<(), Error> {
    let name = seal_object(&run.id);
    repository.put_new(&name, &encode(&name, run)?)?;
    Ok(())
}

/// The result of storing a checkpoint.
pub(crate) enum Stored {
    Checkpoint {
        time_ms: u64,
        is_exact: bool,
    },
    /// Something that it builds on may be gone.
    InDoubt,
}

/// Stores one checkpoint at a time in the background. It must not be used after an error.
pub(crate) struct Committer {
    /// Moves to the thread while that runs.
    log: Option<Log>,
    thread: Transfers<(Log, Stored)>,
    /// Disconnects when the thread ends.
    ended: Option<Receiver<()>>,
}

impl Committer {
    /// The first run builds on this backup. The journal has been read through `sequence`.
    pub(crate) fn new(repository: &Repository, backup_id: &str, sequence: u64) -> Self {
        let watched = Manifest::object(backup_id);
        let log =
            Log { last: None, checkpoints: 0, uploaded_bytes: 0, journal_read: sequence, watched };
        Self { log: Some(log), thread: Transfers::new(repository), ended: None }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.log.is_some()
    }

    /// Writes the document once `uploads` have completed `feed`. The committer must be idle.
    pub(crate) fn start(
        &mut self,
        run: Run,
        (feed, uploads): (Series, Transfers<u64>),
    ) -> Result<(), Error> {
        let mut log = self.log.take().ok_or(Error::Interrupted("a checkpoint was not stored"))?;
        let (running, ended) = mpsc::channel();
        self.ended = Some(ended);
        self.thread.start(move |repository| {
            let _running = running;
            let stored = log.commit(repository, Run { feed, ..run }, uploads)?;
            Ok((log, stored))
        })
    }

    /// `None` if no checkpoint is in flight, or it takes longer.
    pub(crate) fn wait(&mut self, timeout: Duration) -> Result<Option<Stored>, Error> {
        let is_over = |ended: &mut Receiver<()>| {
            ended.recv_timeout(timeout) != Err(RecvTimeoutError::Timeout)
        };
        if self.ended.take_if(is_over).is_none() {
            return Ok(None);
        }
        let (log, stored) = self.thread.finish_oldest()?.unzip();
        self.log = log;
        Ok(stored)
    }

    /// Seals the run at the last stored checkpoint. If this fails, prune does it.
    pub(crate) fn close(self, repository: &Repository) {
        if let Some(last) = self.log.and_then(|log| log.last) {
            drop(seal(repository, &last));
        }
    }
}

/// What has been written of the current run.
struct Log {
    last: Option<Run>,
    /// Without the first.
    checkpoints: u64,
    /// The size of the segments that were handed over in flight.
    uploaded_bytes: u64,
    journal_read: u64,
    /// A document that existed at the last inspection.
    watched: String,
}

impl Log {
    fn commit(
        &mut self,
        repository: &Repository,
        mut run: Run,
        mut uploads: Transfers<u64>,
    ) -> Result<Stored, Error> {
        if let Some(previous) = self.last.take_if(|last| last.id != run.id) {
            seal(repository, &previous)?;
            (self.checkpoints, self.uploaded_bytes) = (0, 0);
        }
        while let Some(bytes) = uploads.finish_oldest()? {
            self.uploaded_bytes += bytes;
        }
        run.feed.bytes += self.uploaded_bytes;
        if let Some(last) = &self.last {
            run.sequence = last.sequence;
            let name = journal::numbered(&checkpoints(&run.id), self.checkpoints);
            repository.put(&name, &encode(&name, &run)?)?;
            self.checkpoints += 1;
        } else {
            run.sequence = journal::append(repository, &Run::object(&run.id), self.journal_read)?;
            run.store(repository)?;
            let end = (run.generation, run.end.time_ms);
            write_receipt(repository, Run::object(&run.id), end, run.sequence);
        }
        let is_in_doubt = self.checkpoints.is_multiple_of(WATCH_INTERVAL)
            && self.is_in_doubt(repository, &run)?;
        let time_ms = run.end.time_ms;
        let is_exact = exact::is_exact(run.inexact.as_deref().unwrap_or_default(), time_ms);
        self.last = Some(run);
        Ok(if is_in_doubt { Stored::InDoubt } else { Stored::Checkpoint { time_ms, is_exact } })
    }

    /// Whether the destination was emptied, or a loss was announced.
    fn is_in_doubt(&mut self, repository: &Repository, run: &Run) -> Result<bool, Error> {
        repository.confirm()?;
        loop {
            match journal::read(repository, self.journal_read + 1)? {
                Some(name) if name.starts_with(Loss::DIRECTORY) => return Ok(true),
                None if self.journal_read >= run.sequence => break,
                Some(_) | None => self.journal_read += 1,
            }
        }
        let watched = std::mem::replace(&mut self.watched, Run::object(&run.id));
        Ok(repository.size(&watched)?.is_none())
    }
}
