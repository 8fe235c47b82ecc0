//! Peer admission: decides from a node's handshake whether to accept its link.

use jindou_core::id::NodeId;

use super::{host::Settings, metadata::Metadata, positions::Positions};

/// The handshake fields that admission depends on.
#[derive(Clone, Copy, Debug)]
pub struct Caller {
    pub node: NodeId,
    /// The peer's cluster ID; 0 if it has none.
    pub cluster_id: u64,
    /// Both ends know the same secret.
    pub is_proven: bool,
    /// The peer wants a member link rather than a one-off request.
    pub is_peer: bool,
    /// The highest position of this node's disk that the peer has seen; 0 if none.
    pub seen: u64,
}

/// The reason for rejecting a link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refused {
    /// A retry may succeed shortly.
    Later(String),
    /// An operator must intervene; the message says how.
    Stranger(String),
    /// The two nodes are on different sides of a history fork.
    Forked(String),
}

/// Accepts or rejects a link. The link layer has already made the checks that need no membership:
/// cluster ID, slot layout, wrong secret and duplicate node ID.
///
/// # Errors
/// The rejection, with a message for the peer's log.
pub fn admit(
    own: &Settings,
    metadata: &Metadata,
    positions: &Positions,
    caller: &Caller,
) -> Result<(), Refused> {
    let id = caller.node.0;
    let stranger = |text: String| Err(Refused::Stranger(text));
    if !(1..=1023).contains(&id) {
        return stranger(format!("node ID {id} is outside the range 1 to 1023"));
    }
    let is_member = metadata.nodes.contains_key(&caller.node);
    if metadata.cluster_id == 0 {
        if caller.is_peer {
            return Err(Refused::Later(format!("node {} has not joined a cluster yet", own.node.0)));
        }
        let is_invited = own.members.iter().any(|(node, _)| *node == caller.node);
        if is_invited || own.seed.is_some() {
            return Ok(());
        }
        return stranger(format!(
            "node {id} is not in the cluster.initNodes of node {}: the list must be the same on every node",
            own.node.0
        ));
    }
    if caller.cluster_id == 0 {
        if caller.is_peer {
            return Err(Refused::Later(format!(
                "node {id} is not a member yet: it must join first"
            )));
        }
        if !is_member && own.addr.is_none() {
            return stranger(format!(
                "node {} cannot accept joins: cluster.serverAddr (WK_CLUSTER_SERVERADDR) is not set",
                own.node.0
            ));
        }
        return Ok(());
    }
    if metadata.removed.contains(&caller.node) && !is_member {
        return stranger(format!(
            "node {id} was removed from the cluster: to join again, start it on an empty directory"
        ));
    }
    if metadata.secret.is_some() && !caller.is_proven {
        return stranger(format!("node {id} does not know the cluster's secret"));
    }
    if !positions.bears(caller.node, caller.seen) && caller.is_peer {
        return Err(Refused::Later(format!(
            "data directory rollback detected on node {}: its replicas must give up their votes first",
            own.node.0
        )));
    }
    if caller.is_peer && !positions.confirm_by(caller.node) {
        return Err(Refused::Later(format!(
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
            metadata::{Member, Status},
            tests::settings,
        },
        *,
    };

    fn founded() -> Metadata {
        let member = Member {
            addr: "h:2".into(),
            api_url: String::new(),
            status: Status::Joined,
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

    fn judge(
        metadata: &Metadata,
        node: u64,
        cluster_id: u64,
        is_proven: bool,
        is_peer: bool,
    ) -> Result<(), Refused> {
        let positions = Positions::new(Arc::new(MemoryLog::new()));
        let caller = Caller { node: NodeId(node), cluster_id, is_proven, is_peer, seen: 0 };
        admit(&settings(1), metadata, &positions, &caller)
    }

    #[track_caller]
    fn refused(judged: &Result<(), Refused>, word: &str) {
        assert!(
            matches!(judged, Err(Refused::Stranger(text)) if text.contains(word)),
            "{judged:?}"
        );
    }

    #[track_caller]
    fn later(judged: &Result<(), Refused>) {
        assert!(matches!(judged, Err(Refused::Later(_))), "{judged:?}");
    }

    #[test]
    fn before_there_is_a_cluster_those_of_the_list_may_ask_and_nobody_has_links() {
        let nothing = Metadata::default();
        assert_eq!(judge(&nothing, 2, 0, false, false), Ok(()));
        assert_eq!(judge(&nothing, 2, 9, false, false), Ok(()), "the peer already has a cluster");
        refused(&judge(&nothing, 3, 0, false, false), "cluster.initNodes");
        refused(&judge(&nothing, 5_000, 0, false, false), "1 to 1023");
        later(&judge(&nothing, 2, 0, false, true));
        later(&judge(&nothing, 2, 9, false, true));
    }

    #[test]
    fn a_cluster_has_links_with_its_members_and_answers_those_who_have_nothing() {
        let cluster = founded();
        assert_eq!(judge(&cluster, 2, 7, true, true), Ok(()));
        assert_eq!(judge(&cluster, 2, 0, false, false), Ok(()), "wiped");
        later(&judge(&cluster, 2, 0, false, true));
        assert_eq!(judge(&cluster, 9, 0, false, false), Ok(()), "joining");
        refused(&judge(&cluster, 2, 7, false, true), "secret");
    }

    #[test]
    fn only_who_was_removed_is_told_so() {
        let cluster = founded();
        refused(&judge(&cluster, 3, 7, true, true), "was removed");
        assert_eq!(judge(&cluster, 9, 7, true, true), Ok(()), "it joined a moment ago");
    }
}
