//! Peer admission: decides from a node's handshake whether to accept its link.

use jindou_core::model::id::NodeId;

use super::{
    ControlError, host::Settings, metadata::Metadata, recovery::disk_rollback::DiskPositions,
};

/// The handshake fields that admission depends on.
#[derive(Clone, Copy, Debug)]
pub struct PeerHello {
    pub node: NodeId,
    /// The peer's cluster ID; 0 if it has none.
    pub cluster_id: u64,
    /// Both ends know the same secret.
    pub is_authenticated: bool,
    /// The peer wants a member link rather than a one-off request.
    pub is_peer: bool,
    /// The highest position of this node's disk that the peer has seen; 0 if none.
    pub seen: u64,
}

/// The reason for rejecting a link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdmissionError {
    /// A retry may succeed shortly.
    Retry(String),
    /// An operator must intervene; the message says how.
    Denied(String),
    /// The two nodes are on different sides of a history fork.
    Forked(String),
}

/// A removed node recognizes this text, also from earlier releases, so it must not change.
pub(super) fn removal_message(NodeId(id): NodeId) -> String {
    format!("node {id} was removed from the cluster: to join again, start it on an empty directory")
}

/// Accepts or rejects a link. The link layer has already made the checks that need no membership:
/// cluster ID, slot layout, wrong secret and duplicate node ID.
///
/// # Errors
/// The rejection, with a message for the peer's log.
pub fn admit(
    own: &Settings,
    metadata: &Metadata,
    positions: &DiskPositions,
    caller: &PeerHello,
) -> Result<(), AdmissionError> {
    let id = caller.node.0;
    let denied = |text: String| Err(AdmissionError::Denied(text));
    if !(1..=1023).contains(&id) {
        return denied(format!("node ID {id} is outside the range 1 to 1023"));
    }
    let is_member = metadata.nodes.contains_key(&caller.node);
    if metadata.cluster_id == 0 {
        if caller.is_peer {
            return Err(AdmissionError::Retry(format!(
                "node {} has not joined a cluster yet",
                own.node.0
            )));
        }
        let is_invited = own.members.iter().any(|(node, _)| *node == caller.node);
        if is_invited || own.seed.is_some() {
            return Ok(());
        }
        return denied(format!(
            "node {id} is not in the cluster.initNodes of node {}: the list must be the same on every node",
            own.node.0
        ));
    }
    if caller.cluster_id == 0 {
        if caller.is_peer {
            return Err(AdmissionError::Retry(format!(
                "node {id} is not a member yet: it must join first"
            )));
        }
        if !is_member && own.addr.is_none() {
            return denied(ControlError::NoServerAddr(own.node.0).to_string());
        }
        return Ok(());
    }
    if metadata.removed.contains(&caller.node) && !is_member {
        return denied(removal_message(caller.node));
    }
    if !caller.is_authenticated {
        return denied(format!("node {id} does not know the cluster's secret"));
    }
    if !positions.verify_own(caller.node, caller.seen) && caller.is_peer {
        return Err(AdmissionError::Retry(format!(
            "data directory rollback detected on node {}: its replicas must give up their votes first",
            own.node.0
        )));
    }
    if caller.is_peer && !positions.confirm_by(caller.node) {
        return Err(AdmissionError::Retry(format!(
            "node {} runs on a copied data directory and waits for all members to confirm it",
            own.node.0
        )));
    }
    // A peer that knows the cluster secret is a member, even if the local metadata does not list it
    // yet.
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use jindou_storage::MemoryLog;

    use super::{
        super::{
            metadata::{Member, MemberStatus},
            tests::settings,
        },
        *,
    };

    fn bootstrapped() -> Metadata {
        let member = Member {
            addr: "h:2".into(),
            api_url: String::new(),
            status: MemberStatus::Joined,
            created_at: 0,
        };
        Metadata {
            cluster_id: 7,
            secret: Some("s".into()),
            nodes: [(NodeId(2), member)].into(),
            removed: [NodeId(3)].into(),
            ..Metadata::default()
        }
    }

    fn try_admit(
        metadata: &Metadata,
        node: u64,
        cluster_id: u64,
        is_authenticated: bool,
        is_peer: bool,
    ) -> Result<(), AdmissionError> {
        let positions = DiskPositions::new(Arc::new(MemoryLog::new()));
        let caller =
            PeerHello { node: NodeId(node), cluster_id, is_authenticated, is_peer, seen: 0 };
        admit(&settings(1), metadata, &positions, &caller)
    }

    #[track_caller]
    fn assert_denied(verdict: &Result<(), AdmissionError>, expected: &str) {
        assert!(
            matches!(verdict, Err(AdmissionError::Denied(text)) if text.contains(expected)),
            "{verdict:?}"
        );
    }

    #[track_caller]
    fn assert_retry(verdict: &Result<(), AdmissionError>) {
        assert!(matches!(verdict, Err(AdmissionError::Retry(_))), "{verdict:?}");
    }

    #[test]
    fn before_bootstrap_only_requests_from_listed_nodes_are_admitted() {
        let nothing = Metadata::default();
        assert_eq!(try_admit(&nothing, 2, 0, false, false), Ok(()));
        assert_eq!(
            try_admit(&nothing, 2, 9, false, false),
            Ok(()),
            "the peer already has a cluster"
        );
        assert_denied(&try_admit(&nothing, 3, 0, false, false), "cluster.initNodes");
        assert_denied(&try_admit(&nothing, 5_000, 0, false, false), "1 to 1023");
        assert_retry(&try_admit(&nothing, 2, 0, false, true));
        assert_retry(&try_admit(&nothing, 2, 9, false, true));
    }

    #[test]
    fn members_get_links_and_empty_nodes_only_requests() {
        let cluster = bootstrapped();
        assert_eq!(try_admit(&cluster, 2, 7, true, true), Ok(()));
        assert_eq!(try_admit(&cluster, 2, 0, false, false), Ok(()), "wiped");
        assert_retry(&try_admit(&cluster, 2, 0, false, true));
        assert_eq!(try_admit(&cluster, 9, 0, false, false), Ok(()), "joining");
        assert_denied(&try_admit(&cluster, 2, 7, false, true), "secret");
    }

    #[test]
    fn only_removed_nodes_are_rejected_as_removed() {
        let cluster = bootstrapped();
        assert_denied(&try_admit(&cluster, 3, 7, true, true), "was removed");
        assert_eq!(try_admit(&cluster, 9, 7, true, true), Ok(()), "it joined a moment ago");
    }
}
