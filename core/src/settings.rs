//! The settings that the core uses. They are fixed for the life of the process.

use crate::{
    memory_budget::Budget,
    model::{
        channel_info::kind,
        hook::ChannelTypeSet,
        id::{Name, NodeId},
        jwt,
        webhook_event::webhook_flag,
    },
    protocol::{cidr::CidrSet, command::ClientCommands, jsonrpc::Dialect},
};

/// The default uid suffix of visitors, if they are enabled.
pub const VISITOR_SUFFIX: &str = "___vstr";

/// The memory that is budgeted for a deduplication record and its index entry.
pub const DEDUPE_RECORD_SIZE: usize = 64;
/// How long deduplication records last at any load.
const DEDUPE_MS_MIN: u64 = 120_000;

/// A shard's settings. Times are in milliseconds and sizes in bytes.
#[derive(Clone, Debug)]
pub struct Settings {
    /// This node, 1..=1023.
    pub node: NodeId,
    /// Shards of this node.
    pub shard_count: u16,
    /// Raft groups in the cluster.
    pub raft_group_count: u16,
    /// CONNECT must carry the registered token (docs/reference/client-protocol.md#login).
    pub token_auth: bool,
    /// Also accepts JWTs, which are verified outside the core.
    pub jwt_on: bool,
    /// The superuser's uid.
    pub manager_uid: Name,
    /// The superuser's token; empty disables its login.
    pub manager_token: Name,
    /// Also accepted from the superuser during a rotation, unless empty.
    pub previous_manager_token: Name,
    /// Uids with this suffix are visitors; empty disables visitors.
    pub visitor_suffix: Name,
    /// Disables payload encryption.
    pub encryption_off: bool,
    /// Disables JSON-RPC.
    pub json_off: bool,
    /// The JSON-RPC dialect of connections whose URL selects none.
    pub json_dialect: Dialect,
    /// EVENTs also carry the message ID as a string.
    pub id_strings_on: bool,
    /// No allow-list check for person channels.
    pub person_allow_off: bool,
    /// Proxies trusted to report client addresses (PROXY header, X-Forwarded-For, X-Real-IP).
    pub trusted_proxies: CidrSet,
    /// Counts connections per address, using the forwarded address for trusted proxies.
    pub counts_addresses: bool,
    /// The idle timeout of authenticated connections.
    pub idle_ms: u64,
    /// The timeout for receiving CONNECT.
    pub connect_ms: u64,
    /// Time allowed from CONNECT to CONNACK.
    pub auth_ms: u64,
    /// The RECV retransmission interval.
    pub retry_ms: u64,
    /// The interval between scans for unacknowledged RECVs.
    pub retry_scan_ms: u64,
    /// The maximum number of retransmissions per RECV.
    pub retry_count_max: u8,
    /// Unacknowledged RECVs retained per connection. Older ones are not retransmitted.
    pub unacked_count_max: usize,
    /// The same limit in payload bytes.
    pub unacked_size_max: usize,
    /// The timeout for sends and writes.
    pub request_ms: u64,
    /// How long the Raft groups that this node leads keep deduplication records, memory permitting (G4).
    pub dedupe_ms: u64,
    /// Above this size of a shard's deduplication windows, records are kept only for the minimum time.
    pub dedupe_size_target: usize,
    /// The size limit of a shard's deduplication windows. Throttling begins at half of it.
    pub dedupe_size_max: usize,
    /// Each shard's memory budget for queues.
    pub budget: Budget,
    /// The size limit of a Raft group's accumulator.
    pub accumulator_size_max: usize,
    /// Larger channels have versioned member sets; smaller ones send their member list with each message.
    pub inline_members_max: usize,
    /// A message for more recipients on one shard is queued and written in slices. One for more
    /// recipients in all may be multicast.
    pub direct_recipients_max: usize,
    /// Bytes of delivery batches in flight to a remote shard, divided by this node's shard count
    /// (by eight at most).
    pub link_window: usize,
    /// The largest window of a channel, in messages. Sessions must remember as many seqs to recognize redeliveries.
    pub channel_window_max: usize,
    /// Unacknowledged sends at which a connection is paused, whatever their size.
    pub connection_window_max: usize,
    /// An entry is proposed once this many bytes have accumulated.
    pub entry_size_target: usize,
    /// Entries are pipelined while the average commit latency is at most this share of the minimum.
    /// Below 100, they never are.
    pub pipeline_latency_percent_max: u64,
    /// See [`Self::capped`].
    pub count_cap: usize,
    /// The approximate size limit of a shard's channel and user cache.
    pub cache_size_max: usize,
    /// Bytes queued for the storage thread at which the shard stops proposing.
    pub state_queue_size_max: usize,
    /// Sends per second per connection; 0 is unlimited.
    pub sends_per_second_max: u32,
    /// Sends per second per user on this node; 0 is unlimited.
    pub sends_per_user_max: u32,
    /// Sends per second per address on this node; 0 is unlimited.
    pub sends_per_address_max: u32,
    /// Client sends per second per channel; 0 is unlimited.
    pub sends_per_channel_max: u32,
    /// The cluster-wide session limit per uid, enforced at CONNECT by the presence owner.
    pub sessions_per_user_max: usize,
    /// The maximum length of a uid or device ID.
    pub uid_size_max: usize,
    /// The maximum length of a channel ID as sent by a client.
    pub channel_id_size_max: usize,
    /// The enabled message webhooks: bits of [`crate::model::webhook_event::webhook_flag`].
    pub webhook_flags: u8,
    /// Enables the online status webhook.
    pub status_webhook_on: bool,
    /// Whether changes raise `msg.changed` events.
    pub change_webhook_on: bool,
    /// Whether `msg.offline` events carry unread totals.
    pub unread_webhook_on: bool,
    /// The size limit of each Raft group's webhook queue. The oldest events are dropped first.
    pub webhook_queue_size_max: u64,
    /// How long undelivered webhook events are retained.
    pub webhook_retention_ms: i64,
    /// A datasource supplies system accounts (docs/reference/http-api.md#datasource).
    pub has_datasource: bool,
    /// Moderation is enabled at startup ([`crate::effect::Event::Hooks`]).
    pub has_hook: bool,
    /// The timeout for a hook's verdict.
    pub hook_ms: u64,
    /// Channel types that accept a send without a verdict. The others reject it (code 15).
    pub hook_fail_open: ChannelTypeSet,
    /// The commands that clients may send to the channels that this node leads.
    pub client_commands: ClientCommands,
    /// The channel types that clients may send to, among the channels that this node leads.
    pub client_channel_types: ChannelTypeSet,
    /// Enables message tracing ([`crate::effect::Effect::Trace`]).
    pub traces: bool,
    /// Messages that this node stores as a leader expire according to their `expire` field.
    pub expire_on: bool,
}

impl Settings {
    /// Whether a user is a visitor, who needs no token until one is registered, and may send only to
    /// its own channels.
    pub(crate) fn is_visitor(&self, uid: &str) -> bool {
        !self.visitor_suffix.is_empty() && uid.ends_with(&*self.visitor_suffix)
    }

    /// The count limit of a batch, cache or queue. Only the simulator lowers these, because its workload
    /// would never reach them.
    #[inline]
    pub(crate) fn capped(&self, count_max: usize) -> usize {
        count_max.min(self.count_cap)
    }

    /// The age below which no deduplication record is evicted. A node retransmits a send or request
    /// until its timeout, so even a shorter `dedupe_ms` must cover that (G5).
    pub(crate) fn dedupe_ms_min(&self) -> u64 {
        self.dedupe_ms.min(DEDUPE_MS_MIN).max(2 * self.request_ms)
    }

    /// Whether this token should also be verified as a JWT.
    pub(crate) fn should_verify_jwt(&self, uid: &str, token: &str) -> bool {
        self.jwt_on
            && self.token_auth
            && jwt::is_jwt(token)
            && uid != &*self.manager_uid
            && !self.is_visitor(uid)
    }

    /// The webhook events for a message stored in this channel type (docs/develop/webhooks.md).
    pub(crate) fn webhook_flags_for(&self, channel_kind: u8) -> u8 {
        if channel_kind == kind::AGENT {
            self.webhook_flags & !webhook_flag::OFFLINE
        } else {
            self.webhook_flags
        }
    }
}

/// The configuration takes its defaults from here (`src/config/keys.rs`).
impl Default for Settings {
    fn default() -> Self {
        Self {
            node: NodeId(1001),
            shard_count: 1,
            raft_group_count: 64,
            token_auth: true,
            jwt_on: false,
            manager_uid: "____manager".into(),
            manager_token: "".into(),
            previous_manager_token: "".into(),
            visitor_suffix: "".into(),
            encryption_off: false,
            json_off: false,
            json_dialect: Dialect::V2,
            id_strings_on: false,
            person_allow_off: true,
            trusted_proxies: CidrSet::default(),
            counts_addresses: false,
            idle_ms: 180_000,
            connect_ms: 2_000,
            auth_ms: 4_000,
            retry_ms: 60_000,
            retry_scan_ms: 30_000,
            retry_count_max: 5,
            unacked_count_max: 4_096,
            unacked_size_max: 4 << 20,
            request_ms: 5_000,
            dedupe_ms: 15 * 60_000,
            dedupe_size_target: 64 << 20,
            dedupe_size_max: 4 << 30,
            budget: Budget::default(),
            accumulator_size_max: 4 << 20,
            inline_members_max: 128,
            direct_recipients_max: 32,
            link_window: 512 << 10,
            channel_window_max: 1_024,
            connection_window_max: 1_024,
            entry_size_target: 64 << 10,
            pipeline_latency_percent_max: 150,
            count_cap: usize::MAX,
            cache_size_max: 128 << 20,
            state_queue_size_max: 64 << 20,
            sends_per_second_max: 0,
            sends_per_user_max: 0,
            sends_per_address_max: 0,
            sends_per_channel_max: 0,
            sessions_per_user_max: 1_024,
            uid_size_max: 4_096,
            channel_id_size_max: 8_192,
            webhook_flags: 0,
            status_webhook_on: false,
            change_webhook_on: false,
            unread_webhook_on: false,
            webhook_queue_size_max: 16 << 20,
            webhook_retention_ms: 24 * 3_600_000,
            has_datasource: false,
            has_hook: false,
            hook_ms: 6_250,
            hook_fail_open: ChannelTypeSet::default(),
            client_commands: ClientCommands::Only(Vec::new()),
            client_channel_types: ChannelTypeSet::ALL,
            traces: false,
            expire_on: true,
        }
    }
}
