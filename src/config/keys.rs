//! The table of all settings: name, type, default, range and description. The example file,
//! environment variable names, `jindou config` and the defaults of [`super::Config`] derive from
//! it.
//!
//! Most keys come from v2.2.5; the limits are specific to Jindou (docs/settings.md).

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
    pub(super) closed: Option<&'static str>,
    /// Whether the setting is implemented.
    pub(super) effect: Effect,
    /// Whether the value is redacted: tokens, secrets and passwords.
    pub(super) secret: bool,
    /// Whether this is a security setting, for which an invalid value is fatal.
    pub(super) guards: bool,
    /// Meaning, unit and behaviour when empty.
    pub(super) about: &'static str,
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
pub(super) enum Effect {
    /// Takes effect.
    Live,
    /// Works in v2.2.5; here it is parsed and produces a warning.
    Later,
    /// Silently ignored, as in v2.2.5.
    Dead,
    /// Tunes a v2.2.5 component that Jindou does not have; produces a warning.
    Engine,
    /// Appears in WuKongIM's documentation but not in v2.2.5; produces a warning.
    Elsewhere,
}

impl Key {
    /// The environment variable: `WK_` plus the upper-case name with `_` for dots. Camel case is
    /// not split.
    pub(super) fn variable(&self) -> String {
        variable(self.name)
    }

    /// Whether the setting is parsed and shown by `jindou config`.
    pub(super) fn is_read(&self) -> bool {
        matches!(self.effect, Effect::Live | Effect::Later)
    }

    const fn secret(mut self) -> Key {
        self.secret = true;
        self
    }

    const fn guard(mut self) -> Key {
        self.guards = true;
        self
    }

    const fn closed(mut self, default: &'static str) -> Key {
        self.closed = Some(default);
        self
    }

    const fn later(self) -> Key {
        self.effect(Effect::Later)
    }

    const fn effect(mut self, effect: Effect) -> Key {
        self.effect = effect;
        self
    }

    /// Describes the allowed values, if restricted.
    pub(super) fn bounds(&self) -> Option<String> {
        use super::value::{duration_text, size_text};
        match self.kind {
            Kind::Choice(words) => Some(words.join(", ")),
            Kind::Int(min, max) if max == i64::MAX => Some(format!("{min} or more")),
            Kind::Int(min, max) => Some(format!("{min} to {max}")),
            Kind::Bytes(min, max) => Some(format!(
                "{} to {}",
                size_text(min.cast_unsigned()),
                size_text(max.cast_unsigned())
            )),
            Kind::Time(min, max) => {
                Some(format!("{} to {}", duration_text(min), duration_text(max)))
            }
            Kind::Text | Kind::Bool | Kind::List => None,
        }
    }
}

/// The environment variable of a dotted name.
pub(super) fn variable(name: &str) -> String {
    format!("WK_{}", name.replace('.', "_").to_ascii_uppercase())
}

const fn key(name: &'static str, kind: Kind, default: &'static str, about: &'static str) -> Key {
    let (effect, closed) = (Effect::Live, None);
    Key { name, kind, default, closed, effect, secret: false, guards: false, about }
}

const fn text(name: &'static str, default: &'static str, about: &'static str) -> Key {
    key(name, Kind::Text, default, about)
}

const fn flag(name: &'static str, default: &'static str, about: &'static str) -> Key {
    key(name, Kind::Bool, default, about)
}

const fn int(
    name: &'static str,
    default: &'static str,
    min: i64,
    max: i64,
    about: &'static str,
) -> Key {
    key(name, Kind::Int(min, max), default, about)
}

const fn bytes(
    name: &'static str,
    default: &'static str,
    min: i64,
    max: i64,
    about: &'static str,
) -> Key {
    key(name, Kind::Bytes(min, max), default, about)
}

const fn time(
    name: &'static str,
    default: &'static str,
    min: Duration,
    max: Duration,
    about: &'static str,
) -> Key {
    key(name, Kind::Time(min, max), default, about)
}

const fn list(name: &'static str, default: &'static str, about: &'static str) -> Key {
    key(name, Kind::List, default, about)
}

const fn dead(name: &'static str) -> Key {
    key(name, Kind::Text, "", "no effect, in v2.2.5 neither").effect(Effect::Dead)
}

const fn elsewhere(name: &'static str) -> Key {
    key(name, Kind::Text, "", "documented in places, no effect").effect(Effect::Elsewhere)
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
pub(super) const DEAD_PREFIXES: &[&str] =
    &["goPool.", "deliver.", "reactor.", "coreReactor.", "streamCache.", "poller."];

/// Keys with these prefixes appear in WuKongIM's documentation but not in v2.2.5.
pub(super) const ELSEWHERE_PREFIXES: &[&str] = &["monitor."];

macro_rules! keys {
    ($($name:ident = $key:expr;)*) => {
        $(pub(super) static $name: Key = $key;)*
        /// All keys, in the order of the example file. Each section is contiguous.
        pub(super) static ALL: &[&Key] = &[$(&$name),*];
    };
}

keys! {
    PROFILE = key("profile", Kind::Choice(&["open", "closed"]), "open",
        "closed: the defaults are those of a server on the internet, and it does not start while something is missing; each setting still wins").guard();
    MODE = key("mode", Kind::Choice(&["debug", "release", "bench", "test"]), "debug",
        "release: log level info; debug: log level debug. It does not turn on token checks");
    ROOT_DIR = text("rootDir", "", "folder of everything this node keeps; empty: $HOME/wukongim");
    DATA_DIR = text("dataDir", "", "folder of the databases; empty: {rootDir}/data");
    ADDR = text("addr", "tcp://0.0.0.0:5100", "client TCP listener");
    WS_ADDR = text("wsAddr", "ws://0.0.0.0:5200", "client WebSocket listener");
    WSS_ADDR = text("wssAddr", "", "client WebSocket listener with TLS, by custom wss://0.0.0.0:5210; empty: off");
    WSS_CERT = text("wssConfig.certFile", "", "PEM file of the certificate chain for wssAddr; read again when it changes, and on SIGHUP");
    WSS_KEY = text("wssConfig.keyFile", "", "PEM file of its private key");
    CLIENT_TLS = key("clientTls", Kind::Choice(&["own", "gateway", "none"]), "none", "own: addr and wsAddr speak TLS, too, with the certificate of wssConfig; gateway: one in front has it; none: clients connect without").closed("own").guard();
    HTTP_ADDR = text("httpAddr", "0.0.0.0:5001", "HTTP API listener");
    CORS_ORIGINS = list("corsOrigins", "*", "origins such as https://app.example.com whose pages may call the HTTP API from a browser; *: all").closed("").guard();
    TOKEN_AUTH_ON = flag("tokenAuthOn", "false", "CONNECT must carry the token that /user/token stored").closed("true").guard();
    CLIENT_JWT_KEYS = text("clientJwt.keys", "", "PEM or JWKS file, or https address of a JWKS, whose keys sign the JWTs that clients may show instead of a stored token; tokenAuthOn is true then unless it is set").guard();
    CLIENT_JWT_ISSUER = text("clientJwt.issuer", "", "iss that they must have; empty: any").guard();
    CLIENT_JWT_AUDIENCE = text("clientJwt.audience", "", "aud that they must have; empty: those with one are refused").guard();
    JWT_UID = text("clientJwt.uidClaim", "sub", "claim that is the client's uid").guard();
    JWT_FLAG = text("clientJwt.deviceFlagClaim", "device_flag", "claim with the device flag for which alone the token is good; a token without it is good for all").guard();
    JWT_LEVEL = text("clientJwt.deviceLevelClaim", "device_level", "claim with the level of the device: 1 master, 0 or none slave").guard();
    JWT_EXPIRY = text("clientJwt.expiryClaim", "exp", "claim with the end of token and session, in Unix seconds").guard();
    MANAGER_UID = text("managerUID", "____manager", "uid of the super user");
    MANAGER_TOKEN = text("managerToken", "", "when set, every API request needs the header `token` with it; empty: the API is open").secret().guard();
    DISABLE_ENCRYPTION = flag("disableEncryption", "false", "payloads travel unencrypted; most SDKs do not work with that").guard();
    DISABLE_JSON_RPC = flag("disableJSONRPC", "false", "refuse JSON-RPC on the client ports").guard();
    DISABLE_CMD_SYNC = flag("disableCMDMessageSync", "false", "/message/sync and its ack answer an empty success");
    ID_STRINGS_ON = flag("messageIdstrOn", "false", "answers of /message/send and EVENTs have message_idstr beside message_id, a number that JavaScript rounds");
    ALLOW_LIST_OFF = flag("whitelistOffOfPerson", "true", "true: person channels do not look at allow lists").guard();
    CONN_IDLE_TIME = time("connIdleTime", "3m", s(1), s(30 * DAY), "a session that sends nothing for so long is closed");
    STRESS = flag("stress", "false", "/stress/* routes and their page; unlike v2.2.5 it never switches token checks off").guard();
    STRESS_TESTERS = list("stressTesters", "", "addresses such as http://10.0.0.9:9466 of the testers that they may call; empty: none").guard();
    PPROF_ON = flag("pprofOn", "false", "profiling routes below /debug/ on the API port").later().guard();
    OLD_V1_API = text("oldV1Api", "", "URL of a v1 server to import from at start").later();
    MIGRATE_START_STEP = key("migrateStartStep", Kind::Choice(&["message", "user", "channel"]), "message", "where that import begins").later();
    TRUSTED_PROXIES = list("trustedProxies", "", "addresses or CIDR blocks whose PROXY header, X-Forwarded-For and X-Real-IP are believed; empty: loopback and private ones").guard();

    DRIVER = key("driver", Kind::Choice(&["auto", "io_uring", "epoll"]), "auto", "how shards wait for sockets; auto: io_uring where the kernel allows it");
    SHARDS = int("shards", "0", 0, 1024, "threads that own connections and channels; 0: one per core, of 4 and more one is left to the storage lanes; the rings between them take up to 128 MiB");
    PINNING = key("pinning", Kind::Choice(&["auto", "always", "never"]), "auto", "bind each shard to one CPU; auto: when there are as many shards as CPUs that this process may use, or as many as shards: 0 gives");
    DURABILITY = key("durability", Kind::Choice(&["fsync"]), "fsync", "what an acknowledgement waits for; fsync: on disk at a majority of replicas");

    EXTERNAL_IP = text("external.ip", "", "address that /route names where the ones below are empty; empty: that of the listener, or, if it listens on all, the first private IPv4 of this machine, or its first one");
    EXTERNAL_AUTO = flag("external.autoGetExternalIP", "false", "take external.ip from ./external_ip.txt when it is empty");
    EXTERNAL_TCP = text("external.tcpAddr", "", "tcp_addr of /route, without scheme; empty: {ip}:{port of addr}");
    EXTERNAL_WS = text("external.wsAddr", "", "ws_addr of /route; empty: ws://{ip}:{port of wsAddr}");
    EXTERNAL_WSS = text("external.wssAddr", "", "wss_addr of /route; empty: wss://{ip}:{port of wssAddr} when that is on");
    EXTERNAL_MANAGER = text("external.managerAddr", "", "manager address shown by /varz; empty: {ip}:{port of manager.addr}");
    EXTERNAL_API = text("external.apiUrl", "", "API URL given to the demo; empty: http://{ip}:{port of httpAddr}");
    INTRANET_TCP = text("intranet.tcpAddr", "", "tcp_addr of /route?intranet=1");

    LOGGER_LEVEL = int("logger.level", "0", 0, 4, "0: by mode, 1 debug, 2 info, 3 warn, 4 error, or the word");
    LOGGER_FORMAT = key("logger.format", Kind::Choice(&["auto", "json", "text"]), "auto", "lines on stdout; auto: text on a terminal, else JSON");
    LOGGER_DIR = text("logger.dir", "logs", "folder of log files, relative to rootDir");
    LOGGER_LINE = flag("logger.lineNum", "false", "add file and line of the code");
    LOGGER_TRACE = flag("logger.traceOn", "false", "one line in trace.log for each step of a message");
    LOGGER_TRACE_MAX = dead("logger.traceMaxMsgCount");
    LOKI_URL = text("logger.loki.url", "", "only shown by /varz/setting");
    LOKI_USER = text("logger.loki.username", "", "not used");
    LOKI_PASSWORD = text("logger.loki.password", "", "not used").secret();

    MANAGER_ON = flag("manager.on", "true", "serve the manager's API and /metrics; its pages are not in this version").guard();
    MANAGER_ADDR = text("manager.addr", "0.0.0.0:5300", "their listener");
    METRICS_ADDR = text("metrics.addr", "", "a listener for /metrics alone, which the manager port then shows to log-ins only; empty: none");
    METRICS_TOKEN = text("metrics.token", "", "wanted by /metrics as Authorization: Bearer; empty: everybody reads it").secret().guard();
    DEMO_ON = flag("demo.on", "true", "serve the chat demo").closed("false").guard();
    DEMO_ADDR = text("demo.addr", "0.0.0.0:5172", "its listener");

    AUTH_ON = dead("auth.on");
    AUTH_KIND = dead("auth.kind");
    AUTH_SUPER_TOKEN = dead("auth.superToken").secret();
    AUTH_USERS = list("auth.users", "guest:guest:[*:r]", "manager users, USER:PASSWORD:* or USER:PASSWORD:[RESOURCE:ACTIONS,…]").closed("").secret();
    JWT_SECRET = text("jwt.secret", "", "key of manager log-ins, equal on all nodes; empty: a random one, made once and kept by the cluster").secret().guard();
    JWT_EXPIRE = time("jwt.expire", "30d", s(60), s(3650 * DAY), "how long a manager log-in lasts").closed("12h").guard();
    JWT_ISSUER = text("jwt.issuer", "wukongim", "issuer named in it");

    CHANNEL_COMPRESS = int("channel.subscriberCompressOfCount", "0", 0, ANY, "offline webhooks gzip their uid list above so many uids; 0: never");
    CHANNEL_ONLINE_CMD = text("channel.onlineCmdChannelId", "systemcmdonline", "channel of command messages that are not stored").later();
    CHANNEL_CACHE = dead("channel.cacheCount");
    CHANNEL_CREATE = dead("channel.createIfNoExist");
    TMP_SUFFIX = dead("tmpChannel.suffix");
    TMP_CACHE = dead("tmpChannel.cacheCount");
    CONVERSATION_ON = flag("conversation.on", "true", "keep recent conversations").later();
    CONVERSATION_INTERVAL = time("conversation.syncInterval", "1m", s(1), s(DAY), "v2.2.5 writes pending changes at this pace; here they are written at once").effect(Effect::Engine);
    CONVERSATION_ONCE = int("conversation.syncOnce", "100", 1, ANY, "v2.2.5 writes so many at a time").effect(Effect::Engine);
    CONVERSATION_MAX = int("conversation.userMaxCount", "1000", 1, 1_000_000, "recent conversations that a sync returns at most");
    CONVERSATION_SYSTEM = flag("conversation.systemOn", "false", "a sync returns conversations with the system account, too: without them nobody who was away sees a message to a person that names no from_uid");
    CONVERSATION_EXPIRE = dead("conversation.cacheExpire");
    CONVERSATION_BYTES = dead("conversation.bytesPerSave");
    CONVERSATION_POOL = dead("conversation.savePoolSize");
    CONVERSATION_WORKERS = dead("conversation.workerNum");
    CONVERSATION_SCAN = dead("conversation.workerScanInterval");
    RETRY_INTERVAL = time("messageRetry.interval", "60s", s(1), s(DAY), "a RECV without RECVACK is sent again after so long");
    RETRY_SCAN = time("messageRetry.scanInterval", "30s", ms(100), s(DAY), "how often that is looked at");
    RETRY_MAX = int("messageRetry.maxCount", "5", 1, 255, "and how many times it is sent again");
    RETRY_WORKERS = int("messageRetry.workerCount", "128", 1, ANY, "threads of v2.2.5").effect(Effect::Engine);
    TAG_EXPIRE = time("tag.expire", "20m", s(1), s(30 * DAY), "an unused plan of a channel's receivers is dropped after so long").later();
    VISITORS_SUFFIX = text("customerService.visitorsSuffix", "___vstr", "uids that end so need no token; here an empty text means that all need one").guard();
    VISITORS_ON = flag("customerService.visitorsOn", "true", "false: all uids need a token, whatever their ending").closed("false").guard();

    WEBHOOK_HTTP = text("webhook.httpAddr", "", "URL that events are posted to");
    WEBHOOK_GRPC = text("webhook.grpcAddr", "", "ip:port of a gRPC receiver; wins over httpAddr");
    WEBHOOK_INTERVAL = time("webhook.msgNotifyEventPushInterval", "500ms", ms(1), s(3600), "msg.notify events are collected for so long");
    WEBHOOK_BATCH = int("webhook.msgNotifyEventCountPerPush", "100", 1, 100_000, "messages in one msg.notify event");
    WEBHOOK_RETRY = int("webhook.msgNotifyEventRetryMaxCount", "5", 1, ANY, "tries of one event that the receiver refuses; those of msg.notify are then tried one by one, and on, up to outboxTimeMax");
    WEBHOOK_FOCUS = list("webhook.focusEvents", "", "events wanted: msg.offline, msg.notify, user.onlinestatus; empty: all");
    WEBHOOK_UNREAD = flag("webhook.unreadOn", "false", "msg.offline says how many messages each of its recipients, if they are at most 1000, has not read in all conversations: unread, by uid");
    WEBHOOK_SECRET = text("webhook.secret", "", "signs events over HTTP: X-Jindou-Signature is the hexadecimal HMAC-SHA256 of X-Jindou-Timestamp (Unix seconds), a dot and the body; empty: unsigned").secret().guard();
    WEBHOOK_OUTBOX = bytes("webhook.outboxMax", "1GiB", MIB, 1 << 40, "events that wait on disk for the receiver, in bytes, an equal share for each slot; beyond it the oldest are given up; equal on all nodes");
    WEBHOOK_OUTBOX_TIME = time("webhook.outboxTimeMax", "24h", s(1), s(30 * DAY), "and for how long they wait");
    CA_FILE = text("caFile", "", "PEM file of authorities that HTTPS webhooks and datasources are believed by, beside those of the system");
    DATASOURCE_ADDR = text("datasource.addr", "", "URL of a back end that is asked once for the system accounts; those of the API count, too");
    DATASOURCE_CHANNEL = dead("datasource.channelInfoOn");
    AGENT_HTTP = text("agent.webhook.httpAddr", "", "URL that messages of agent channels are posted to");
    AGENT_BATCH = int("agent.webhook.maxPushCount", "50", 1, 100_000, "messages in one such post");
    HOOK_BEFORE_SEND = text("hooks.beforeSend", "", "URL that judges what clients send before it is stored: it lets pass, changes or refuses; empty: nobody").guard();
    HOOK_SECRET = text("hooks.secret", "", "signs these calls as webhook.secret does events; empty: unsigned").secret().guard();
    HOOK_TIMEOUT = time("hooks.timeout", "1s", ms(10), s(10), "a message waits so long for the verdict");
    HOOK_OPEN = list("hooks.openFor", "", "channel types in which messages go on when there is no verdict, * for all; in others SENDACK says 15 and the client may send again").guard();
    HOOK_WORDS = text("hooks.words", "", "file of words that are looked for in what clients send, one a line; read again when it changes").guard();
    HOOK_WORDS_ACTION = key("hooks.wordsAction", Kind::Choice(&["mask", "refuse"]), "mask", "what becomes of them: mask: a star for each character; refuse: SENDACK says 11").guard();
    PLUGIN_TIMEOUT = time("plugin.timeout", "1s", ms(1), s(3600), "all plugins together have so long to judge a message");
    PLUGIN_SOCKET = text("plugin.socketPath", "", "unix socket for plugins, open from the start on; empty: $HOME/.wukong/run/wukongim.sock, as soon as there is a plugin");
    PLUGIN_INSTALL = list("plugin.install", "", "URLs of plugins to install; ${os} and ${arch} are replaced");
    PLUGIN_UPLOAD = flag("plugin.uploadOn", "false", "managers with the right pluginInstall may install programs on this node; files from other nodes are taken only with cluster.secret or cluster.tls").guard();

    NODE_ID = int("cluster.nodeId", "1001", 1, 1023, "this node's number, different on every node");
    CLUSTER_ADDR = text("cluster.addr", "tcp://0.0.0.0:11110", "listener for other nodes");
    SERVER_ADDR = text("cluster.serverAddr", "", "host:port at which other nodes reach this one; without it a single node cannot grow");
    API_URL = text("cluster.apiUrl", "", "base URL of this node's HTTP API for other nodes");
    INIT_NODES = list("cluster.initNodes", "", "members at the first start, ID@HOST or ID@HOST:PORT (11110 when left out), this node included; empty: a single node");
    SEED = text("cluster.seed", "", "a member to join through, ID@HOST:PORT");
    ROLE = key("cluster.role", Kind::Choice(&["replica", "proxy"]), "replica", "proxy: holds connections, no data; refused by this version");
    CLUSTER_SECRET = text("cluster.secret", "", "shared by all nodes, which prove to each other that they know it; empty: drawn at the first start and kept by the cluster, and whoever reaches cluster.addr can join").secret().guard();
    SLOT_COUNT = int("cluster.slotCount", "64", 1, 4096, "hash buckets; fixed once a cluster has started");
    GROUP_COUNT = int("cluster.groupCount", "0", 0, 4096, "Raft groups that share the slots of a new cluster; 0: three for each shard of this node, at least 16");
    SLOT_REPLICAS = int("cluster.slotReplicaCount", "0", 0, 7, "copies of each slot; 0: follows the number of nodes (1, 2, 3, 3, then 5)");
    CHANNEL_REPLICAS = int("cluster.channelReplicaCount", "0", 0, 7, "copies of a channel; a channel lives in its slot, so the larger of the two counts");
    PONG_MAX_TICK = int("cluster.pongMaxTick", "0", 0, 3000, "a node that is silent for 1.5 s is taken for dead, whatever is set here").later();
    REQ_TIMEOUT = time("cluster.reqTimeout", "10s", ms(100), s(3600), "a send or request waits so long for the leader of its slot; more than 5 s count as 5 s");
    CHANNEL_IDLE = int("cluster.channelDestoryAfterIdleTick", "3600", 1, ANY, "an idle channel leaves memory after so many 100 ms").later();
    CLUSTER_TICK = dead("cluster.tickInterval");
    CLUSTER_HEARTBEAT = dead("cluster.heartbeatIntervalTick");
    CLUSTER_ELECTION = dead("cluster.electionIntervalTick");
    CLUSTER_CHANNEL_SUB = dead("cluster.channelReactorSubCount");
    CLUSTER_SLOT_SUB = dead("cluster.slotReactorSubCount");
    CLUSTER_GRPC = elsewhere("cluster.grpcAddr");
    CLUSTER_ON = elsewhere("cluster.on");
    CLUSTER_HEARTBEAT_TICK = elsewhere("cluster.heartbeatTick");
    CLUSTER_ELECTION_TICK = elsewhere("cluster.electionTick");
    CLUSTER_TLS_CERT = text("cluster.tls.certFile", "", "PEM file of this node's certificate chain, which names the host of cluster.serverAddr and serves for servers and clients; with keyFile and caFile nodes speak TLS, on all nodes or none");
    CLUSTER_TLS_KEY = text("cluster.tls.keyFile", "", "PEM file of its private key");
    CLUSTER_TLS_CA = text("cluster.tls.caFile", "", "PEM file of the CA that every node's certificate must come from");
    CLUSTER_TLS_NODE = flag("cluster.tls.nodeIdOn", "false", "each certificate must have the URI jindou://node/ID of its node among its alternative names; false: those without such a URI are good for every node").guard();

    PROMETHEUS_URL = text("trace.prometheusApiUrl", "", "base URL of the Prometheus that the manager's charts ask for more than a day");
    TRACE_SERVICE = text("trace.serviceName", "wukongim", "kept, no effect");
    TRACE_HOST = text("trace.serviceHostName", "", "kept, no effect");
    TRACE_ENDPOINT = elsewhere("trace.endpoint");
    EXTERNAL_MONITOR = elsewhere("external.monitorAddr");

    QUEUE_MEMORY_MAX = bytes("limits.queueMemoryMax", "0", MIB, 1 << 40, "memory budget of this node's queues, at least 256MiB per shard; 0: a quarter of the cgroup limit or RAM, at most 1GiB per shard");
    OUTPUT_MAX = bytes("limits.connectionOutputMax", "4MiB", 64 * KIB, GIB, "unsent bytes of one connection; a slower reader is disconnected");
    OUTPUT_TOTAL_MAX = bytes("limits.outputTotalMax", "0", MIB, 1 << 40, "unsent bytes of all connections; above it the slowest readers go first; 0: its share of queueMemoryMax");
    BODY_MAX = bytes("limits.httpBodyMax", "32MiB", 64 * KIB, GIB, "one HTTP request body").guard();
    CONNECTION_MAX = int("limits.connectionMax", "200000", 1, ANY, "client connections of this node; the limit of open files may allow fewer").guard();
    CONNECTION_IP_MAX = int("limits.connectionPerIpMax", "0", 0, ANY, "client connections of one address, behind trustedProxies of the address that they tell; 0: no limit").guard();
    CONNECTION_USER_MAX = int("limits.connectionPerUserMax", "1024", 1, ANY, "connections of one uid, on all nodes").guard();
    CONNECT_DEADLINE = time("limits.connectDeadline", "2s", ms(100), s(600), "a new connection must begin its CONNECT in this time");
    AUTH_DEADLINE = time("limits.authDeadline", "4s", ms(100), s(600), "and has its answer in this time after it");
    SEND_RATE_MAX = int("limits.sendRateMax", "0", 0, ANY, "SENDs per second of one connection; 0: no limit").guard();
    SEND_USER_MAX = int("limits.sendRatePerUserMax", "0", 0, 1_000_000, "SENDs per second of one uid on this node, system accounts left out; 0: no limit").guard();
    SEND_IP_MAX = int("limits.sendRatePerIpMax", "0", 0, 1_000_000, "the same of one address; 0: no limit").guard();
    SEND_CHANNEL_MAX = int("limits.sendRatePerChannelMax", "0", 0, 1_000_000, "SENDs per second to one channel, those of back ends and system accounts left out; 0: no limit").guard();
    ACCUMULATOR_MAX = bytes("limits.accumulatorMax", "4MiB", 64 * KIB, 8 * MIB, "messages of one slot that wait for the log; above it SENDs are refused and may be retried");
    STATE_QUEUE_MAX = bytes("limits.stateQueueMax", "0", MIB, 1 << 36, "rows that wait for the state store; above it the log takes no more; 0: its share of queueMemoryMax");
    CACHE_MAX = bytes("limits.cacheMax", "128MiB", MIB, 1 << 40, "channels, members and conversations that one shard keeps in memory");
    DEDUPE_COUNT = int("limits.dedupeCountMax", "16384", 1, 16_777_216, "messages per slot whose client_msg_no is remembered, by the slot's leader");
    DEDUPE_TIME = time("limits.dedupeTimeMax", "15m", s(1), s(7 * DAY), "and for how long");
    UID_MAX = bytes("limits.uidMax", "4KiB", 64, 16 * KIB, "one uid; equal on all nodes");
    CHANNEL_ID_MAX = bytes("limits.channelIdMax", "8KiB", 64, 32 * KIB, "one channel id as a client writes it; equal on all nodes");
    MEMBERS_MAX = int("limits.membersPerRequestMax", "100000", 1, ANY, "uids in one HTTP request").guard();
    DRAIN_MAX = time("limits.drainTimeMax", "8s", ms(100), s(3600), "SIGTERM: handing over and what is under way may take so long; the process ends within 1 s more");

    BATCH_SIZE = bytes("batch.sizeMax", "64KiB", KIB, 16 * MIB, "a slot's waiting messages become a log entry at this size");
    STORE_CACHE = bytes("storage.cacheMax", "32MiB", MIB, 1 << 40, "blocks of the state store kept in memory");
    STORE_PERSIST = time("storage.persistInterval", "5s", ms(100), s(3600), "the state store is made durable so often; until then the log has what it lacks");
    DISK_RESERVE = bytes("storage.diskReserve", "0", 16 * MIB, 1 << 40, "free disk space below which new data is rejected; 0: 5% of the file system, between 1GiB and 2GiB, at most half of it");

    GIN_MODE = key("ginMode", Kind::Choice(&["debug", "release", "test"]), "release", "log mode of v2.2.5's HTTP library").effect(Effect::Engine);
    EVENT_POOL = int("eventPoolSize", "1024", 1, ANY, "webhook workers of v2.2.5").effect(Effect::Engine);
    WHEEL_TICK = time("timingWheelTick", "10ms", ms(1), s(60), "timer of v2.2.5").effect(Effect::Engine);
    WHEEL_SIZE = int("timingWheelSize", "100", 1, ANY, "timer of v2.2.5").effect(Effect::Engine);
    DEADLOCK_CHECK = flag("deadlockCheck", "false", "lock debugging of v2.2.5").effect(Effect::Engine);
    DB_SHARDS = int("db.shardNum", "8", 1, ANY, "storage of v2.2.5").effect(Effect::Engine);
    DB_MEMTABLE = int("db.memTableSize", "16777216", 1, ANY, "storage of v2.2.5").effect(Effect::Engine);
    DB_SLOT_SHARDS = dead("db.slotShardNum");
    VIOLENT = dead("violent");
    UNIT_TEST = dead("unitTest");
    HANDLE_POOL = dead("handlePoolSize");
    DELIVERY_POOL = dead("deliveryMsgPoolSize");
    USER_QUEUE = dead("userMsgQueueMaxSize");
}

/// Looks up a key, ignoring case.
pub(super) fn find(name: &str) -> Option<&'static Key> {
    ALL.iter().copied().find(|key| key.name.eq_ignore_ascii_case(name))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::config::value;

    #[test]
    fn names_and_variables_are_unique() {
        let names: BTreeSet<String> = ALL.iter().map(|k| k.name.to_lowercase()).collect();
        let variables: BTreeSet<String> = ALL.iter().map(|k| k.variable()).collect();
        assert_eq!((names.len(), variables.len()), (ALL.len(), ALL.len()));
    }

    #[test]
    fn humps_are_not_split_in_variables() {
        assert_eq!(PROMETHEUS_URL.variable(), "WK_TRACE_PROMETHEUSAPIURL");
        assert_eq!(NODE_ID.variable(), "WK_CLUSTER_NODEID");
        assert_eq!(LOKI_URL.variable(), "WK_LOGGER_LOKI_URL");
    }

    #[test]
    fn every_default_is_of_its_kind_and_within_bounds() {
        let live = ALL.iter().filter(|k| k.effect == Effect::Live || k.effect == Effect::Engine);
        for (key, default) in live.flat_map(|k| {
            std::iter::once(k.default).chain(k.closed).map(move |default| (k, default))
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
    fn groups_stand_together() {
        let mut seen = BTreeSet::new();
        let mut last = "";
        for key in ALL.iter().filter(|k| k.effect == Effect::Live) {
            let group = key.name.rsplit_once('.').map_or("", |(group, _)| group);
            if group != last && !group.is_empty() {
                assert!(seen.insert(group), "{group} is split");
            }
            last = group;
        }
    }
}
