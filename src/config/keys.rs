//! The declaration of every setting: name, type, default, range and description. Parsing,
//! environment variable names, `jindou config`, deploy/wk.yaml and docs/reference/configuration.md
//! all derive from this table.
//!
//! To add a limit, add its field and default to the core's [`Settings`] and one entry here:
//!
//! ```text
//! _ = int("limits.fooMax", core_field!(foo_max), 1, 1000, "maximum number of foos");
//! ```
//!
//! A key needs a name instead of `_` only if code in `sections/` reads it. Where another crate has
//! the default, the entry refers to it. After a change, run
//! `JINDOU_GENERATE=1 cargo test --lib generated`.

use std::sync::LazyLock;

use jindou_api::{ApiSettings, ClientApiSettings};
use jindou_core::settings::Settings;
use jindou_net::NetSettings;

use super::schema::{
    DefaultValue, Integer, bytes, docs_only, flag, ignored, int, key, list, ms, s, text, time,
};
pub(super) use super::schema::{Key, Kind, Support, env_var};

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

static CORE: LazyLock<Settings> = LazyLock::new(Settings::default);
static API: LazyLock<ApiSettings> = LazyLock::new(ApiSettings::default);
static CLIENT_API: LazyLock<ClientApiSettings> = LazyLock::new(ClientApiSettings::default);

/// Binds a key to a numeric field of the core's [`Settings`], which supplies the default and
/// receives the configured value. Durations are in milliseconds.
macro_rules! core_field {
    ($($field:ident).+) => {
        DefaultValue::Number(
            CORE.$($field).+.to_u64(),
            Some(|settings, value| settings.$($field).+ = Integer::saturating_from(value)),
        )
    };
}

macro_rules! keys {
    (@define _ $key:expr) => {};
    (@define $name:ident $key:expr) => {
        pub(super) static $name: LazyLock<Key> = LazyLock::new(|| $key);
    };
    (@get _ $key:expr) => { &*Box::leak(Box::new($key)) };
    (@get $name:ident $key:expr) => { &*$name };
    ($($topic:literal { $($name:tt = $key:expr;)* })*) => {
        $($(keys!(@define $name $key);)*)*
        /// The keys under their headings in the reference.
        pub(super) static TOPICS: LazyLock<Vec<(&str, Vec<&Key>)>> =
            LazyLock::new(|| vec![$(($topic, vec![$(keys!(@get $name $key)),*])),*]);
    };
}

keys! {
    "Node" {
        PROFILE = key("profile", Kind::Choice(&["open", "closed"]), "open", "closed: use secure defaults for an internet-facing server and fail to start if a requirement is missing; explicit settings still override them").security();
        MODE = key("mode", Kind::Choice(&["debug", "release", "bench", "test"]), "debug", "run mode; debug makes debug the default log level, and release disables /docs; no mode enables authentication");
        ROOT_DIR = text("rootDir", "", "base directory for all files of this node; empty: $HOME/wukongim");
        DATA_DIR = text("dataDir", "", "database directory; empty: {rootDir}/data");
        DRIVER = key("driver", Kind::Choice(&["auto", "io_uring", "epoll"]), "auto", "network I/O driver; auto: io_uring if the kernel allows it; io_uring: fail to start if it does not");
        SHARDS = int("shards", "0", 0, 1024, "threads that own connections and channels; 0: one per CPU, less one from 4 CPUs and up to a quarter above 16, and at most one per 256MiB of memory (RAM or the cgroup limit)");
        PINNING = key("pinning", Kind::Choice(&["auto", "always", "never"]), "auto", "pin each shard to a CPU, physical cores first; auto: if the shard count is between its default and the number of available CPUs");
    }
    "Listeners" {
        ADDR = text("addr", "tcp://0.0.0.0:5100", "client TCP listener");
        WS_ADDR = text("wsAddr", "ws://0.0.0.0:5200", "client WebSocket listener");
        WSS_ADDR = text("wssAddr", "", "client WebSocket listener with TLS, conventionally wss://0.0.0.0:5210; empty: disabled");
        WSS_CERT = text("wssConfig.certFile", "", "PEM certificate chain for wssAddr, clientTls: own and an https clientApi.addr; reloaded within 5 s of a change and on SIGHUP");
        WSS_KEY = text("wssConfig.keyFile", "", "PEM private key for wssConfig.certFile");
        CLIENT_TLS = key("clientTls", Kind::Choice(&["own", "gateway", "none"]), "none", "own: addr and wsAddr use TLS with the wssConfig certificate; gateway: a reverse proxy terminates TLS; none: no TLS").closed("own").security();
        HTTP_ADDR = text("httpAddr", "0.0.0.0:5001", "HTTP API listener");
        DEMO_ON = flag("demo.on", true, "serve the chat demo").closed("false").security();
        DEMO_ADDR = text("demo.addr", "0.0.0.0:5172", "chat demo listener");
    }
    "Advertised addresses" {
        EXTERNAL_IP = text("external.ip", "", "default host advertised by /route; empty: the listener's address or, for a wildcard listener, the first private (else any) IPv4 address of this machine");
        EXTERNAL_AUTO = flag("external.autoGetExternalIP", false, "read external.ip from ./external_ip.txt if it is not set");
        EXTERNAL_TCP = text("external.tcpAddr", "", "tcp_addr of /route, without scheme; empty: {ip}:{port of addr}");
        EXTERNAL_WS = text("external.wsAddr", "", "ws_addr of /route; empty: ws://{ip}:{port of wsAddr}");
        EXTERNAL_WSS = text("external.wssAddr", "", "wss_addr of /route; empty: wss://{ip}:{port of wssAddr} if that listener is enabled");
        EXTERNAL_MANAGER = text("external.managerAddr", "", "manager address shown by /varz; empty: {ip}:{port of manager.addr}");
        EXTERNAL_API = text("external.apiUrl", "", "URL at which backends call the HTTP API; without managerToken, GET requests may use its host name; empty: http://{ip}:{port of httpAddr}");
        INTRANET_TCP = text("intranet.tcpAddr", "", "tcp_addr of /route?intranet=1");
    }
    "Authentication" {
        TOKEN_AUTH_ON = flag("tokenAuthOn", CORE.token_auth, "authenticate CONNECT with the token stored by /user/token; false: anyone can log in as any user").security();
        MANAGER_UID = text("managerUID", &*CORE.manager_uid, "uid of the superuser, whose token is managerToken; without that token it cannot connect");
        MANAGER_TOKEN = text("managerToken", "", "required in the token header of every API request except health checks; empty: the API serves private addresses without a token, or requires a generated token with profile: closed").secret().security();
        PREVIOUS_MANAGER_TOKEN = text("previousManagerToken", "", "also accepted while managerToken is rotated").secret().security();
        CORS_ORIGINS = list("corsOrigins", "loopback", "browser origins allowed to call the HTTP API, such as https://app.example.com; loopback: pages on localhost; *: all").closed("").security();
        TRUSTED_PROXIES = list("trustedProxies", "", "addresses or CIDR blocks of reverse proxies trusted to send a PROXY header, X-Forwarded-For or X-Real-IP, which may also call an HTTP API without managerToken; empty: loopback, link-local and private addresses, and 100.64.0.0/10").security();
        CLIENT_JWT_KEYS = text("clientJwt.keys", "", "PEM file, JWKS file or https JWKS URL for verifying JWTs that clients present instead of a stored token").security();
        CLIENT_JWT_ISSUER = text("clientJwt.issuer", "", "required iss claim; empty: any issuer").security();
        CLIENT_JWT_AUDIENCE = list("clientJwt.audience", "", "accepted values of the aud claim, as a list or separated by commas; empty: tokens with an audience are rejected").security();
        JWT_UID = text("clientJwt.uidClaim", "sub", "claim that holds the client's uid").security();
        JWT_FLAG = text("clientJwt.deviceFlagClaim", "device_flag", "claim that restricts the token to one device flag; without it the token is valid for all").security();
        JWT_LEVEL = text("clientJwt.deviceLevelClaim", "device_level", "claim that holds the device level: 1 master, 0 or absent slave").security();
        JWT_EXPIRY = text("clientJwt.expiryClaim", "exp", "claim that holds the expiry of the token and session, in Unix seconds").security();
        VISITORS_SUFFIX = text("customerService.visitorsSuffix", jindou_core::settings::VISITOR_SUFFIX, "uid suffix of visitors; an empty string in the file disables visitors").security();
        VISITORS_ON = flag("customerService.visitorsOn", false, "visitors log in without a token unless one is registered, and send only to their own channels of types 3 and 10").security();
    }
    "Client API" {
        CLIENT_API_ADDR = text("clientApi.addr", "", "listener for apps that read history and change messages with their own credentials: http://HOST:PORT behind a TLS proxy, or https://HOST:PORT with the wssConfig certificate; conventionally port 5002; requires tokenAuthOn and clientApi.deviceFlags; empty: disabled").security();
        CLIENT_API_FLAGS = list("clientApi.deviceFlags", "", "device flags whose credentials the client API accepts, * for all; omit those of SDKs that send their token without TLS").security();
        CLIENT_API_EDIT_TIME = time("clientApi.editTime", CLIENT_API.edit_time_ms, s(1), s(36_500 * DAY), "how long after sending a user may edit a message through the client API; 0: never").security();
        CLIENT_API_RECALL_TIME = time("clientApi.recallTime", CLIENT_API.recall_time_ms, s(1), s(36_500 * DAY), "how long after sending a user may recall a message, or delete it for everyone, through the client API; 0: never").security();
        CLIENT_API_RATE = int("clientApi.rateMax", CLIENT_API.rate_max, 1, 1_000_000, "rate limit per user on this node, in client API requests per second, with bursts of five seconds' worth; excess gets HTTP 429").security();
    }
    "Clients and messages" {
        DISABLE_ENCRYPTION = flag("disableEncryption", CORE.encryption_off, "disable payload encryption; most SDKs do not support this").security();
        DISABLE_JSON_RPC = flag("disableJSONRPC", CORE.json_off, "reject JSON-RPC on the client ports").security();
        JSON_RPC_DIALECT = key("jsonrpcDialect", Kind::Choice(&["v2", "v3"]), "v2", "JSON-RPC output format, unless the WebSocket URL selects one or the SDK needs v3; Easy Android and Easy iOS need v3");
        CLIENT_CHANNEL_TYPES = list("clientChannelTypes", "*", "channel types that clients may send to, such as [1, 2], or none; others get reason 23; *: all, including types 6 and 11, which need no membership; identical on all nodes").security();
        CLIENT_COMMANDS = list("clientCommands", "none", "cmd names of the commands (payload type 99) that clients may send; none: no command; *: all, so that users can forge the server's notifications; identical on all nodes").security();
        DISABLE_CMD_SYNC = flag("disableCMDMessageSync", API.command_sync_off, "/message/sync and /message/syncack return an empty success response");
        ID_STRINGS_ON = flag("messageIdstrOn", CORE.id_strings_on, "add message_idstr to EVENTs, because JavaScript rounds the numeric message_id");
        PEER_CHANNEL_ID_ON = flag("peerChannelIdOn", API.peer_channel_id_on, "in person channels, history, lookups and conversations return the reader's peer as channel_id, which JS SDK 1.4 requires; false: the receiver");
        ALLOW_LIST_OFF = flag("whitelistOffOfPerson", CORE.person_allow_off, "true: person channels ignore allow lists").security();
        _ = time("connIdleTime", core_field!(idle_ms), s(1), s(30 * DAY), "idle timeout: close a session that sends nothing for this long");
        _ = flag("conversation.on", true, "keep recent conversations").unimplemented();
        CONVERSATION_MAX = int("conversation.userMaxCount", API.conversation_count_max, 1, 1_000_000, "maximum number of recent conversations returned by a sync");
        CONVERSATION_SYSTEM = flag("conversation.systemOn", API.system_conversations_on, "include conversations with the system account in a sync; otherwise offline users miss person messages sent without from_uid");
        SEARCH_SCAN_MAX = int("search.scanMax", API.search_scan_max, 0, 10_000_000, "messages that one search request examines; a cursor reaches the rest; 0 disables the built-in search");
        _ = time("messageRetry.interval", core_field!(retry_ms), s(1), s(DAY), "delay before redelivering a RECV that has no RECVACK");
        _ = time("messageRetry.scanInterval", core_field!(retry_scan_ms), ms(100), s(DAY), "interval between checks for unacknowledged RECVs");
        _ = int("messageRetry.maxCount", core_field!(retry_count_max), 1, 255, "maximum number of redeliveries");
        _ = time("tag.expire", "20m", s(1), s(30 * DAY), "lifetime of a channel's unused recipient list").unimplemented();
    }
    "Manager and metrics" {
        MANAGER_ON = flag("manager.on", true, "serve the manager and /metrics").security();
        MANAGER_ADDR = text("manager.addr", "0.0.0.0:5300", "manager listener");
        AUTH_USERS = list("auth.users", "guest:guest:[*:r]", "manager users, USER:PASSWORD:* or USER:PASSWORD:[RESOURCE:ACTIONS,…]; guest with the password guest sees only health, nodes, slots and charts").closed("").secret().security();
        JWT_SECRET = text("jwt.secret", "", "signing key for manager logins, identical on all nodes; empty: generated once and stored by the cluster").secret().security();
        PREVIOUS_JWT_SECRET = text("jwt.previousSecret", "", "also verifies manager logins while jwt.secret is rotated").secret().security();
        JWT_EXPIRE = time("jwt.expire", s(API.login.expire_s.to_u64()), s(60), s(3650 * DAY), "lifetime of a manager login").closed("12h").security();
        JWT_ISSUER = text("jwt.issuer", &*API.login.issuer, "issuer of manager login tokens");
        METRICS_ADDR = text("metrics.addr", "", "dedicated /metrics listener; if set, /metrics on the manager port requires a login; empty: disabled");
        METRICS_TOKEN = text("metrics.token", "", "bearer token required by /metrics, which also accepts managerToken; empty: no token is required").secret().security();
        PREVIOUS_METRICS_TOKEN = text("metrics.previousToken", "", "also accepted while metrics.token is rotated").secret().security();
        PROMETHEUS_URL = text("trace.prometheusApiUrl", "", "Prometheus base URL for manager charts that span more than a day");
        _ = text("trace.serviceName", "wukongim", "accepted for compatibility; no effect");
        _ = text("trace.serviceHostName", "", "accepted for compatibility; no effect");
        PPROF_ON = flag("pprofOn", false, "enable the /debug/ profiling routes on the API port").unimplemented().security();
    }
    "Logging" {
        LOGGER_LEVEL = int("logger.level", "0", 0, 4, "log level by number or name: 1 debug, 2 info, 3 warn, 4 error; 0: derived from mode");
        LOGGER_FORMAT = key("logger.format", Kind::Choice(&["auto", "json", "text"]), "auto", "log format on stdout; auto: text on a terminal, otherwise JSON");
        LOGGER_DIR = text("logger.dir", "logs", "log directory, relative to rootDir");
        LOGGER_LINE = flag("logger.lineNum", false, "include the source file and line number");
        LOGGER_TRACE = flag("logger.traceOn", CORE.traces, "log each processing step of a message to trace.log; requires level info or debug");
        LOKI_URL = text("logger.loki.url", "", "only shown by /varz/setting");
        _ = text("logger.loki.username", "", "not used");
        _ = text("logger.loki.password", "", "not used").secret();
    }
    "Webhooks and datasource" {
        WEBHOOK_HTTP = text("webhook.httpAddr", "", "URL that events are posted to");
        WEBHOOK_GRPC = text("webhook.grpcAddr", "", "ip:port of a gRPC receiver; overrides httpAddr");
        WEBHOOK_INTERVAL = time("webhook.msgNotifyEventPushInterval", "500ms", ms(1), s(3600), "batching interval for msg.notify events");
        WEBHOOK_BATCH = int("webhook.msgNotifyEventCountPerPush", "100", 1, 100_000, "maximum messages per msg.notify event");
        WEBHOOK_RETRY = int("webhook.msgNotifyEventRetryMaxCount", "5", 1, ANY, "attempts for an event that the receiver rejects; msg.notify messages are then retried individually until outboxTimeMax");
        WEBHOOK_FOCUS = list("webhook.focusEvents", "", "events to send: msg.offline, msg.notify, user.onlinestatus, msg.changed; empty: all but msg.changed");
        WEBHOOK_UNREAD = flag("webhook.unreadOn", false, "add unread, the total unread count by uid, to msg.offline events with at most 1000 recipients");
        WEBHOOK_SECRET = text("webhook.secret", "", "signs events over HTTP: X-Jindou-Signature is the hexadecimal HMAC-SHA256 of X-Jindou-Timestamp (Unix seconds), a dot and the body; empty: unsigned").secret().security();
        WEBHOOK_OUTBOX = bytes("webhook.outboxMax", "1GiB", MIB, 1 << 40, "disk space for undelivered events, split evenly among Raft groups; the oldest are dropped beyond it; identical on all nodes").deleting();
        WEBHOOK_OUTBOX_TIME = time("webhook.outboxTimeMax", CORE.webhook_retention_ms, s(1), s(30 * DAY), "retention time for undelivered events").deleting();
        CHANNEL_COMPRESS = int("channel.subscriberCompressOfCount", "0", 0, ANY, "gzip the uid list of msg.offline events above this many uids; 0: never");
        _ = text("channel.onlineCmdChannelId", "systemcmdonline", "channel of command messages that are not stored").unimplemented();
        AGENT_HTTP = text("agent.webhook.httpAddr", "", "URL that messages of agent channels are posted to");
        AGENT_BATCH = int("agent.webhook.maxPushCount", "50", 1, 100_000, "maximum messages per agent webhook request");
        DATASOURCE_ADDR = text("datasource.addr", "", "backend URL queried once for system accounts, which supplement those added through the API");
        CA_FILE = text("caFile", "", "PEM file of CA or self-signed server certificates trusted for HTTPS webhooks, hooks, JWKS, Prometheus and the datasource, in addition to the system's");
    }
    "Hooks and plugins" {
        HOOK_BEFORE_SEND = text("hooks.beforeSend", "", "URL of a hook that allows, modifies or rejects client messages before they are stored; empty: disabled").security();
        HOOK_SECRET = text("hooks.secret", "", "signs hook requests in the same way as webhook.secret; empty: unsigned").secret().security();
        HOOK_TIMEOUT = time("hooks.timeout", "1s", ms(10), s(10), "how long a message waits for the hook's verdict");
        HOOK_OPEN = list("hooks.openFor", "", "channel types that fail open when a hook or plugin gives no verdict, * for all; in others SENDACK returns 15 and the client may retry").security();
        HOOK_WORDS = text("hooks.words", "", "file of words to block in client messages, one per line; reloaded on change").security();
        HOOK_WORDS_ACTION = key("hooks.wordsAction", Kind::Choice(&["mask", "refuse"]), "mask", "action on a blocked word; mask: replace each character with an asterisk; refuse: SENDACK returns 11").security();
        PLUGIN_TIMEOUT = time("plugin.timeout", "1s", ms(1), s(3600), "total time for all plugins to moderate a message");
        PLUGIN_START_TIMEOUT = time("plugin.startTimeout", "5s", ms(1), s(60), "how long messages wait for a moderating plugin that is starting or restarting before hooks.openFor applies");
        PLUGIN_REQUIRED = list("plugin.required", "", "IDs of plugins that must moderate every client message; hooks.openFor applies while one is missing, even if it was never installed").security();
        PLUGIN_SOCKET = text("plugin.socketPath", "", "Unix socket for plugins, opened at startup; empty: $HOME/.wukong/run/wukongim.sock, opened once a plugin is present");
        PLUGIN_INSTALL = list("plugin.install", "", "URLs of plugins to install; ${os} and ${arch} are replaced");
        PLUGIN_UPLOAD = flag("plugin.uploadOn", false, "allow manager users with the pluginInstall permission to install plugins on this node; files from other nodes require cluster.secret or cluster.tls").security();
    }
    "Cluster" {
        NODE_ID = int("cluster.nodeId", CORE.node.0, 1, 1023, "this node's ID, unique in the cluster");
        CLUSTER_ADDR = text("cluster.addr", "tcp://0.0.0.0:11110", "listener for other nodes");
        SERVER_ADDR = text("cluster.serverAddr", "", "host:port advertised to other nodes; required to add nodes to a single node; empty: this node's entry in initNodes");
        API_URL = text("cluster.apiUrl", "", "base URL of this node's HTTP API for other nodes; empty: external.apiUrl");
        INIT_NODES = list("cluster.initNodes", "", "bootstrap members including this node, as ID@HOST or ID@HOST:PORT (default port 11110); empty: a single node");
        SEED = text("cluster.seed", "", "a member to join through, ID@HOST:PORT; requires serverAddr and overrides initNodes");
        ZONE = text("cluster.zone", "", "this node's availability zone or rack, up to 63 letters, digits, dots, hyphens and underscores; replicas are spread across zones once every node has one");
        ROLE = key("cluster.role", Kind::Choice(&["replica", "proxy"]), "replica", "proxy: holds connections but no data; not supported by this version");
        CLUSTER_SECRET = text("cluster.secret", "", "shared secret for peer authentication; empty: generated at bootstrap and stored by the cluster, and a new node must be listed in initNodes or added with `jindou cluster add`").secret().security();
        PREVIOUS_CLUSTER_SECRET = text("cluster.previousSecret", "", "also accepted from peers while cluster.secret is rotated").secret().security();
        ACCEPT_GENERATED_SECRET = flag("cluster.acceptGeneratedSecret", false, "also accept the generated secret from peers while cluster.secret is introduced in a running cluster").security();
        SLOT_COUNT = int("cluster.slotCount", "0", 0, 4096, "number of slots (hash buckets), fixed at the first start; 0: the stored value, else the cluster's, else 64, or a multiple of 64 for more than 64 Raft groups");
        GROUP_COUNT = int("cluster.groupCount", "0", 0, 4096, "Raft groups that share the slots of a new cluster, rounded up to a divisor of slotCount; raise it if the cluster will grow to many more cores; a joining node adopts the cluster's value; 0: one per shard of the initial nodes, counting at least three nodes, and at least 16");
        SLOT_REPLICAS = int("cluster.slotReplicaCount", "0", 0, 7, "replicas of each slot; 0: derived from the node count (1, 2, 3, 3, then 5)");
        CHANNEL_REPLICAS = int("cluster.channelReplicaCount", "0", 0, 7, "replicas of each channel; channels are stored in slots, so the larger of this and slotReplicaCount applies");
        HEAL_AFTER = time("cluster.healAfter", "30m", s(1), s(30 * DAY), "time after which the replicas of an offline node are rebuilt on spare nodes, unless it is drained; off: never. The metadata leader's value applies");
        UPGRADE_HOLD = flag("cluster.upgradeHold", false, "keep data and backups readable by the previous release, so that an upgrade can be rolled back; set it before the first start of a new release. Features that need a new format are off while any node has it").security();
        _ = int("cluster.pongMaxTick", "0", 0, 3000, "a node is considered down after 1.5 s of silence, regardless of this setting").unimplemented();
        REQ_TIMEOUT = time("cluster.reqTimeout", "10s", ms(100), s(3600), "how long a send or request waits for its slot's leader, at most 5 s; longer values, including v2.2.5's default, are accepted and mean 5 s");
        _ = int("cluster.channelDestoryAfterIdleTick", "3600", 1, ANY, "idle time before a channel is evicted from memory, in units of 100 ms").unimplemented();
        CLUSTER_TLS_CERT = text("cluster.tls.certFile", "", "PEM certificate chain of this node, valid for the host of cluster.serverAddr and for both server and client authentication; with keyFile and caFile it enables peer TLS, on all nodes or none");
        CLUSTER_TLS_KEY = text("cluster.tls.keyFile", "", "PEM private key for cluster.tls.certFile");
        CLUSTER_TLS_CA = text("cluster.tls.caFile", "", "PEM certificate of the CA that issues all node certificates");
        CLUSTER_TLS_NODE = flag("cluster.tls.nodeIdOn", false, "require the subject alternative name jindou://node/ID in each certificate; false: a certificate without such a URI is valid for any node").security();
    }
    "Limits" {
        QUEUE_MEMORY_MAX = bytes("limits.queueMemoryMax", "0", MIB, 1 << 40, "memory budget of this node's queues, at least 64MiB per shard; as it fills, senders are slowed and then rejected (reason 22 or HTTP 503); 0: a quarter of memory, at most 1GiB per shard");
        OUTPUT_MAX = bytes("limits.connectionOutputMax", NetSettings::default().output_size_max, 64 * KIB, GIB, "maximum unsent bytes per connection; a slow consumer is disconnected above it");
        OUTPUT_TOTAL_MAX = bytes("limits.outputTotalMax", "0", MIB, 1 << 40, "maximum unsent bytes of all connections, split evenly among shards; above half of it, channels whose readers are mostly behind wait while their output keeps leaving; above the limit, the connections that have waited longest are closed; 0: a quarter of queueMemoryMax");
        BODY_MAX = bytes("limits.httpBodyMax", "32MiB", 64 * KIB, GIB, "maximum size of an HTTP request body, except plugin uploads; larger bodies get HTTP 413").security();
        CONNECTION_MAX = int("limits.connectionMax", "200000", 1, ANY, "maximum client connections on this node, and separately HTTP connections; further ones are closed at once; the open file limit may allow fewer").security();
        CONNECTION_IP_MAX = int("limits.connectionPerIpMax", "0", 0, ANY, "maximum client connections per IP address (IPv6: per /64), and separately client API connections, using the address reported by trustedProxies; further ones are closed; 0: no limit").security();
        _ = int("limits.connectionPerUserMax", core_field!(sessions_per_user_max), 1, ANY, "maximum connections per uid across the cluster; further logins fail with reason 22").security();
        _ = time("limits.connectDeadline", core_field!(connect_ms), ms(100), s(600), "timeout for a new connection to start sending CONNECT; the whole frame may take five times as long");
        _ = time("limits.authDeadline", core_field!(auth_ms), ms(100), s(600), "authentication timeout, from CONNECT to CONNACK; the login then fails with reason 15 and may be retried");
        _ = int("limits.sendRateMax", core_field!(sends_per_second_max), 0, ANY, "rate limit per connection, in SENDs per second; excess gets reason 22; 0: no limit").security();
        _ = int("limits.sendRatePerUserMax", core_field!(sends_per_user_max), 0, 1_000_000, "rate limit per uid on this node, in SENDs per second; excess gets reason 22; system accounts are exempt; 0: no limit").security();
        _ = int("limits.sendRatePerIpMax", core_field!(sends_per_address_max), 0, 1_000_000, "rate limit per IP address (IPv6: per /64) on this node, in SENDs per second; excess gets reason 22; system accounts are exempt; 0: no limit").security();
        _ = int("limits.sendRatePerChannelMax", core_field!(sends_per_channel_max), 0, 1_000_000, "rate limit per channel, in SENDs per second; excess gets reason 22; backends and system accounts are exempt; 0: no limit").security();
        STATE_QUEUE_MAX = bytes("limits.stateQueueMax", "0", MIB, 1 << 36, "maximum size per shard of rows queued for the state store before proposals pause; 0: 1/16 of the shard's memory budget");
        ROW_CACHE = bytes("limits.cacheMax", "0", MIB, 1 << 40, "cache size per shard for channels, members and conversations; 0: up to 1/8 of memory divided by the shards, at most 128MiB");
        _ = time("limits.dedupeTimeMax", core_field!(dedupe_ms), s(1), s(7 * DAY), "deduplication window: how long a client_msg_no is retained; heavy traffic shortens a longer time to 2m, and it is never below twice cluster.reqTimeout");
        _ = bytes("limits.uidMax", core_field!(uid_size_max), 64, 16 * KIB, "maximum length of a uid or device ID; a longer one closes the connection or gets HTTP 400; identical on all nodes");
        _ = bytes("limits.channelIdMax", core_field!(channel_id_size_max), 64, 32 * KIB, "maximum length of a channel ID as sent by a client; a longer one gets reason 16 or HTTP 400; identical on all nodes");
        MEMBERS_MAX = int("limits.membersPerRequestMax", API.uids_per_request_max, 1, ANY, "maximum uids per HTTP request; larger requests get HTTP 400").security();
        DRAIN_MAX = time("limits.drainTimeMax", "8s", ms(100), s(3600), "graceful shutdown timeout for leadership transfer and in-flight work after SIGTERM; the process exits at most 1 s later");
    }
    "Storage" {
        STORE_CACHE = bytes("storage.cacheMax", "0", MIB, 1 << 40, "total block cache size of the state store; 0: 1/16 of memory, at most 128MiB per shard");
        STORE_PARTITIONS = int("storage.partitionCount", "0", 0, 32, "independent databases of the state store, at most one per Raft group; raising it copies the state at the next start, and lowering it has no effect; 0: derived from the shard count");
        DISK_RESERVE = bytes("storage.diskReserve", "0", 16 * MIB, 1 << 40, "free disk space below which new data is rejected; 0: 5% of the file system, between 1GiB and 2GiB (256MiB per state partition if that is more), at most half of it");
    }
    "Retention" {
        RETENTION_INTERVAL = time("retention.interval", API.retention_interval_ms, ms(100), s(DAY), "time between passes that apply retention policies and delete expired content; capped at a quarter of purgeTime");
        EXPIRE_ON = flag("retention.expireOn", CORE.expire_on, "messages stored from now on are deleted after the seconds in their expire field, unless it is 0; identical on all nodes");
        PURGE_TIME = time("retention.purgeTime", "24h", s(1), s(365 * DAY), "time within which replaced, removed, expired and trimmed content leaves all files of this node; shorter times cause more disk writes");
    }
    "Backups" {
        BACKUP_DESTINATION = text("backup.destination", "", "s3://BUCKET/PREFIX, or a directory that all nodes share, for scheduled backups; empty: disabled. The backup settings must be identical on all nodes");
        BACKUP_INTERVAL = time("backup.interval", "24h", s(1), s(365 * DAY), "time from the end of a backup to the start of the next");
        BACKUP_ARCHIVE = flag("backup.archiveOn", true, "also archive changes every 2 s, for point-in-time restore");
        BACKUP_RETENTION = time("backup.retention", "7d", s(1), s(3650 * DAY), "period that stays restorable; older scheduled backups are deleted, except the newest. At least 1h, or backup.interval if that is shorter").deleting();
        BACKUP_VERIFY_INTERVAL = time("backup.verifyInterval", "7d", s(1), s(3650 * DAY), "time from the end of a verification to the start of the next; each downloads the whole destination, at a quarter of rateMax");
        BACKUP_RATE = bytes("backup.rateMax", jindou_backup::DEFAULT_RATE_LIMIT, MIB, 1 << 40, "uncompressed bytes that a backup reads from the cluster per second");
        BACKUP_FEED_SIZE = bytes("backup.feedSizeMax", "0", MIB, 64 * GIB, "memory for recent changes while a backup or archiving is active; an archive that falls further behind has a gap; 0: 1/32 of memory, at most 64MiB");
        BACKUP_KEY = text("backup.encryptionKey", "", "random secret of at least 16 bytes, without which the backups cannot be restored; none: no encryption; empty: the same, but a new S3 destination is refused").secret().security();
        S3_ENDPOINT = text("backup.s3.endpoint", "", "URL of the S3 service; empty: AWS_ENDPOINT_URL, or Amazon S3");
        S3_REGION = text("backup.s3.region", "", "region of the bucket; empty: AWS_REGION, or the one in the endpoint");
        S3_ACCESS_KEY_ID = text("backup.s3.accessKeyId", "", "empty: AWS_ACCESS_KEY_ID, or ~/.aws/credentials").secret();
        S3_SECRET_ACCESS_KEY = text("backup.s3.secretAccessKey", "", "secret of accessKeyId").secret();
        S3_SESSION_TOKEN = text("backup.s3.sessionToken", "", "only for temporary credentials").secret();
        S3_CREDENTIALS_FILE = text("backup.s3.credentialsFile", "", "instead of accessKeyId: a file with credentials, read for each request");
        S3_CREDENTIAL_PROCESS = text("backup.s3.credentialProcess", "", "instead of accessKeyId: a command that prints credentials, as for AWS's credential_process").secret();
        S3_CA_FILE = text("backup.s3.caFile", "", "PEM file with the trust roots for the endpoint");
    }
    "Load testing" {
        STRESS = flag("stress", false, "enable the /stress/* routes and page; unlike in v2.2.5, this never disables token authentication").security();
        STRESS_TESTERS = list("stressTesters", "", "load tester URLs that the stress routes may call, such as http://10.0.0.9:9466; identical on all nodes; empty: none").security();
    }
    "Compatibility" {
        _ = text("oldV1Api", "", "URL of a v1 server to import from at startup").unimplemented();
        _ = key("migrateStartStep", Kind::Choice(&["message", "user", "channel"]), "message", "first step of the v1 import").unimplemented();
        _ = ignored("logger.traceMaxMsgCount");
        _ = ignored("auth.on");
        _ = ignored("auth.kind");
        _ = ignored("auth.superToken").secret();
        _ = ignored("channel.cacheCount");
        _ = ignored("channel.createIfNoExist");
        _ = ignored("tmpChannel.suffix");
        _ = ignored("tmpChannel.cacheCount");
        _ = time("conversation.syncInterval", "1m", s(1), s(DAY), "flush interval in v2.2.5; Jindou writes changes immediately").support(Support::NotApplicable);
        _ = int("conversation.syncOnce", "100", 1, ANY, "flush batch size in v2.2.5").support(Support::NotApplicable);
        _ = ignored("conversation.cacheExpire");
        _ = ignored("conversation.bytesPerSave");
        _ = ignored("conversation.savePoolSize");
        _ = ignored("conversation.workerNum");
        _ = ignored("conversation.workerScanInterval");
        _ = int("messageRetry.workerCount", "128", 1, ANY, "threads of v2.2.5").support(Support::NotApplicable);
        _ = ignored("datasource.channelInfoOn");
        _ = ignored("cluster.tickInterval");
        _ = ignored("cluster.heartbeatIntervalTick");
        _ = ignored("cluster.electionIntervalTick");
        _ = ignored("cluster.channelReactorSubCount");
        _ = ignored("cluster.slotReactorSubCount");
        _ = docs_only("cluster.grpcAddr");
        _ = docs_only("cluster.on");
        _ = docs_only("cluster.heartbeatTick");
        _ = docs_only("cluster.electionTick");
        _ = docs_only("trace.endpoint");
        _ = docs_only("external.monitorAddr");
        _ = key("ginMode", Kind::Choice(&["debug", "release", "test"]), "release", "log mode of v2.2.5's HTTP library").support(Support::NotApplicable);
        _ = int("eventPoolSize", "1024", 1, ANY, "webhook workers of v2.2.5").support(Support::NotApplicable);
        _ = time("timingWheelTick", "10ms", ms(1), s(60), "timer of v2.2.5").support(Support::NotApplicable);
        _ = int("timingWheelSize", "100", 1, ANY, "timer of v2.2.5").support(Support::NotApplicable);
        _ = flag("deadlockCheck", false, "lock debugging of v2.2.5").support(Support::NotApplicable);
        _ = int("db.shardNum", "8", 1, ANY, "storage of v2.2.5").support(Support::NotApplicable);
        _ = int("db.memTableSize", "16777216", 1, ANY, "storage of v2.2.5").support(Support::NotApplicable);
        _ = ignored("db.slotShardNum");
        _ = ignored("violent");
        _ = ignored("unitTest");
        _ = ignored("handlePoolSize");
        _ = ignored("deliveryMsgPoolSize");
        _ = ignored("userMsgQueueMaxSize");
    }
}

/// All keys, in the order of the example file. The parsed keys of each section are contiguous.
pub(super) static ALL: LazyLock<Vec<&Key>> =
    LazyLock::new(|| TOPICS.iter().flat_map(|(_, keys)| keys).copied().collect());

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
            std::iter::once(k.default.as_str())
                .chain(k.closed_default)
                .map(move |default| (k, default))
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
        for key in ALL.iter().filter(|k| k.is_parsed()) {
            let group = key.name.rsplit_once('.').map_or("", |(group, _)| group);
            if group != last && !group.is_empty() {
                assert!(seen.insert(group), "{group} is split");
            }
            last = group;
        }
    }
}
