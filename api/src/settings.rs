//! The part of the configuration that the API depends on. Immutable for a process.

use std::{
    fmt,
    sync::{Arc, atomic::AtomicU64},
};

use jindou_core::{
    memory_budget::{Budget, Queue, Usage},
    model::id::NodeId,
};

use crate::{
    auth::{LoginSettings, OperatorCredential, secret::Secret},
    client::{ClientApiSettings, WordList},
    demo::limits::DemoLimits,
    manager::{alarms::Alarms, backups::Backups, config::ConfigReport},
    metrics::samples::history::Samples,
    pause::Pauses,
    protocol::time::Zone,
    retention::{RetentionStats, RetentionTriggers},
    search::Searches,
};

/// The addresses advertised to clients (docs/operate/configuration.md#advertised-addresses).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Addresses {
    /// `external.tcpAddr`: `host:port`.
    pub tcp: String,
    /// `external.wsAddr`: `ws://host:port`.
    pub ws: String,
    /// `external.wssAddr`: `wss://host:port`, empty when there is none.
    pub wss: String,
    /// `external.managerAddr`: `host:port`.
    pub manager: String,
    /// `external.apiUrl`: `http://host:port`.
    pub api_url: String,
    /// `intranet.tcpAddr`: `host:port`, may be empty.
    pub intranet_tcp: String,
}

/// Access control for `/metrics`. A login or the manager token always grants access.
#[derive(Clone, Debug)]
pub struct MetricsAccess {
    /// `metrics.token`.
    pub token: Option<Secret>,
    /// Allows anonymous access on the manager port.
    pub is_open: bool,
}

/// The accepted sources of plugin uploads (docs/develop/plugins.md#installing).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PluginUploads {
    /// `plugin.uploadOn` is false.
    #[default]
    Off,
    /// Only managers connected to this node. Peers are unauthenticated and therefore not trusted.
    FromManagers,
    /// Managers, and peers that forward their uploads.
    FromManagersAndPeers,
}

/// Build information.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    /// The version, as `/varz` shows it.
    pub version: String,
    /// The commit.
    pub commit: String,
    /// Its date.
    pub commit_date: String,
    /// `clean` or `dirty`.
    pub tree_state: String,
}

impl fmt::Display for Version {
    /// Formats as `0.3.0 (abc1234)`, omitting an unknown commit.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { version, commit, .. } = self;
        if commit.is_empty() { f.write_str(version) } else { write!(f, "{version} ({commit})") }
    }
}

impl Default for Version {
    fn default() -> Self {
        Self {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            commit: String::new(),
            commit_date: String::new(),
            tree_state: String::new(),
        }
    }
}

/// API settings. Counts and sizes are upper limits.
#[derive(Clone, Debug)]
pub struct ApiSettings {
    pub node: NodeId,
    /// `managerToken`. Unless blank, every request must send it in the `token` header.
    pub manager_token: String,
    /// The cluster generates the token: see [`crate::Node::manager_token`].
    pub generates_manager_token: bool,
    /// Accepted from local operators; `None` if a manager token is required.
    pub operator: Option<OperatorCredential>,
    /// `corsOrigins`: the allowed origins, `loopback` for those of loopback hosts, or `*` for all.
    pub origins: Vec<String>,
    /// `external.apiUrl`, `cluster.apiUrl` and `httpAddr`, whose host names belong to this API.
    pub own_urls: Vec<String>,
    pub metrics: MetricsAccess,
    /// `managerUID`.
    pub manager_uid: String,
    /// `manager.on`.
    pub manager_on: bool,
    pub addresses: Addresses,
    pub version: Version,
    /// `conversation.userMaxCount`: the maximum number of conversations per sync.
    pub conversation_count_max: usize,
    /// `search.scanMax`: the messages that a search examines; 0 disables search.
    pub search_scan_max: usize,
    /// `conversation.systemOn`: a sync returns conversations with the system account.
    pub system_conversations_on: bool,
    /// `disableCMDMessageSync`: /message/sync and /message/syncack return an empty success.
    pub command_sync_off: bool,
    /// The longest uid, in bytes (the same as the core's).
    pub uid_size_max: usize,
    /// The longest channel ID, in bytes (the same as the core's).
    pub id_size_max: usize,
    /// `peerChannelIdOn`: a message of a person channel names the reader's peer as its channel.
    pub peer_channel_id_on: bool,
    /// The time between retention passes.
    pub retention_interval_ms: u64,
    /// `disableEncryption`: larger payloads fit in a frame.
    pub encryption_off: bool,
    /// How many uids one request may name (members, lists, receivers).
    pub uids_per_request_max: usize,
    /// The time zone for formatted times.
    pub zone: Zone,
    /// `trace.prometheusApiUrl` is set.
    pub prometheus_on: bool,
    /// A webhook is sent for every stored message.
    pub message_webhook_on: bool,
    /// `stress`.
    pub stress_on: bool,
    /// `stressTesters`, without a slash at the end.
    pub testers: Vec<String>,
    /// `logger.traceOn`.
    pub trace_on: bool,
    /// `logger.loki.url` is set.
    pub loki_on: bool,
    /// `pprofOn`.
    pub profiling_on: bool,
    /// `mode` is `release`, which disables /docs.
    pub release: bool,
    pub plugin_uploads: PluginUploads,
    pub login: LoginSettings,
    /// `None` if the client API is off.
    pub client: Option<ClientApiSettings>,
    /// Shared by all shards.
    pub demo: Arc<DemoLimits>,
    /// `hooks.words`, for the reactions of clients.
    pub word_list: Option<Arc<dyn WordList>>,
    /// The node's metric history, shared by all shards.
    pub samples: Arc<Samples>,
    /// The alarms that this node has raised, shared by all shards.
    pub alarms: Arc<Alarms>,
    pub config: Arc<ConfigReport>,
    /// The bytes that each queue of a shard may hold.
    pub queue_limits: Usage,
    /// Counts HTTP sends and syncs that waited too long for admission; shared by all shards.
    pub admission_timeouts: Arc<AtomicU64>,
    /// Shared by all shards.
    pub retention_stats: Arc<RetentionStats>,
    /// Shared by all shards.
    pub retention_triggers: Arc<RetentionTriggers>,
    /// Shared by all shards.
    pub backups: Arc<Backups>,
    /// Shared by all shards.
    pub searches: Arc<Searches>,
    /// Shared by all shards.
    pub pauses: Arc<Pauses>,
    /// Whether clients may log in with JWTs.
    pub client_jwt_on: bool,
    /// Whether the files that this node has converted still exist.
    pub has_wukongim_files: Arc<std::sync::atomic::AtomicBool>,
}

impl Default for ApiSettings {
    fn default() -> Self {
        let mut queue_limits = Usage::default();
        for queue in Queue::ALL {
            queue_limits.set(queue, Budget::default().limit(queue));
        }
        Self {
            node: NodeId(1001),
            manager_token: String::new(),
            generates_manager_token: false,
            operator: None,
            origins: vec!["loopback".to_owned()],
            own_urls: Vec::new(),
            metrics: MetricsAccess { token: None, is_open: true },
            manager_uid: "____manager".to_owned(),
            manager_on: true,
            addresses: Addresses::default(),
            version: Version::default(),
            conversation_count_max: 1000,
            search_scan_max: 100_000,
            system_conversations_on: true,
            command_sync_off: false,
            uid_size_max: 4096,
            id_size_max: 8192,
            peer_channel_id_on: false,
            retention_interval_ms: 600_000,
            encryption_off: false,
            uids_per_request_max: 100_000,
            zone: |_| 0,
            prometheus_on: false,
            message_webhook_on: false,
            stress_on: false,
            testers: Vec::new(),
            trace_on: false,
            loki_on: false,
            profiling_on: false,
            release: false,
            plugin_uploads: PluginUploads::Off,
            login: LoginSettings::default(),
            client: None,
            demo: Arc::default(),
            word_list: None,
            samples: Arc::default(),
            alarms: Arc::default(),
            config: Arc::default(),
            queue_limits,
            admission_timeouts: Arc::default(),
            retention_stats: Arc::default(),
            retention_triggers: Arc::default(),
            backups: Arc::default(),
            searches: Arc::default(),
            pauses: Arc::default(),
            client_jwt_on: false,
            has_wukongim_files: Arc::default(),
        }
    }
}
