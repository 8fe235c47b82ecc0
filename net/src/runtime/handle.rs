//! State shared by the tasks on a shard's thread: the inbox, connections and pending requests.

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
    fmt,
    future::Future,
    io,
    pin::Pin,
    rc::Rc,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::{Instant, SystemTime},
};

use jindou_core::{
    effect::{Event, Inbox, Now},
    model::id::ShardId,
    request::{Reply, Request, RequestToken, Target},
    util::map::Map,
};

use crate::{
    client::{
        batch_io::{BatchIo, READ_SIZE},
        read_quota::ReadQuota,
        readiness::Readiness,
        table::{ConnTable, PendingSend},
    },
    counters::Counters,
    listener::{Listener, handshake_queue::HandshakeQueue},
    runtime::{
        notify::{Notify, TurnGate},
        probe::DriverKind,
        rt::SharedBuffer,
        wake::ShardWaker,
    },
    settings::NetSettings,
};

/// Drains a queue filled by another thread. Returns whether items remain.
type Source = Box<dyn FnMut(&Handle) -> bool>;
/// Flushes output queued outside the connection table. Returns whether any is still unsent.
type Flusher = Box<dyn Fn() -> bool>;

pub(crate) struct Shared {
    pub(crate) shard: ShardId,
    pub(crate) settings: NetSettings,
    pub(crate) counters: Arc<Counters>,
    pub(crate) waker: ShardWaker,
    pub(crate) inbox: RefCell<Inbox>,
    pub(crate) conns: RefCell<ConnTable>,
    pub(crate) notify: Notify,
    /// Whether a turn is running that has yet to flush.
    pub(crate) will_flush: Cell<bool>,
    pub(crate) gate: TurnGate,
    pub(crate) read_quota: ReadQuota,
    pub(crate) sources: RefCell<Vec<Source>>,
    pub(crate) flushers: RefCell<Vec<Flusher>>,
    pub(crate) listening: RefCell<Vec<Rc<Listener>>>,
    pub(crate) driver: DriverKind,
    pub(crate) batch_io: RefCell<BatchIo>,
    /// For reads on epoll.
    pub(crate) shared_buffer: Option<SharedBuffer>,
    /// For reads on io_uring.
    pub(crate) readiness: Option<Readiness>,
    /// Whether a listener with TLS is open.
    pub(crate) has_tls: Cell<bool>,
    pub(crate) handshake_quota: ReadQuota,
    /// Separate, so that HTTPS cannot delay the handshakes of the client ports.
    pub(crate) http_handshake_quota: ReadQuota,
    pub(crate) handshake_queue: HandshakeQueue,
    /// Scratch space for sends being started.
    pub(crate) sends: RefCell<Vec<PendingSend>>,
    draining: Draining,
    holds: Cell<usize>,
    callers: RefCell<PendingRequests>,
    clock: Clock,
}

impl Shared {
    pub(crate) fn quotas(&self) -> impl Iterator<Item = &ReadQuota> {
        [&self.read_quota, &self.handshake_quota, &self.http_handshake_quota].into_iter()
    }
}

/// The clock of all shards of a node. Any thread may read it.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    origin: Instant,
}

impl Clock {
    pub fn now(&self) -> Now {
        let unix = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let mono = self.origin.elapsed();
        Now {
            unix_ms: i64::try_from(unix.as_millis()).unwrap_or(i64::MAX),
            mono_ms: u64::try_from(mono.as_millis()).unwrap_or(u64::MAX),
            mono_us: u64::try_from(mono.as_micros()).unwrap_or(u64::MAX),
        }
    }
}

/// Whether the drain has started, and the tasks waiting for it.
#[derive(Default)]
struct Draining {
    has_begun: Cell<bool>,
    number_next: Cell<u64>,
    waiting: RefCell<HashMap<u64, Waker>>,
}

#[derive(Default)]
struct PendingRequests {
    token_next: u64,
    waiting: Map<u64, RequestState>,
}

enum RequestState {
    Waiting(Option<Waker>),
    Completed(Box<Reply>),
}

/// A shard, as seen by the tasks on its thread: the API, the wiring, timers, the state machine
/// adapter. Cheap to clone; never leaves the thread.
#[derive(Clone)]
pub struct Handle(pub(crate) Rc<Shared>);

impl fmt::Debug for Handle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Handle").field(&self.0.shard).finish()
    }
}

impl Handle {
    pub(crate) fn new(
        shard: ShardId,
        driver: DriverKind,
        settings: NetSettings,
        counters: Arc<Counters>,
        waker: ShardWaker,
        origin: Instant,
    ) -> io::Result<Self> {
        Ok(Self(Rc::new(Shared {
            shard,
            settings,
            counters: Arc::clone(&counters),
            waker,
            inbox: RefCell::default(),
            conns: RefCell::new(ConnTable::new(shard, settings, counters)),
            notify: Notify::default(),
            will_flush: Cell::new(false),
            gate: TurnGate::default(),
            read_quota: ReadQuota::for_reads(),
            sources: RefCell::default(),
            flushers: RefCell::default(),
            listening: RefCell::default(),
            driver,
            batch_io: RefCell::new(BatchIo::new(driver)?),
            shared_buffer: SharedBuffer::new(driver, READ_SIZE),
            readiness: (driver == DriverKind::IoUring).then(Readiness::new).transpose()?,
            has_tls: Cell::new(false),
            handshake_quota: ReadQuota::for_handshakes(),
            http_handshake_quota: ReadQuota::for_handshakes(),
            handshake_queue: HandshakeQueue::default(),
            sends: RefCell::default(),
            draining: Draining::default(),
            holds: Cell::new(0),
            callers: RefCell::default(),
            clock: Clock { origin },
        })))
    }

    pub fn shard(&self) -> ShardId {
        self.0.shard
    }

    pub fn counters(&self) -> &Arc<Counters> {
        &self.0.counters
    }

    /// Wakes this shard from other threads.
    pub fn waker(&self) -> ShardWaker {
        self.0.waker.clone()
    }

    /// The clock passed to each step.
    pub fn clock(&self) -> Clock {
        self.0.clock
    }

    /// The current time on [`Self::clock`].
    pub fn now(&self) -> Now {
        self.0.clock.now()
    }

    /// The instant of a `Now::mono_ms`.
    pub fn instant(&self, mono_ms: u64) -> Instant {
        self.0.clock.origin + std::time::Duration::from_millis(mono_ms)
    }

    /// Queues an event for the next step. May be called at any time, including from an executor or
    /// a source.
    pub fn push(&self, event: Event) {
        self.0.inbox.borrow_mut().events.push(event);
        self.0.notify.notify();
    }

    /// Sends a request to this shard, or through it to any other. Resolves on
    /// [`jindou_core::effect::Effect::Reply`]; the timeout is `Settings::request_ms`. Dropping the
    /// future discards the reply, but the request may still take effect.
    pub fn request(&self, to: Target, request: Request) -> impl Future<Output = Reply> + use<> {
        let token = {
            let mut callers = self.0.callers.borrow_mut();
            callers.token_next += 1;
            let token = callers.token_next;
            callers.waiting.insert(token, RequestState::Waiting(None));
            token
        };
        self.push(Event::Request { token: RequestToken(token), to, request });
        PendingReply { handle: self.clone(), token }
    }

    /// Delivers the reply to a [`Handle::request`], unless its future was dropped.
    pub(crate) fn complete_request(&self, token: RequestToken, reply: Reply) {
        let mut callers = self.0.callers.borrow_mut();
        let Some(caller) = callers.waiting.get_mut(&token.0) else {
            return;
        };
        let before = std::mem::replace(caller, RequestState::Completed(Box::new(reply)));
        drop(callers);
        if let RequestState::Waiting(Some(waker)) = before {
            waker.wake();
        }
    }

    /// Yields until the shard has run a turn.
    pub async fn yield_turn(&self) {
        let turn = self.0.gate.turn();
        self.0.notify.notify();
        self.0.gate.wait_next_turn(turn).await;
    }

    /// Registers a queue filled by other threads. `drain` is called after every wake-up, takes a
    /// bounded batch and returns whether items remain. Producers call [`ShardWaker::wake`] once per
    /// batch. Items queued without a wake-up are found within 10 ms of work.
    pub fn add_source(&self, drain: impl FnMut(&Handle) -> bool + 'static) {
        self.0.sources.borrow_mut().push(Box::new(drain));
        self.0.waker.0.parking.signal_work();
        self.0.notify.notify();
    }

    /// Prevents a drain from completing until the guard is dropped. Use it for in-flight work that
    /// finishes by itself.
    pub fn hold(&self) -> DrainGuard {
        self.0.holds.set(self.0.holds.get() + 1);
        DrainGuard(self.clone())
    }

    /// Marks the shard as draining and wakes the waiters.
    pub(crate) fn begin_drain(&self) {
        self.0.draining.has_begun.set(true);
        for (_, waker) in self.0.draining.waiting.take() {
            waker.wake();
        }
    }

    /// Whether the drain has begun.
    pub(crate) fn is_draining(&self) -> bool {
        self.0.draining.has_begun.get()
    }

    /// Resolves when the drain starts.
    pub(crate) fn drain_begun(&self) -> DrainBegun {
        let number = &self.0.draining.number_next;
        number.set(number.get() + 1);
        DrainBegun { handle: self.clone(), number: number.get(), waker: None }
    }

    /// Whether there are no pending requests or drain guards.
    pub(crate) fn is_idle(&self) -> bool {
        self.0.holds.get() == 0 && self.0.callers.borrow().waiting.is_empty()
    }

    /// Describes pending work for the log.
    pub(crate) fn waiting(&self) -> String {
        let callers = self.0.callers.borrow().waiting.len();
        format!("{} drain guards, {callers} requests", self.0.holds.get())
    }

    /// Drains each source once if work was signalled. Returns whether items remain.
    pub(crate) fn drain_sources(&self) -> bool {
        if !self.0.waker.0.parking.take_work() {
            return false;
        }
        // Moved out of the cell, so that a source can register another.
        let mut sources = std::mem::take(&mut *self.0.sources.borrow_mut());
        let mut is_more = false;
        for source in &mut sources {
            is_more |= source(self);
        }
        let mut added = self.0.sources.borrow_mut();
        sources.append(&mut added);
        *added = sources;
        if is_more {
            self.0.waker.0.parking.signal_work();
        }
        is_more
    }
}

/// See [`Handle::hold`].
#[derive(Debug)]
pub struct DrainGuard(Handle);

impl Drop for DrainGuard {
    fn drop(&mut self) {
        let holds = &self.0.0.holds;
        holds.set(holds.get().saturating_sub(1));
        self.0.0.notify.notify();
    }
}

/// See [`Handle::drain_begun`].
pub(crate) struct DrainBegun {
    handle: Handle,
    number: u64,
    /// The registered waker.
    waker: Option<Waker>,
}

impl Future for DrainBegun {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.handle.is_draining() {
            return Poll::Ready(());
        }
        if !self.waker.as_ref().is_some_and(|waker| waker.will_wake(context.waker())) {
            let waker = context.waker().clone();
            self.handle.0.draining.waiting.borrow_mut().insert(self.number, waker.clone());
            self.waker = Some(waker);
        }
        Poll::Pending
    }
}

impl Drop for DrainBegun {
    fn drop(&mut self) {
        self.handle.0.draining.waiting.borrow_mut().remove(&self.number);
    }
}

struct PendingReply {
    handle: Handle,
    token: u64,
}

impl Future for PendingReply {
    type Output = Reply;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Reply> {
        let mut callers = self.handle.0.callers.borrow_mut();
        match callers.waiting.swap_remove(&self.token) {
            Some(RequestState::Completed(reply)) => Poll::Ready(*reply),
            _ => {
                let waker = Some(context.waker().clone());
                callers.waiting.insert(self.token, RequestState::Waiting(waker));
                Poll::Pending
            }
        }
    }
}

impl Drop for PendingReply {
    fn drop(&mut self) {
        self.handle.0.callers.borrow_mut().waiting.swap_remove(&self.token);
    }
}
