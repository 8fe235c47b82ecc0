//! Forwards fjall's `log` output to `tracing`, and makes a failed journal fsync fatal for all
//! threads.
//!
//! Linux reports a write-back error once per open file, and all threads share the journal's. fjall
//! poisons a database only after releasing the journal mutex, and its workers never check for
//! poison. The next thread to take the mutex would get a successful fsync for lost bytes: the state
//! thread would let the Raft log be purged, and a worker would write a table that is ahead of the
//! journal.
//!
//! fjall does log the error while it holds the mutex. The logger unwinds from there, which poisons
//! the mutex itself, so every later journal access fails with `Error::Poisoned`. This depends on
//! the pinned version of fjall; `tests/node/durability/disk_faults.rs` checks it.

use std::{
    cell::Cell,
    io,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::{LazyLock, OnceLock},
    thread,
};

use fjall::{Database, PersistMode};
use log::{Level, LevelFilter, Log, Metadata, Record};

use crate::disk::fatal_error::FatalAlarm;

const ENGINE_CRATES: [&str; 3] = ["fjall", "lsm_tree", "sfa"];
/// Modules that log failures to write, sync or rotate a journal, with its path.
const JOURNAL_TARGETS: [&str; 2] = ["fjall::journal::writer", "fjall::file"];
const WORKER_THREAD: &str = "fjall:worker";
/// Repeated for every keyspace of a database whose cache is small on purpose, such as the Raft log.
const SMALL_CACHE_WARNING: &str = "Cache shard capacity is less than";

static WORKER_ERROR: OnceLock<String> = OnceLock::new();

thread_local! {
    /// Whether this thread is in [`sync_journal`].
    static IS_SYNCING: Cell<bool> = const { Cell::new(false) };
}

/// The payload with which the logger unwinds.
struct JournalFailure(String);

/// Installs the logger, once per process. No database may be opened without it.
pub(crate) fn install() -> io::Result<()> {
    static IS_INSTALLED: LazyLock<bool> = LazyLock::new(|| {
        log::set_max_level(LevelFilter::Warn);
        log::set_logger(&EngineLog).is_ok()
    });
    if *IS_INSTALLED { Ok(()) } else { Err(io::Error::other("another `log` logger is installed")) }
}

/// The first error of a worker thread. fjall reports it to other threads only as "Poisoned".
pub(crate) fn worker_error() -> Option<&'static str> {
    WORKER_ERROR.get().map(String::as_str)
}

/// Fsyncs the journal. After a failure no worker flushes the rows that it was to cover.
pub(crate) fn sync_journal(database: &Database) -> fjall::Result<()> {
    IS_SYNCING.set(true);
    let result = catch_unwind(AssertUnwindSafe(|| database.persist(PersistMode::SyncData)));
    IS_SYNCING.set(false);
    result.unwrap_or_else(|payload| match payload.downcast::<JournalFailure>() {
        Ok(failure) => Err(io::Error::other(failure.0).into()),
        Err(panic) => resume_unwind(panic),
    })
}

struct EngineLog;

impl Log for EngineLog {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.level() <= Level::Warn
            && ENGINE_CRATES.iter().any(|name| metadata.target().starts_with(name))
    }

    fn log(&self, record: &Record<'_>) {
        if !self.enabled(record.metadata()) {
            return;
        }
        let (source, detail) = (record.target(), record.args().to_string());
        if detail.starts_with(SMALL_CACHE_WARNING) {
            return;
        }
        if record.level() == Level::Warn {
            tracing::warn!(source, detail, "storage engine warning");
            return;
        }
        tracing::error!(source, detail, "storage engine error");
        let is_worker = thread::current().name() == Some(WORKER_THREAD);
        if is_worker {
            WORKER_ERROR.get_or_init(|| detail.clone());
        }
        // Other threads sync only in a commit, which poisons under the mutex and leaves nothing to flush.
        let must_unwind = (is_worker || IS_SYNCING.get()) && !thread::panicking();
        if must_unwind && JOURNAL_TARGETS.contains(&source) {
            FatalAlarm::raise_for_path_in(&detail);
            resume_unwind(Box::new(JournalFailure(detail)));
        }
    }

    fn flush(&self) {}
}
