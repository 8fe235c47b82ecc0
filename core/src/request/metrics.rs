//! Shard metrics and connection statistics.

use rkyv::{Archive, Deserialize, Serialize, with::Skip};

use crate::{
    disk_space::DiskStatus,
    entry::AsStr,
    memory_budget::Usage,
    model::{
        id::{ConnId, Name},
        jwt::TokenErrorCounts,
    },
    protocol::reason_code::Code,
    util::histogram::LatencyHistogram,
};

/// A connection as reported by /connz (docs/reference/http-api.md#connections).
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ConnectionInfo {
    pub conn: ConnId,
    /// Empty before CONNECT succeeded.
    #[rkyv(with = AsStr)]
    pub uid: Name,
    /// Empty before CONNECT succeeded.
    #[rkyv(with = AsStr)]
    pub device_id: Name,
    pub device_flag: u8,
    /// 0 slave, 1 master.
    pub device_level: u8,
    /// Negotiated protocol version.
    pub version: u8,
    /// Whether CONNECT succeeded.
    pub live: bool,
    /// The client's address.
    pub peer: std::net::SocketAddr,
    /// Unix ms of the last bytes.
    pub last_activity_ms: i64,
    /// Unix ms of the accept.
    pub opened_ms: i64,
    /// Counters since the accept.
    pub traffic: Traffic,
}

/// Messages, frames and bytes of a connection or a shard. "Messages" are SEND in, RECV out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Traffic {
    /// SENDs.
    pub messages_in: u64,
    /// RECVs.
    pub messages_out: u64,
    /// Bytes of SENDs.
    pub message_bytes_in: u64,
    /// Bytes of RECVs.
    pub message_bytes_out: u64,
    /// Frames of any kind.
    pub frames_in: u64,
    /// Frames of any kind.
    pub frames_out: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
}

/// Response counts by reason code.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CodeCounts([u64; 32]);

impl CodeCounts {
    pub(crate) fn increment(&mut self, code: impl Into<u8>) {
        if let Some(count) = self.0.get_mut(usize::from(code.into())) {
            *count += 1;
        }
    }

    pub fn get(&self, code: Code) -> u64 {
        self.0.get(usize::from(u8::from(code))).copied().unwrap_or(0)
    }
}

/// SENDs rejected by each rate limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RateLimitMetrics {
    pub connection: u64,
    pub user: u64,
    pub address: u64,
    pub channel: u64,
    /// For lack of memory in the deduplication window.
    pub deduplication: u64,
}

/// Hook outcomes for client SENDs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HookMetrics {
    pub passed: u64,
    pub rewritten: u64,
    pub rejected: u64,
    /// Without a verdict.
    pub unknown_passed: u64,
    pub unknown_rejected: u64,
    /// The hook queue was full.
    pub full: u64,
    /// Gauge: sends awaiting a verdict.
    pub waiting: u64,
    /// Total wait time.
    pub waited_us: u64,
}

/// Flow control metrics of one shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FlowMetrics {
    /// Gauge: budget use. Socket and link output are accounted outside the core.
    pub usage: Usage,
    /// Gauge: the age of the oldest group message that has not reached all its sessions.
    pub backlog_age_ms: u64,
    /// Gauge: channels whose senders were recently delayed or rejected.
    pub channels_throttled: u64,
    /// Sends that had to wait for their channel's window.
    pub sends_delayed: u64,
    /// Sends and stream events rejected because of their channel's backlog.
    pub rejected_by_channel: u64,
    /// Sends rejected because the shard's budget was exhausted.
    pub rejected_by_budget: u64,
    /// Sends rejected because they had waited too long for the send window.
    pub rejected_by_wait: u64,
    /// API reads that were not executed, because they expired or their queue was full.
    pub reads_rejected: u64,
    /// How often a connection was throttled.
    pub read_pauses: u64,
    /// Delivery batches that had to wait for link credit.
    pub credit_waits: u64,
    /// Messages of large groups, once per node that they reached by each path.
    pub multicasts: u64,
    pub detours: u64,
}

/// Room metrics of one shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RoomMetrics {
    /// Gauge: joined connections, counted once per room.
    pub viewers: u64,
    /// Viewers' sends that a room's limits rejected, counted by its leader.
    pub refused: u64,
    /// Deliveries to viewers that were skipped.
    pub skipped: u64,
}

/// Counters and gauges of one shard. Each is exported as a metric.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ShardMetrics {
    /// Sockets open now.
    pub connections: u64,
    /// Authenticated connections.
    pub sessions: u64,
    /// Users with a session, counted by their presence owner.
    pub online_users: u64,
    /// Traffic since the start.
    pub traffic: Traffic,
    /// RECVs that wait for their RECVACK.
    pub unacked: u64,
    /// RECVs dropped after the last retry or because too many were unacknowledged.
    pub retries_dropped: u64,
    /// Sessions closed because a RECV arrived out of order (G6) or may have been missed (G8).
    pub sessions_out_of_sync: u64,
    /// Messages stored since the start.
    pub stored: u64,
    /// Duplicate sends, acknowledged with the original ID and seq (G4).
    pub deduplicated: u64,
    /// Deduplication records evicted before `limits.dedupeTimeMax`, to save memory.
    pub dedupe_evicted: u64,
    /// Unix time of the last superuser login with `previousManagerToken`, or 0.
    #[rkyv(with = Skip)]
    pub previous_token_used_ms: i64,
    pub proposals: u64,
    /// Entries that were applied within 500 ms of their proposal.
    pub proposals_prompt: u64,
    /// Proposals that failed or have an unknown outcome.
    pub proposals_failed: u64,
    /// CONNECTs, of any outcome.
    pub connect_frames: u64,
    /// SENDACKs and their JSON-RPC form.
    pub sendacks: u64,
    pub recvacks: u64,
    /// PINGs received, each of which gets a PONG.
    pub pings: u64,
    /// Commands rejected by load shedding.
    pub shed: u64,
    /// Raft groups led by this shard.
    pub raft_groups_leading: u64,
    /// Successful CONNECTs since startup.
    pub connects: u64,
    pub connects_rejected: u64,
    /// Connections closed for a malformed frame.
    pub protocol_errors: u64,
    /// Webhook events queued in the Raft groups that this shard leads.
    pub webhooks_queued: u64,
    /// Their size in bytes.
    pub webhook_queue_size: u64,
    /// Webhook events dropped by the age or size limit.
    pub webhooks_dropped: u64,
    /// Channels held in memory.
    pub channels_cached: u64,
    /// Users held in memory.
    pub users_cached: u64,
    /// Streams held in memory.
    pub streams_cached: u64,
    /// Events appended to streams.
    pub stream_events: u64,
    /// EVENT frames.
    pub events_pushed: u64,
    // The fields below are node-local, because the first release decodes only those above.
    /// Entries applied more than 500 ms after their proposal.
    #[rkyv(with = Skip)]
    pub proposals_late: u64,
    /// Bytes of CONNECTs.
    #[rkyv(with = Skip)]
    pub connect_bytes: u64,
    /// Bytes of CONNACKs.
    #[rkyv(with = Skip)]
    pub connack_bytes: u64,
    /// Bytes of SENDACKs.
    #[rkyv(with = Skip)]
    pub sendack_bytes: u64,
    /// SENDACKs with an error code.
    #[rkyv(with = Skip)]
    pub sends_rejected: u64,
    #[rkyv(with = Skip)]
    pub sends_rejected_by_code: CodeCounts,
    #[rkyv(with = Skip)]
    pub sends_limited: RateLimitMetrics,
    #[rkyv(with = Skip)]
    pub hooks: HookMetrics,
    #[rkyv(with = Skip)]
    pub flow: FlowMetrics,
    #[rkyv(with = Skip)]
    pub rooms: RoomMetrics,
    /// Gauge: the state of the whole node.
    #[rkyv(with = Skip)]
    pub disk: DiskStatus,
    /// Sends and requests rejected for lack of disk space.
    #[rkyv(with = Skip)]
    pub rejected_by_disk: u64,
    #[rkyv(with = Skip)]
    pub connects_rejected_by_code: CodeCounts,
    /// Failed authentications with a JWT, by error.
    #[rkyv(with = Skip)]
    pub jwts_rejected: TokenErrorCounts,
    /// Gauge: sends awaiting a result.
    #[rkyv(with = Skip)]
    pub sends_waiting: u64,
    /// Gauge: the shortest deduplication window of the Raft groups that this shard leads.
    #[rkyv(with = Skip)]
    pub dedupe_window_ms: u64,
    /// Gauge: the bytes of this shard's deduplication windows.
    #[rkyv(with = Skip)]
    pub dedupe_size: u64,
    /// Change events applied as a leader.
    #[rkyv(with = Skip)]
    pub message_changes: u64,
    /// Messages trimmed as a leader.
    #[rkyv(with = Skip)]
    pub messages_trimmed: u64,
    /// How long client input waited to be decoded, if at all.
    #[rkyv(with = Skip)]
    pub read_waits: LatencyHistogram,
    /// Latency from a send's arrival to its result or timeout, without moderation.
    #[rkyv(with = Skip)]
    pub acks: LatencyHistogram,
    /// Latency from proposing an entry to applying it locally.
    #[rkyv(with = Skip)]
    pub commits: LatencyHistogram,
    /// Latency from a message's arrival at any node to each first RECV written here.
    #[rkyv(with = Skip)]
    pub deliveries: LatencyHistogram,
}
