//! Cluster metadata: membership and shared secrets. Every node has an in-memory copy, updated from
//! the keys that the metadata group applies.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        PoisonError, RwLock,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use jindou_core::{
    entry::{FORMAT_KEY, LOGOUT_PREFIX},
    model::{
        cluster_time::AGE_LIMIT_KEY,
        content_epoch::{CONTENT_EPOCH_KEY, merge},
        id::NodeId,
    },
};
use serde::{Deserialize, Serialize};

use crate::placement::Zones;

pub(crate) const ID_KEY: &str = jindou_core::entry::CLUSTER_ID_KEY;
/// The key of the secret with which nodes authenticate each other.
pub(crate) const SECRET_KEY: &str = "cluster/secret";
/// The key of the secret that signs manager logins.
pub const LOGIN_KEY: &str = "jwt_secret";
/// The key of the manager token, if the cluster generated one.
pub const MANAGER_TOKEN: &str = "manager_token";
/// Exists once any node has removed content.
pub(crate) const PURGE_KEY: &str = "cluster/purge";
/// The key of [`Metadata::next_format`].
pub(super) const NEXT_FORMAT_KEY: &str = "cluster/next_format";
/// Key prefix for members, followed by the node ID.
const NODE_PREFIX: &str = "node/";
/// Key prefix for nodes that an operator has removed.
const REMOVED_PREFIX: &str = "removed/";
/// Key prefix for drained nodes.
const DRAINED_PREFIX: &str = "drained/";
/// Key prefix for the zones of nodes.
const ZONE_PREFIX: &str = "zone/";
/// The key of [`Metadata::relabelled_at`].
const RELABELLED_KEY: &str = "cluster/relabelled_at";
/// Key prefix for [`Outage`] records.
const OUTAGE_PREFIX: &str = "outage/";
/// Key prefix for [`Metadata::former_addrs`].
const REPLACED_PREFIX: &str = "replaced/";
/// Key prefix for [`Invitation`] records. Every release discards `cluster/` in a restore.
const INVITATION_PREFIX: &str = "cluster/invitation/";

/// A node's membership state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberStatus {
    /// Replicas are being moved to it.
    Joining,
    /// It has its share of replicas.
    Joined,
    /// Replicas are being moved off it.
    Leaving,
}

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Its address for peer links, `host:port`.
    pub addr: String,
    /// The base URL of its HTTP API.
    #[serde(default)]
    pub api_url: String,
    /// Its membership state.
    pub status: MemberStatus,
    /// When it was first registered, in Unix seconds.
    #[serde(default)]
    pub created_at: i64,
}

/// The result of `jindou cluster add`, until the node has joined.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    /// The node's address for peer links, `host:port`.
    pub addr: String,
    /// In Unix seconds.
    pub expires_at: i64,
}

impl Invitation {
    /// `now` is in Unix seconds.
    pub(super) fn admits(&self, addr: &str, now: i64) -> bool {
        self.addr == addr && now < self.expires_at
    }
}

/// The record of a member that is offline, or has only just returned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Outage {
    /// When it began, in Unix seconds. Only for display.
    pub since: i64,
    /// The time offline so far. It stops growing once the node is dead.
    pub offline_ms: u64,
    /// That time has reached `cluster.healAfter`.
    pub is_dead: bool,
    /// The node is dead, and is a voter of no data group.
    pub is_vacated: bool,
}

/// A copy of the metadata group's state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    /// Generated at bootstrap; 0 if not known yet.
    pub cluster_id: u64,
    /// Authenticates nodes to each other.
    pub secret: Option<Bytes>,
    /// Signs manager logins; generated on first use.
    pub login_key: Option<Bytes>,
    /// The generated API token of a closed cluster that has none configured.
    pub manager_token: Option<Bytes>,
    /// Whether any retention policy has had a `max_age`.
    pub has_age_limit: bool,
    /// Whether any node has removed content.
    pub has_removals: bool,
    /// Manager logouts, by key.
    pub logouts: BTreeMap<String, Bytes>,
    /// The entry format that all nodes can read; 0 means the first.
    pub format: u8,
    /// The entry format for which all nodes must prepare their data directories, or 0.
    pub next_format: u8,
    /// May lag [`SharedMetadata::content_epoch`].
    pub stored_content_epoch: u64,
    /// The members.
    pub nodes: BTreeMap<NodeId, Member>,
    /// Nodes that an operator has removed and that have not rejoined.
    pub removed: BTreeSet<NodeId>,
    /// Nodes excluded from leadership until an operator resumes them. They may be stopped at any
    /// time.
    pub drained: BTreeSet<NodeId>,
    /// The zone that each node last reported, if it has one.
    pub zones: Zones,
    /// When a node's zone last changed, in Unix seconds, for as long as that pauses rebalancing.
    pub relabelled_at: Option<i64>,
    /// Members that have been offline for seconds or longer, unless they are drained or leaving.
    pub outages: BTreeMap<NodeId, Outage>,
    /// Addresses that an operator has replaced, and that a node's settings may still contain.
    pub former_addrs: BTreeMap<NodeId, Vec<String>>,
    /// Nodes that an operator has added, and that have not joined yet.
    pub invitations: BTreeMap<NodeId, Invitation>,
    /// The local metadata replica has applied the cluster ID. Until then the ID is provisional.
    pub is_stored: bool,
    /// Overrides the metadata group's cluster ID until the two match; 0 if there is no override.
    pub pinned_id: u64,
    /// The ID of the cluster that admitted this node, until the local metadata replica applies it;
    /// then 0.
    pub expected_id: u64,
    /// Addresses that nodes announced directly, which are newer than the stored ones. Not
    /// persisted.
    pub announced: BTreeMap<NodeId, String>,
    /// Addresses of unreachable nodes that other members have passed on. Not persisted.
    pub relayed: BTreeMap<NodeId, String>,
}

impl Metadata {
    /// Applies a key's new value; an empty value deletes it. Unrelated keys are ignored.
    pub(super) fn apply(&mut self, key: &str, value: &Bytes) {
        match key {
            ID_KEY => {
                let id = value.first_chunk::<8>().map(|bytes| u64::from_le_bytes(*bytes));
                let counts = |id: &u64| {
                    [0, *id].contains(&self.pinned_id) && [0, *id].contains(&self.expected_id)
                };
                if let Some(id) = id.filter(counts) {
                    (self.cluster_id, self.is_stored) = (id, true);
                    (self.pinned_id, self.expected_id) = (0, 0);
                }
            }
            SECRET_KEY => self.secret = Some(value.clone()).filter(|secret| !secret.is_empty()),
            FORMAT_KEY => self.format = value.first().copied().unwrap_or_default(),
            NEXT_FORMAT_KEY => self.next_format = value.first().copied().unwrap_or_default(),
            CONTENT_EPOCH_KEY => {
                self.stored_content_epoch =
                    value.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
            }
            AGE_LIMIT_KEY => self.has_age_limit = !value.is_empty(),
            PURGE_KEY => self.has_removals = !value.is_empty(),
            LOGIN_KEY => self.login_key = Some(value.clone()).filter(|key| !key.is_empty()),
            MANAGER_TOKEN => self.manager_token = Some(value.clone()).filter(|key| !key.is_empty()),
            RELABELLED_KEY => {
                self.relabelled_at = value.first_chunk().map(|bytes| i64::from_le_bytes(*bytes));
            }
            _ if key.starts_with(ZONE_PREFIX) => {
                let Some(node) = node_of(ZONE_PREFIX, key) else { return };
                if value.is_empty() {
                    self.zones.remove(&node);
                } else {
                    self.zones.insert(node, String::from_utf8_lossy(value).into_owned());
                }
            }
            _ if key.starts_with(LOGOUT_PREFIX) => {
                if value.is_empty() {
                    self.logouts.remove(key);
                } else {
                    self.logouts.insert(key.to_owned(), value.clone());
                }
            }
            _ => {
                for (prefix, nodes) in
                    [(REMOVED_PREFIX, &mut self.removed), (DRAINED_PREFIX, &mut self.drained)]
                {
                    let Some(node) = node_of(prefix, key) else { continue };
                    if value.is_empty() {
                        nodes.remove(&node);
                    } else {
                        nodes.insert(node);
                    }
                }
                apply_json(&mut self.outages, OUTAGE_PREFIX, key, value);
                apply_json(&mut self.former_addrs, REPLACED_PREFIX, key, value);
                apply_json(&mut self.invitations, INVITATION_PREFIX, key, value);
                let Some(node) = node_of(NODE_PREFIX, key) else { return };
                if self.pinned_id != 0 && (value.is_empty() || !self.nodes.contains_key(&node)) {
                    return;
                }
                self.announced.remove(&node);
                self.relayed.remove(&node);
                if value.is_empty() {
                    self.nodes.remove(&node);
                } else if let Ok(member) = serde_json::from_slice(value) {
                    self.nodes.insert(node, member);
                } else {
                    tracing::error!(
                        node = node.0,
                        "failed to decode node entry in the metadata group"
                    );
                }
            }
        }
    }

    /// The newest entry format that the cluster has committed, whether or not it is enabled yet.
    pub fn committed_format(&self) -> u8 {
        self.format.max(self.next_format)
    }

    /// Whether a member has been declared dead. It stays so for a short time after its return.
    pub fn is_dead(&self, node: NodeId) -> bool {
        self.outages.get(&node).is_some_and(|outage| outage.is_dead)
    }

    /// Whether the replicas of a dead member have all been rebuilt elsewhere.
    pub fn is_vacated(&self, node: NodeId) -> bool {
        self.outages.get(&node).is_some_and(|outage| outage.is_vacated)
    }

    /// The address of a node that advertises `addr`: the registered one, if an operator has
    /// replaced `addr`.
    pub(crate) fn current_addr(&self, node: NodeId, addr: String) -> String {
        let is_former = self.former_addrs.get(&node).is_some_and(|former| former.contains(&addr));
        self.nodes.get(&node).filter(|_| is_former).map_or(addr, |member| member.addr.clone())
    }

    /// Nodes that should hold replicas.
    pub fn data_nodes(&self) -> Vec<NodeId> {
        let holds = |status| matches!(status, MemberStatus::Joined | MemberStatus::Joining);
        self.nodes.iter().filter(|(_, m)| holds(m.status)).map(|(id, _)| *id).collect()
    }
}

/// Applies a key with a JSON value per node. A value that cannot be decoded counts as deleted.
fn apply_json<T: serde::de::DeserializeOwned>(
    values: &mut BTreeMap<NodeId, T>,
    prefix: &str,
    key: &str,
    value: &[u8],
) {
    let Some(node) = node_of(prefix, key) else { return };
    values.remove(&node);
    values.extend(serde_json::from_slice(value).ok().map(|value| (node, value)));
}

fn node_of(prefix: &str, key: &str) -> Option<NodeId> {
    key.strip_prefix(prefix)?.parse().ok().map(NodeId)
}

/// The nodes that have an entry among these keys.
pub(super) fn node_keys<'a>(keys: impl Iterator<Item = &'a str>) -> impl Iterator<Item = NodeId> {
    keys.filter_map(|key| node_of(NODE_PREFIX, key))
}

/// The entry of a node: its key and value.
pub(crate) fn node_entry(node: NodeId, member: &Member) -> (String, Vec<u8>) {
    (format!("{NODE_PREFIX}{}", node.0), serde_json::to_vec(member).unwrap_or_default())
}

/// The entry that removes a node.
pub fn removal(node: NodeId) -> (String, Vec<u8>) {
    (format!("{NODE_PREFIX}{}", node.0), Vec::new())
}

/// The entry that sets or clears a node's removed marker.
pub(crate) fn removed_entry(node: NodeId, is_removed: bool) -> (String, Vec<u8>) {
    mark(REMOVED_PREFIX, node, is_removed)
}

/// The entry that sets or clears a node's drained marker.
pub(crate) fn drained_entry(node: NodeId, is_drained: bool) -> (String, Vec<u8>) {
    mark(DRAINED_PREFIX, node, is_drained)
}

/// The entry that stores or deletes a node's outage record.
pub(crate) fn outage_entry(node: NodeId, outage: Option<Outage>) -> (String, Vec<u8>) {
    json_entry(OUTAGE_PREFIX, node, outage)
}

/// The entry that stores a node's former addresses.
pub(crate) fn former_addrs_entry(node: NodeId, addrs: &[String]) -> (String, Vec<u8>) {
    json_entry(REPLACED_PREFIX, node, Some(addrs).filter(|addrs| !addrs.is_empty()))
}

/// The entry that stores or deletes a node's invitation.
pub(super) fn invitation_entry(node: NodeId, invitation: Option<Invitation>) -> (String, Vec<u8>) {
    json_entry(INVITATION_PREFIX, node, invitation)
}

fn json_entry(prefix: &str, node: NodeId, value: Option<impl Serialize>) -> (String, Vec<u8>) {
    let json = value.and_then(|value| serde_json::to_vec(&value).ok());
    (format!("{prefix}{}", node.0), json.unwrap_or_default())
}

/// The entry that sets a node's zone, or clears it if `zone` is empty.
pub(super) fn zone_entry(node: NodeId, zone: &str) -> (String, Vec<u8>) {
    (format!("{ZONE_PREFIX}{}", node.0), zone.into())
}

/// The entry that sets or clears [`Metadata::relabelled_at`].
pub(super) fn relabelled_entry(unix_s: Option<i64>) -> (String, Vec<u8>) {
    (RELABELLED_KEY.to_owned(), unix_s.into_iter().flat_map(i64::to_le_bytes).collect())
}

fn mark(prefix: &str, node: NodeId, is_set: bool) -> (String, Vec<u8>) {
    (format!("{prefix}{}", node.0), if is_set { vec![1] } else { Vec::new() })
}

/// The metadata shared by this node's threads. Changes are rare; readers detect them by comparing
/// versions.
#[derive(Debug, Default)]
pub struct SharedMetadata {
    metadata: RwLock<Metadata>,
    version: AtomicU64,
    content_epoch: AtomicU64,
}

impl SharedMetadata {
    /// Applies a key committed by the metadata group.
    pub fn apply(&self, key: &str, value: &Bytes) {
        self.change(|metadata| {
            metadata.apply(key, value);
            self.observe_content_epoch(metadata.stored_content_epoch);
        });
    }

    /// The highest content epoch that this node has seen. Takes no lock.
    pub fn content_epoch(&self) -> u64 {
        self.content_epoch.load(Ordering::Acquire)
    }

    pub(crate) fn observe_content_epoch(&self, epoch: u64) {
        let raise = |old| Some(merge(old, epoch)).filter(|new| *new != old);
        if self.content_epoch.try_update(Ordering::AcqRel, Ordering::Acquire, raise).is_ok() {
            self.version.fetch_add(1, Ordering::Release);
        }
    }

    /// Sets provisional metadata, used until the metadata group is replicated here.
    pub fn seed(&self, provisional: Metadata) {
        self.change(|metadata| {
            if metadata.cluster_id == 0 {
                // A node that restarted during bootstrap has already loaded these from the metadata
                // group.
                let own = std::mem::take(metadata);
                let (login_key, manager_token) = (own.login_key, own.manager_token);
                *metadata = Metadata {
                    login_key,
                    manager_token,
                    logouts: own.logouts,
                    has_age_limit: own.has_age_limit,
                    has_removals: own.has_removals,
                    ..provisional
                };
            }
        });
    }

    /// For a forced recovery: overrides the cluster ID and the set of members until the metadata
    /// group has that ID.
    pub fn pin(&self, cluster_id: u64, mut survivors: BTreeMap<NodeId, Member>) {
        self.change(|metadata| {
            if (metadata.cluster_id, metadata.is_stored) != (cluster_id, true) {
                (metadata.cluster_id, metadata.pinned_id) = (cluster_id, cluster_id);
                (metadata.expected_id, metadata.is_stored) = (0, false);
                metadata.nodes.retain(|node, _| survivors.contains_key(node));
                survivors.append(&mut metadata.nodes);
                metadata.nodes = survivors;
            }
        });
    }

    /// Sets the identity of the cluster that admitted this node. The metadata log may start with
    /// another ID, from before a forced recovery.
    pub fn expect_cluster(&self, cluster_id: u64, secret: &[u8]) {
        self.change(|metadata| {
            if (metadata.cluster_id, metadata.is_stored) != (cluster_id, true) {
                metadata.secret =
                    Some(Bytes::copy_from_slice(secret)).filter(|own| !own.is_empty());
                (metadata.cluster_id, metadata.expected_id) = (cluster_id, cluster_id);
                metadata.is_stored = false;
            }
        });
    }

    /// Records an address that a node announced.
    pub(crate) fn set_announced_address(&self, node: NodeId, addr: String) {
        self.change(|metadata| {
            metadata.announced.insert(node, addr);
        });
    }

    /// Another member knows this address of a node.
    pub(crate) fn relay_address(&self, node: NodeId, addr: String) {
        self.change(|metadata| {
            if metadata.nodes.get(&node).is_some_and(|member| member.addr != addr) {
                metadata.relayed.insert(node, addr);
            }
        });
    }

    fn change(&self, change: impl FnOnce(&mut Metadata)) {
        let mut metadata = self.metadata.write().unwrap_or_else(PoisonError::into_inner);
        let before = metadata.clone();
        change(&mut metadata);
        if *metadata != before {
            self.version.fetch_add(1, Ordering::Release);
        }
    }

    /// Increases with every change.
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Runs a closure under the read lock. Keep it short.
    pub fn read<T>(&self, read: impl FnOnce(&Metadata) -> T) -> T {
        read(&self.metadata.read().unwrap_or_else(PoisonError::into_inner))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(status: MemberStatus) -> Member {
        Member { addr: "10.0.0.1:11110".into(), api_url: String::new(), status, created_at: 3 }
    }

    #[test]
    fn applied_keys_update_metadata() {
        let shared = SharedMetadata::default();
        let (key, value) = node_entry(NodeId(7), &member(MemberStatus::Joining));
        shared.apply(&key, &value.into());
        shared.apply(ID_KEY, &Bytes::copy_from_slice(&9u64.to_le_bytes()));
        shared.apply(LOGIN_KEY, &Bytes::from_static(b"x"));
        shared.apply("none/of/its/business", &Bytes::from_static(b"x"));
        assert_eq!(shared.version(), 3);
        shared.apply("logout/a/b", &Bytes::from_static(b"9"));
        assert_eq!(shared.read(|d| d.logouts.len()), 1);
        shared.apply("logout/a/b", &Bytes::new());
        assert!(shared.read(|d| d.logouts.is_empty()));
        assert_eq!(shared.read(|d| d.login_key.clone()), Some(Bytes::from_static(b"x")));
        assert_eq!(shared.read(|d| (d.cluster_id, d.data_nodes())), (9, vec![NodeId(7)]));
        let (key, value) = removal(NodeId(7));
        shared.apply(&key, &value.into());
        assert!(shared.read(|d| d.nodes.is_empty()));
    }

    #[test]
    fn pinned_id_overrides_expected_id() {
        let shared = SharedMetadata::default();
        shared.expect_cluster(7, b"secret");
        shared.pin(9, BTreeMap::new());
        let known = [7_u64, 9].map(|id| {
            shared.apply(ID_KEY, &Bytes::copy_from_slice(&id.to_le_bytes()));
            shared.read(|d| (d.cluster_id, d.is_stored))
        });
        assert_eq!(known, [(9, false), (9, true)]);
    }

    #[test]
    fn pinned_members_last_until_the_new_id_is_stored() {
        let (shared, joined) = (SharedMetadata::default(), member(MemberStatus::Joined));
        let pin = || shared.pin(9, [(NodeId(1), joined.clone())].into());
        let apply = |(key, value): (String, Vec<u8>)| shared.apply(&key, &value.into());
        pin();
        [removal(NodeId(1)), node_entry(NodeId(2), &joined)].into_iter().for_each(apply);
        assert_eq!(shared.read(Metadata::data_nodes), [NodeId(1)]);
        apply((ID_KEY.to_owned(), 9_u64.to_le_bytes().into()));
        apply(node_entry(NodeId(3), &joined));
        // A restart pins again.
        pin();
        assert_eq!(shared.read(|d| (d.is_stored, d.nodes.len())), (true, 2));
    }

    #[test]
    fn leaving_node_is_not_a_data_node() {
        let shared = SharedMetadata::default();
        for (id, status) in [(1, MemberStatus::Leaving), (3, MemberStatus::Joined)] {
            let (key, value) = node_entry(NodeId(id), &member(status));
            shared.apply(&key, &value.into());
        }
        assert_eq!(shared.read(Metadata::data_nodes), [NodeId(3)]);
    }

    #[test]
    fn drain_lasts_until_cleared() {
        let shared = SharedMetadata::default();
        for (is_drained, known) in [(true, vec![NodeId(3)]), (false, Vec::new())] {
            let (key, value) = drained_entry(NodeId(3), is_drained);
            shared.apply(&key, &value.into());
            assert_eq!(shared.read(|d| d.drained.iter().copied().collect::<Vec<_>>()), known);
        }
    }

    #[test]
    fn invitation_admits_one_address_until_it_expires_or_is_deleted() {
        let (shared, node) = (SharedMetadata::default(), NodeId(4));
        let apply = |(key, value): (String, Vec<u8>)| shared.apply(&key, &value.into());
        let admits = |addr, now| {
            shared.read(|all| all.invitations.get(&node).is_some_and(|it| it.admits(addr, now)))
        };
        apply(invitation_entry(node, Some(Invitation { addr: "h:4".into(), expires_at: 100 })));
        assert_eq!(
            [admits("h:4", 99), admits("h:5", 99), admits("h:4", 100)],
            [true, false, false]
        );
        apply(invitation_entry(node, None));
        assert!(!admits("h:4", 99));
    }

    #[test]
    fn joined_node_ignores_former_cluster_id() {
        let number = |id: u64| Bytes::copy_from_slice(&id.to_le_bytes());
        let is_in = |shared: &SharedMetadata| shared.read(|d| (d.cluster_id, d.is_stored));
        let joined = SharedMetadata::default();
        joined.seed(Metadata { cluster_id: 9, expected_id: 9, ..Metadata::default() });
        joined.apply(ID_KEY, &number(7));
        assert_eq!(is_in(&joined), (9, false));
        // After a restart at this point, the node loads the old ID from disk.
        let restarted = SharedMetadata::default();
        restarted.apply(ID_KEY, &number(7));
        restarted.expect_cluster(9, b"secret");
        let secret = restarted.read(|metadata| metadata.secret.clone());
        assert_eq!(secret.as_deref(), Some(&b"secret"[..]), "the node can still authenticate");
        assert_eq!(is_in(&restarted), (9, false));
        for shared in [joined, restarted] {
            shared.apply(ID_KEY, &number(9));
            shared.expect_cluster(9, b"");
            assert_eq!(is_in(&shared), (9, true));
        }
    }

    #[test]
    fn seeding_preserves_loaded_secrets() {
        let shared = SharedMetadata::default();
        let secret = Bytes::from_static(b"x");
        for key in [LOGIN_KEY, MANAGER_TOKEN, AGE_LIMIT_KEY, "logout/a"] {
            shared.apply(key, &secret);
        }
        shared.seed(Metadata { cluster_id: 5, ..Metadata::default() });
        let known = shared.read(Clone::clone);
        assert_eq!((known.cluster_id, known.logouts.len(), known.has_age_limit), (5, 1, true));
        assert_eq!([known.login_key, known.manager_token], [Some(secret.clone()), Some(secret)]);
    }

    #[test]
    fn only_the_first_seed_applies() {
        let shared = SharedMetadata::default();
        let provisional = Metadata { cluster_id: 5, ..Metadata::default() };
        shared.seed(provisional.clone());
        shared.seed(Metadata { cluster_id: 6, ..provisional });
        assert_eq!(shared.read(|d| d.cluster_id), 5);
    }
}
