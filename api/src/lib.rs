//! The HTTP API for application backends, operators and Prometheus.
//!
//! This crate owns the routes, their JSON, and the fan-out of requests that span several Raft
//! groups. It has no access to sockets, runtimes, storage or peers: it takes an [`HttpRequest`],
//! queries the shard through [`Node`], and returns an [`HttpResponse`].
//!
//! ```text
//! HttpRequest ─► caller ─► route ─► body ─► Node::request ─► Reply ─► HttpResponse
//!                auth/     routes/  json/   backend/, manager/        protocol/
//! ```
//!
//! A write is acknowledged after its entry is committed and applied (G1, G7). A timeout is reported
//! as such, because the write may still take effect.

mod api;
mod auth;
mod backend;
mod cluster;
mod demo;
mod docs;
mod health;
mod json;
mod manager;
mod metrics;
mod node;
mod protocol;
mod routes;
mod settings;

#[cfg(test)]
mod testing;

pub use self::{
    api::{Api, AuthorizedRequest, Port},
    auth::{AuthAttempts, LoginSettings, ManagerUser, Permission, secret::Secret},
    backend::{
        plugin::{
            host::{
                PluginField, PluginHttpError, PluginHttpRequest, PluginHttpResult, PluginInfo,
                PluginLine, PluginReply, PluginRequest,
            },
            install::{
                InstallStep, PLUGIN_CHUNK_SIZE, PLUGIN_SIZE_MAX, PLUGIN_TOO_LARGE, Upload,
                is_plugin_name,
            },
        },
        webhook::{OfflineEvent, notify_body, status_body},
    },
    cluster::{
        ClusterChange, ClusterView, LogEntryView, LogPage, LogQuery, NodeStatus, NodeView,
        RaftGroupView, Recovery, ReplicaRole, ReplicaView, Verification, next_leader,
        stats::{ClusterStats, GroupStats, PeerStats},
    },
    json::fuzz_body,
    metrics::samples::{PrometheusQuery, Samples, Series},
    node::{
        Check, Health, HealthError, Histogram, IoStats, Node, PluginStats, ProcessStats, Warning,
        WebhookStats,
    },
    protocol::{
        query::percent_encoded,
        time::Zone,
        types::{HttpRequest, HttpResponse},
    },
    settings::{Addresses, ApiSettings, MetricsAccess, PluginUploads, Version},
};
