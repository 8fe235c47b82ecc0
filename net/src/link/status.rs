//! Link status for `/health` and metrics.

use jindou_core::model::id::NodeId;

use super::{Inner, LinkRejection};

/// The links of one shard to one node.
#[derive(Clone, Debug)]
pub struct LinkStatus {
    pub node: NodeId,
    /// The dialled address.
    pub address: String,
    /// Whether all links are open.
    pub is_up: bool,
    /// The peer's incarnation when it was last up.
    pub incarnation: Option<u64>,
    /// Known while the peer is up.
    pub shard_count: Option<u16>,
    /// How long the peer has been down.
    pub down_ms: Option<u64>,
    /// The longest time since a shard of the peer sent data, while it is up.
    pub silent_ms: Option<u64>,
    /// The newest round trip of a ping, in microseconds.
    pub rtt_us: Option<u64>,
    /// Total over incoming and outgoing links since the peer was added.
    pub bytes_in: u64,
    /// See [`LinkStatus::bytes_in`].
    pub bytes_out: u64,
    /// See [`LinkStatus::bytes_in`].
    pub frames_in: u64,
    /// See [`LinkStatus::bytes_in`].
    pub frames_out: u64,
    /// Bytes queued for sending.
    pub queue_size: usize,
    /// Requests in flight.
    pub request_count: usize,
    /// Number of link failures.
    pub resets: u64,
    /// The last reason for the links being down.
    pub last_error: Option<String>,
    /// Set if the peer rejects this node.
    pub rejection: Option<LinkRejection>,
}

pub(crate) fn status(inner: &Inner) -> Vec<LinkStatus> {
    let now_ms = inner.now_ms();
    let peers = inner.peers.borrow();
    let status = peers.iter().map(|(&node, peer)| {
        let bundle = peer.bundle.as_ref();
        let links = bundle.map(|bundle| bundle.links.as_slice()).unwrap_or_default();
        let traffic = &peer.traffic;
        LinkStatus {
            node,
            address: peer.address().to_owned(),
            is_up: bundle.is_some(),
            incarnation: peer.incarnation,
            shard_count: bundle.map(|bundle| bundle.shard_count),
            down_ms: bundle.is_none().then(|| now_ms.saturating_sub(peer.down_ms)),
            silent_ms: bundle.map(|bundle| now_ms.saturating_sub(bundle.last_received_ms())),
            rtt_us: bundle.and_then(|bundle| bundle.rtt_us.get()),
            bytes_in: traffic.bytes_in.get(),
            bytes_out: traffic.bytes_out.get(),
            frames_in: traffic.frames_in.get(),
            frames_out: traffic.frames_out.get(),
            queue_size: links.iter().map(|link| link.wire.size()).sum(),
            request_count: links.iter().map(|link| link.requests.count()).sum(),
            resets: peer.resets,
            last_error: peer.last_error.clone(),
            rejection: peer.rejection.clone(),
        }
    });
    status.collect()
}
