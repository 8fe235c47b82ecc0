//! Latches a database's first fatal error and reports it to the node once.

use std::{
    fs::File,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, OnceLock, PoisonError, Weak},
};

use crate::{
    error::{EMFILE, ENFILE, StorageError},
    fjall_internals::engine_log,
    raft_log::OnFatal,
};

/// The alarms of all open databases, for errors that the engine only logs.
static ALL: Mutex<Vec<Weak<Inner>>> = Mutex::new(Vec::new());

/// Shared by all threads that read or write one database.
#[derive(Clone)]
pub(crate) struct FatalAlarm(Arc<Inner>);

struct Inner {
    database: &'static str,
    path: PathBuf,
    on_fatal: OnFatal,
    raised: OnceLock<StorageError>,
}

impl FatalAlarm {
    /// `database` is the name used in error messages.
    pub(crate) fn new(database: &'static str, path: &Path, on_fatal: OnFatal) -> Self {
        let (path, raised) = (path.to_owned(), OnceLock::new());
        let inner = Arc::new(Inner { database, path, on_fatal, raised });
        let mut all = ALL.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|alarm| alarm.strong_count() > 0);
        all.push(Arc::downgrade(&inner));
        Self(inner)
    }

    /// Raises the alarm of the database whose directory an error message of the engine names.
    pub(crate) fn raise_for_path_in(message: &str) {
        let all = ALL.lock().unwrap_or_else(PoisonError::into_inner).clone();
        for alarm in all.iter().filter_map(Weak::upgrade).map(Self) {
            let Ok(path) = std::path::absolute(&alarm.0.path) else { continue };
            if ['/', ':'].iter().any(|end| message.contains(&format!(" {}{end}", path.display()))) {
                alarm.raise(message);
            }
        }
    }

    /// For tests that expect no failure.
    #[cfg(test)]
    pub(crate) fn panicking() -> Self {
        Self::new("test", Path::new("."), Arc::new(|e| panic!("{e}")))
    }

    /// Reports a fatal error. Only the first call notifies the node; every call returns that first
    /// error.
    pub(crate) fn raise(&self, reason: &str) -> StorageError {
        let Inner { database, path, on_fatal, raised } = &*self.0;
        let mut is_first = false;
        let failure = raised.get_or_init(|| {
            is_first = true;
            let reason = match engine_log::worker_error() {
                Some(cause) if reason.contains("Poisoned") => format!("{reason}: {cause}"),
                Some(_) | None => reason.to_owned(),
            };
            let reason =
                format!("{}: {reason}{}", path.display(), fd_limit_advice(path, &reason)).into();
            StorageError::Poisoned { database, reason }
        });
        if is_first {
            tracing::error!(error = %failure, "fatal storage error");
            on_fatal(failure);
        }
        failure.clone()
    }

    /// Passes a read result through, raising the alarm if stored data is unreadable. A node with
    /// corrupt data must neither serve nor vote.
    pub(crate) fn check_read<T>(&self, result: Result<T, StorageError>) -> Result<T, StorageError> {
        result.map_err(|e| {
            let is_fatal = matches!(e, StorageError::Unreadable(_));
            if is_fatal { self.raise(&e.to_string()) } else { e }
        })
    }

    /// The first fatal error, if any.
    pub(crate) fn raised(&self) -> Option<&StorageError> {
        self.0.raised.get()
    }
}

/// Returns advice if file descriptors are exhausted. Both probes and inspects `reason`: the engine
/// does not always report why a worker failed, and descriptors may have been freed since.
fn fd_limit_advice(path: &Path, reason: &str) -> &'static str {
    // Open several, because the failed operation has released its descriptors.
    let files: std::io::Result<Vec<File>> = (0..16).map(|_| File::open(path)).collect();
    let code = files.err().and_then(|e| e.raw_os_error());
    let has_errno = |errno| code == Some(errno) || mentions_errno(reason, errno);
    if has_errno(EMFILE) {
        "; too many open files in this process: raise the limit (ulimit -n, systemd LimitNOFILE=, or container ulimits)"
    } else if has_errno(ENFILE) {
        "; too many open files on this system: raise fs.file-max"
    } else {
        ""
    }
}

/// Whether `reason` contains this OS error in its `Debug` or `Display` form.
fn mentions_errno(reason: &str, code: i32) -> bool {
    reason.contains(&format!("code: {code},")) || reason.contains(&format!("(os error {code})"))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use std::io;

    use super::*;

    #[test]
    fn fd_limit_is_reported_after_descriptors_are_freed() {
        let dir = tempfile::tempdir().unwrap();
        for (code, expected) in [(EMFILE, "ulimit -n"), (ENFILE, "fs.file-max")] {
            let e = io::Error::from_raw_os_error(code);
            assert!(fd_limit_advice(dir.path(), &e.to_string()).contains(expected));
            assert!(
                fd_limit_advice(dir.path(), &fjall::Error::Io(e).to_string()).contains(expected)
            );
        }
        assert_eq!(fd_limit_advice(dir.path(), &io::Error::from_raw_os_error(28).to_string()), "");
    }
}
