//! Tracks the removals whose old bytes may still be on disk.
//!
//! The empty file `purge.pending` is durable before the first of them is committed, and exists
//! until all are purged. Its modification time is that of the oldest.
//!
//! Nothing is purged until the cluster has removed content. `purge.enabled` records that this node has.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::{
        Mutex, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, Thread},
    time::{Duration, Instant, SystemTime},
};

use jindou_core::model::row::{OnPurge, Row, RowKind};

use crate::{data_dir::sync_dir, mutex::lock};

const MARKER_FILE: &str = "purge.pending";
const ENABLED_FILE: &str = "purge.enabled";

/// Totals since startup. What an earlier process left counts as one of each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Totals {
    pub(super) removals: u64,
    pub(super) deleted_messages: u64,
}

#[derive(Debug, Default)]
struct State {
    /// The oldest unpurged removal.
    oldest: Option<Instant>,
    /// The oldest one that the running purge does not cover.
    uncovered: Option<Instant>,
    /// The oldest trim whose messages the last purge had to leave. It does not hasten the next.
    held: Option<Instant>,
    totals: Totals,
}

/// The unpurged removals of a node, shared by its state threads. The default keeps no file.
#[derive(Debug, Default)]
pub struct Removals {
    /// Locked during file operations, so that readers of `state` never wait for the disk.
    root: Mutex<Option<PathBuf>>,
    state: Mutex<State>,
    is_enabled: AtomicBool,
    waiter: OnceLock<Thread>,
}

/// Why an entry needs a purge.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Removal {
    /// It removes content, and deletes this many messages.
    Content(u64),
    /// It may repeat removed content. That does not enable purging, because there may be none.
    Retry,
}

/// `None` if the rows need no purge.
pub(crate) fn removed_by(rows: &[Row]) -> Option<Removal> {
    let mut retry = None;
    let counts = rows.iter().filter_map(|row| {
        #[expect(clippy::wildcard_enum_match_arm, reason = "`is_removal` is exhaustive")]
        let count = match row {
            Row::DeleteMessages { after, through, .. } if after >= through => {
                retry = Some(Removal::Retry);
                return None;
            }
            Row::DeleteMessages { after, through, .. } => through - after,
            Row::HistoryState { state, .. } if state.swept < state.floor => return Some(0),
            other if other.is_removal() => 0,
            _ => return None,
        };
        let starts = |kind: RowKind| kind.lifecycle().purge == OnPurge::Starts;
        RowKind::of(row).is_none_or(starts).then_some(count)
    });
    counts.reduce(u64::saturating_add).map(Removal::Content).or(retry)
}

/// A time in the future counts as now.
pub(super) fn instant_of(time: SystemTime) -> Instant {
    let now = Instant::now();
    now.checked_sub(time.elapsed().unwrap_or_default()).unwrap_or(now)
}

fn create_marker(root: Option<&Path>, name: &str) -> io::Result<()> {
    let Some(root) = root else { return Ok(()) };
    File::create(root.join(name))?.sync_all()?;
    sync_dir(root)
}

impl Removals {
    pub(crate) fn open(root: &Path) -> io::Result<Self> {
        let mut state = State::default();
        match fs::metadata(root.join(MARKER_FILE)) {
            Ok(marker) => {
                state.oldest = Some(instant_of(marker.modified()?));
                state.totals = Totals { removals: 1, deleted_messages: 1 };
                // The previous process may have crashed before it did this.
                sync_dir(root)?;
            }
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            Err(e) => return Err(e),
        }
        let is_enabled = root.join(ENABLED_FILE).try_exists()?.into();
        let root = Mutex::new(Some(root.to_owned()));
        Ok(Self { root, state: Mutex::new(state), is_enabled, waiter: OnceLock::new() })
    }

    /// Called by a state thread before it commits a removal.
    pub(crate) fn record(&self, removal: Removal) -> io::Result<()> {
        let Removal::Content(deleted_messages) = removal else { return self.record_pending(0) };
        if !self.is_enabled() {
            create_marker(lock(&self.root).as_deref(), ENABLED_FILE)?;
            self.enable();
        }
        self.record_pending(deleted_messages)
    }

    /// A snapshot may lack any number of the old rows, or none, so it does not enable purging.
    pub(crate) fn record_install(&self) -> io::Result<()> {
        self.record_pending(1)
    }

    pub(crate) fn enable(&self) {
        self.is_enabled.store(true, Ordering::SeqCst);
        self.waiter.get().inspect(|waiter| waiter.unpark());
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::SeqCst)
    }

    fn record_pending(&self, deleted_messages: u64) -> io::Result<()> {
        let root = lock(&self.root);
        let is_first = lock(&self.state).oldest.is_none();
        if is_first {
            create_marker(root.as_deref(), MARKER_FILE)?;
        }
        let State { oldest, uncovered, totals, .. } = &mut *lock(&self.state);
        oldest.get_or_insert_with(Instant::now);
        uncovered.get_or_insert_with(Instant::now);
        totals.removals += 1;
        totals.deleted_messages = totals.deleted_messages.saturating_add(deleted_messages);
        self.waiter.get().filter(|_| is_first).inspect(|waiter| waiter.unpark());
        Ok(())
    }

    /// Like [`Self::age`], but includes trimmed messages that webhook events hold.
    pub(crate) fn lag(&self) -> Option<Duration> {
        let State { oldest, held, .. } = *lock(&self.state);
        held.or(oldest).filter(|_| self.is_enabled()).map(|at| at.elapsed())
    }

    /// The age of the oldest unpurged removal.
    pub(super) fn age(&self) -> Option<Duration> {
        lock(&self.state).oldest.filter(|_| self.is_enabled()).map(|at| at.elapsed())
    }

    pub(super) fn totals(&self) -> Totals {
        lock(&self.state).totals
    }

    /// Parks the purge thread if there is nothing to purge.
    pub(super) fn park_if_none(&self) {
        self.waiter.get_or_init(thread::current);
        if self.age().is_none() {
            thread::park();
        }
    }

    /// Starts a purge of all removals so far.
    pub(super) fn begin_purge(&self) {
        lock(&self.state).uncovered = None;
    }

    /// A crash may undo the change of the marker, which only repeats the purge. Messages that were
    /// trimmed after `held_since` may remain, and need another.
    pub(super) fn finish_purge(&self, held_since: Option<SystemTime>) -> io::Result<()> {
        let root = lock(&self.root);
        let State { oldest, uncovered, held, .. } = *lock(&self.state);
        let next = uncovered.or_else(|| held_since.map(|_| Instant::now()));
        let held = held_since.and_then(|at| held.or(oldest).max(Some(instant_of(at))).min(next));
        if let Some(marker) = root.as_ref().map(|root| root.join(MARKER_FILE)) {
            let file = File::create(&marker)?;
            match held.or(next) {
                Some(at) => file.set_modified(SystemTime::now() - at.elapsed())?,
                None => fs::remove_file(marker)?,
            }
        }
        let mut state = lock(&self.state);
        (state.oldest, state.held) = (next, held);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use jindou_core::model::id::ChannelId;

    use super::*;

    #[test]
    fn removal_during_a_purge_needs_another() {
        let dir = crate::tests::small_dir();
        let open = || Removals::open(dir.path()).unwrap();
        let removals = open();
        let pending = || [removals.age(), open().age()].map(|age| age.is_some());
        assert_eq!(pending(), [false; 2]);
        removals.record(Removal::Content(0)).unwrap();
        removals.begin_purge();
        removals.record(Removal::Content(0)).unwrap();
        removals.finish_purge(None).unwrap();
        removals.begin_purge();
        assert_eq!(pending(), [true; 2]);
        removals.finish_purge(None).unwrap();
        assert_eq!(pending(), [false; 2]);
    }

    #[test]
    fn snapshot_install_is_purged_only_once_enabled() {
        let dir = crate::tests::small_dir();
        Removals::open(dir.path()).unwrap().record_install().unwrap();
        let removals = Removals::open(dir.path()).unwrap();
        assert_eq!(removals.age(), None);
        removals.enable();
        assert!(removals.age().is_some());
    }

    #[test]
    fn retry_is_purged_only_once_enabled() {
        let rows = [Row::DeleteMessages { channel: ChannelId::new("g", 2), after: 0, through: 0 }];
        let removals = Removals::default();
        removals.record(removed_by(&rows).unwrap()).unwrap();
        assert!(!removals.is_enabled());
        removals.enable();
        assert!(removals.age().is_some());
    }

    #[test]
    fn restart_does_not_postpone_the_purge() {
        let (dir, hour) = (crate::tests::small_dir(), Duration::from_hours(1));
        Removals::open(dir.path()).unwrap().record(Removal::Content(0)).unwrap();
        let marker = File::create(dir.path().join(MARKER_FILE)).unwrap();
        marker.set_modified(SystemTime::now() - 2 * hour).unwrap();
        assert!(Removals::open(dir.path()).unwrap().age() > Some(hour));
    }
}
