//! The table of all settings: name, type, default, range and description. The example file,
//! environment variable names, `jindou config` and the defaults of [`super::Config`] derive from
//! it.
//!
//! Most keys come from v2.2.5; the limits are specific to Jindou (docs/reference/configuration.md).

use std::time::Duration;

/// The definition of a setting.
#[derive(Debug)]
pub(super) struct Key {
    /// Dotted name, matched case-insensitively.
    pub(super) name: &'static str,
    /// Value type and range.
    pub(super) kind: Kind,
    /// Default value as a string; empty if derived.
    pub(super) default: &'static str,
    /// Default with `profile: closed`, if different.
    pub(super) closed_default: Option<&'static str>,
    /// Whether the setting is implemented.
    pub(super) support: Support,
    /// Whether the value is redacted: tokens, secrets and passwords.
    pub(super) secret: bool,
    /// Whether this is a security setting, for which an invalid value is fatal.
    pub(super) is_security: bool,
    /// Meaning, unit and behaviour when empty.
    pub(super) description: &'static str,
}

/// The value type of a setting.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Text,
    /// One of these values, case-insensitive.
    Choice(&'static [&'static str]),
    /// A boolean in Go or YAML syntax.
    Bool,
    /// An integer in an inclusive range.
    Int(i64, i64),
    /// A size in bytes in an inclusive range.
    Bytes(i64, i64),
    /// A duration in an inclusive range.
    Time(Duration, Duration),
    /// A list of strings; a single string is split on whitespace.
    List,
}

/// The support level of a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Support {
    /// Takes effect.
    Implemented,
    /// Works in v2.2.5; here it is parsed and produces a warning.
    Unimplemented,
    /// Silently ignored, as in v2.2.5.
    Ignored,
    /// Tunes a v2.2.5 component that Jindou does not have; produces a warning.
    NotApplicable,
    /// Appears in WuKongIM's documentation but not in v2.2.5; produces a warning.
    DocsOnly,
}

impl Key {
    /// The environment variable: `WK_` plus the upper-case name with `_` for dots. Camel case is
    /// not split.
    pub(super) fn env_var(&self) -> String {
        env_var(self.name)
    }

    /// Whether the setting is parsed and shown by `jindou config`.
    pub(super) fn is_parsed(&self) -> bool {
        matches!(self.support, Support::Implemented | Support::Unimplemented)
    }

    const fn secret(mut self) -> Key {
        self.secret = true;
        self
    }

    const fn security(mut self) -> Key {
        self.is_security = true;
        self
    }

    const fn closed(mut self, default: &'static str) -> Key {
        self.closed_default = Some(default);
        self
    }

    const fn unimplemented(self) -> Key {
        self.support(Support::Unimplemented)
    }

    const fn support(mut self, support: Support) -> Key {
        self.support = support;
        self
    }

    /// Describes the allowed values, if restricted.
    pub(super) fn bounds(&self) -> Option<String> {
        use super::parsing::value::{format_duration, format_size};
        match self.kind {
            Kind::Choice(words) => Some(words.join(", ")),
            Kind::Int(min, max) if max == i64::MAX => Some(format!("{min} or more")),
            Kind::Int(min, max) => Some(format!("{min} to {max}")),
            Kind::Bytes(min, max) => Some(format!(
                "{} to {}",
                format_size(min.cast_unsigned()),
                format_size(max.cast_unsigned())
            )),
            Kind::Time(min, max) => {
                Some(format!("{} to {}", format_duration(min), format_duration(max)))
            }
            Kind::Text | Kind::Bool | Kind::List => None,
        }
    }
}

/// The environment variable of a dotted name.
pub(super) fn env_var(name: &str) -> String {
    format!("WK_{}", name.replace('.', "_").to_ascii_uppercase())
}

const fn key(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    description: &'static str,
) -> Key {
    let (support, closed_default) = (Support::Implemented, None);
    Key {
        name,
        kind,
        default,
        closed_default,
        support,
        secret: false,
        is_security: false,
        description,
    }
}

const fn text(name: &'static str, default: &'static str, description: &'static str) -> Key {
    key(name, Kind::Text, default, description)
}

const fn flag(name: &'static str, default: &'static str, description: &'static str) -> Key {
    key(name, Kind::Bool, default, description)
}

const fn int(
    name: &'static str,
    default: &'static str,
    min: i64,
    max: i64,
    description: &'static str,
) -> Key {
    key(name, Kind::Int(min, max), default, description)
}

const fn bytes(
    name: &'static str,
    default: &'static str,
    min: i64,
    max: i64,
    description: &'static str,
) -> Key {
    key(name, Kind::Bytes(min, max), default, description)
}

const fn time(
    name: &'static str,
    default: &'static str,
    min: Duration,
    max: Duration,
    description: &'static str,
) -> Key {
    key(name, Kind::Time(min, max), default, description)
}

const fn list(name: &'static str, default: &'static str, description: &'static str) -> Key {
    key(name, Kind::List, default, description)
}

const fn ignored(name: &'static str) -> Key {
    key(name, Kind::Text, "", "ignored, as in v2.2.5").support(Support::Ignored)
}

const fn docs_only(name: &'static str) -> Key {
    key(name, Kind::Text, "", "appears in WuKongIM's documentation; has no effect")
        .support(Support::DocsOnly)
}

const fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

const fn s(n: u64) -> Duration {
    Duration::from_secs(n)
}

const DAY: u64 = 86_400;
const KIB: i64 = 1 << 10;
const MIB: i64 = 1 << 20;
const GIB: i64 = 1 << 30;
const ANY: i64 = i64::MAX;

/// Keys with these prefixes are ignored, as in v2.2.5.
pub(super) const IGNORED_PREFIXES: &[&str] =
    &["goPool.", "deliver.", "reactor.", "coreReactor.", "streamCache.", "poller."];

/// Keys with these prefixes appear in WuKongIM's documentation but not in v2.2.5.
pub(super) const DOCS_ONLY_PREFIXES: &[&str] = &["monitor."];

macro_rules! keys {
    ($($name:ident = $key:expr;)*) => {
        $(pub(super) static $name: Key = $key;)*
        /// All keys, in the order of the example file. Each section is contiguous.
        pub(super) static ALL: &[&Key] = &[$(&$name),*];
    };
}

keys! {
    PROFILE = key("profile", Kind::Choice(&["open", "closed"]), "open",
        "closed: use secure defaults for an internet-facing server and fail to start if a requirement is missing; explicit settings still override them").security();
    MODE = key("mode", Kind::Choice(&["debug", "release", "bench", "test"]), "debug",
        "selects the default log level (release: info; debug: debug); does not enable token authentication");
    ROOT_DIR = text("rootDir", "", "base directory for all files of this node; empty: $HOME/wukongim");
    DATA_DIR = text("dataDir", "", "database directory; empty: {rootDir}/data");
    ADDR = text("addr", "tcp://0.0.0.0:5100", "client TCP listener");
    WS_ADDR = text("wsAddr", "ws://0.0.0.0:5200", "client WebSocket listener");
    WSS_ADDR = text("wssAddr", "", "client WebSocket listener with TLS, conventionally wss://0.0.0.0:5210; empty: disabled");
    WSS_CERT = text("wssConfig.certFile", "", "PEM certificate chain for wssAddr; reloaded on change and on SIGHUP");
    WSS_KEY = text("wssConfig.keyFile", "", "PEM private key for wssConfig.certFile");
    CLIENT_TLS = key("clientTls", Kind::Choice(&["own", "gateway", "none"]), "none", "own: addr and wsAddr use TLS with the wssConfig certificate; gateway: a reverse proxy terminates TLS; none: no TLS").closed("own").security();
    HTTP_ADDR = text("httpAddr", "0.0.0.0:5001", "HTTP API listener");
    CORS_ORIGINS = list("corsOrigins", "*", "browser origins allowed to call the HTTP API, such as https://app.example.com; *: all").closed("").security();
    TOKEN_AUTH_ON = flag("tokenAuthOn", "false", "authenticate CONNECT with the token stored by /user/token").closed("true").security();
    CLIENT_JWT_KEYS = text("clientJwt.keys", "", "PEM file, JWKS file or https JWKS URL for verifying JWTs that clients present instead of a stored token; makes tokenAuthOn default to true").security();
    CLIENT_JWT_ISSUER = text("clientJwt.issuer", "", "required iss claim; empty: any issuer").security();
    CLIENT_JWT_AUDIENCE = text("clientJwt.audience", "", "required aud claim; empty: tokens with an audience are rejected").security();
    JWT_UID = text("clientJwt.uidClaim", "sub", "claim that holds the client's uid").security();
    JWT_FLAG = text("clientJwt.deviceFlagClaim", "device_flag", "claim that restricts the token to one device flag; without it the token is valid for all").security();
    JWT_LEVEL = text("clientJwt.deviceLevelClaim", "device_level", "claim that holds the device level: 1 master, 0 or absent slave").security();
    JWT_EXPIRY = text("clientJwt.expiryClaim", "exp", "claim that holds the expiry of the token and session, in Unix seconds").security();
    MANAGER_UID = text("managerUID", "____manager", "uid of the superuser");
    MANAGER_TOKEN = text("managerToken", "", "required in the `token` header of every API request; empty: no API authentication").secret().security();
    DISABLE_ENCRYPTION = flag("disableEncryption", "false", "disable payload encryption; most SDKs do not support this").security();
    DISABLE_JSON_RPC = flag("disableJSONRPC", "false", "reject JSON-RPC on the client ports").security();
    DISABLE_CMD_SYNC = flag("disableCMDMessageSync", "false", "/message/sync and /message/syncack return an empty success response");
    ID_STRINGS_ON = flag("messageIdstrOn", "false", "add message_idstr to /message/send responses and EVENTs, because JavaScript rounds the numeric message_id");
    ALLOW_LIST_OFF = flag("whitelistOffOfPerson", "true", "true: person channels ignore allow lists").security();
    CONN_IDLE_TIME = time("connIdleTime", "3m", s(1), s(30 * DAY), "idle timeout: close a session that sends nothing for this long");
    STRESS = flag("stress", "false", "enable the /stress/* routes and page; unlike in v2.2.5, this never disables token authentication").security();
    STRESS_TESTERS = list("stressTesters", "", "load tester URLs that the stress routes may call, such as http://10.0.0.9:9466; empty: none").security();
    PPROF_ON = flag("pprofOn", "false", "enable the /debug/ profiling routes on the API port").unimplemented().security();
    OLD_V1_API = text("oldV1Api", "", "URL of a v1 server to import from at startup").unimplemented();
    MIGRATE_START_STEP = key("migrateStartStep", Kind::Choice(&["message", "user", "channel"]), "message", "first step of the v1 import").unimplemented();
    TRUSTED_PROXIES = list("trustedProxies", "", "addresses or CIDR blocks trusted to send a PROXY header, X-Forwarded-For or X-Real-IP; empty: loopback and private addresses").security();

    DRIVER = key("driver", Kind::Choice(&["auto", "io_uring", "epoll"]), "auto", "network I/O driver; auto: io_uring if the kernel allows it");
    SHARDS = int("shards", "0", 0, 1024, "threads that own connections and channels; 0: one per core, less one for storage with 4 or more cores; the rings between shards use up to 128 MiB");
    PINNING = key("pinning", Kind::Choice(&["auto", "always", "never"]), "auto", "pin each shard to a CPU; auto: if the shard count equals the number of available CPUs or the default shard count");
    DURABILITY = key("durability", Kind::Choice(&["fsync"]), "fsync", "condition for acknowledging a write; fsync: on disk on a majority of replicas");

    EXTERNAL_IP = text("external.ip", "", "default host advertised by /route; empty: the listener's address or, for a wildcard listener, the first private (else any) IPv4 address of this machine");
    EXTERNAL_AUTO = flag("external.autoGetExternalIP", "false", "read external.ip from ./external_ip.txt if it is not set");
    EXTERNAL_TCP = text("external.tcpAddr", "", "tcp_addr of /route, without scheme; empty: {ip}:{port of addr}");
    EXTERNAL_WS = text("external.wsAddr", "", "ws_addr of /route; empty: ws://{ip}:{port of wsAddr}");
    EXTERNAL_WSS = text("external.wssAddr", "", "wss_addr of /route; empty: wss://{ip}:{port of wssAddr} if that listener is enabled");
    EXTERNAL_MANAGER = text("external.managerAddr", "", "manager address shown by /varz; empty: {ip}:{port of manager.addr}");
    EXTERNAL_API = text("external.apiUrl", "", "API URL given to the demo; empty: http://{ip}:{port of httpAddr}");
    INTRANET_TCP = text("intranet.tcpAddr", "", "tcp_addr of /route?intranet=1");

    LOGGER_LEVEL = int("logger.level", "0", 0, 4, "log level by number or name: 1 debug, 2 info, 3 warn, 4 error; 0: derived from mode");
    LOGGER_FORMAT = key("logger.format", Kind::Choice(&["auto", "json", "text"]), "auto", "log format on stdout; auto: text on a terminal, otherwise JSON");
    LOGGER_DIR = text("logger.dir", "logs", "log directory, relative to rootDir");
    LOGGER_LINE = flag("logger.lineNum", "false", "include the source file and line number");
    LOGGER_TRACE = flag("logger.traceOn", "false", "log each processing step of a message to trace.log");
    LOGGER_TRACE_MAX = ignored("logger.traceMaxMsgCount");
    LOKI_URL = text("logger.loki.url", "", "only shown by /varz/setting");
    LOKI_USER = text("logger.loki.username", "", "not used");
    LOKI_PASSWORD = text("logger.loki.password", "", "not used").secret();

    MANAGER_ON = flag("manager.on", "true", "serve the manager and /metrics").security();
    MANAGER_ADDR = text("manager.addr", "0.0.0.0:5300", "manager listener");
    METRICS_ADDR = text("metrics.addr", "", "dedicated /metrics listener; if set, /metrics on the manager port requires a login; empty: disabled");
    METRICS_TOKEN = text("metrics.token", "", "bearer token required by /metrics; empty: no authentication").secret().security();
    DEMO_ON = flag("demo.on", "true", "serve the chat demo").closed("false").security();
    DEMO_ADDR = text("demo.addr", "0.0.0.0:5172", "chat demo listener");

    AUTH_ON = ignored("auth.on");
    AUTH_KIND = ignored("auth.kind");
    AUTH_SUPER_TOKEN = ignored("auth.superToken").secret();
    AUTH_USERS = list("auth.users", "guest:guest:[*:r]", "manager users, USER:PASSWORD:* or USER:PASSWORD:[RESOURCE:ACTIONS,…]").closed("").secret();
    JWT_SECRET = text("jwt.secret", "", "signing key for manager logins, identical on all nodes; empty: generated once and stored by the cluster").secret().security();
    JWT_EXPIRE = time("jwt.expire", "30d", s(60), s(3650 * DAY), "lifetime of a manager login").closed("12h").security();
    JWT_ISSUER = text("jwt.issuer", "wukongim", "issuer of manager login tokens");

    CHANNEL_COMPRESS = int("channel.subscriberCompressOfCount", "0", 0, ANY, "gzip the uid list of msg.offline events above this many uids; 0: never");
    CHANNEL_ONLINE_CMD = text("channel.onlineCmdChannelId", "systemcmdonline", "channel of command messages that are not stored").unimplemented();
    CHANNEL_CACHE = ignored("channel.cacheCount");
    CHANNEL_CREATE = ignored("channel.createIfNoExist");
    TMP_SUFFIX = ignored("tmpChannel.suffix");
    TMP_CACHE = ignored("tmpChannel.cacheCount");
    CONVERSATION_ON = flag("conversation.on", "true", "keep recent conversations").unimplemented();
    CONVERSATION_INTERVAL = time("conversation.syncInterval", "1m", s(1), s(DAY), "flush interval in v2.2.5; Jindou writes changes immediately").support(Support::NotApplicable);
    CONVERSATION_ONCE = int("conversation.syncOnce", "100", 1, ANY, "flush batch size in v2.2.5").support(Support::NotApplicable);
    CONVERSATION_MAX = int("conversation.userMaxCount", "1000", 1, 1_000_000, "maximum number of recent conversations returned by a sync");
    CONVERSATION_SYSTEM = flag("conversation.systemOn", "false", "include conversations with the system account in a sync; otherwise offline users miss person messages sent without from_uid");
    CONVERSATION_EXPIRE = ignored("conversation.cacheExpire");
    CONVERSATION_BYTES = ignored("conversation.bytesPerSave");
    CONVERSATION_POOL = ignored("conversation.savePoolSize");
    CONVERSATION_WORKERS = ignored("conversation.workerNum");
    CONVERSATION_SCAN = ignored("conversation.workerScanInterval");
    RETRY_INTERVAL = time("messageRetry.interval", "60s", s(1), s(DAY), "delay before redelivering a RECV that has no RECVACK");
    RETRY_SCAN = time("messageRetry.scanInterval", "30s", ms(100), s(DAY), "interval between checks for unacknowledged RECVs");
    RETRY_MAX = int("messageRetry.maxCount", "5", 1, 255, "maximum number of redeliveries");
    RETRY_WORKERS = int("messageRetry.workerCount", "128", 1, ANY, "threads of v2.2.5").support(Support::NotApplicable);
    TAG_EXPIRE = time("tag.expire", "20m", s(1), s(30 * DAY), "lifetime of a channel's unused recipient list").unimplemented();
    VISITORS_SUFFIX = text("customerService.visitorsSuffix", "___vstr", "uids with this suffix need no token; an empty string in the file disables the exemption").security();
    VISITORS_ON = flag("customerService.visitorsOn", "true", "false: all uids need a token, regardless of suffix").closed("false").security();

    WEBHOOK_HTTP = text("webhook.httpAddr", "", "URL that events are posted to");
    WEBHOOK_GRPC = text("webhook.grpcAddr", "", "ip:port of a gRPC receiver; overrides httpAddr");
    WEBHOOK_INTERVAL = time("webhook.msgNotifyEventPushInterval", "500ms", ms(1), s(3600), "batching interval for msg.notify events");
    WEBHOOK_BATCH = int("webhook.msgNotifyEventCountPerPush", "100", 1, 100_000, "maximum messages per msg.notify event");
    WEBHOOK_RETRY = int("webhook.msgNotifyEventRetryMaxCount", "5", 1, ANY, "attempts for an event that the receiver rejects; msg.notify messages are then retried individually until outboxTimeMax");
    WEBHOOK_FOCUS = list("webhook.focusEvents", "", "events to send: msg.offline, msg.notify, user.onlinestatus; empty: all");
    WEBHOOK_UNREAD = flag("webhook.unreadOn", "false", "add unread, the total unread count by uid, to msg.offline events with at most 1000 recipients");
    WEBHOOK_SECRET = text("webhook.secret", "", "signs events over HTTP: X-Jindou-Signature is the hexadecimal HMAC-SHA256 of X-Jindou-Timestamp (Unix seconds), a dot and the body; empty: unsigned").secret().security();
    WEBHOOK_OUTBOX = bytes("webhook.outboxMax", "1GiB", MIB, 1 << 40, "disk space for undelivered events, split evenly among Raft groups; the oldest are dropped beyond it; identical on all nodes");
    WEBHOOK_OUTBOX_TIME = time("webhook.outboxTimeMax", "24h", s(1), s(30 * DAY), "retention time for undelivered events");
    CA_FILE = text("caFile", "", "PEM file of CA certificates trusted for HTTPS webhooks and datasources, in addition to the system's");
    DATASOURCE_ADDR = text("datasource.addr", "", "backend URL queried once for system accounts, which supplement those added through the API");
    DATASOURCE_CHANNEL = ignored("datasource.channelInfoOn");
    AGENT_HTTP = text("agent.webhook.httpAddr", "", "URL that messages of agent channels are posted to");
    AGENT_BATCH = int("agent.webhook.maxPushCount", "50", 1, 100_000, "maximum messages per agent webhook request");
    HOOK_BEFORE_SEND = text("hooks.beforeSend", "", "URL of a hook that allows, modifies or rejects client messages before they are stored; empty: disabled").security();
    HOOK_SECRET = text("hooks.secret", "", "signs hook requests in the same way as webhook.secret; empty: unsigned").secret().security();
    HOOK_TIMEOUT = time("hooks.timeout", "1s", ms(10), s(10), "how long a message waits for the hook's verdict");
    HOOK_OPEN = list("hooks.openFor", "", "channel types that fail open when no verdict is available, * for all; in others SENDACK returns 15 and the client may retry").security();
    HOOK_WORDS = text("hooks.words", "", "file of words to block in client messages, one per line; reloaded on change").security();
    HOOK_WORDS_ACTION = key("hooks.wordsAction", Kind::Choice(&["mask", "refuse"]), "mask", "action on a blocked word; mask: replace each character with an asterisk; refuse: SENDACK returns 11").security();
    PLUGIN_TIMEOUT = time("plugin.timeout", "1s", ms(1), s(3600), "total time for all plugins to moderate a message");
    PLUGIN_SOCKET = text("plugin.socketPath", "", "Unix socket for plugins, opened at startup; empty: $HOME/.wukong/run/wukongim.sock, opened once a plugin is present");
    PLUGIN_INSTALL = list("plugin.install", "", "URLs of plugins to install; ${os} and ${arch} are replaced");
    PLUGIN_UPLOAD = flag("plugin.uploadOn", "false", "allow manager users with the pluginInstall permission to install plugins on this node; files from other nodes require cluster.secret or cluster.tls").security();

    NODE_ID = int("cluster.nodeId", "1001", 1, 1023, "this node's ID, unique in the cluster");
    CLUSTER_ADDR = text("cluster.addr", "tcp://0.0.0.0:11110", "listener for other nodes");
    SERVER_ADDR = text("cluster.serverAddr", "", "host:port advertised to other nodes; required to add nodes to a single node");
    API_URL = text("cluster.apiUrl", "", "base URL of this node's HTTP API for other nodes");
    INIT_NODES = list("cluster.initNodes", "", "bootstrap members including this node, as ID@HOST or ID@HOST:PORT (default port 11110); empty: a single node");
    SEED = text("cluster.seed", "", "a member to join through, ID@HOST:PORT");
    ROLE = key("cluster.role", Kind::Choice(&["replica", "proxy"]), "replica", "proxy: holds connections but no data; not supported by this version");
    CLUSTER_SECRET = text("cluster.secret", "", "shared secret for peer authentication; empty: generated at bootstrap and stored by the cluster, and any host that can reach cluster.addr can join").secret().security();
    SLOT_COUNT = int("cluster.slotCount", "64", 1, 4096, "hash buckets; fixed once a cluster has started");
    GROUP_COUNT = int("cluster.groupCount", "0", 0, 4096, "Raft groups that share the slots of a new cluster; 0: three for each shard of this node, at least 16");
    SLOT_REPLICAS = int("cluster.slotReplicaCount", "0", 0, 7, "replicas of each slot; 0: derived from the node count (1, 2, 3, 3, then 5)");
    CHANNEL_REPLICAS = int("cluster.channelReplicaCount", "0", 0, 7, "replicas of each channel; channels are stored in slots, so the larger of this and slotReplicaCount applies");
    PONG_MAX_TICK = int("cluster.pongMaxTick", "0", 0, 3000, "a node is considered down after 1.5 s of silence, regardless of this setting").unimplemented();
    REQ_TIMEOUT = time("cluster.reqTimeout", "10s", ms(100), s(3600), "how long a send or request waits for its slot's leader; capped at 5 s");
    CHANNEL_IDLE = int("cluster.channelDestoryAfterIdleTick", "3600", 1, ANY, "idle time before a channel is evicted from memory, in units of 100 ms").unimplemented();
    CLUSTER_TICK = ignored("cluster.tickInterval");
    CLUSTER_HEARTBEAT = ignored("cluster.heartbeatIntervalTick");
    CLUSTER_ELECTION = ignored("cluster.electionIntervalTick");
    CLUSTER_CHANNEL_SUB = ignored("cluster.channelReactorSubCount");
    CLUSTER_SLOT_SUB = ignored("cluster.slotReactorSubCount");
    CLUSTER_GRPC = docs_only("cluster.grpcAddr");
    CLUSTER_ON = docs_only("cluster.on");
    CLUSTER_HEARTBEAT_TICK = docs_only("cluster.heartbeatTick");
    CLUSTER_ELECTION_TICK = docs_only("cluster.electionTick");
    CLUSTER_TLS_CERT = text("cluster.tls.certFile", "", "PEM certificate chain of this node, valid for the host of cluster.serverAddr and for both server and client authentication; with keyFile and caFile it enables peer TLS, on all nodes or none");
    CLUSTER_TLS_KEY = text("cluster.tls.keyFile", "", "PEM private key for cluster.tls.certFile");
    CLUSTER_TLS_CA = text("cluster.tls.caFile", "", "PEM certificate of the CA that issues all node certificates");
    CLUSTER_TLS_NODE = flag("cluster.tls.nodeIdOn", "false", "require the subject alternative name jindou://node/ID in each certificate; false: a certificate without such a URI is valid for any node").security();

    PROMETHEUS_URL = text("trace.prometheusApiUrl", "", "Prometheus base URL for manager charts that span more than a day");
    TRACE_SERVICE = text("trace.serviceName", "wukongim", "accepted for compatibility; no effect");
    TRACE_HOST = text("trace.serviceHostName", "", "accepted for compatibility; no effect");
    TRACE_ENDPOINT = docs_only("trace.endpoint");
    EXTERNAL_MONITOR = docs_only("external.monitorAddr");

    QUEUE_MEMORY_MAX = bytes("limits.queueMemoryMax", "0", MIB, 1 << 40, "memory budget of this node's queues, at least 256MiB per shard; 0: a quarter of the cgroup limit or RAM, at most 1GiB per shard");
    OUTPUT_MAX = bytes("limits.connectionOutputMax", "4MiB", 64 * KIB, GIB, "maximum unsent bytes per connection; a slow consumer is disconnected above it");
    OUTPUT_TOTAL_MAX = bytes("limits.outputTotalMax", "0", MIB, 1 << 40, "maximum unsent bytes of all connections; the slowest consumers are disconnected first; 0: a share of queueMemoryMax");
    BODY_MAX = bytes("limits.httpBodyMax", "32MiB", 64 * KIB, GIB, "maximum size of an HTTP request body").security();
    CONNECTION_MAX = int("limits.connectionMax", "200000", 1, ANY, "maximum client connections on this node; the open file limit may allow fewer").security();
    CONNECTION_IP_MAX = int("limits.connectionPerIpMax", "0", 0, ANY, "maximum client connections per IP address, using the address reported by trustedProxies; 0: no limit").security();
    CONNECTION_USER_MAX = int("limits.connectionPerUserMax", "1024", 1, ANY, "maximum connections per uid across the cluster").security();
    CONNECT_DEADLINE = time("limits.connectDeadline", "2s", ms(100), s(600), "timeout for a new connection to start sending CONNECT");
    AUTH_DEADLINE = time("limits.authDeadline", "4s", ms(100), s(600), "authentication timeout, from CONNECT to CONNACK");
    SEND_RATE_MAX = int("limits.sendRateMax", "0", 0, ANY, "rate limit per connection, in SENDs per second; 0: no limit").security();
    SEND_USER_MAX = int("limits.sendRatePerUserMax", "0", 0, 1_000_000, "rate limit per uid on this node, in SENDs per second; system accounts are exempt; 0: no limit").security();
    SEND_IP_MAX = int("limits.sendRatePerIpMax", "0", 0, 1_000_000, "rate limit per IP address on this node, in SENDs per second; system accounts are exempt; 0: no limit").security();
    SEND_CHANNEL_MAX = int("limits.sendRatePerChannelMax", "0", 0, 1_000_000, "rate limit per channel, in SENDs per second; backends and system accounts are exempt; 0: no limit").security();
    ACCUMULATOR_MAX = bytes("limits.accumulatorMax", "4MiB", 64 * KIB, 8 * MIB, "maximum size per slot of messages waiting for the Raft log; further SENDs are rejected and may be retried");
    STATE_QUEUE_MAX = bytes("limits.stateQueueMax", "0", MIB, 1 << 36, "maximum size of rows queued for the state store before proposals pause; 0: a share of queueMemoryMax");
    CACHE_MAX = bytes("limits.cacheMax", "128MiB", MIB, 1 << 40, "cache size per shard for channels, members and conversations");
    DEDUPE_COUNT = int("limits.dedupeCountMax", "16384", 1, 16_777_216, "deduplication window: number of client_msg_no values retained per slot by its leader");
    DEDUPE_TIME = time("limits.dedupeTimeMax", "15m", s(1), s(7 * DAY), "deduplication window: how long a client_msg_no is retained");
    UID_MAX = bytes("limits.uidMax", "4KiB", 64, 16 * KIB, "maximum uid length; identical on all nodes");
    CHANNEL_ID_MAX = bytes("limits.channelIdMax", "8KiB", 64, 32 * KIB, "maximum length of a channel ID as sent by a client; identical on all nodes");
    MEMBERS_MAX = int("limits.membersPerRequestMax", "100000", 1, ANY, "maximum uids per HTTP request").security();
    DRAIN_MAX = time("limits.drainTimeMax", "8s", ms(100), s(3600), "graceful shutdown timeout for leadership transfer and in-flight work after SIGTERM; the process exits at most 1 s later");

    BATCH_SIZE = bytes("batch.sizeMax", "64KiB", KIB, 16 * MIB, "size at which a Raft group's pending messages are proposed as a log entry");
    STORE_CACHE = bytes("storage.cacheMax", "32MiB", MIB, 1 << 40, "block cache size of the state store");
    STORE_PERSIST = time("storage.persistInterval", "5s", ms(100), s(3600), "fsync interval of the state store; the Raft log covers newer writes");
    DISK_RESERVE = bytes("storage.diskReserve", "0", 16 * MIB, 1 << 40, "free disk space below which new data is rejected; 0: 5% of the file system, between 1GiB and 2GiB, at most half of it");

    GIN_MODE = key("ginMode", Kind::Choice(&["debug", "release", "test"]), "release", "log mode of v2.2.5's HTTP library").support(Support::NotApplicable);
    EVENT_POOL = int("eventPoolSize", "1024", 1, ANY, "webhook workers of v2.2.5").support(Support::NotApplicable);
    WHEEL_TICK = time("timingWheelTick", "10ms", ms(1), s(60), "timer of v2.2.5").support(Support::NotApplicable);
    WHEEL_SIZE = int("timingWheelSize", "100", 1, ANY, "timer of v2.2.5").support(Support::NotApplicable);
    DEADLOCK_CHECK = flag("deadlockCheck", "false", "lock debugging of v2.2.5").support(Support::NotApplicable);
    DB_SHARDS = int("db.shardNum", "8", 1, ANY, "storage of v2.2.5").support(Support::NotApplicable);
    DB_MEMTABLE = int("db.memTableSize", "16777216", 1, ANY, "storage of v2.2.5").support(Support::NotApplicable);
    DB_SLOT_SHARDS = ignored("db.slotShardNum");
    VIOLENT = ignored("violent");
    UNIT_TEST = ignored("unitTest");
    HANDLE_POOL = ignored("handlePoolSize");
    DELIVERY_POOL = ignored("deliveryMsgPoolSize");
    USER_QUEUE = ignored("userMsgQueueMaxSize");
}

/// Looks up a key, ignoring case.
pub(super) fn find(name: &str) -> Option<&'static Key> {
    ALL.iter().copied().find(|key| key.name.eq_ignore_ascii_case(name))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::config::parsing::value;

    #[test]
    fn names_and_variables_are_unique() {
        let names: BTreeSet<String> = ALL.iter().map(|k| k.name.to_lowercase()).collect();
        let variables: BTreeSet<String> = ALL.iter().map(|k| k.env_var()).collect();
        assert_eq!((names.len(), variables.len()), (ALL.len(), ALL.len()));
    }

    #[test]
    fn env_vars_do_not_split_camel_case() {
        assert_eq!(PROMETHEUS_URL.env_var(), "WK_TRACE_PROMETHEUSAPIURL");
        assert_eq!(NODE_ID.env_var(), "WK_CLUSTER_NODEID");
        assert_eq!(LOKI_URL.env_var(), "WK_LOGGER_LOKI_URL");
    }

    #[test]
    fn defaults_are_valid() {
        let live = ALL
            .iter()
            .filter(|k| k.support == Support::Implemented || k.support == Support::NotApplicable);
        for (key, default) in live.flat_map(|k| {
            std::iter::once(k.default).chain(k.closed_default).map(move |default| (k, default))
        }) {
            let fits = match key.kind {
                Kind::Text | Kind::List => true,
                Kind::Choice(words) => words.contains(&default),
                Kind::Bool => value::boolean(default).is_some(),
                Kind::Int(min, max) => {
                    value::integer(default).is_some_and(|n| (min..=max).contains(&n))
                }
                Kind::Bytes(min, max) => {
                    // 0 stands for a derived value.
                    value::size(default).is_some_and(|n| n == 0 || (min..=max).contains(&n))
                }
                Kind::Time(min, max) => {
                    value::duration(default).is_some_and(|d| (min..=max).contains(&d))
                }
            };
            assert!(fits, "{}: {default}", key.name);
        }
    }

    #[test]
    fn sections_are_contiguous() {
        let mut seen = BTreeSet::new();
        let mut last = "";
        for key in ALL.iter().filter(|k| k.support == Support::Implemented) {
            let group = key.name.rsplit_once('.').map_or("", |(group, _)| group);
            if group != last && !group.is_empty() {
                assert!(seen.insert(group), "{group} is split");
            }
            last = group;
        }
    }
}
