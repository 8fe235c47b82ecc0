//! Settings for logging, client admission, manager logins, redelivery, conversations and
//! integrations (webhooks, datasource, agents, Prometheus).

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use jindou_core::protocol::cidr::{Cidr, CidrSet, ParseCidrError};

use super::{client_jwt::ClientJwt, listen::Listen, webhook_events};
use crate::config::{
    ConfigError, keys,
    parsing::{address::AddressFormat, reader::Reader},
    secret::Secret,
};

/// The run mode (docs/reference/configuration.md#mode). It selects the default log level, and `release` disables
/// `/docs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Log level debug.
    Debug,
    /// Log level info.
    Release,
    /// Log level info.
    Bench,
    /// Log level info.
    Test,
}

impl Mode {
    pub(in crate::config) fn read(reader: &mut Reader<'_>) -> Mode {
        match reader.choice(&keys::MODE).as_str() {
            "release" => Mode::Release,
            "bench" => Mode::Bench,
            "test" => Mode::Test,
            _ => Mode::Debug,
        }
    }
}

/// Logging settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Logging {
    /// Least severe level that is written.
    pub level: Level,
    /// Line format on stdout.
    pub format: LogFormat,
    /// Whether to include the source file and line number.
    pub line_numbers: bool,
    /// Whether to log each processing step of a message.
    pub trace: bool,
    /// Log directory.
    pub dir: PathBuf,
}

/// Severity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// Everything but per-message detail.
    Debug,
    /// Normal events.
    Info,
    /// Unexpected conditions.
    Warn,
    /// Failures.
    Error,
}

/// The format of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Text on a terminal, else JSON.
    Auto,
    /// One JSON object, as v2.2.5 writes it.
    Json,
    /// Human-readable text.
    Text,
}

impl Logging {
    pub(in crate::config) fn read(reader: &mut Reader<'_>, mode: Mode, root: &Path) -> Logging {
        let words = [("debug", 1), ("info", 2), ("warn", 3), ("warning", 3), ("error", 4)];
        let level = match (reader.number_or_name(&keys::LOGGER_LEVEL, &words), mode) {
            (1, _) | (0, Mode::Debug) => Level::Debug,
            (3, _) => Level::Warn,
            (4, _) => Level::Error,
            _ => Level::Info,
        };
        let format = match reader.choice(&keys::LOGGER_FORMAT).as_str() {
            "json" => LogFormat::Json,
            "text" => LogFormat::Text,
            _ => LogFormat::Auto,
        };
        let dir = root.join(reader.path(&keys::LOGGER_DIR).unwrap_or_default());
        Logging {
            level,
            format,
            line_numbers: reader.flag(&keys::LOGGER_LINE),
            trace: reader.flag(&keys::LOGGER_TRACE),
            dir,
        }
    }
}

/// Authentication and client protocol settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Admission {
    /// CONNECT must carry the stored token. `stress` does not change it.
    pub token_auth: bool,
    /// JWTs accepted in place of the stored token.
    pub client_jwt: Option<ClientJwt>,
    /// Uid of the superuser.
    pub manager_uid: String,
    /// Required in the `token` header of API requests and from the superuser. `None`: the API is
    /// unauthenticated, or a token is generated.
    pub manager_token: Option<Secret>,
    /// Whether the cluster generates and stores the manager token.
    pub generates_manager_token: bool,
    /// Allowed CORS origins; `*`: all.
    pub origins: Vec<String>,
    /// Uids with this suffix need no token; `None`: no exemption.
    pub visitors_suffix: Option<String>,
    /// Payloads are encrypted on binary connections.
    pub encryption: bool,
    /// JSON-RPC is enabled on the client ports.
    pub json_rpc: bool,
    /// Person channels enforce the recipient's allow list.
    pub person_allow_list: bool,
    /// `/message/sync` is enabled; otherwise it returns an empty success response.
    pub cmd_message_sync: bool,
    /// Session idle timeout.
    pub idle_time: Duration,
    /// Networks trusted to send a PROXY header, X-Forwarded-For or X-Real-IP.
    pub trusted_proxies: CidrSet,
    /// `/stress/*` is served.
    pub stress: bool,
    /// Load tester URLs that those routes may call, without a trailing slash.
    pub testers: Vec<String>,
    /// Profiling routes are served.
    pub profiling: bool,
}

impl Admission {
    pub(in crate::config) fn read(reader: &mut Reader<'_>) -> Admission {
        let stress = reader.flag(&keys::STRESS);
        let manager_token = reader.optional_string(&keys::MANAGER_TOKEN).map(Secret::new);
        let client_jwt = ClientJwt::read(reader);
        Admission {
            token_auth: token_auth(reader, client_jwt.is_some()),
            client_jwt,
            manager_uid: reader.string(&keys::MANAGER_UID),
            generates_manager_token: reader.is_closed && manager_token.is_none(),
            manager_token,
            origins: origins(reader),
            visitors_suffix: visitors_suffix(reader),
            encryption: !reader.flag(&keys::DISABLE_ENCRYPTION),
            json_rpc: !reader.flag(&keys::DISABLE_JSON_RPC),
            person_allow_list: !reader.flag(&keys::ALLOW_LIST_OFF),
            cmd_message_sync: !reader.flag(&keys::DISABLE_CMD_SYNC),
            idle_time: reader.duration(&keys::CONN_IDLE_TIME),
            trusted_proxies: trusted_proxies(reader),
            testers: testers(reader),
            stress,
            profiling: reader.flag(&keys::PPROF_ON),
        }
    }
}

/// Configuring JWT keys enables token authentication by default.
fn token_auth(reader: &mut Reader<'_>, has_keys: bool) -> bool {
    let key = &keys::TOKEN_AUTH_ON;
    if has_keys && reader.raw(key).is_none() {
        reader.derive(key, true.to_string());
        return true;
    }
    reader.flag(key)
}

/// Normalizes origins as browsers send them: lower case, without a path.
fn origins(reader: &mut Reader<'_>) -> Vec<String> {
    let key = &keys::CORS_ORIGINS;
    let configured = reader.list(key);
    let mut origins = Vec::with_capacity(configured.len());
    for item in configured {
        let origin = item.trim_end_matches('/').to_ascii_lowercase();
        let place = origin.split_once("://").filter(|(scheme, _)| !scheme.is_empty());
        if origin == "*" || place.is_some_and(|(_, host)| !host.is_empty() && !host.contains('/')) {
            origins.push(origin);
        } else {
            let reason = "expected an origin such as https://app.example.com, or *".to_owned();
            reader.fatal.get_or_insert(ConfigError::InvalidSecuritySetting {
                key: key.name,
                input: item,
                reason,
            });
        }
    }
    origins
}

/// Allows only scheme, host and port: anything else would become part of each request.
fn testers(reader: &mut Reader<'_>) -> Vec<String> {
    let key = &keys::STRESS_TESTERS;
    let configured = reader.list(key);
    let mut testers = Vec::with_capacity(configured.len());
    for item in configured {
        let tester = item.trim_end_matches('/').to_ascii_lowercase();
        let place = tester.strip_prefix("http://").or_else(|| tester.strip_prefix("https://"));
        if place.is_some_and(|host| !host.is_empty() && !host.contains(['/', '@', '?', '#'])) {
            testers.push(tester);
        } else {
            let reason = "expected an address such as http://10.0.0.9:9466".to_owned();
            reader.fatal.get_or_insert(ConfigError::InvalidSecuritySetting {
                key: key.name,
                input: item,
                reason,
            });
        }
    }
    testers
}

/// Returns `None` if visitors are disabled.
fn visitors_suffix(reader: &mut Reader<'_>) -> Option<String> {
    let suffix = reader.string_or_disabled(&keys::VISITORS_SUFFIX);
    suffix.filter(|_| reader.flag(&keys::VISITORS_ON))
}

fn trusted_proxies(reader: &mut Reader<'_>) -> CidrSet {
    let items = reader.list(&keys::TRUSTED_PROXIES);
    let block = |item: String| match item.parse::<Cidr>() {
        Ok(block) => Some(block),
        Err(error @ ParseCidrError) => {
            let (key, reason) = (keys::TRUSTED_PROXIES.name, error.to_string());
            reader.fatal.get_or_insert(ConfigError::InvalidSecuritySetting {
                key,
                input: item,
                reason,
            });
            None
        }
    };
    items.into_iter().filter_map(block).collect()
}

/// Access control for `/metrics`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Metrics {
    /// Required as `Authorization: Bearer`.
    pub token: Option<Secret>,
    /// Whether the manager port requires a login when no token is set.
    is_closed: bool,
}

impl Metrics {
    pub(in crate::config) fn read(reader: &mut Reader<'_>) -> Metrics {
        let token = reader.optional_string(&keys::METRICS_TOKEN).map(Secret::new);
        Metrics { token, is_closed: reader.is_closed }
    }

    /// Whether the manager port serves metrics without authentication.
    pub fn is_open(&self, listen: &Listen) -> bool {
        self.token.is_none() && listen.metrics.is_none() && !self.is_closed
    }
}

/// Settings for manager login tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManagerJwt {
    /// Signing key. `None`: the cluster generates and stores one (G19).
    pub secret: Option<Secret>,
    /// Token lifetime.
    pub expire: Duration,
    /// The `iss` claim.
    pub issuer: String,
}

impl ManagerJwt {
    pub(in crate::config) fn read(reader: &mut Reader<'_>) -> ManagerJwt {
        ManagerJwt {
            secret: reader.optional_string(&keys::JWT_SECRET).map(Secret::new),
            expire: reader.duration(&keys::JWT_EXPIRE),
            issuer: reader.string(&keys::JWT_ISSUER),
        }
    }
}

/// Channels, conversations and redelivery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Messaging {
    /// Maximum number of conversations returned by a sync.
    pub conversation_max: usize,
    /// Send responses and EVENTs also carry the message ID as a string.
    pub id_strings: bool,
    /// A sync returns conversations with the system account.
    pub system_conversations: bool,
    /// Delay before redelivering an unacknowledged RECV.
    pub retry_interval: Duration,
    /// Interval between checks for unacknowledged RECVs.
    pub retry_scan_interval: Duration,
    /// Maximum number of redeliveries.
    pub retry_max: u32,
}

impl Messaging {
    pub(in crate::config) fn read(reader: &mut Reader<'_>) -> Messaging {
        Messaging {
            conversation_max: reader.count(&keys::CONVERSATION_MAX),
            id_strings: reader.flag(&keys::ID_STRINGS_ON),
            system_conversations: reader.flag(&keys::CONVERSATION_SYSTEM),
            retry_interval: reader.duration(&keys::RETRY_INTERVAL),
            retry_scan_interval: reader.duration(&keys::RETRY_SCAN),
            retry_max: reader.number_u32(&keys::RETRY_MAX),
        }
    }
}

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
