//! The part of the configuration that the API depends on. Immutable for a process.

use std::sync::{Arc, atomic::AtomicU64};

use jindou_core::{
    budget::{Budget, Queue, Usage},
    id::NodeId,
};

use crate::{manager::LoginSettings, samples::Samples, secret::Secret, time::Zone};

/// Where clients find this node (docs/settings.md#addresses).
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

/// Who may read `/metrics`. A log-in and the manager token always open them.
#[derive(Clone, Debug)]
pub struct MetricsAccess {
    /// `metrics.token`.
    pub token: Option<Secret>,
    /// Everybody who reaches the manager port may.
    pub is_open: bool,
}

/// Who may bring new plugins to this node (docs/plugins.md#installing).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PluginUploads {
    /// `plugin.uploadOn` is false.
    #[default]
    Off,
    /// Managers who ask this node. Others may join the cluster as they like, so other nodes are not believed.
    OfManagers,
    /// The same, and nodes that pass on what theirs have brought.
    OfNodesToo,
}

/// What the build knows of itself.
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

/// Settings of the API. Counts and sizes are bounds.
#[derive(Clone, Debug)]
pub struct ApiSettings {
    pub node: NodeId,
    /// `managerToken`. When not blank every call must carry it in the header `token`.
    pub manager_token: String,
    /// The cluster has drawn it: [`crate::Node::manager_token`].
    pub draws_manager_token: bool,
    /// `corsOrigins`: origins whose pages may call the HTTP API; `*`: all.
    pub origins: Vec<String>,
    /// Who may read `/metrics`.
    pub metrics: MetricsAccess,
    /// `managerUID`.
    pub manager_uid: String,
    /// `manager.on`.
    pub manager_on: bool,
    /// Where clients find this node.
    pub addresses: Addresses,
    /// What the build knows of itself.
    pub version: Version,
    /// `conversation.userMaxCount`: how many conversations a sync looks at.
    pub conversation_count_max: usize,
    /// `conversation.systemOn`: a sync returns conversations with the system account.
    pub system_conversations_on: bool,
    /// `disableCMDMessageSync`: /message/sync and its acknowledgement answer an empty success.
    pub command_sync_off: bool,
    /// The longest uid, in bytes (the same as the core's).
    pub uid_size_max: usize,
    /// The longest channel id, in bytes (the same as the core's).
    pub id_size_max: usize,
    /// `messageIdstrOn`: an answer to a send holds the message's id as a string, too.
    pub id_strings_on: bool,
    /// `disableEncryption`: more content fits a frame.
    pub encryption_off: bool,
    /// How many uids one request may name (members, lists, receivers).
    pub uids_per_request_max: usize,
    /// The zone in which times are written.
    pub zone: Zone,
    /// `trace.prometheusApiUrl` is set.
    pub prometheus_on: bool,
    /// A receiver of webhooks hears of each message that is stored.
    pub tells_messages: bool,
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
    /// `mode` is `release`: the documentation is shut.
    pub release: bool,
    pub plugin_uploads: PluginUploads,
    /// Log-ins of manager users.
    pub login: LoginSettings,
    /// What this node remembers of itself, shared by all shards.
    pub samples: Arc<Samples>,
    /// The bytes that each queue of a shard may hold.
    pub queue_limits: Usage,
    /// Counts HTTP sends that waited too long for admission; shared by all shards.
    pub admission_timeouts: Arc<AtomicU64>,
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
            draws_manager_token: false,
            origins: vec!["*".to_owned()],
            metrics: MetricsAccess { token: None, is_open: true },
            manager_uid: "____manager".to_owned(),
            manager_on: true,
            addresses: Addresses::default(),
            version: Version::default(),
            conversation_count_max: 1000,
            system_conversations_on: false,
            command_sync_off: false,
            uid_size_max: 4096,
            id_size_max: 8192,
            id_strings_on: false,
            encryption_off: false,
            uids_per_request_max: 100_000,
            zone: |_| 0,
            prometheus_on: false,
            tells_messages: false,
            stress_on: false,
            testers: Vec::new(),
            trace_on: false,
            loki_on: false,
            profiling_on: false,
            release: false,
            plugin_uploads: PluginUploads::Off,
            login: LoginSettings::default(),
            samples: Arc::default(),
            queue_limits,
            admission_timeouts: Arc::default(),
        }
    }
}
