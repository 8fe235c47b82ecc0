//! Node identity and cluster membership settings (docs/reference/configuration.md#cluster).

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use crate::config::{
    ConfigError, Secret,
    keys::{self, Key},
    parsing::{
        address::AddressFormat,
        file_format::RawValue,
        raw_config::{Entry, display_redacted},
        reader::{DisplayValue, Reader},
        value::format_duration,
    },
    warning::{ConfigWarning, Origin},
};

/// Default port of a listed member. It does not follow `cluster.addr`, because all nodes read the
/// same list.
const MEMBER_PORT: u16 = 11110;

/// As for a Kubernetes label value.
const ZONE_LENGTH_MAX: usize = 63;

/// Clients and backends get a response within this time, even if the outcome is unknown.
const REQUEST_TIMEOUT_MAX: Duration = Duration::from_secs(5);

/// The static cluster configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// This node's ID, 1 to 1023; forms ten bits of every message ID.
    pub node_id: u16,
    /// Advertised peer address as `host:port`; `None`: no other node can join.
    pub server_addr: Option<String>,
    /// Base URL of this node's HTTP API for other nodes, without a trailing slash.
    pub api_url: Option<String>,
    /// Bootstrap members, sorted by ID; empty for a single node.
    pub init_nodes: Vec<Member>,
    /// A member to join through.
    pub seed: Option<Member>,
    /// This node's availability zone or rack.
    pub zone: Option<String>,
    /// Shared secret for peer authentication; `None`: the cluster generates and stores one.
    pub secret: Option<Secret>,
    /// Whether the generated secret stays valid beside the configured one.
    pub accepts_generated_secret: bool,
    /// TLS between nodes; `None`: plaintext.
    pub tls: Option<TlsFiles>,
    /// Whether this node holds data or only connections.
    pub role: Role,
    /// Number of slots, 1 to 4096; `None`: stored, adopted or derived.
    pub slot_count: Option<u16>,
    /// Number of Raft groups in a new cluster; `None`: derived from the shard count.
    pub group_count: Option<u16>,
    /// Replication factor; `None`: derived from the node count.
    pub replica_count: Option<usize>,
    /// The time offline after which a member's replicas are rebuilt elsewhere; `None`: never.
    pub heal_after: Option<Duration>,
    /// Keeps the cluster in the previous release's formats.
    pub has_upgrade_hold: bool,
    /// How long a send or request waits for its Raft group's leader.
    pub request_timeout: Duration,
}

/// PEM files for mutual TLS between nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// This node's certificate chain.
    pub cert: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// The CA of all nodes.
    pub ca: PathBuf,
    /// Whether each certificate must contain its node's ID.
    pub node_id_on: bool,
}

/// A node listed in the configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Node ID, 1 to 1023.
    pub id: u16,
    /// `host:port`.
    pub addr: String,
}

impl Member {
    /// Parses `ID@HOST` or `ID@HOST:PORT`.
    ///
    /// # Errors
    /// The text has another form, or the ID is out of range.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let parts = text.split_once('@').filter(|(_, addr)| !addr.trim().is_empty());
        let (id, addr) = parts.ok_or("expected ID@HOST or ID@HOST:PORT")?;
        let id = id.trim().parse().ok().and_then(member_id);
        let id = id.ok_or("the ID must be from 1 to 1023")?;
        Ok(Self { id, addr: with_port(strip_scheme(addr)) })
    }
}

/// Whether a node holds data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Holds replicas.
    Replica,
    /// Holds connections only.
    Proxy,
}

impl Cluster {
    pub(in crate::config) fn read(reader: &mut Reader<'_>) -> Result<Cluster, ConfigError> {
        let node_id = node_id(reader)?;
        let init_nodes = init_nodes(reader)?;
        let server_addr = reader.outbound_addr(&keys::SERVER_ADDR, AddressFormat::HostPort);
        let server_addr = server_addr.map(|text| strip_scheme(&text).to_owned());
        let seed = seed(reader)?;
        let slots = reader.number(&keys::SLOT_REPLICAS);
        let channels = reader.number(&keys::CHANNEL_REPLICAS);
        let replica_count = usize::try_from(slots.max(channels)).ok().filter(|n| *n > 0);
        let cluster = Cluster {
            node_id,
            server_addr,
            api_url: reader
                .outbound_addr(&keys::API_URL, AddressFormat::Url("http"))
                .map(|url| url.trim().trim_end_matches('/').to_owned()),
            init_nodes,
            seed,
            zone: zone(reader),
            secret: reader.optional_string(&keys::CLUSTER_SECRET).map(Secret::new),
            accepts_generated_secret: reader.flag(&keys::ACCEPT_GENERATED_SECRET),
            tls: tls(reader)?,
            role: role(reader)?,
            slot_count: u16::try_from(reader.number(&keys::SLOT_COUNT)).ok().filter(|n| *n > 0),
            group_count: u16::try_from(reader.number(&keys::GROUP_COUNT)).ok().filter(|n| *n > 0),
            replica_count,
            heal_after: heal_after(reader),
            has_upgrade_hold: reader.flag(&keys::UPGRADE_HOLD),
            request_timeout: request_timeout(reader),
        };
        cluster.warn_about_conflicts(&mut reader.warnings);
        Ok(cluster)
    }

    /// Checks what a node needs to join through its seed. Offline commands do not need it.
    ///
    /// # Errors
    /// The node would not start; the message explains how to fix it.
    pub fn check_seed(&self) -> anyhow::Result<()> {
        let Some(seed) = &self.seed else { return Ok(()) };
        anyhow::ensure!(
            seed.id != self.node_id,
            "cluster.seed (WK_CLUSTER_SEED) refers to this node itself: use an existing cluster member"
        );
        anyhow::ensure!(
            self.server_addr.is_some(),
            "cluster.seed requires cluster.serverAddr (WK_CLUSTER_SERVERADDR), the address at which peers reach this node"
        );
        Ok(())
    }

    /// Only warns: these settings are ignored once the membership is stored, so they must not
    /// prevent a restart.
    fn warn_about_conflicts(&self, warnings: &mut Vec<ConfigWarning>) {
        if self.init_nodes.is_empty() {
            return;
        }
        match self.init_nodes.iter().find(|member| member.id == self.node_id) {
            None if self.seed.is_some() => {}
            None => warnings.push(ConfigWarning::Conflict(format!(
                "cluster.initNodes does not list this node ({}), which is required for bootstrap",
                self.node_id
            ))),
            Some(own) => {
                if let Some(addr) = self.server_addr.as_ref().filter(|addr| **addr != own.addr) {
                    warnings.push(ConfigWarning::Conflict(format!(
                        "cluster.serverAddr {addr} differs from this node's entry {} in \
                         cluster.initNodes; update the list on all nodes",
                        own.addr
                    )));
                }
            }
        }
        if self.seed.is_some() {
            warnings.push(ConfigWarning::Ignored(
                "cluster.seed and cluster.initNodes are both set: a new node joins through the \
                 seed and ignores initNodes"
                    .to_owned(),
            ));
        }
    }
}

/// A duration, or `off`. YAML tools rewrite that word as `false`.
fn heal_after(reader: &mut Reader<'_>) -> Option<Duration> {
    let key = &keys::HEAL_AFTER;
    if let Some(Entry { raw: RawValue::Scalar { text, .. }, origin }) = reader.raw(key)
        && ["off", "false", "never"].iter().any(|word| text.trim().eq_ignore_ascii_case(word))
    {
        reader.record(key, "off".to_owned(), origin.clone());
        return None;
    }
    Some(reader.duration(key))
}

/// An invalid name, such as a template that was not expanded, must not become a zone.
fn zone(reader: &mut Reader<'_>) -> Option<String> {
    let key = &keys::ZONE;
    let text = reader.string(key);
    let name = text.trim();
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    if name.len() <= ZONE_LENGTH_MAX && name.chars().all(is_allowed) {
        return (!name.is_empty()).then(|| name.to_owned());
    }
    let Entry { raw, origin } = reader.raw(key)?;
    let reason = format!("expected up to {ZONE_LENGTH_MAX} letters, digits, '.', '-' and '_'");
    reader.report_invalid(key, raw, origin, reason, String::new());
    reader.record(key, String::new(), Origin::Default);
    None
}

/// Caps the timeout at [`REQUEST_TIMEOUT_MAX`]; v2.2.5's default is longer.
fn request_timeout(reader: &mut Reader<'_>) -> Duration {
    let key = &keys::REQ_TIMEOUT;
    let configured = reader.duration(key);
    if configured <= REQUEST_TIMEOUT_MAX {
        return configured;
    }
    let used = format_duration(REQUEST_TIMEOUT_MAX);
    if reader.differs(key) {
        reader.warnings.push(ConfigWarning::Ignored(format!(
            "{} = {} exceeds the maximum; using {used}",
            key.name,
            format_duration(configured)
        )));
    }
    reader.derive(key, used);
    REQUEST_TIMEOUT_MAX
}

/// An invalid ID, including 0, is fatal: two nodes falling back to the same default would generate
/// duplicate message IDs.
fn node_id(reader: &mut Reader<'_>) -> Result<u16, ConfigError> {
    let warnings = reader.warnings.len();
    let id = reader.number(&keys::NODE_ID);
    if reader.warnings.len() > warnings {
        reader.warnings.truncate(warnings);
        let configured =
            reader.raw(&keys::NODE_ID).map(|e| display_redacted(&keys::NODE_ID, &e.raw));
        return Err(ConfigError::NodeId { input: configured.unwrap_or_default() });
    }
    u16::try_from(id).map_err(|_| ConfigError::NodeId { input: id.to_string() })
}

/// Requires all files or none: a partial setup would leave links unencrypted or the node isolated.
fn tls(reader: &mut Reader<'_>) -> Result<Option<TlsFiles>, ConfigError> {
    let keys = [&keys::CLUSTER_TLS_CERT, &keys::CLUSTER_TLS_KEY, &keys::CLUSTER_TLS_CA];
    let node_id_on = reader.flag(&keys::CLUSTER_TLS_NODE);
    match keys.map(|key| reader.path(key)) {
        [None, None, None] if !node_id_on => Ok(None),
        [Some(cert), Some(key), Some(ca)] => Ok(Some(TlsFiles { cert, key, ca, node_id_on })),
        files => {
            let missing = keys.iter().zip(&files).find(|(_, file)| file.is_none());
            Err(ConfigError::IncompleteClusterTls {
                missing: missing.map_or("", |(key, _)| key.name),
            })
        }
    }
}

/// An unknown role is fatal, as in v2.2.5.
fn role(reader: &mut Reader<'_>) -> Result<Role, ConfigError> {
    let warnings = reader.warnings.len();
    let role = reader.choice(&keys::ROLE);
    if reader.warnings.len() > warnings {
        let configured = reader.raw(&keys::ROLE).map(|e| display_redacted(&keys::ROLE, &e.raw));
        return Err(ConfigError::Role { input: configured.unwrap_or_default() });
    }
    Ok(if role == "proxy" { Role::Proxy } else { Role::Replica })
}

/// Skips items without `@` or a numeric ID, with a warning. A comma (which merges the list into one
/// item) or a list with no valid item is fatal, because the node would silently start as a single
/// node.
fn init_nodes(reader: &mut Reader<'_>) -> Result<Vec<Member>, ConfigError> {
    let mut members = BTreeMap::new();
    let items = reader.list(&keys::INIT_NODES);
    for item in &items {
        let fatal =
            |reason| ConfigError::Nodes { key: keys::INIT_NODES.name, item: item.clone(), reason };
        if item.contains(',') {
            return Err(fatal("separate items with spaces, not commas"));
        }
        let mut skip = |reason: &str| {
            reader.warnings.push(ConfigWarning::Skipped {
                key: keys::INIT_NODES.name,
                item: item.clone(),
                reason: reason.to_owned(),
            });
        };
        let mut parts = item.split('@');
        let id = parts.next().unwrap_or("").trim();
        let Some(addr) = parts.next().map(str::trim).filter(|addr| !addr.is_empty()) else {
            skip("expected ID@HOST or ID@HOST:PORT");
            continue;
        };
        let Ok(id) = id.parse::<u64>() else {
            skip("the ID is not a number");
            continue;
        };
        let id = member_id(id).ok_or_else(|| fatal("the ID must be from 1 to 1023"))?;
        let addr = with_port(strip_scheme(addr));
        if members.insert(id, Member { id, addr }).is_some() {
            skip("duplicate ID; the last item is used");
        }
    }
    match items.into_iter().next() {
        Some(item) if members.is_empty() => {
            let reason = "no valid item: expected ID@HOST or ID@HOST:PORT";
            Err(ConfigError::Nodes { key: keys::INIT_NODES.name, item, reason })
        }
        _ => Ok(members.into_values().collect()),
    }
}

fn member_id(id: u64) -> Option<u16> {
    u16::try_from(id).ok().filter(|id| (1..=1023).contains(id))
}

/// Accepts a string or the first item of a list. Published examples use a list, which v2.2.5
/// ignores.
fn seed(reader: &mut Reader<'_>) -> Result<Option<Member>, ConfigError> {
    let key: &'static Key = &keys::SEED;
    let Some(Entry { raw, origin }) = reader.raw(key) else {
        reader.string(key);
        return Ok(None);
    };
    let text = match raw {
        RawValue::Scalar { text, .. } => text.trim().to_owned(),
        RawValue::List(items) => {
            items.first().map(|item| item.trim().to_owned()).unwrap_or_default()
        }
        RawValue::Nested => {
            let reason = "expected a single ID@HOST:PORT";
            return Err(ConfigError::Nodes {
                key: key.name,
                item: display_redacted(key, raw),
                reason,
            });
        }
    };
    if text.is_empty() {
        reader.record(key, text, Origin::Default);
        return Ok(None);
    }
    let fatal = |reason| ConfigError::Nodes { key: key.name, item: text.clone(), reason };
    let (id, addr) = text.split_once('@').ok_or_else(|| fatal("expected ID@HOST:PORT"))?;
    let id = id.trim().parse().ok().and_then(member_id);
    let id = id.ok_or_else(|| fatal("the ID must be from 1 to 1023"))?;
    let addr = strip_scheme(addr.trim());
    let (host, port) = addr.rsplit_once(':').ok_or_else(|| fatal("the port is missing"))?;
    if host.is_empty() || host.contains(char::is_whitespace) || port.parse::<u16>().is_err() {
        return Err(fatal("expected ID@HOST:PORT"));
    }
    let addr = addr.to_owned();
    reader.record(key, text.clone(), origin.clone());
    Ok(Some(Member { id, addr }))
}

/// The address without `tcp://`.
fn strip_scheme(addr: &str) -> &str {
    let addr = addr.trim();
    addr.split_once("://").map_or(addr, |(_, rest)| rest)
}

fn with_port(addr: &str) -> String {
    let has_port = match addr.rsplit_once(']') {
        Some((_, tail)) => tail.starts_with(':'),
        None => addr.contains(':'),
    };
    if has_port { addr.to_owned() } else { format!("{addr}:{MEMBER_PORT}") }
}

/// Records the normalized member list for `jindou config`.
pub(in crate::config) fn record_members(reader: &mut Reader<'_>, members: &[Member]) {
    if let Some(effective) = reader.effective.get_mut(keys::INIT_NODES.name) {
        effective.value =
            DisplayValue::Many(members.iter().map(|m| format!("{}@{}", m.id, m.addr)).collect());
    }
}
