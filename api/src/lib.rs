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

mod admission;
mod api;
mod audit;
mod channel;
mod client_addresses;
mod cluster;
mod connection;
mod conversation;
mod data;
mod demo;
mod docs;
mod figures;
mod flag;
mod health;
mod http;
mod ids;
mod json;
mod manager;
mod message;
mod metrics;
mod migrate;
mod node;
mod overview;
mod plan;
mod plugin;
mod query;
mod reports;
mod response;
mod routes;
mod samples;
mod secret;
mod settings;
mod static_file;
mod stream;
mod stress;
mod tag;
mod time;
mod user;
mod varz;
mod webhook;
mod why;

#[cfg(test)]
mod testing;

pub use self::{
    api::{Api, AuthorizedRequest, Port},
    cluster::{
        ClusterChange, ClusterView, LogEntryView, LogPage, LogQuery, NodeStatus, NodeView,
        RaftGroupView, Recovery, ReplicaRole, ReplicaView, Verification, next_leader,
    },
    figures::{ClusterStats, GroupStats, PeerStats},
    http::{HttpRequest, HttpResponse},
    json::fuzz_body,
    manager::{AuthAttempts, LoginSettings, ManagerUser, Permission},
    node::{
        Check, Health, HealthError, Histogram, IoStats, Node, PluginStats, ProcessStats, Warning,
        WebhookStats,
    },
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
    query::percent_encoded,
    samples::{PrometheusQuery, Samples, Series},
    secret::Secret,
    settings::{Addresses, ApiSettings, MetricsAccess, PluginUploads, Version},
    time::Zone,
    webhook::{OfflineEvent, notify_body, status_body},
};
