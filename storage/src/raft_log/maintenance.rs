//! Creates, flushes and deletes log keyspaces in the background.

use std::{
    path::PathBuf,
    thread::{Builder, JoinHandle},
};

use fjall::{
    Database, Keyspace, KeyspaceCreateOptions,
    config::{CompressionPolicy, FilterPolicy, PartitioningPolicy},
};

use crate::{
    data_dir::sync_dir,
    fjall_internals::{
        catalog, data_files,
        database::{clear_keyspace, delete_keyspace, start_flush, wait_for_flushes},
    },
    keyspace::raft_log::log_generation,
};

/// A maintenance operation.
pub(super) enum Job {
    /// Creates a keyspace for the next generation.
    Create,
    /// Empties an obsolete keyspace for reuse.
    Clear(Keyspace),
    /// Flushes a keyspace that has been in memory too long.
    Flush(Keyspace),
    /// Delays the next job until all flushes have finished.
    AwaitFlushes,
    /// Deletes an obsolete keyspace.
    Delete(Keyspace),
    /// Disconnects the channel.
    Notify(flume::Sender<()>),
}

/// The maintenance thread. On drop, it finishes its queue and stops.
pub(super) struct Maintenance {
    jobs: Option<flume::Sender<Job>>,
    ready: flume::Receiver<fjall::Result<Keyspace>>,
    thread: Option<JoinHandle<()>>,
}

impl Maintenance {
    /// `number` is the next keyspace number.
    pub(super) fn start(
        database: Database,
        path: PathBuf,
        mut number: u64,
    ) -> std::io::Result<Self> {
        // A crash may have interrupted the creation of a spare.
        sync_dir(&data_files::keyspaces_dir(&path))?;
        let (jobs, inbox) = flume::unbounded();
        let (outbox, ready) = flume::unbounded();
        let thread = Builder::new().name("log-keeper".into()).spawn(move || {
            for job in inbox {
                let changes_catalog = matches!(job, Job::Create | Job::Delete(_));
                let result = match job {
                    Job::Create => {
                        number += 1;
                        create(&database, number - 1).map(Some)
                    }
                    Job::Clear(keyspace) => clear(&keyspace).map(|()| Some(keyspace)),
                    Job::AwaitFlushes => wait_for_flushes(&database).map(|()| None),
                    Job::Flush(keyspace) => start_flush(&keyspace).map(|()| None),
                    Job::Delete(keyspace) => delete_keyspace(&database, keyspace).map(|()| None),
                    Job::Notify(sender) => {
                        drop(sender);
                        Ok(None)
                    }
                };
                if let Some(result) = result.transpose() {
                    let _ = outbox.send(result);
                }
                if changes_catalog && let Err(error) = catalog::truncate_former_tables(&path) {
                    tracing::warn!(%error, "failed to free the log's former catalog tables");
                }
            }
        })?;
        Ok(Self { jobs: Some(jobs), ready, thread: Some(thread) })
    }

    /// Finishes the queued jobs and stops the thread.
    pub(super) fn stop(&mut self) {
        self.jobs = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }

    pub(super) fn submit(&self, job: Job) {
        if let Some(jobs) = &self.jobs {
            let _ = jobs.send(job);
        }
    }

    pub(super) fn has_queued_jobs(&self) -> bool {
        self.jobs.as_ref().is_some_and(|jobs| !jobs.is_empty())
    }

    /// Returns a newly created or cleared keyspace, if any. An error from any job is fatal.
    pub(super) fn try_take_spare(&self) -> fjall::Result<Option<Keyspace>> {
        self.ready.try_recv().ok().transpose()
    }

    /// Waits for a keyspace that is being created or cleared.
    pub(super) fn wait_for_spare(&self) -> fjall::Result<Keyspace> {
        self.ready.recv().unwrap_or(Err(fjall::Error::Poisoned))
    }
}

fn create(database: &Database, number: u64) -> fjall::Result<Keyspace> {
    let name = format!("{}{number}", log_generation::NAME_PREFIX);
    // Entries are short-lived and read by range, so filters and compression do not help. Memtables
    // are rotated manually. An unpartitioned index would stay in memory, for each of many generations.
    let keyspace = database.keyspace(&name, || {
        KeyspaceCreateOptions::default()
            .manual_journal_persist(true)
            .max_memtable_size(u64::MAX)
            .filter_policy(FilterPolicy::disabled())
            .index_block_partitioning_policy(PartitioningPolicy::all(true))
            .data_block_compression_policy(CompressionPolicy::disabled())
    })?;
    // fjall does not fsync the new directory's parent.
    keyspace.path().parent().map_or(Ok(()), sync_dir)?;
    init_spare(&keyspace)?;
    Ok(keyspace)
}

/// A crash during the clear may resurrect rows, but not the header row. The next startup then
/// does not read the keyspace.
fn clear(keyspace: &Keyspace) -> fjall::Result<()> {
    clear_keyspace(keyspace)?;
    init_spare(keyspace)
}

/// Flushes a placeholder row. fjall deletes a journal only when each keyspace in it has a newer row
/// in a table, and rotates the journal only during a flush.
fn init_spare(keyspace: &Keyspace) -> fjall::Result<()> {
    keyspace.insert(log_generation::SPARE_KEY, [])?;
    start_flush(keyspace)
}

impl Drop for Maintenance {
    fn drop(&mut self) {
        self.stop();
    }
}
