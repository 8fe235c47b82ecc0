//! Delivers messages to plugins (docs/develop/plugins.md#message-delivery). Each plugin has a [`DiskQueue`] and a
//! worker thread per message kind, so a slow or offline plugin blocks no other.

use std::{
    collections::BTreeMap,
    fs, io,
    path::PathBuf,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use super::{
    Plugins, RpcError,
    disk_queue::{DiskQueue, Record, RecordBatch},
    now_ms,
};
use crate::protocol::frame::Frame;

/// Maximum bytes per queue; beyond it the oldest records are evicted.
const QUEUE_SIZE_MAX: u64 = 1 << 30;
/// Maximum messages and bytes per batch.
const BATCH_COUNT_MAX: usize = 100;
const BATCH_SIZE_MAX: u64 = 1 << 20;
/// Timeout for a plugin to acknowledge a batch.
const ACK_TIMEOUT: Duration = Duration::from_secs(60);
/// A plugin may acknowledge messages before processing them. If it exits within this time, they are
/// redelivered.
const LINGER: Duration = Duration::from_secs(10);
/// Older messages for bound users are dropped, since the sender no longer expects a reply.
const RECEIVED_AGE_MAX: Duration = Duration::from_secs(60);
/// A message is skipped after crashing its plugin this many times.
const CRASHES_MAX: u32 = 5;
/// Delay before retrying a busy plugin or a failed disk write.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Write attempts, unless the disk is full. The queue is then marked broken so that it does not
/// block others.
const ATTEMPTS_MAX: u32 = 5;
/// Interval between log lines about a broken queue.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The frame message type for a bound user's message.
const RECEIVE: u32 = 3;

/// The kinds of queued messages. Bodies are encoded in the plugin protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum QueueKind {
    /// Stored messages, each a batch of one; concatenated batches form a valid batch.
    Stored,
    /// Messages for offline users bound to the plugin.
    Received,
}

impl QueueKind {
    const ALL: [Self; 2] = [Self::Stored, Self::Received];

    /// The plugin method that subscribes to this kind.
    pub(crate) fn method(self) -> &'static str {
        match self {
            Self::Stored => "PersistAfter",
            Self::Received => "Receive",
        }
    }

    fn dir_name(self) -> &'static str {
        match self {
            Self::Stored => "stored",
            Self::Received => "received",
        }
    }
}

/// Plugin delivery and request counters since startup.
#[derive(Debug, Default)]
pub struct PluginCounters {
    /// Messages delivered to plugins.
    pub delivered: AtomicU64,
    /// Messages dropped because of overflow, age or repeated plugin crashes.
    pub dropped: AtomicU64,
    /// Bytes currently queued.
    pub backlog_size: Arc<AtomicU64>,
    /// Requests from plugins, and those rejected by the in-flight limit.
    pub requests: AtomicU64,
    pub requests_rejected: AtomicU64,
    problems: Mutex<Vec<String>>,
}

impl PluginCounters {
    /// Describes each plugin that is unavailable now, without any of its output.
    pub fn problems(&self) -> MutexGuard<'_, Vec<String>> {
        self.problems.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// All plugin queues of a node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct PluginDelivery {
    plugins: Plugins,
    queues: Arc<Mutex<Queues>>,
    /// The queues that fail to append, and when each was last logged.
    broken: Arc<Mutex<BTreeMap<(QueueKind, String), Instant>>>,
}

/// By kind and plugin.
type Queues = BTreeMap<(QueueKind, String), Arc<DiskQueue>>;

impl PluginDelivery {
    /// Deletes the queues of unknown plugins. The others are opened lazily.
    pub(crate) fn new(plugins: &Plugins) -> Self {
        if let Err(error) = remove_orphaned_queues(plugins) {
            tracing::warn!(%error, "failed to remove queues of uninstalled plugins");
        }
        Self { plugins: plugins.clone(), queues: Arc::default(), broken: Arc::default() }
    }

    fn queues(&self) -> MutexGuard<'_, Queues> {
        self.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens, wakes or deletes queues after a plugin change.
    pub(crate) fn refresh(&self) {
        for kind in QueueKind::ALL {
            for no in self.plugins.expected(kind.method()) {
                if let Err(error) = self.open_queue(kind, &no) {
                    tracing::error!(plugin = no, %error, "failed to open plugin queue");
                }
            }
        }
        self.queues().retain(|(_, no), queue| {
            let is_known = self.plugins.is_connected(no).is_some();
            if is_known {
                queue.notify();
            } else {
                queue.destroy();
            }
            is_known
        });
    }

    fn open_queue(&self, kind: QueueKind, no: &str) -> io::Result<Arc<DiskQueue>> {
        let mut queues = self.queues();
        if let Some(queue) = queues.get(&(kind, no.to_owned())) {
            return Ok(queue.clone());
        }
        let dir = queue_dir(&self.plugins, kind).join(no);
        let waiting = self.plugins.metrics().backlog_size.clone();
        let queue = Arc::new(DiskQueue::open(dir, QUEUE_SIZE_MAX, waiting)?);
        let mut worker = DeliveryWorker {
            plugins: self.plugins.clone(),
            no: no.to_owned(),
            kind,
            queue: queue.clone(),
            connected_since: None,
            crashes: 0,
            suspect_end: 0,
        };
        thread::Builder::new()
            .name("plugin-post".into())
            .stack_size(256 << 10)
            .spawn(move || worker.run())?;
        queues.insert((kind, no.to_owned()), queue.clone());
        Ok(queue)
    }

    /// Enqueues messages for a plugin. Returns once they are durable or the queue is marked broken.
    pub(crate) fn enqueue(&self, kind: QueueKind, no: &str, bodies: &[Vec<u8>]) {
        let name = (kind, no.to_owned());
        let missed = &self.plugins.metrics().dropped;
        let mut attempts = 0;
        loop {
            let appended =
                self.open_queue(kind, no).and_then(|queue| queue.append(now_ms(), bodies));
            attempts += 1;
            match appended {
                Ok(evicted) => {
                    if self.broken().remove(&name).is_some() {
                        tracing::info!(plugin = no, "plugin queue recovered");
                    }
                    if evicted > 0 {
                        missed.fetch_add(evicted, Ordering::Relaxed);
                        tracing::error!(
                            plugin = no,
                            count = evicted,
                            "plugin queue full; dropped oldest messages"
                        );
                    }
                    return;
                }
                Err(error)
                    if should_retry(error.kind(), attempts, self.broken().contains_key(&name)) =>
                {
                    tracing::error!(plugin = no, %error, "failed to enqueue plugin messages; retrying");
                    thread::sleep(RETRY_INTERVAL);
                }
                Err(error) => {
                    missed
                        .fetch_add(bodies.len().try_into().unwrap_or(u64::MAX), Ordering::Relaxed);
                    let (mut broken, now) = (self.broken(), Instant::now());
                    if broken.get(&name).is_none_or(|reported| now - *reported >= LOG_INTERVAL) {
                        broken.insert(name, now);
                        tracing::error!(plugin = no, %error, "plugin queue is broken; dropping messages");
                    }
                    return;
                }
            }
        }
    }

    fn broken(&self) -> MutexGuard<'_, BTreeMap<(QueueKind, String), Instant>> {
        self.broken.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether to retry a failed append. A full disk is retried until space is freed; a broken queue
/// must not block others.
fn should_retry(error: io::ErrorKind, attempts: u32, is_broken: bool) -> bool {
    let is_full = matches!(error, io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
    is_full || (attempts < ATTEMPTS_MAX && !is_broken)
}

fn queue_dir(plugins: &Plugins, kind: QueueKind) -> PathBuf {
    plugins.0.settings.dir.join("waiting").join(kind.dir_name())
}

fn remove_orphaned_queues(plugins: &Plugins) -> io::Result<()> {
    for dir in QueueKind::ALL.map(|kind| queue_dir(plugins, kind)).iter().filter(|it| it.exists()) {
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            let is_known =
                entry.file_name().to_str().is_some_and(|no| plugins.is_connected(no).is_some());
            if !is_known {
                fs::remove_dir_all(entry.path())?;
            }
        }
    }
    Ok(())
}

/// Delivers one queue to its plugin.
struct DeliveryWorker {
    plugins: Plugins,
    no: String,
    kind: QueueKind,
    queue: Arc<DiskQueue>,
    /// The start time of the current connection, to detect a reconnect.
    connected_since: Option<Instant>,
    /// The number of crashes during delivery, and the end offset of the records involved.
    crashes: u32,
    suspect_end: u64,
}

impl DeliveryWorker {
    fn run(&mut self) {
        loop {
            let seen = self.queue.version();
            if let Some(deadline) = self.deliver_next()
                && !self.queue.wait(seen, deadline)
            {
                return;
            }
        }
    }

    /// Delivers the next batch. `Some` means wait for a queue change or the optional deadline.
    fn deliver_next(&mut self) -> Option<Option<Instant>> {
        let Some(since) = self.plugins.connected_since(&self.no) else {
            return Some(None);
        };
        if self.connected_since != Some(since) {
            self.connected_since = Some(since);
            let missed = self.queue.rewind();
            if missed > 0 {
                self.plugins.metrics().dropped.fetch_add(missed, Ordering::Relaxed);
                tracing::error!(
                    plugin = self.no,
                    count = missed,
                    "plugin crashed repeatedly after acknowledging messages; skipping them"
                );
            }
        }
        // After a crash, deliver singly to isolate the message that caused it.
        let is_single = self.crashes > 0 || self.kind == QueueKind::Received;
        let count_max = if is_single { 1 } else { BATCH_COUNT_MAX };
        let RecordBatch { records, end } = self.queue.read(count_max, BATCH_SIZE_MAX);
        if records.is_empty() {
            // Skip any unreadable data.
            self.queue.skip_to(end);
            return Some(self.queue.commit_expired());
        }
        let count = u64::try_from(records.len()).unwrap_or(0);
        let (reported, linger) = match self.kind {
            QueueKind::Stored => (self.deliver_stored(records), LINGER),
            QueueKind::Received => (self.deliver_received(records, end), Duration::ZERO),
        };
        let metrics = self.plugins.metrics();
        match reported {
            Ok(is_delivered) => {
                let counter = if is_delivered { &metrics.delivered } else { &metrics.dropped };
                counter.fetch_add(count, Ordering::Relaxed);
                if end >= self.suspect_end {
                    self.crashes = 0;
                }
                self.queue.acknowledge(end, linger);
                None
            }
            Err(RpcError::Disconnected) if self.kind == QueueKind::Stored => {
                self.suspect_end = self.suspect_end.max(end);
                self.crashes += 1;
                if is_single && self.crashes > CRASHES_MAX {
                    tracing::error!(
                        plugin = self.no,
                        "plugin crashed repeatedly; skipping message"
                    );
                    metrics.dropped.fetch_add(count, Ordering::Relaxed);
                    self.crashes = 0;
                    self.queue.acknowledge(end, Duration::ZERO);
                }
                Some(Some(Instant::now() + RETRY_INTERVAL))
            }
            Err(_) => Some(Some(Instant::now() + RETRY_INTERVAL)),
        }
    }

    fn deliver_stored(&self, records: Vec<Record>) -> Result<bool, RpcError> {
        let body: Vec<u8> = records.iter().flat_map(|record| record.body.iter().copied()).collect();
        let (callback, response_rx) = flume::bounded(1);
        let callback = Box::new(move |result| {
            // The receiver is waiting below.
            let _ = callback.send(result);
        });
        self.plugins.request(&self.no, "/plugin/persist_after", body.into(), ACK_TIMEOUT, callback);
        match response_rx.recv().unwrap_or(Err(RpcError::Disconnected)) {
            Err(error @ (RpcError::Disconnected | RpcError::Busy)) => return Err(error),
            Err(error) => {
                // The plugin received the batch, so it is not retried.
                let count = records.len();
                let (error, plugin_output) = error.for_log();
                tracing::warn!(plugin = self.no, count, %error, plugin_output, "plugin failed to process stored messages");
            }
            Ok(_) => {}
        }
        Ok(true)
    }

    /// Sends a one-way message, since v2 plugins do not respond. Returns `false` if it has expired.
    fn deliver_received(&self, records: Vec<Record>, end: u64) -> Result<bool, RpcError> {
        let is_recent = |record: &Record| self.queue.age(record, end) <= RECEIVED_AGE_MAX;
        let Some(record) = records.into_iter().find(is_recent) else {
            return Ok(false);
        };
        let link = self
            .plugins
            .state()
            .connections
            .get(&self.no)
            .cloned()
            .ok_or(RpcError::Disconnected)?;
        let is_sent = link.send(&Frame::Message { kind: RECEIVE, content: record.body });
        if is_sent { Ok(true) } else { Err(RpcError::Busy) }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::host::{Handler, HostRequest, Settings};

    struct NoopHandler;

    impl Handler for NoopHandler {
        fn serve(&self, _: HostRequest) {}
        fn changed(&self) {}
        fn scanned(&self) {}
    }

    #[test]
    fn only_full_disk_is_retried_indefinitely() {
        use io::ErrorKind::{NotADirectory, QuotaExceeded, StorageFull};
        for full in [StorageFull, QuotaExceeded] {
            assert!(should_retry(full, 1_000, true));
        }
        let tried: Vec<bool> =
            (1..=5).map(|attempts| should_retry(NotADirectory, attempts, false)).collect();
        assert_eq!(tried, [true, true, true, true, false]);
        assert!(!should_retry(NotADirectory, 1, true));
    }

    #[test]
    fn broken_queue_counts_drops_and_recovers() {
        let dir = tempfile::tempdir().unwrap();
        let settings = Settings {
            node: 1,
            dir: dir.path().to_owned(),
            socket: None,
            default_socket: None,
            may_start: Arc::new(().into()),
            required: Vec::new(),
            start_timeout: Duration::ZERO,
            install: Vec::new(),
            metrics: Arc::default(),
        };
        let plugins = Plugins::start(settings, Box::new(NoopHandler)).unwrap();
        let delivery = PluginDelivery::new(&plugins);
        let path = queue_dir(&plugins, QueueKind::Stored);
        fs::create_dir_all(&path).unwrap();
        fs::write(path.join("a"), "not a directory").unwrap();
        let enqueue = || {
            delivery.enqueue(QueueKind::Stored, "a", &[vec![1], vec![2]]);
            plugins.metrics().dropped.load(Ordering::Relaxed)
        };
        assert_eq!([enqueue(), enqueue()], [2, 4]);
        fs::remove_file(path.join("a")).unwrap();
        assert_eq!(enqueue(), 4);
        plugins.close();
    }
}
