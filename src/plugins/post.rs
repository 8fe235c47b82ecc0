//! Delivers messages to plugins (docs/plugins.md#hearing). Each plugin has a [`DiskQueue`] and a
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
    AskError, Plugins,
    frame::Frame,
    mailbox::{Letter, Letters, Mailbox},
    now_ms,
};

/// Maximum bytes per queue; beyond it the oldest records are evicted.
const WAITING_SIZE_MAX: u64 = 1 << 30;
/// Maximum messages and bytes per batch.
const BATCH_COUNT_MAX: usize = 100;
const BATCH_SIZE_MAX: u64 = 1 << 20;
/// Timeout for a plugin to acknowledge a batch.
const TAKE_MAX: Duration = Duration::from_secs(60);
/// A plugin may acknowledge messages before processing them. If it exits within this time, they are
/// redelivered.
const LINGER: Duration = Duration::from_secs(10);
/// Older messages for bound users are dropped, since the sender no longer expects a reply.
const ANSWER_AGE_MAX_MS: i64 = 60_000;
/// A message is skipped after crashing its plugin this many times.
const DEATHS_MAX: u32 = 5;
/// Delay before retrying a busy plugin or a failed disk write.
const AGAIN: Duration = Duration::from_secs(1);
/// Write attempts, unless the disk is full. The queue is then marked broken so that it does not
/// block others.
const TRIES_MAX: u32 = 5;
/// Interval between log lines about a broken queue.
const TELL_AGAIN: Duration = Duration::from_secs(60);
/// The frame message type for a bound user's message.
const RECEIVE: u32 = 3;

/// The kinds of queued messages. Bodies are encoded in the plugin protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Stored messages, each a batch of one; concatenated batches form a valid batch.
    Stored,
    /// Messages for offline users bound to the plugin.
    Received,
}

impl Kind {
    const ALL: [Self; 2] = [Self::Stored, Self::Received];

    /// The plugin method that subscribes to this kind.
    pub fn method(self) -> &'static str {
        match self {
            Self::Stored => "PersistAfter",
            Self::Received => "Receive",
        }
    }

    fn folder(self) -> &'static str {
        match self {
            Self::Stored => "stored",
            Self::Received => "received",
        }
    }
}

/// Plugin delivery and request counters since startup.
#[derive(Debug, Default)]
pub struct Figures {
    /// Messages delivered to plugins.
    pub told: AtomicU64,
    /// Messages dropped because of overflow, age or repeated plugin crashes.
    pub missed: AtomicU64,
    /// Bytes currently queued.
    pub waiting: Arc<AtomicU64>,
    /// Requests from plugins, and those rejected by the in-flight limit.
    pub calls: AtomicU64,
    pub calls_refused: AtomicU64,
}

/// All plugin queues of a node. Cheap to clone.
#[derive(Clone)]
pub struct Post {
    plugins: Plugins,
    mailboxes: Arc<Mutex<Mailboxes>>,
    /// The queues that fail to append, and when each was last logged.
    broken: Arc<Mutex<BTreeMap<(Kind, String), Instant>>>,
}

/// By kind and plugin.
type Mailboxes = BTreeMap<(Kind, String), Arc<Mailbox>>;

impl Post {
    /// Deletes the queues of unknown plugins. The others are opened lazily.
    pub fn new(plugins: &Plugins) -> Self {
        if let Err(error) = sweep(plugins) {
            tracing::warn!(%error, "failed to remove queues of uninstalled plugins");
        }
        Self { plugins: plugins.clone(), mailboxes: Arc::default(), broken: Arc::default() }
    }

    fn mailboxes(&self) -> MutexGuard<'_, Mailboxes> {
        self.mailboxes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens, wakes or deletes queues after a plugin change.
    pub fn follow(&self) {
        for kind in Kind::ALL {
            for no in self.plugins.expected(kind.method()) {
                if let Err(error) = self.mailbox(kind, &no) {
                    tracing::error!(plugin = no, %error, "failed to open plugin queue");
                }
            }
        }
        self.mailboxes().retain(|(_, no), mailbox| {
            let is_known = self.plugins.is_there(no).is_some();
            if is_known {
                mailbox.knock();
            } else {
                mailbox.end();
            }
            is_known
        });
    }

    fn mailbox(&self, kind: Kind, no: &str) -> io::Result<Arc<Mailbox>> {
        let mut mailboxes = self.mailboxes();
        if let Some(mailbox) = mailboxes.get(&(kind, no.to_owned())) {
            return Ok(mailbox.clone());
        }
        let folder = folder_of(&self.plugins, kind).join(no);
        let waiting = self.plugins.figures().waiting.clone();
        let mailbox = Arc::new(Mailbox::open(folder, WAITING_SIZE_MAX, waiting)?);
        let mut courier = Courier {
            plugins: self.plugins.clone(),
            no: no.to_owned(),
            kind,
            mailbox: mailbox.clone(),
            visit: None,
            deaths: 0,
            suspect: 0,
        };
        thread::Builder::new()
            .name("plugin-post".into())
            .stack_size(256 << 10)
            .spawn(move || courier.run())?;
        mailboxes.insert((kind, no.to_owned()), mailbox.clone());
        Ok(mailbox)
    }

    /// Enqueues messages for a plugin. Returns once they are durable or the queue is marked broken.
    pub fn keep(&self, kind: Kind, no: &str, bodies: &[Vec<u8>]) {
        let name = (kind, no.to_owned());
        let missed = &self.plugins.figures().missed;
        let mut tries = 0;
        loop {
            let kept = self.mailbox(kind, no).and_then(|mailbox| mailbox.add(now_ms(), bodies));
            tries += 1;
            match kept {
                Ok(gone) => {
                    if self.broken().remove(&name).is_some() {
                        tracing::info!(plugin = no, "plugin queue recovered");
                    }
                    if gone > 0 {
                        missed.fetch_add(gone, Ordering::Relaxed);
                        tracing::error!(plugin = no, count = gone, "plugin queue full; dropped oldest messages");
                    }
                    return;
                }
                Err(error) if may_pass(error.kind(), tries, self.broken().contains_key(&name)) => {
                    tracing::error!(plugin = no, %error, "failed to enqueue plugin messages; retrying");
                    thread::sleep(AGAIN);
                }
                Err(error) => {
                    missed
                        .fetch_add(bodies.len().try_into().unwrap_or(u64::MAX), Ordering::Relaxed);
                    let (mut broken, now) = (self.broken(), Instant::now());
                    if broken.get(&name).is_none_or(|told| now - *told >= TELL_AGAIN) {
                        broken.insert(name, now);
                        tracing::error!(plugin = no, %error, "plugin queue is broken; dropping messages");
                    }
                    return;
                }
            }
        }
    }

    fn broken(&self) -> MutexGuard<'_, BTreeMap<(Kind, String), Instant>> {
        self.broken.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether to retry a failed append. A full disk is retried until space is freed; a broken queue
/// must not block others.
fn may_pass(error: io::ErrorKind, tries: u32, is_broken: bool) -> bool {
    let is_full = matches!(error, io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
    is_full || (tries < TRIES_MAX && !is_broken)
}

fn folder_of(plugins: &Plugins, kind: Kind) -> PathBuf {
    plugins.0.settings.folder.join("waiting").join(kind.folder())
}

fn sweep(plugins: &Plugins) -> io::Result<()> {
    for folder in Kind::ALL.map(|kind| folder_of(plugins, kind)).iter().filter(|it| it.exists()) {
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            let is_known =
                entry.file_name().to_str().is_some_and(|no| plugins.is_there(no).is_some());
            if !is_known {
                fs::remove_dir_all(entry.path())?;
            }
        }
    }
    Ok(())
}

/// Delivers one queue to its plugin.
struct Courier {
    plugins: Plugins,
    no: String,
    kind: Kind,
    mailbox: Arc<Mailbox>,
    /// The start time of the current connection, to detect a reconnect.
    visit: Option<Instant>,
    /// The number of crashes during delivery, and the end offset of the records involved.
    deaths: u32,
    suspect: u64,
}

impl Courier {
    fn run(&mut self) {
        loop {
            let seen = self.mailbox.news();
            if let Some(until) = self.go_on()
                && !self.mailbox.wait(seen, until)
            {
                return;
            }
        }
    }

    /// Delivers the next batch. `Some` means wait for a queue change or the optional deadline.
    fn go_on(&mut self) -> Option<Option<Instant>> {
        let Some(since) = self.plugins.there_since(&self.no) else {
            return Some(None);
        };
        if self.visit != Some(since) {
            self.visit = Some(since);
            let missed = self.mailbox.rewind();
            if missed > 0 {
                self.plugins.figures().missed.fetch_add(missed, Ordering::Relaxed);
                tracing::error!(plugin = self.no, count = missed, "plugin crashed repeatedly after acknowledging messages; skipping them");
            }
        }
        // After a crash, deliver singly to isolate the message that caused it.
        let is_single = self.deaths > 0 || self.kind == Kind::Received;
        let count_max = if is_single { 1 } else { BATCH_COUNT_MAX };
        let Letters { letters, end } = self.mailbox.read(count_max, BATCH_SIZE_MAX);
        if letters.is_empty() {
            // Skip any unreadable data.
            self.mailbox.pass(end);
            return Some(self.mailbox.settle());
        }
        let count = u64::try_from(letters.len()).unwrap_or(0);
        let (told, linger) = match self.kind {
            Kind::Stored => (self.tell_stored(letters), LINGER),
            Kind::Received => (self.tell_received(letters), Duration::ZERO),
        };
        let figures = self.plugins.figures();
        match told {
            Ok(is_told) => {
                let figure = if is_told { &figures.told } else { &figures.missed };
                figure.fetch_add(count, Ordering::Relaxed);
                if end >= self.suspect {
                    self.deaths = 0;
                }
                self.mailbox.take(end, linger);
                None
            }
            Err(AskError::Gone) if self.kind == Kind::Stored => {
                self.suspect = self.suspect.max(end);
                self.deaths += 1;
                if is_single && self.deaths > DEATHS_MAX {
                    tracing::error!(plugin = self.no, "plugin crashed repeatedly; skipping message");
                    figures.missed.fetch_add(count, Ordering::Relaxed);
                    self.deaths = 0;
                    self.mailbox.take(end, Duration::ZERO);
                }
                Some(Some(Instant::now() + AGAIN))
            }
            Err(_) => Some(Some(Instant::now() + AGAIN)),
        }
    }

    fn tell_stored(&self, letters: Vec<Letter>) -> Result<bool, AskError> {
        let body: Vec<u8> = letters.iter().flat_map(|letter| letter.body.iter().copied()).collect();
        let (answer, answered) = flume::bounded(1);
        let answer = Box::new(move |said| {
            // The receiver is waiting below.
            let _ = answer.send(said);
        });
        self.plugins.ask(&self.no, "/plugin/persist_after", body.into(), TAKE_MAX, answer);
        match answered.recv().unwrap_or(Err(AskError::Gone)) {
            Err(error @ (AskError::Gone | AskError::Busy)) => return Err(error),
            Err(error) => {
                // The plugin received the batch, so it is not retried.
                let count = letters.len();
                tracing::warn!(plugin = self.no, count, %error, "plugin failed to process stored messages");
            }
            Ok(_) => {}
        }
        Ok(true)
    }

    /// Sends a one-way message, since v2 plugins do not respond. Returns `false` if it has expired.
    fn tell_received(&self, letters: Vec<Letter>) -> Result<bool, AskError> {
        let oldest = now_ms() - ANSWER_AGE_MAX_MS;
        let Some(letter) = letters.into_iter().find(|letter| letter.unix_ms >= oldest) else {
            return Ok(false);
        };
        let link = self.plugins.state().links.get(&self.no).cloned().ok_or(AskError::Gone)?;
        let is_sent = link.send(&Frame::Message { kind: RECEIVE, content: letter.body });
        if is_sent { Ok(true) } else { Err(AskError::Busy) }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::plugins::{Call, Server, Settings};

    struct Nobody;

    impl Server for Nobody {
        fn serve(&self, _: Call) {}
        fn changed(&self) {}
    }

    #[test]
    fn only_a_full_disk_is_waited_for_again_and_again() {
        use io::ErrorKind::{NotADirectory, QuotaExceeded, StorageFull};
        for full in [StorageFull, QuotaExceeded] {
            assert!(may_pass(full, 1_000, true));
        }
        let tried: Vec<bool> = (1..=5).map(|tries| may_pass(NotADirectory, tries, false)).collect();
        assert_eq!(tried, [true, true, true, true, false]);
        assert!(!may_pass(NotADirectory, 1, true));
    }

    #[test]
    fn a_broken_mailbox_is_counted_and_serves_again() {
        let folder = tempfile::tempdir().unwrap();
        let settings = Settings {
            node: 1,
            folder: folder.path().to_owned(),
            socket: None,
            default_socket: None,
            install: Vec::new(),
            figures: Arc::default(),
        };
        let plugins = Plugins::start(settings, Box::new(Nobody)).unwrap();
        let post = Post::new(&plugins);
        let place = folder_of(&plugins, Kind::Stored);
        fs::create_dir_all(&place).unwrap();
        fs::write(place.join("a"), "not a directory").unwrap();
        let keep = || {
            post.keep(Kind::Stored, "a", &[vec![1], vec![2]]);
            plugins.figures().missed.load(Ordering::Relaxed)
        };
        assert_eq!([keep(), keep()], [2, 4]);
        fs::remove_file(place.join("a")).unwrap();
        assert_eq!(keep(), 4);
        plugins.close();
    }
}
