//! The HTTP API: what business back ends, operators and Prometheus ask of a node.
//!
//! This crate owns the routes, the JSON that goes in and out, and the composition of requests that
//! concern several slots. It will never know a socket, a runtime, a store or another node: an HTTP
//! request comes in as data ([`HttpRequest`]), the shard is asked through [`Node`], and the answer
//! leaves as data ([`HttpResponse`]).
//!
//! ```text
//!   HttpRequest ─► caller ─► route ─► body ─► Request(s) ─► Node::ask ─► Reply ─► HttpResponse
//!                  manager/  routes/  json/    a file per resource                 response.rs
//! ```
//!
//! A change is answered after its entry is committed and applied (G1, G7); a time-out is answered
//! as such, because the change may still take effect.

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
    api::{Api, Judged, Port},
    cluster::{
        ClusterChange, ClusterView, LogEntryView, LogPage, LogQuery, NodeStatus, NodeView,
        Recovery, ReplicaRole, ReplicaView, SlotView, Verification, next_leader,
    },
    figures::{ClusterFigures, GroupFigures, PeerFigures},
    http::{HttpRequest, HttpResponse},
    json::fuzz_body,
    manager::{Attempts, LoginSettings, ManagerUser, Right},
    node::{
        Check, Fault, Health, Histogram, Io, Node, PluginFigures, Process, Warning, WebhookFigures,
    },
    plugin::{
        host::{
            PluginAnswer, PluginAsk, PluginCall, PluginFault, PluginField, PluginInfo, PluginLine,
            PluginReply,
        },
        install::{
            InstallStep, PLUGIN_PIECE_SIZE, PLUGIN_SIZE_MAX, PLUGIN_TOO_LARGE, Upload,
            is_plugin_name,
        },
    },
    query::percent_encoded,
    samples::{PastQuery, Samples, Series},
    secret::Secret,
    settings::{Addresses, ApiSettings, MetricsAccess, PluginUploads, Version},
    time::Zone,
    webhook::{Offline, notify_body, status_body},
};
