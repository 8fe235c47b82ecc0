//! Settings for webhooks, the datasource and Prometheus.

use std::{path::PathBuf, time::Duration};

use super::webhook_events;
use crate::config::{
    Secret, keys,
    parsing::{address::AddressFormat, reader::Reader},
};

/// Settings for external services. Each is disabled unless its address is set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Integrations {
    /// URL that events are posted to.
    pub webhook_http: Option<String>,
    /// `ip:port` of a gRPC webhook receiver; overrides the URL.
    pub webhook_grpc: Option<String>,
    /// Batching interval for msg.notify events.
    pub webhook_interval: Duration,
    /// Messages in one msg.notify event.
    pub webhook_batch_max: usize,
    /// Attempts for an event that the receiver rejects.
    pub webhook_retry_max: u32,
    /// Signs events over HTTP.
    pub webhook_secret: Option<Secret>,
    /// Maximum bytes of undelivered events on disk.
    pub webhook_outbox_max: u64,
    /// Retention time for undelivered events.
    pub webhook_time_max: Duration,
    /// Selected events; empty: all.
    pub webhook_focus: Vec<String>,
    /// Offline events include each recipient's unread count.
    pub webhook_unread: bool,
    /// Offline events gzip their uid list above this many uids; `None`: never.
    pub webhook_compress_above: Option<usize>,
    /// PEM file of CA certificates trusted in addition to the system's.
    pub ca_file: Option<PathBuf>,
    /// URL of a backend that lists system accounts.
    pub datasource: Option<String>,
    /// URL that messages of agent channels are posted to.
    pub agent_webhook: Option<String>,
    /// Maximum messages per agent webhook request.
    pub agent_batch_max: usize,
    /// Prometheus base URL for the manager's charts.
    pub prometheus: Option<String>,
    /// A log shipper's URL, only shown by `/varz/setting`.
    pub loki: Option<String>,
}

impl Integrations {
    pub(in crate::config) fn read(reader: &mut Reader<'_>) -> Integrations {
        Integrations {
            webhook_http: reader.outbound_addr(&keys::WEBHOOK_HTTP, AddressFormat::Url("http")),
            webhook_grpc: reader.outbound_addr(&keys::WEBHOOK_GRPC, AddressFormat::HostPort),
            webhook_interval: reader.duration(&keys::WEBHOOK_INTERVAL),
            webhook_batch_max: reader.count(&keys::WEBHOOK_BATCH),
            webhook_retry_max: reader.number_u32(&keys::WEBHOOK_RETRY),
            webhook_secret: reader.optional_string(&keys::WEBHOOK_SECRET).map(Secret::new),
            webhook_outbox_max: reader.number(&keys::WEBHOOK_OUTBOX),
            webhook_time_max: reader.duration(&keys::WEBHOOK_OUTBOX_TIME),
            webhook_focus: webhook_events::read(reader),
            webhook_unread: reader.flag(&keys::WEBHOOK_UNREAD),
            webhook_compress_above: Some(reader.count(&keys::CHANNEL_COMPRESS)).filter(|n| *n > 0),
            ca_file: reader.path(&keys::CA_FILE),
            datasource: reader.outbound_addr(&keys::DATASOURCE_ADDR, AddressFormat::Url("http")),
            agent_webhook: reader.outbound_addr(&keys::AGENT_HTTP, AddressFormat::Url("http")),
            agent_batch_max: reader.count(&keys::AGENT_BATCH),
            prometheus: reader
                .outbound_addr(&keys::PROMETHEUS_URL, AddressFormat::Url("http"))
                .map(|url| url.trim().trim_end_matches('/').to_owned()),
            loki: reader.optional_string(&keys::LOKI_URL),
        }
    }
}
