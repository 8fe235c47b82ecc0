//! Node and cluster identity for handshakes, shared by all shards.
//!
//! Handshakes are rare, so nothing here is on the message path.

use std::{
    collections::BTreeMap,
    fmt,
    net::SocketAddr,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};

use hmac::Mac;
use jindou_core::model::id::NodeId;

use super::{mailbox::Mailbox, secret::ClusterSecret};
use crate::link::hello::{DiskPositions, LinkRejection, Purpose, RejectionCode, keyed};

/// The peer's identity from the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HelloInfo {
    /// The negotiated version.
    pub version: u8,
    pub node: NodeId,
    /// Generated randomly at the peer's startup.
    pub incarnation: u64,
    /// The peer's shard.
    pub shard: u16,
    pub shard_count: u16,
    /// The cluster it belongs to; 0 when it does not know (fresh, joining or wiped).
    pub cluster_id: u64,
    /// Whether both ends have proven that they know the secret.
    pub is_proven: bool,
    pub purpose: Purpose,
    /// Disk positions reported by the peer.
    pub disks: DiskPositions,
    /// The other end's address.
    pub address: SocketAddr,
}

/// The node-wide admission policy for links. Called on shard threads; must not block.
pub trait Gatekeeper: Send + Sync {
    /// Admits or rejects a peer. The link layer itself checks the version, cluster ID, Raft group
    /// count, secret and duplicate node IDs.
    fn admit(&self, hello: &HelloInfo) -> Result<(), LinkRejection>;

    /// A counter that increases over the lifetime of this node's disk; 0 if unknown.
    fn disk_position(&self) -> u64 {
        0
    }

    /// The last disk position reported by another node; 0 if none.
    fn peer_disk_position(&self, _node: NodeId) -> u64 {
        0
    }

    /// A cluster member dialled this node as a fellow member, although it belongs to no cluster.
    fn on_dialled_as_member(&self, _node: NodeId, _cluster_id: u64) {}

    /// A dialled node has a different Raft group count. `is_fixed` means that it cannot adopt ours.
    fn on_group_count_mismatch(&self, _raft_group_count: u16, _is_fixed: bool) {}

    /// A node proved that it has the secret: the current value, or the previous one.
    fn on_authenticated(&self, _node: NodeId, _uses_previous_secret: bool) {}

    /// A member reported its disk position.
    fn on_disk_position(&self, _node: NodeId, _at: u64, _run: [u64; 2]) {}

    /// Identifies the process that writes this node's disk. Pings carry it to
    /// [`Self::on_disk_position`]. Zeros mean unknown.
    fn run(&self) -> [u64; 2] {
        [0; 2]
    }

    /// At most 3,500 opaque bytes that a handshake carries to the peer's [`Self::merge_history`].
    fn history(&self) -> Vec<u8> {
        Vec::new()
    }

    /// The part of [`Self::history`] that must still be current when a link is accepted.
    fn content_epoch(&self) -> u64 {
        0
    }

    /// Whether an authenticated member shares this node's history. Called before [`Self::admit`].
    fn merge_history(&self, _node: NodeId, _history: &[u8]) -> Result<(), LinkRejection> {
        Ok(())
    }
}

/// A node that has links to this one.
struct NodeIdHolder {
    incarnation: u64,
    address: SocketAddr,
    count: usize,
}

/// Node and cluster identity, shared by the links of all shards.
pub struct Identity {
    cluster_id: AtomicU64,
    secret: Mutex<Option<ClusterSecret>>,
    gatekeeper: Arc<dyn Gatekeeper>,
    mailboxes: Vec<OnceLock<Mailbox>>,
    holders: Mutex<BTreeMap<NodeId, NodeIdHolder>>,
    seed: [u8; 32],
    nonce_count: AtomicU64,
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity").field("cluster_id", &self.cluster_id()).finish_non_exhaustive()
    }
}

/// Ignores poisoning: no update here can panic halfway.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Identity {
    /// `cluster_id` is 0 if not yet known. `seed` must come from the system RNG; nonces are derived
    /// from it.
    pub fn new(
        shard_count: u16,
        cluster_id: u64,
        secret: Option<ClusterSecret>,
        seed: [u8; 32],
        gatekeeper: Arc<dyn Gatekeeper>,
    ) -> Arc<Self> {
        Arc::new(Self {
            cluster_id: AtomicU64::new(cluster_id),
            secret: Mutex::new(secret),
            gatekeeper,
            mailboxes: (0..shard_count).map(|_| OnceLock::new()).collect(),
            holders: Mutex::default(),
            seed,
            nonce_count: AtomicU64::new(0),
        })
    }

    /// The cluster; 0 when it is not known yet.
    pub fn cluster_id(&self) -> u64 {
        self.cluster_id.load(Ordering::Acquire)
    }

    /// Sets the cluster ID for future links.
    pub fn set_cluster_id(&self, cluster_id: u64) {
        self.cluster_id.store(cluster_id, Ordering::Release);
    }

    /// Sets the secret for future links.
    pub fn set_secret(&self, secret: Option<ClusterSecret>) {
        *lock(&self.secret) = secret;
    }

    pub(crate) fn secret(&self) -> Option<ClusterSecret> {
        lock(&self.secret).clone()
    }

    pub(crate) fn gatekeeper(&self) -> &dyn Gatekeeper {
        self.gatekeeper.as_ref()
    }

    /// The history to send in a handshake.
    pub(crate) fn history(&self, purpose: Purpose) -> Vec<u8> {
        if purpose == Purpose::Bundle { self.gatekeeper.history() } else { Vec::new() }
    }

    /// Applies the gatekeeper's admission policy.
    pub(crate) fn admit(&self, hello: &HelloInfo, history: &[u8]) -> Result<(), LinkRejection> {
        let is_member =
            hello.is_proven && hello.cluster_id != 0 && hello.cluster_id == self.cluster_id();
        if is_member && hello.purpose == Purpose::Bundle {
            self.gatekeeper.merge_history(hello.node, history)?;
        }
        self.gatekeeper.admit(hello)
    }

    /// Returns an unpredictable, unique nonce.
    pub(crate) fn nonce(&self) -> [u8; 32] {
        let mut mac = keyed(&self.seed);
        mac.update(&self.nonce_count.fetch_add(1, Ordering::Relaxed).to_le_bytes());
        mac.finalize().into_bytes().into()
    }

    /// Returns a random number in `0..=max`.
    pub(crate) fn random(&self, max: u64) -> u64 {
        let nonce = self.nonce();
        let number = nonce.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
        number % (max + 1)
    }

    /// Returns `None` if the shard does not exist or is already registered.
    pub(crate) fn register_mailbox(&self, shard: u16, mailbox: Mailbox) -> Option<()> {
        self.mailboxes.get(usize::from(shard))?.set(mailbox).ok()
    }

    pub(crate) fn mailbox(&self, shard: u16) -> Option<&Mailbox> {
        self.mailboxes.get(usize::from(shard))?.get()
    }

    /// Reserves a node ID for one link, unless another incarnation has links.
    pub(crate) fn claim_node_id(
        self: &Arc<Self>,
        hello: &HelloInfo,
    ) -> Result<NodeIdGuard, LinkRejection> {
        let mut holders = lock(&self.holders);
        let holder = holders.entry(hello.node).or_insert(NodeIdHolder {
            incarnation: hello.incarnation,
            address: hello.address,
            count: 0,
        });
        if holder.incarnation != hello.incarnation {
            return Err(in_use(hello.node, &holder.address.ip().to_string()));
        }
        holder.count += 1;
        Ok(NodeIdGuard { identity: Arc::clone(self), node: hello.node })
    }
}

/// The rejection for a duplicate node ID.
pub(crate) fn in_use(node: NodeId, by: &str) -> LinkRejection {
    LinkRejection::new(
        RejectionCode::InUse,
        format!("node id {} is in use by {by}, each node needs its own WK_CLUSTER_NODEID", node.0),
    )
}

/// Releases a claim from [`Identity::claim_node_id`] on drop.
pub(crate) struct NodeIdGuard {
    identity: Arc<Identity>,
    node: NodeId,
}

impl Drop for NodeIdGuard {
    fn drop(&mut self) {
        let mut holders = lock(&self.identity.holders);
        if let Some(holder) = holders.get_mut(&self.node) {
            holder.count -= 1;
            if holder.count == 0 {
                holders.remove(&self.node);
            }
        }
    }
}
