//! Divides the open file limit, so that client connections cannot exhaust the descriptors needed
//! for storage, peers, logs, probes and administration.
//!
//! The reserve is the top of the descriptor range ([`FdLimit`]), where files and links can always be
//! reopened. Those that were opened before the clients arrived lie below it, so the clients' share
//! excludes them as well.

use jindou_net::FdLimit;
use jindou_storage::{EXTRA_FD_COUNT_MAX, OPEN_COUNT_MAX, PARTITION_FD_COUNT_MAX};

/// With a lower limit there is little left for connections.
const LIMIT_MIN: u64 = 1024;
/// Per shard: the write-ahead log, io_uring instances and wake-up descriptors.
const PER_SHARD_COUNT: u64 = 9;
/// Log files, webhooks, the datasource, DNS lookups and /proc.
const OTHER_COUNT: u64 = 48;
/// Webhook and hook connections, per shard beyond the four that [`OTHER_COUNT`] covers.
const HTTP_PER_SHARD_COUNT: u64 = 9;
/// Reserve links for at least this many peers.
const PEER_COUNT_MIN: u64 = 4;
/// Two shards have a link in each direction, and each link has two descriptors.
const PER_PAIR_COUNT: u64 = 4;
/// Maximum in-flight accepts per listening socket.
const ACCEPT_COUNT_MAX: u64 = 16;
/// Connections per HTTP socket that remain for probes and administration on a full node.
const HTTP_RESERVE_MIN: u64 = 2;
const HTTP_RESERVE_MAX: u64 = 32;

/// The file descriptor budget of the process.
#[derive(Clone, Copy, Debug)]
pub(super) struct FdBudget {
    limit: u64,
    /// Tables that the storage keeps open.
    pub(super) open_count: usize,
    /// In-flight accepts per listening socket.
    pub(super) accept_count: usize,
    /// Reserved connections per HTTP socket.
    pub(super) http_reserve_count: usize,
    /// Reserved for internal use.
    internal: u64,
    /// Reserved for peer links.
    links: u64,
    /// Open without any client: listeners, shards, storage and the links to the listed peers.
    standing: u64,
}

impl FdBudget {
    /// Divides `limit` descriptors, given `socket_count` listening sockets.
    pub(super) fn new(
        limit: u64,
        shard_count: u16,
        socket_count: usize,
        peers: usize,
        group_count: u16,
    ) -> Self {
        let sockets = u64::try_from(socket_count).unwrap_or(u64::MAX).max(1);
        let accepts = (limit / 16 / sockets).clamp(1, ACCEPT_COUNT_MAX);
        let tables = usize::try_from(limit / 8).unwrap_or(usize::MAX).clamp(16, OPEN_COUNT_MAX);
        let storage = u64::try_from(tables + EXTRA_FD_COUNT_MAX).unwrap_or(u64::MAX);
        // A peer's shard count is unknown, so assume the worst: each group joins another pair.
        let shards = u64::from(shard_count);
        let links_per_peer = PER_PAIR_COUNT * u64::from(group_count).max(shards);
        let peers = u64::try_from(peers).unwrap_or(u64::MAX);
        Self {
            limit,
            open_count: tables,
            accept_count: usize::try_from(accepts).unwrap_or(1),
            http_reserve_count: 0,
            internal: storage
                + u64::from(shard_count) * PER_SHARD_COUNT
                + OTHER_COUNT
                + shards.saturating_sub(4) * HTTP_PER_SHARD_COUNT
                + accepts.saturating_mul(sockets),
            links: links_per_peer.saturating_mul(peers.max(PEER_COUNT_MIN)),
            // Each shard duplicates its listening sockets.
            standing: (2 * sockets + shards * PER_SHARD_COUNT + storage)
                .saturating_add(links_per_peer.saturating_mul(peers)),
        }
    }

    /// Adds the state partitions, whose count is known only once the storage is open.
    pub(super) fn with_partitions(self, count: u16) -> Self {
        let more = u64::from(count.saturating_sub(1)) * PARTITION_FD_COUNT_MAX as u64;
        Self { internal: self.internal + more, ..self }
    }

    /// Adds the reserves of `socket_count` HTTP sockets, which share a sixteenth of the limit.
    pub(super) fn with_http_reserve(self, socket_count: usize) -> Self {
        let sockets = u64::try_from(socket_count).unwrap_or(u64::MAX).max(1);
        let count = (self.limit / 16 / sockets).clamp(HTTP_RESERVE_MIN, HTTP_RESERVE_MAX);
        let internal = self.internal.saturating_add(count.saturating_mul(sockets));
        Self { http_reserve_count: usize::try_from(count).unwrap_or(0), internal, ..self }
    }

    /// The budget for client and backend connections.
    pub(super) fn clients(&self) -> FdLimit {
        self.reserve(self.internal.saturating_add(self.links))
    }

    /// The budget for peer connections.
    pub(super) fn nodes(&self) -> FdLimit {
        self.reserve(self.internal)
    }

    /// Reserves at most half, so that a low limit still allows connections.
    fn reserve(&self, count: u64) -> FdLimit {
        FdLimit { limit: self.limit, reserved: count.min(self.limit / 2) }
    }

    /// The connections that fit while all links and tables are open.
    pub(super) fn capacity(&self) -> u64 {
        (self.limit - self.clients().reserved).saturating_sub(self.standing)
    }

    /// Logs the connection capacity if it is below the configured limit.
    pub(super) fn log_capacity(&self, connection_max: usize) {
        let (limit, left) = (self.limit, self.capacity());
        if limit < LIMIT_MIN {
            tracing::warn!(
                limit,
                connections_max = left,
                recommended_min = LIMIT_MIN,
                "open file limit is very low; raise it (ulimit -n, LimitNOFILE=, container ulimits)"
            );
        } else if usize::try_from(left).is_ok_and(|left| left < connection_max) {
            tracing::info!(
                limit,
                connections_max = left,
                "open file limit restricts client connections"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capacity_excludes_open_links() {
        let [single, clustered] = [0, 2].map(|peers| FdBudget::new(20_000, 32, 32 * 6, peers, 64));
        assert_eq!(single.capacity() - clustered.capacity(), 2 * 64 * 4);
        assert!(clustered.capacity() > 13_000);
    }

    #[test]
    fn small_node_reserves_links_to_large_peers() {
        let budget = FdBudget::new(20_000, 1, 6, 4, 64);
        assert_eq!(budget.clients().reserved - budget.nodes().reserved, 4 * 64 * PER_PAIR_COUNT);
    }

    #[test]
    fn http_reserve_takes_nothing_from_storage() {
        let without = FdBudget::new(20_000, 4, 24, 2, 64);
        let with = without.with_http_reserve(8);
        assert_eq!(with.http_reserve_count, 32);
        assert_eq!(with.nodes().reserved - without.nodes().reserved, 8 * 32);
        assert_eq!(FdBudget::new(300, 8, 48, 0, 16).with_http_reserve(24).http_reserve_count, 2);
    }

    #[test]
    fn clients_get_at_least_half() {
        let large = FdBudget::new(1 << 20, 15, 15 * 7, 2, 64);
        assert_eq!((large.open_count, large.accept_count), (OPEN_COUNT_MAX, 16));
        assert!(large.clients().reserved < 5_000 && large.nodes().reserved < 4_000);
        let small = FdBudget::new(300, 2, 12, 0, 16);
        assert_eq!((small.open_count, small.accept_count), (37, 1));
        assert_eq!(small.clients(), FdLimit { limit: 300, reserved: 150 });
        assert!(small.nodes().reserved > 37 + 48);
        let unlimited = FdBudget::new(u64::MAX, 1024, 7168, 1000, 4096);
        assert!(unlimited.clients().reserved < 1 << 32);
    }
}
