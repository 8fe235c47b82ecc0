//! A simulated shard thread: the production core and Raft groups, run by a loop that mirrors
//! `jindou_net::runtime::driver` and `src/node/`.

mod inbound;
mod mailbox;
mod observer;

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    sync::{Arc, PoisonError, atomic::Ordering},
    time::Duration,
};

use jindou_cluster::{Groups, METADATA_GROUP, Options, Router, Setup, control::Control};
use jindou_core::{
    effect::{Committed, Effect, Event, Inbox, Lag, Outbox, ReadId, StepOutcome},
    entry::Entry,
    model::{
        hook::{ModerationRequest, Verdict},
        id::ShardId,
        row::Rows,
        webhook_event::Dispatch,
    },
    peer::{
        envelope::{Envelope, ShardRequest, ShardResponse},
        link,
    },
    release::{PREVIOUS, format::NODE_LOCAL},
    request::{Failure, Reply},
    settings::Settings,
    shard::Shard,
};
use jindou_storage::{Completion, Outcome, StorageError, completions};

pub use self::mailbox::Mailbox;
use self::{inbound::InboundHandler, observer::Observer};
use crate::{
    history::CHANGED,
    injected_bugs::InjectedBug,
    link::{Gate, Handling, Links, Network},
    node::{control_host::SimHost, disk::Stores, limits::is_output_congested},
    runner::{marks::Io, trace::Trace},
    runtime::{Notify, SimRng, sleep, spawn, timeout, yield_now},
    webhook::WebhookReceiver,
};

/// State shared by all shards of a process.
pub struct NodeShared {
    /// Core settings.
    pub settings: Arc<Settings>,
    /// Its client output is congested part of the time.
    pub has_congestion: bool,
    /// It is no part of the cluster under test.
    pub is_hidden: bool,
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
    /// Whether any node of the cluster has `cluster.upgradeHold`.
    pub is_held: Rc<Cell<bool>>,
    /// The webhook receiver.
    pub receiver: Rc<WebhookReceiver>,
    pub injected_bug: Option<InjectedBug>,
    /// Notified on a fatal error.
    pub fatal: Arc<Notify>,
    /// Notified when the node asks for `jindou cluster add`.
    pub uninvited: Notify,
    /// Notified when the node asks for `jindou cluster replace`.
    pub registered_elsewhere: Notify,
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
        let gate = Some(common.gate.clone());
        let links =
            Links::new(network, settings.node, id, common.incarnation, gate, inbound.clone());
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
            observer: RefCell::default(),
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
    observer: RefCell<Observer>,
    sender: jindou_storage::CompletionSender,
    completed: flume::Receiver<Completion>,
}

impl ShardLoop {
    async fn run(mut self) {
        let (mut inbox, mut outbox) = (Inbox::default(), Outbox::default());
        let mut stepped = StepOutcome { more: false, wake_at_ms: None };
        let (mut was_congested, mut throttled) = (false, Vec::new());
        loop {
            self.poll_sources();
            let now = self.mailbox.now();
            let is_due = stepped.wake_at_ms.is_some_and(|at| at <= now.mono_ms);
            if !stepped.more && !is_due && self.mailbox.inbox.borrow().is_empty() {
                let rest = stepped.wake_at_ms.map_or(3_600_000, |at| at - now.mono_ms);
                let _ = timeout(Duration::from_millis(rest), self.mailbox.notify.wait()).await;
                continue;
            }
            if self.common.injected_bug == Some(InjectedBug::PacketsReversed) {
                // Otherwise each packet has its own turn.
                sleep(Duration::from_millis(1)).await;
            }
            std::mem::swap(&mut inbox, &mut *self.mailbox.inbox.borrow_mut());
            if let Some(bug) = self.common.injected_bug {
                bug.mutate_events(&mut inbox.events);
            }
            for event in &inbox.events {
                self.observe(Io::Event(event));
                // Until the directory is raised, the previous release may take it over.
                let stored = self.common.stores.format.load(Ordering::Relaxed);
                assert_supported(event, self.common.format.min(stored));
            }
            let is_congested = self.common.has_congestion && is_output_congested(now.mono_ms);
            inbox.is_output_congested = is_congested;
            if std::mem::replace(&mut was_congested, is_congested) != is_congested {
                // Some channels then wait, and others overtake them.
                let sockets = self.mailbox.sockets.borrow();
                let behind = sockets.keys().filter(|conn| conn.index() % 4 != 0);
                let lag = is_congested.then_some(Lag::Slow);
                inbox.events.splice(..0, behind.map(|&conn| Event::Backlogged { conn, lag }));
            }
            stepped = self.shard.step(now, &mut inbox, &mut outbox);
            self.shard.check_invariants();
            self.mailbox.set_throttled(&throttled, false);
            throttled = self.shard.throttled_connections().collect();
            self.mailbox.set_throttled(&throttled, true);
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

    fn observe(&self, io: Io<'_>) {
        let (node, shard) = (self.common.settings.node, self.mailbox.id.0);
        self.common.trace.marks.observe(node, io);
        if !self.common.is_hidden {
            self.observer.borrow_mut().observe(node, io, &self.common.trace);
        }
        self.common.trace.detail(|| match io {
            Io::Event(event) => format!("    {}.{shard} <- {event:?}", node.0),
            Io::Effect(effect) => format!("    {}.{shard} -> {effect:?}", node.0),
        });
    }

    /// Delivers a webhook event immediately and acknowledges it after a delay.
    fn dispatch_webhook(&self, dispatch: &Dispatch) {
        self.common.receiver.receive(dispatch);
        let Dispatch { raft_group, incarnation, number, .. } = *dispatch;
        let (mailbox, is_offline) = (self.mailbox.clone(), dispatch.is_offline());
        spawn(async move {
            sleep(WEBHOOK_LATENCY).await;
            mailbox.push(Event::Dispatched { raft_group, incarnation, number, is_offline });
        });
    }

    /// The mock hook passes a message or appends a random suffix, and occasionally stalls.
    fn moderate(&mut self, ModerationRequest { number, message, .. }: ModerationRequest) {
        let rng = &mut self.hook;
        let mut verdict = Verdict::Pass;
        if rng.chance(50) && message.payload.len() < 1_000 {
            let added = rng.next().to_string();
            verdict =
                Verdict::Rewrite([&*message.payload, CHANGED, added.as_bytes()].concat().into());
        }
        let delay =
            if rng.chance(2) { HOOK_STALL } else { Duration::from_millis(rng.between(0, 30)) };
        if delay == HOOK_STALL {
            self.common.receiver.record_hook_stall(&message.from, delay);
        }
        let mailbox = self.mailbox.clone();
        spawn(async move {
            sleep(delay).await;
            mailbox.push(Event::Moderated { number, verdict });
        });
    }

    fn perform(&mut self, outbox: &mut Outbox) {
        for mut effect in outbox.effects.drain(..) {
            self.observe(Io::Effect(&effect));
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
                Effect::CanRedeliver { raft_group, can_redeliver } => {
                    self.groups.set_can_redeliver(raft_group, can_redeliver);
                }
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
/// The mock hook's occasional delay, which also holds up the sender's later messages.
const HOOK_STALL: Duration = Duration::from_secs(2);

/// Asserts that a release with this format is neither sent nor told to write anything newer.
fn assert_supported(event: &Event, format: u8) {
    if let Event::Remote(envelope) = event {
        assert!(!is_node_local(envelope), "another node got {event:?}");
        // Links admit no older release.
        let is_decoded = format > PREVIOUS.entry_format || link::is_released(envelope);
        assert!(is_decoded, "the previous release got {event:?}");
    } else if let Event::Format(enabled) = *event {
        assert!(
            enabled <= format,
            "a release that reads format {format} was told to write {enabled}"
        );
    }
}

/// Whether an envelope must never cross a link, whichever release is at its other end.
fn is_node_local(envelope: &Envelope) -> bool {
    if let Envelope::Request { request, .. } = envelope {
        match &**request {
            ShardRequest::Api(request) => request.format() == NODE_LOCAL,
            ShardRequest::Timed(timed) => timed.request.format() == NODE_LOCAL,
            _ => false,
        }
    } else if let Envelope::Response { response, .. } = envelope {
        matches!(
            **response,
            ShardResponse::Reply(
                Reply::Throttled(_)
                    | Reply::Overload(_)
                    | Reply::Moderated(_)
                    | Reply::Failed(
                        Failure::Unsupported | Failure::DiskFull | Failure::WritesPaused
                    )
            )
        )
    } else {
        matches!(envelope, Envelope::RateUsage(_))
    }
}

/// Asserts that a release with this format supports every command in a committed entry.
fn assert_readable(event: &Event, format: u8) {
    if format < jindou_core::entry::FORMAT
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
