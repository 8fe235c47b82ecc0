//! The HTTP API for application backends, operators and Prometheus.
//!
//! This crate owns the routes, their JSON, and the fan-out of requests that span several Raft
//! groups. It has no access to sockets, runtimes, storage or peers: it takes an [`HttpRequest`],
//! queries the shard through [`Node`], and returns an [`HttpResponse`].
//!
//! ```text
//! HttpRequest ─► caller ─► route ─► body ─► Node::request ─► Reply ─► HttpResponse
//!                auth/     router/  json/   backend/, manager/        protocol/
//! ```
//!
//! Imports point one way: `router` imports the handlers, and they import the shared types (`state`,
//! `request`, `route_spec`, `node`, `protocol`, `json`).
//!
//! A write is acknowledged after its entry is committed and applied (G1, G7). A timeout is reported
//! as such, because the write may still take effect.

mod auth;
mod backend;
mod client;
mod cluster;
mod demo;
mod docs;
mod health;
mod json;
mod manager;
mod metrics;
mod node;
mod pause;
mod protocol;
mod request;
mod retention;
mod route_spec;
mod router;
mod safeguards;
mod search;
mod settings;
mod state;

#[cfg(test)]
mod test_log;
#[cfg(test)]
mod test_node;
#[cfg(test)]
mod testing;

pub use self::{
    auth::{
        AuthAttempts, LoginSettings, ManagerUser, OperatorCredential, Permission, PreviousSecret,
        PreviousSecrets, client_ip, crypto_provider::install_jwt_provider, secret::Secret,
    },
    backend::{
        plugin::install::{PLUGIN_CHUNK_SIZE, PLUGIN_SIZE_MAX, PLUGIN_TOO_LARGE, is_plugin_name},
        webhook::{OfflineEvent, changed_body, notify_body, status_body},
    },
    client::{
        ClientApiSettings, WordList, fuzz::fuzz_client_request, limits::ClientLimits,
        response::ClientRejection,
    },
    cluster::{
        ClusterChange, ClusterView, LogEntryView, LogPage, LogQuery, NodeStatus, NodeView,
        RaftGroupView, Recovery, RecoveryOptions, ReplicaRole, ReplicaView, Verification,
        next_leader,
        resilience::{Healing, NodeResilience, Resilience, Tolerance, UpgradeHold},
        stats::{ClusterStats, GroupStats, PeerStats},
    },
    demo::limits::DemoLimits,
    manager::{
        alarms::Alarms,
        backups::{BackupSummary, BackupView, Backups, MANUAL_BACKUP_KEY, UNKNOWN_BACKUP_SESSION},
        config::{Advice, AdviceKind, ConfigReport, Setting, SettingSource},
    },
    metrics::samples::{PrometheusQuery, history::Samples, query::Series},
    node::{
        Node,
        health::{Check, Health, HealthError, Warning},
        plugin::{
            InstallStep, PluginField, PluginHttpError, PluginHttpRequest, PluginHttpResult,
            PluginInfo, PluginLine, PluginReply, PluginRequest, Upload,
        },
        stats::{CertificateStats, Histogram, IoStats, PluginStats, ProcessStats, WebhookStats},
    },
    pause::{Pause, Pauses},
    protocol::{
        query::percent_encoded,
        time::Zone,
        types::{HttpRequest, HttpResponse},
    },
    retention::{RetentionStats, RetentionTriggers, has_cluster_policy},
    router::{Api, AuthorizedRequest, Port, fuzz::fuzz_body},
    search::Searches,
    settings::{Addresses, ApiSettings, MetricsAccess, PluginUploads, Version},
};
