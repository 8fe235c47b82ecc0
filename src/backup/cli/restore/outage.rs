//! Waits out an outage of the destination. A restore cannot resume, because it collects the rows
//! that describe old Raft groups in memory.

use std::{
    io::{self, Write as _, stderr},
    thread,
    time::Duration,
};

use flume::RecvTimeoutError::Timeout;
use jindou_backup::repository::{Repository, Retry};

/// How long one request is retried.
const TIMEOUT_HOURS: u64 = 24;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Makes a repository keep retrying. Its failures are reported on stderr until the second value is
/// dropped.
pub(super) fn outlast(repository: Repository) -> io::Result<(Repository, flume::Sender<()>)> {
    let timeout = Duration::from_secs(TIMEOUT_HOURS * 3600);
    let repository = repository.with_retry(Retry { timeout, ..Retry::default() });
    let (watched, (guard, dropped)) = (repository.clone(), flume::bounded(0));
    thread::Builder::new().name("outage".into()).spawn(move || {
        let mut interval = POLL_INTERVAL;
        while dropped.recv_timeout(interval) == Err(Timeout) {
            interval = POLL_INTERVAL;
            if let Some((waited, error)) = watched.retrying() {
                interval = REPORT_INTERVAL;
                let seconds = waited.as_secs();
                // stderr may be closed.
                let _ = writeln!(
                    stderr(),
                    "waiting for the destination ({seconds} s, at most {TIMEOUT_HOURS} h): {error}"
                );
            }
        }
    })?;
    Ok((repository, guard))
}
