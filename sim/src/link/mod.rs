//! Simulated links with the contract of `jindou_net::link`, over a network that can be slowed,
//! stalled or partitioned in either direction.
//!
//! A link models one TCP connection: packet loss delays frames but never reorders them, and frames
//! may still arrive after the sender has closed. Each shard dials each shard of every peer, and its
//! links to one node are up or down together. With a [`Capacity`], frames queue by traffic class
//! and a full buffer resets the links. The contract tests are in `net/tests/links/`.

mod bundle;
mod connection;
pub mod fabric;
mod handshake;
mod output;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::{Rc, Weak},
    time::Duration,
};

use bytes::Bytes;
use jindou_cluster::GroupId;
use jindou_core::{effect::PeerState, model::id::NodeId};

pub use self::{
    bundle::Links,
    handshake::Gate,
    output::{Capacity, Handling},
};
use self::{bundle::ShardLinks, connection::Link};
use crate::{
    injected_bugs::InjectedBug,
    link::fabric::Fabric,
    runtime::{Executor, ProcessId, SimRng, now_ns, sleep},
};

/// Sends the response to a request.
pub type Responder = Box<dyn FnOnce(Bytes)>;

/// Callbacks for a shard's link events (`jindou_net::link::LinkInbound`).
pub trait Inbound {
    /// A frame for a group's replica.
    fn raft(&self, from: NodeId, group: GroupId, frame: Bytes, respond: Responder);
    /// A control plane request. `is_proven` means that the sender knows the cluster secret.
    fn control(&self, from: NodeId, is_proven: bool, body: Bytes, respond: Responder);
    /// An envelope, as bytes.
    fn envelope(&self, body: Bytes);
    /// A peer came up, went down or was declared dead.
    fn peer(&self, node: NodeId, state: PeerState);
    /// A ping arrived.
    fn on_heartbeat(&self, from: NodeId, mono_ms: u64);
    /// Every shard of `node` has acknowledged a ping sent at or after `sent_mono_ms`.
    fn on_heartbeat_ack(&self, node: NodeId, sent_mono_ms: u64);
}

/// All nodes that can be dialled.
#[derive(Clone)]
pub struct Network(Rc<Inner>);

struct Inner {
    injected_bug: Option<InjectedBug>,
    fabric: Rc<Fabric>,
    /// `None`: bandwidth and buffers are unlimited.
    capacity: Option<Capacity>,
    resets: Cell<u64>,
    overflows: Cell<u64>,
    /// By address.
    hosts: RefCell<BTreeMap<String, Host>>,
    rng: RefCell<SimRng>,
}

#[derive(Clone)]
struct Host {
    node: NodeId,
    process: ProcessId,
    incarnation: u64,
    /// By shard.
    shards: Vec<Weak<ShardLinks>>,
}

fn now_ms() -> u64 {
    now_ns() / 1_000_000
}

impl Network {
    /// Creates a network without hosts.
    pub fn new(
        fabric: Rc<Fabric>,
        capacity: Option<Capacity>,
        rng: SimRng,
        injected_bug: Option<InjectedBug>,
    ) -> Self {
        let (hosts, rng) = (RefCell::default(), RefCell::new(rng));
        let (resets, overflows) = (Cell::new(0), Cell::new(0));
        Self(Rc::new(Inner { injected_bug, fabric, capacity, resets, overflows, hosts, rng }))
    }

    /// How often a shard has reset its links to a peer.
    pub fn resets(&self) -> u64 {
        self.0.resets.get()
    }

    /// Makes the current process reachable at this address.
    pub fn open(&self, address: &str, node: NodeId, incarnation: u64, links: &[Links]) {
        let process = Executor::current().process();
        let shards = links.iter().map(|links| Rc::downgrade(&links.0)).collect();
        let host = Host { node, process, incarnation, shards };
        self.0.hosts.borrow_mut().insert(address.to_owned(), host);
    }

    /// Removes a node's process. With `sends_reset` its connections are reset; otherwise peers are
    /// not notified.
    pub fn close(&self, node: NodeId, sends_reset: bool) {
        let host = {
            let mut hosts = self.0.hosts.borrow_mut();
            let address =
                hosts.iter().find(|(_, host)| host.node == node).map(|(at, _)| at.clone());
            address.and_then(|address| hosts.remove(&address))
        };
        let Some(host) = host else { return };
        let wires: Vec<Rc<Link>> = host
            .shards
            .iter()
            .filter_map(Weak::upgrade)
            .flat_map(|shard| shard.all_links())
            .collect();
        for link in wires.into_iter().filter(|_| sends_reset) {
            let to = if link.dialler.node == node { &link.acceptor } else { &link.dialler };
            let delay_ns = self.0.fabric.delay_ns(node, to.node);
            let (process, reset) = (to.process, link.clone());
            Executor::current().after(process, delay_ns, move || reset.on_reset());
        }
    }

    /// Waits for as long as a packet takes from one node to another.
    pub async fn cross(&self, from: NodeId, to: NodeId) {
        sleep(Duration::from_nanos(self.0.fabric.delay_ns(from, to))).await;
        while let Some(retry_ns) = self.0.fabric.stall_ns(from, to) {
            sleep(Duration::from_nanos(retry_ns)).await;
        }
    }
}
