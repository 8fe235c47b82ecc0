//! Webhook settings and event subscriptions.

use std::time::Duration;

use jindou_api::Secret;
use jindou_core::model::webhook_event::{WebhookEvent, webhook_flag};

/// Messages that were stored.
pub const NOTIFY: &str = "msg.notify";
/// Messages for offline recipients.
pub const OFFLINE: &str = "msg.offline";
/// Changes of online status.
pub const STATUS: &str = "user.onlinestatus";
/// Changes to stored messages.
pub const CHANGED: &str = "msg.changed";

/// Webhooks are disabled unless a URL or a gRPC address is set.
#[derive(Clone, Debug)]
pub struct WebhookSettings {
    /// URL that events are posted to.
    pub http_url: Option<String>,
    /// `ip:port` of a gRPC webhook receiver; overrides the URL.
    pub grpc_addr: Option<String>,
    /// Batching interval for msg.notify events.
    pub interval: Duration,
    /// Messages in one msg.notify event.
    pub batch_max: usize,
    /// Attempts for an event that the receiver rejects.
    pub attempts_max: u32,
    /// Signs events over HTTP.
    pub secret: Option<Secret>,
    /// Retention time for undelivered events.
    pub retry_timeout: Duration,
    /// Selected events; empty: all but msg.changed.
    pub events: Vec<String>,
    /// Offline events include each recipient's unread count.
    pub includes_unread: bool,
    /// Offline events gzip their uid list above this many uids; `None`: never.
    pub compress_above: Option<usize>,
    /// URL that messages of agent channels are posted to.
    pub agent_url: Option<String>,
    /// Maximum messages per agent webhook request.
    pub agent_batch_max: usize,
}

/// The events that the receiver is configured for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Subscriptions {
    /// Bits of [`webhook_flag`].
    pub kinds: u8,
    pub status: bool,
    pub changes: bool,
}

impl Subscriptions {
    /// No events without an address; all but msg.changed without a filter.
    pub fn new(settings: impl Into<WebhookSettings>) -> Self {
        let settings = settings.into();
        if settings.http_url.is_none() && settings.grpc_addr.is_none() {
            return Self { kinds: 0, status: false, changes: false };
        }
        let focus = &settings.events;
        let wants = |event: &str| focus.is_empty() || focus.iter().any(|name| *name == event);
        let bit = |event, bit| if wants(event) { bit } else { 0 };
        let kinds = bit(NOTIFY, webhook_flag::STORED) | bit(OFFLINE, webhook_flag::OFFLINE);
        Self { kinds, status: wants(STATUS), changes: !focus.is_empty() && wants(CHANGED) }
    }

    /// Whether the receiver subscribes to this event, which may exist only for plugins.
    pub(super) fn contains(self, event: &WebhookEvent) -> bool {
        match event {
            WebhookEvent::Stored(_) => self.kinds & webhook_flag::STORED != 0,
            WebhookEvent::Offline { .. } => self.kinds & webhook_flag::OFFLINE != 0,
            WebhookEvent::Status(_) => self.status,
            WebhookEvent::Changed(_) => self.changes,
        }
    }
}
