//! A simulated shard's input from clients, the API and storage.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    sync::{Arc, Mutex, PoisonError},
};

use futures::channel::oneshot;
use jindou_core::{
    effect::{Event, Inbox, Lag, Now, Port},
    model::id::{ConnId, LogId, RaftGroupId, ShardId},
    request::{Failure, Reply, Request, RequestToken, Target},
};

use crate::{
    client::socket::Socket,
    runtime::{Notify, now_ns},
};

/// A shard's inbox, client sockets and pending requests.
pub struct Mailbox {
    pub(crate) id: ShardId,
    pub(super) inbox: RefCell<Inbox>,
    pub(super) notify: Arc<Notify>,
    pub(super) sockets: RefCell<BTreeMap<ConnId, Rc<Socket>>>,
    socket_count: Cell<u32>,
    pub(super) callers: RefCell<BTreeMap<u64, oneshot::Sender<Reply>>>,
    token_next: Cell<u64>,
    /// Positions synced by the state store.
    pub(super) synced: Mutex<Vec<(RaftGroupId, LogId)>>,
    wall_ms: Rc<Cell<i64>>,
    accepts_clients: Cell<bool>,
    is_draining: Cell<bool>,
}

impl Mailbox {
    /// `wall_ms` is the wall clock's offset from the monotonic clock.
    pub fn new(id: ShardId, wall_ms: Rc<Cell<i64>>) -> Rc<Self> {
        Rc::new(Self {
            id,
            inbox: RefCell::default(),
            notify: Arc::default(),
            sockets: RefCell::default(),
            socket_count: Cell::new(0),
            callers: RefCell::default(),
            token_next: Cell::new(0),
            synced: Mutex::default(),
            wall_ms,
            accepts_clients: Cell::new(false),
            is_draining: Cell::new(false),
        })
    }

    /// The time of this node.
    pub fn now(&self) -> Now {
        let mono_ms = now_ns() / 1_000_000;
        let unix_ms = i64::try_from(mono_ms).expect("a short run") + self.wall_ms.get();
        Now { unix_ms, mono_ms, mono_us: 1_000 * mono_ms }
    }

    /// Wakes the shard.
    pub fn wake(&self) {
        self.notify.notify();
    }

    /// Queues an event.
    pub fn push(&self, event: Event) {
        self.inbox.borrow_mut().events.push(event);
        self.notify.notify();
    }

    /// Enables message ID generation and client connections. A real node leaves clients in the
    /// accept backlog until then.
    pub fn set_id_times(&self, after_ms: i64, until_ms: i64) {
        self.push(Event::IdRangeReserved { after_ms, until_ms });
        self.accepts_clients.set(true);
    }

    pub fn accepts_clients(&self) -> bool {
        self.accepts_clients.get() && !self.is_draining.get()
    }

    /// Starts the drain. A real node closes its listeners at the same time.
    pub fn drain(&self) {
        self.is_draining.set(true);
        self.push(Event::Drain);
    }

    /// A client's connection is accepted.
    pub fn accept(&self, socket: &Rc<Socket>) -> ConnId {
        let count = self.socket_count.get() + 1;
        self.socket_count.set(count);
        let conn = ConnId::new(self.id, count, 1);
        self.sockets.borrow_mut().insert(conn, socket.clone());
        let peer = "127.0.0.1:9".parse().expect("an address");
        self.push(Event::Opened { conn, port: Port::Tcp, peer });
        conn
    }

    /// A client's bytes.
    pub fn bytes(&self, conn: ConnId, bytes: &[u8]) {
        if self.sockets.borrow().contains_key(&conn) {
            self.inbox.borrow_mut().push_bytes(conn, bytes, 0);
            self.notify.notify();
        }
    }

    /// Tells clients whether their input waits for the send window.
    pub fn set_throttled(&self, conns: &[ConnId], is_throttled: bool) {
        let sockets = self.sockets.borrow();
        let open = conns.iter().filter_map(|conn| sockets.get(conn));
        open.for_each(|socket| socket.set_throttled(is_throttled));
    }

    /// A client has fallen behind or caught up.
    pub fn report_lag(&self, conn: ConnId, lag: Option<Lag>) {
        if self.sockets.borrow().contains_key(&conn) {
            self.push(Event::Backlogged { conn, lag });
        }
    }

    /// A client has closed.
    pub fn closed(&self, conn: ConnId) {
        if self.sockets.borrow_mut().remove(&conn).is_some() {
            self.push(Event::Closed { conn });
        }
    }

    /// Resets all client connections when the process exits.
    pub fn reset_all(&self) {
        let sockets = std::mem::take(&mut *self.sockets.borrow_mut());
        sockets.into_values().for_each(|socket| socket.close_from_node());
    }

    /// Sends an API request to the shard.
    pub async fn request(&self, to: Target, request: Request) -> Reply {
        let token = self.token_next.get() + 1;
        self.token_next.set(token);
        let (sender, receiver) = oneshot::channel();
        self.callers.borrow_mut().insert(token, sender);
        self.push(Event::Request { token: RequestToken(token), to, request });
        receiver.await.unwrap_or(Reply::Failed(Failure::Timeout))
    }

    /// The state store is durable up to here.
    pub fn synced(&self, moved: &[(RaftGroupId, LogId)]) {
        self.synced.lock().unwrap_or_else(PoisonError::into_inner).extend(moved);
        self.notify.notify();
    }
}
