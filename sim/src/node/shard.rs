//! A simulated shard thread: the production core and Raft groups, run by a loop that mirrors
//! `jindou_net::runtime::driver` and `src/node/`.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    fmt,
    rc::Rc,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use futures::channel::oneshot;
use jindou_cluster::{GroupId, Groups, METADATA_GROUP, Options, Router, Setup, control::Control};
use jindou_core::{
    effect::{Committed, Effect, Event, Inbox, Now, Outbox, PeerState, Port, ReadId, StepOutcome},
    entry::{Entry, FORMAT},
    model::{
        hook::{ModerationRequest, Verdict},
        id::{ConnId, LogId, NodeId, RaftGroupId, ShardId},
        row::Rows,
        webhook_event::Dispatch,
    },
    peer::{envelope::Envelope, link},
    request::{Failure, Reply, Request, RequestToken, Target},
    settings::Settings,
    shard::Shard,
};
use jindou_storage::{Completion, Outcome, StorageError, completions};

use crate::{
    client::socket::Socket,
    history::CHANGED,
    injected_bugs::InjectedBug,
    link::{Gate, Handling, Inbound, Links, Network, Responder},
    node::{control_host::SimHost, disk::Stores, limits::is_output_congested},
    runner::trace::Trace,
    runtime::{Notify, SimRng, now_ns, sleep, spawn, timeout, yield_now},
    webhook::WebhookReceiver,
};

/// State shared by all shards of a process.
pub struct NodeShared {
    /// Core settings.
    pub settings: Arc<Settings>,
    /// Its client output is congested part of the time.
    pub has_congestion: bool,
    /// Generated randomly at startup.
    pub incarnation: u64,
    pub stores: Stores,
    /// This node's view of Raft group leaders.
    pub router: Router,
    /// Handshake identity and admission.
    pub gate: Rc<Gate>,
    pub trace: Rc<Trace>,
    /// By shard.
    pub mailboxes: Vec<Rc<Mailbox>>,
    /// The newest entry format that the release supports.
    pub format: u8,
    /// The webhook receiver.
    pub receiver: Rc<WebhookReceiver>,
    pub injected_bug: Option<InjectedBug>,
    /// Notified on a fatal error.
    pub fatal: Arc<Notify>,
}

/// A shard's inbox, client sockets and pending requests.
pub struct Mailbox {
    pub(crate) id: ShardId,
    inbox: RefCell<Inbox>,
    notify: Arc<Notify>,
    sockets: RefCell<BTreeMap<ConnId, Rc<Socket>>>,
    socket_count: Cell<u32>,
    callers: RefCell<BTreeMap<u64, oneshot::Sender<Reply>>>,
    token_next: Cell<u64>,
    /// Positions synced by the state store.
    synced: Mutex<Vec<(RaftGroupId, LogId)>>,
    wall_ms: Rc<Cell<i64>>,
    accepts_clients: Cell<bool>,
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
        self.accepts_clients.get()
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
            self.inbox.borrow_mut().push_bytes(conn, bytes);
            self.notify.notify();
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

/// A shard with everything that belongs to its thread.
pub struct ShardThread {
    /// Its replicas.
    pub groups: Groups,
    pub links: Links,
    /// Its part of the control plane.
    pub control: Rc<Control>,
    inbound: Rc<InboundHandler>,
}

impl ShardThread {
    /// Breaks the reference cycle between groups and links after the process exits.
    pub fn release(&self) {
        self.inbound.groups.take();
        self.inbound.control.take();
    }
}

/// Handles link events (`src/node/cluster/inbound.rs`).
struct InboundHandler {
    mailbox: Rc<Mailbox>,
    incarnations: RefCell<BTreeMap<NodeId, u64>>,
    groups: RefCell<Option<Groups>>,
    control: RefCell<Option<Rc<Control>>>,
}

impl Inbound for InboundHandler {
    fn control(&self, from: NodeId, is_proven: bool, body: Bytes, respond: Responder) {
        let control = self.control.borrow().clone();
        if let Some(control) = control {
            spawn(
                async move { respond(control.handle_peer_request(from, is_proven, &body).await) },
            );
        }
    }

    fn raft(&self, _: NodeId, group: GroupId, frame: Bytes, respond: Responder) {
        let groups = self.groups.borrow().clone();
        if let Some(groups) = groups {
            groups.receive(group, frame, respond);
        }
    }

    fn envelope(&self, from: NodeId, body: Bytes) {
        for envelope in link::decode(&body).expect("our own bytes") {
            self.mailbox.push(Event::Remote { from, envelope });
        }
    }

    fn peer(&self, node: NodeId, state: PeerState) {
        let groups = self.groups.borrow().clone();
        if let Some(groups) = groups {
            if let PeerState::Up { incarnation, .. } = state {
                let before = self.incarnations.borrow_mut().insert(node, incarnation);
                if before.is_some_and(|old| old != incarnation) {
                    groups.on_peer_restart(node);
                }
            }
            groups.set_peer_up(node, matches!(state, PeerState::Up { .. }));
        }
        let control = self.control.borrow().clone();
        if let (PeerState::Up { .. }, Some(control), ShardId(0)) = (state, control, self.mailbox.id)
        {
            control.announce_address(node);
        }
        self.mailbox.push(Event::Peer { node, state });
    }

    fn on_heartbeat(&self, from: NodeId, mono_ms: u64) {
        let groups = self.groups.borrow().clone();
        if let Some(groups) = groups {
            groups.on_ping(from, mono_ms);
        }
    }

    fn on_heartbeat_ack(&self, node: NodeId, sent_mono_ms: u64) {
        let groups = self.groups.borrow().clone();
        if let Some(groups) = groups {
            groups.on_ping_ack(node, sent_mono_ms);
        }
    }
}

impl ShardThread {
    /// Starts a shard in the current process. `host` builds its control plane host.
    pub fn start(
        common: &Rc<NodeShared>,
        id: ShardId,
        network: &Network,
        seed: [u8; 32],
        host: impl FnOnce(Rc<Mailbox>, Groups, Links) -> SimHost,
    ) -> Self {
        let mailbox = common.mailboxes[usize::from(id.0)].clone();
        let settings = &common.settings;
        let inbound = Rc::new(InboundHandler {
            mailbox: mailbox.clone(),
            incarnations: RefCell::default(),
            groups: RefCell::default(),
            control: RefCell::default(),
        });
        let (at, gate) = ((settings.node, id), Some(common.gate.clone()));
        let links = Links::new(network, at, common.incarnation, gate, inbound.clone());
        let signal = mailbox.notify.clone();
        let (sender, completed) = completions(id, Arc::new(move || signal.notify()));
        let (sink, format, cluster) = (mailbox.clone(), common.format, common.gate.common.clone());
        let mut options = Options {
            keep_count: 40,
            purge_count_min: 8,
            seed: common.incarnation,
            ..Options::default()
        };
        if common.incarnation.is_multiple_of(4) {
            // Replicate one entry at a time, to allow more interleavings.
            options.read_size_max = 1;
        }
        if let Some(bug) = common.injected_bug {
            bug.mutate_options(&mut options);
        }
        let groups = Groups::new(Setup {
            node: settings.node,
            log: common.stores.log.clone(),
            state: common.stores.state.clone(),
            wal: None,
            completions: sender.clone(),
            sink: Rc::new(move |event| {
                assert_readable(&event, format);
                if let Event::RaftGroupOpened { raft_group: METADATA_GROUP, rows } = &event {
                    rows.cluster.iter().for_each(|(key, value)| cluster.metadata.apply(key, value));
                }
                sink.push(event);
            }),
            transport: Rc::new(links.clone()),
            router: common.router.clone(),
            positions: common.gate.positions.clone(),
            options,
        })
        .expect("options are valid");
        inbound.groups.replace(Some(groups.clone()));
        let host = host(mailbox.clone(), groups.clone(), links.clone());
        let control = Rc::new(Control::new(Rc::new(host), common.gate.common.clone()));
        inbound.control.replace(Some(control.clone()));
        spawn(tick_groups(groups.clone(), mailbox.clone(), common.fatal.clone()));
        let thread = ShardLoop {
            common: common.clone(),
            mailbox,
            shard: Shard::new(id, settings.clone(), seed),
            groups: groups.clone(),
            links: links.clone(),
            control: control.clone(),
            followed: None,
            hook: SimRng::new(common.incarnation, "hook"),
            sender,
            completed,
        };
        spawn(thread.run());
        Self { groups, links, control, inbound }
    }
}

/// Drives the Raft group timers (`src/node/shard.rs`).
async fn tick_groups(groups: Groups, mailbox: Rc<Mailbox>, fatal: Arc<Notify>) {
    loop {
        if groups.failed() > 0 {
            return fatal.notify();
        }
        let now_ms = mailbox.now().mono_ms;
        let next_ms = groups.tick(now_ms);
        sleep(Duration::from_millis(next_ms.saturating_sub(now_ms).clamp(5, 500))).await;
    }
}

struct ShardLoop {
    common: Rc<NodeShared>,
    mailbox: Rc<Mailbox>,
    shard: Shard,
    groups: Groups,
    links: Links,
    control: Rc<Control>,
    /// The last metadata version applied.
    followed: Option<u64>,
    /// Generates the mock hook's verdicts.
    hook: SimRng,
    sender: jindou_storage::CompletionSender,
    completed: flume::Receiver<Completion>,
}

impl ShardLoop {
    async fn run(mut self) {
        let (mut inbox, mut outbox) = (Inbox::default(), Outbox::default());
        let mut stepped = StepOutcome { more: false, wake_at_ms: None };
        loop {
            self.poll_sources();
            let now = self.mailbox.now();
            let is_due = stepped.wake_at_ms.is_some_and(|at| at <= now.mono_ms);
            if !stepped.more && !is_due && self.mailbox.inbox.borrow().is_empty() {
                let rest = stepped.wake_at_ms.map_or(3_600_000, |at| at - now.mono_ms);
                let _ = timeout(Duration::from_millis(rest), self.mailbox.notify.wait()).await;
                continue;
            }
            std::mem::swap(&mut inbox, &mut *self.mailbox.inbox.borrow_mut());
            if let Some(bug) = self.common.injected_bug {
                bug.mutate_events(&mut inbox.events);
            }
            for event in &inbox.events {
                self.detail("<-", event);
                if let Event::Remote { envelope, .. } = event
                    && link::required_level(envelope) > 0
                {
                    assert_eq!(self.common.format, FORMAT, "the first release got {event:?}");
                }
            }
            inbox.is_output_congested =
                self.common.has_congestion && is_output_congested(now.mono_ms);
            stepped = self.shard.step(now, &mut inbox, &mut outbox);
            inbox.clear();
            self.perform(&mut outbox);
            // Let the tasks woken by the effects run first.
            yield_now().await;
        }
    }

    /// Handles storage completions (`src/node/executor.rs`) and metadata changes.
    fn poll_sources(&mut self) {
        let version = self.control.metadata().version();
        if self.followed.replace(version) != Some(version) {
            self.control.on_metadata_changed();
        }
        for completion in self.completed.try_iter() {
            match completion {
                Completion::Response { token, result } if Groups::owns(token) => {
                    self.groups.on_completion(token, result);
                }
                Completion::Response { token, result } => {
                    self.mailbox.push(Event::Read { id: ReadId(token), rows: rows_of(result) });
                }
                Completion::Persisted { size } => self.mailbox.push(Event::Persisted { size }),
            }
        }
        let synced = {
            let mut synced = self.mailbox.synced.lock().unwrap_or_else(PoisonError::into_inner);
            std::mem::take(&mut *synced)
        };
        if !synced.is_empty() {
            self.groups.synced(&synced);
        }
    }

    fn detail(&self, way: &str, what: &impl fmt::Debug) {
        let (node, shard) = (self.common.settings.node.0, self.mailbox.id.0);
        self.common.trace.detail(|| format!("    {node}.{shard} {way} {what:?}"));
    }

    /// Delivers a webhook event immediately and acknowledges it after a delay.
    fn dispatch_webhook(&self, dispatch: &Dispatch) {
        self.common.receiver.receive(dispatch);
        let Dispatch { raft_group, incarnation, number, .. } = *dispatch;
        let mailbox = self.mailbox.clone();
        spawn(async move {
            sleep(WEBHOOK_LATENCY).await;
            mailbox.push(Event::Dispatched { raft_group, incarnation, number });
        });
    }

    /// The mock hook passes a message or appends a random suffix, and occasionally times out.
    fn moderate(&mut self, ModerationRequest { number, message, .. }: ModerationRequest) {
        let rng = &mut self.hook;
        let mut verdict = Verdict::Pass;
        if rng.chance(50) && message.payload.len() < 1_000 {
            let added = rng.next().to_string();
            verdict =
                Verdict::Rewrite([&*message.payload, CHANGED, added.as_bytes()].concat().into());
        }
        let delay_ms = if rng.chance(2) { 2_000 } else { rng.between(0, 30) };
        let mailbox = self.mailbox.clone();
        spawn(async move {
            sleep(Duration::from_millis(delay_ms)).await;
            mailbox.push(Event::Moderated { number, verdict });
        });
    }

    fn perform(&mut self, outbox: &mut Outbox) {
        for mut effect in outbox.effects.drain(..) {
            self.detail("->", &effect);
            if self.common.injected_bug.is_some_and(|bug| !bug.mutate_effect(&mut effect)) {
                continue;
            }
            match effect {
                Effect::Write { conn, range } => {
                    if let Some(socket) = self.mailbox.sockets.borrow().get(&conn) {
                        socket.write_from_node(&outbox.bytes[range]);
                    }
                }
                Effect::Close { conn } => {
                    let socket = self.mailbox.sockets.borrow_mut().remove(&conn);
                    socket.into_iter().for_each(|socket| socket.close_from_node());
                }
                Effect::Reading { conn, is_paused } => {
                    let socket = self.mailbox.sockets.borrow().get(&conn).cloned();
                    socket.into_iter().for_each(|socket| socket.set_paused(is_paused));
                }
                Effect::Send { to, envelope } => {
                    self.common.mailboxes[usize::from(to.0)].push(Event::Envelope(envelope));
                }
                Effect::Forward { envelope, .. }
                    if self.common.format < FORMAT && is_new(&envelope) => {}
                Effect::Forward { to, target, envelope } => {
                    self.links.send(to, target, Handling::of(&envelope), |out| {
                        link::push(out, &envelope).expect("an envelope can be written");
                    });
                }
                Effect::LeaderKnown { raft_group, leader } => {
                    self.common.router.learn(raft_group, leader);
                }
                Effect::Propose { raft_group, proposal, entry } => {
                    self.groups.propose(raft_group, proposal, entry);
                }
                Effect::Persist(persist) => self.common.stores.state.persist(persist, &self.sender),
                Effect::Applied { raft_group, log_id } => self.groups.applied(raft_group, log_id),
                Effect::Read { id, raft_group, read } => {
                    self.common.stores.state.read(raft_group, read, self.sender.done(id.0));
                }
                Effect::Reply { token, reply } => {
                    let caller = self.mailbox.callers.borrow_mut().remove(&token.0);
                    // The caller may have gone.
                    let _ = caller.map(|caller| caller.send(reply));
                }
                Effect::Warn(text) => {
                    let node = self.common.settings.node.0;
                    self.common.trace.record(|| format!("node {node} warns: {text}"));
                }
                Effect::ClusterKey { key, value } => {
                    self.common.gate.common.metadata.apply(&key, &value);
                    self.common.mailboxes.iter().for_each(|mailbox| mailbox.wake());
                }
                Effect::Dispatch(dispatch) => self.dispatch_webhook(&dispatch),
                Effect::Moderate(candidate) => self.moderate(*candidate),
                Effect::FetchSystemAccounts
                | Effect::CheckToken(_)
                | Effect::Trace(_)
                | Effect::ClientAddress { .. } => {}
            }
        }
        outbox.clear();
    }
}

const WEBHOOK_LATENCY: Duration = Duration::from_millis(20);

/// The first release does not know these envelopes.
fn is_new(envelope: &Envelope) -> bool {
    link::required_level(envelope) > 0 || link::advertised_level(envelope).is_some()
}

/// Asserts that a release with this format supports every command in a committed entry.
fn assert_readable(event: &Event, format: u8) {
    if format < FORMAT
        && let Event::Committed { body: Committed::Entry(bytes), .. } = event
    {
        let entry = Entry::decode(bytes).expect("our own bytes");
        let later = entry.commands.iter().find(|command| command.format() > format);
        assert!(later.is_none(), "a release that reads format {format} got {later:?}");
    }
}

fn rows_of(result: Result<Outcome, StorageError>) -> Rows {
    match result {
        Ok(Outcome::Rows(rows)) => rows,
        Ok(other) => panic!("unexpected state store result: {other:?}"),
        Err(error) => Rows::Failed(error.to_string()),
    }
}
