//! The part of the configuration that the rules depend on. Immutable for a process.

use crate::{
    budget::Budget,
    channel_info::kind,
    entry::DedupeWindow,
    hook::Kinds,
    id::{Name, NodeId},
    networks::Networks,
    notice::tell,
    token,
};

/// What the shard's rules need to know. Times in milliseconds, sizes in bytes.
#[derive(Clone, Debug)]
pub struct Settings {
    /// This node, 1..=1023.
    pub node: NodeId,
    /// Shards of this node.
    pub shard_count: u16,
    /// Slots of the cluster.
    pub slot_count: u16,
    /// CONNECT must carry the registered token (docs/protocol.md#log-in).
    pub token_auth: bool,
    /// It may be a JWT instead, which is checked outside.
    pub jwt_on: bool,
    /// The super user's uid.
    pub manager_uid: Name,
    /// Its token; empty: nobody may log in as the super user.
    pub manager_token: Name,
    /// Uids with this ending need no token; empty: all need one.
    pub visitor_suffix: Name,
    /// Payloads go in the clear.
    pub encryption_off: bool,
    /// JSON-RPC is refused.
    pub json_off: bool,
    /// EVENTs hold the message's id as a string, too.
    pub id_strings_on: bool,
    /// No allow-list check for person channels.
    pub person_allow_off: bool,
    /// Peers whose word about a client's address is believed (PROXY header, X-Forwarded-For,
    /// X-Real-IP).
    pub trusted_proxies: Networks,
    /// Connections are counted by address: those of trusted peers for whom they speak.
    pub counts_addresses: bool,
    /// Silence after which an authenticated connection is closed.
    pub idle_ms: u64,
    /// Silence allowed before CONNECT.
    pub connect_ms: u64,
    /// Time allowed from CONNECT to CONNACK.
    pub auth_ms: u64,
    /// RECV is repeated after this time.
    pub retry_ms: u64,
    /// How often the unacknowledged are looked through.
    pub retry_scan_ms: u64,
    /// How often a RECV is repeated at most.
    pub retry_count_max: u8,
    /// RECVs of one connection that may wait for their RECVACK; older ones are not repeated.
    pub unacked_count_max: usize,
    /// The same in bytes of content.
    pub unacked_size_max: usize,
    /// A send or change that has no answer after this time is answered with an error.
    pub request_ms: u64,
    /// Remembered sends of each slot that this node leads (G4).
    pub dedupe_window: DedupeWindow,
    /// Each shard's memory budget for queues.
    pub budget: Budget,
    /// Bytes that may wait in a slot's accumulator.
    pub accumulator_size_max: usize,
    /// Larger channels have versioned member sets; smaller ones send their member list with each message.
    pub inline_members_max: usize,
    /// A message for more recipients on one shard is queued and written in slices.
    pub direct_recipients_max: usize,
    /// Bytes of parcels in flight to a remote shard, divided by this node's shard count (by eight at most).
    pub link_window: usize,
    /// The largest window of a channel, in messages. Sessions must remember as many seqs to recognize redeliveries.
    pub channel_window_max: usize,
    /// Unacknowledged sends at which a connection is paused, whatever their size.
    pub connection_window_max: usize,
    /// An entry is proposed when this many bytes have gathered.
    pub entry_size_target: usize,
    /// Bytes of channels and users that a shard keeps in memory, about.
    pub cache_size_max: usize,
    /// Bytes that may wait for the state lane before the shard stops proposing.
    pub state_queue_size_max: usize,
    /// Sends per second of one connection; 0: no bound.
    pub sends_per_second_max: u32,
    /// Sends per second of one user on this node; 0: no bound.
    pub sends_per_user_max: u32,
    /// The same of one address.
    pub sends_per_address_max: u32,
    /// Sends per second of clients to one channel; 0: no bound.
    pub sends_per_channel_max: u32,
    /// Sessions of one uid on all nodes, which the leader of its slot counts; a CONNECT beyond it is refused.
    pub sessions_per_user_max: usize,
    /// The longest uid or device id, in bytes.
    pub uid_size_max: usize,
    /// The longest channel id as a client writes it, in bytes.
    pub channel_id_size_max: usize,
    /// Which messages the receiver of webhooks is told of: bits of [`crate::notice::tell`].
    pub tells: u8,
    /// It is told of sessions, too.
    pub tells_status: bool,
    /// Bytes of notices that a slot keeps for it; beyond them the oldest go.
    pub notices_size_max: u64,
    /// How long they are kept.
    pub notice_ms_max: i64,
    /// A datasource knows system accounts (docs/http-api.md#datasource).
    pub has_datasource: bool,
    /// From the start somebody judges what clients send ([`crate::effect::Event::Hooks`]).
    pub has_hook: bool,
    /// A client's SEND waits so long for the verdict of a hook.
    pub hook_ms: u64,
    /// Channel types in which it goes on without one; in others it is refused (15).
    pub hook_open: Kinds,
    /// The steps of each message are told ([`crate::effect::Effect::Trace`]).
    pub traces: bool,
}

impl Settings {
    /// Whether a user needs no token whatever `token_auth` says.
    pub(crate) fn is_visitor(&self, uid: &str) -> bool {
        !self.visitor_suffix.is_empty() && uid.ends_with(&*self.visitor_suffix)
    }

    /// Whether what a user shows is looked at as a JWT, too.
    pub(crate) fn takes_jwt(&self, uid: &str, token: &str) -> bool {
        self.jwt_on
            && self.token_auth
            && token::is_jwt(token)
            && uid != &*self.manager_uid
            && !self.is_visitor(uid)
    }

    /// What the receiver of webhooks is told of a message, if it is stored as such (docs/http-api.md#webhooks).
    pub(crate) fn tells_of(&self, channel_kind: u8) -> u8 {
        if channel_kind == kind::AGENT { self.tells & !tell::OFFLINE } else { self.tells }
    }
}

/// The defaults of the configuration: a test in `src/node/settings.rs` holds both together.
impl Default for Settings {
    fn default() -> Self {
        Self {
            node: NodeId(1001),
            shard_count: 1,
            slot_count: 64,
            token_auth: false,
            jwt_on: false,
            manager_uid: "____manager".into(),
            manager_token: "".into(),
            visitor_suffix: "___vstr".into(),
            encryption_off: false,
            json_off: false,
            id_strings_on: false,
            person_allow_off: true,
            trusted_proxies: Networks::default(),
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
            dedupe_window: DedupeWindow { count_max: 16_384, ms: 15 * 60_000 },
            budget: Budget::default(),
            accumulator_size_max: 4 << 20,
            inline_members_max: 128,
            direct_recipients_max: 32,
            link_window: 512 << 10,
            channel_window_max: 1_024,
            connection_window_max: 1_024,
            entry_size_target: 64 << 10,
            cache_size_max: 128 << 20,
            state_queue_size_max: 64 << 20,
            sends_per_second_max: 0,
            sends_per_user_max: 0,
            sends_per_address_max: 0,
            sends_per_channel_max: 0,
            sessions_per_user_max: 1_024,
            uid_size_max: 4_096,
            channel_id_size_max: 8_192,
            tells: 0,
            tells_status: false,
            notices_size_max: 16 << 20,
            notice_ms_max: 24 * 3_600_000,
            has_datasource: false,
            has_hook: false,
            hook_ms: 1_250,
            hook_open: Kinds::default(),
            traces: false,
        }
    }
}
