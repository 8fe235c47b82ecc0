//! Handshake authentication and rejection messages.

use bytes::Bytes;
use jindou_core::{
    model::id::NodeId,
    release::{PREVIOUS, RELEASED},
};
use jindou_net::{
    ClusterSecret, DriverKind, LinkError, LinkRejection, Purpose, RejectionCode,
    link::{
        frame::Frame,
        hello::{Challenge, DiskPositions, Hello, VERSION_MAX},
    },
};

use super::cluster::{LinkEvent, MockPeer, Node, NodeBuilder, hello};
use crate::common::drivers;

/// Returns the rejection that `a` sends for this hello.
fn rejection_for(a: &Node, hello: &Hello) -> (RejectionCode, String) {
    let mut peer = MockPeer::dial(a.address, hello);
    let frame = match peer.recv_frame() {
        Some(Frame::Challenge(_)) => {
            peer.send_frame(&Frame::Proof(Bytes::new()));
            peer.recv_frame()
        }
        other => other,
    };
    let Some(Frame::Rejection(rejection)) = frame else {
        panic!("{frame:?}");
    };
    assert_eq!(peer.recv_frame(), None);
    (rejection.code, rejection.text)
}

#[test]
fn rejections_explain_the_remedy() {
    for driver in drivers() {
        let a = NodeBuilder::new(driver, 1, 2).start();
        let check = |hello: &Hello, code, expected: &str| {
            let (got, text) = rejection_for(&a, hello);
            assert_eq!(got, code, "{text}");
            assert!(text.contains(expected), "{text}");
        };
        let with = |change: &dyn Fn(&mut Hello)| {
            let mut hello = hello(2, 5);
            change(&mut hello);
            hello
        };
        let newer = with(&|h| (h.version_min, h.version_max) = (4, 5));
        check(&newer, RejectionCode::Version, "link versions 4 to 5");
        let itself = with(&|h| (h.side.node, h.side.incarnation) = (NodeId(1), 100));
        check(&itself, RejectionCode::Itself, "node 1 connected to itself");
        let twin = with(&|h| h.side.node = NodeId(1));
        check(&twin, RejectionCode::InUse, "each node needs its own WK_CLUSTER_NODEID");
        let other_cluster = with(&|h| h.side.cluster_id = 8);
        check(&other_cluster, RejectionCode::Cluster, "belongs to cluster 0000000000000008");
        let other_count = with(&|h| h.side.raft_group_count = 256);
        check(
            &other_count,
            RejectionCode::RaftGroupCount,
            "node 2 has 256 Raft groups but node 1 has 64",
        );
        let far = with(&|h| h.target_shard = 2);
        check(&far, RejectionCode::NoSuchShard, "node 1 has 2 shards; shard 2 does not exist");
        let outsider = with(&|h| h.side.node = NodeId(20));
        check(&outsider, RejectionCode::NotMember, "node 20 is not a member");
        // The result is the same after a handoff to another shard.
        let outsider = with(&|h| (h.side.node, h.target_shard) = (NodeId(20), 1));
        check(&outsider, RejectionCode::NotMember, "node 20 is not a member");
        // An overlapping version range is accepted, as is a new node without a cluster ID.
        let rolling = with(&|h| h.version_max = 9);
        drop(MockPeer::handshake(a.address, &rolling));
        let fresh = with(&|h| h.side.cluster_id = 0);
        drop(MockPeer::handshake(a.address, &fresh));
        let outsider = with(&|h| (h.side.node, h.purpose) = (NodeId(20), Purpose::Control));
        let mut peer = MockPeer::handshake(a.address, &outsider);
        peer.send_frame(&Frame::RaftRequest { id: 1, group: 1, body: Bytes::new() });
        assert_eq!(peer.recv_frame(), None);
    }
}

#[test]
fn older_releases_are_rejected_in_both_directions() {
    let assert_explained = |code, text: &str| {
        assert_eq!(code, RejectionCode::Version);
        for part in ["too old", "stop all nodes", PREVIOUS.name] {
            assert!(text.contains(part), "{text}");
        }
    };
    let older = RELEASED.iter().filter(|release| release.link_version < PREVIOUS.link_version);
    for (driver, release) in drivers().into_iter().cycle().zip(older) {
        let version = release.link_version;
        let a = NodeBuilder::new(driver, 1, 1).start();
        for purpose in [Purpose::Bundle, Purpose::Control] {
            let (code, text) =
                rejection_for(&a, &Hello { version_max: version, purpose, ..hello(2, 5) });
            assert_explained(code, &text);
        }

        let dial = |node| {
            let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            a.dial(node, listener.local_addr().unwrap());
            let mut peer = MockPeer::new(listener.accept().unwrap().0);
            let Some(Frame::Hello(body)) = peer.recv_frame() else { panic!("no hello") };
            assert!(Hello::decode(&body).unwrap().version_min <= version);
            peer
        };
        let mut peer = dial(2);
        let (side, disks) = (super::cluster::side(2, 5), DiskPositions::default());
        let challenge = Challenge { version, side, proof: None, disks };
        peer.send_frame(&Frame::Challenge(challenge.encode().into()));
        let rejection = a.wait_for_rejection();
        assert_explained(rejection.code, &rejection.text);
        assert_eq!(peer.recv_frame(), Some(Frame::Rejection(rejection)));

        // With another group count, those releases do not get as far as the challenge.
        let mut peer = dial(3);
        peer.send_frame(&Frame::Rejection(LinkRejection::new(RejectionCode::RaftGroupCount, "")));
        let rejection = a.wait_for_rejection();
        assert_explained(rejection.code, &rejection.text);
    }
}

#[test]
fn node_id_is_exclusive_to_one_incarnation() {
    for driver in drivers() {
        let a = NodeBuilder::new(driver, 1, 2).start();
        let first = MockPeer::handshake(a.address, &hello(2, 5));
        let mut other = hello(2, 6);
        other.target_shard = 1;
        let (code, text) = rejection_for(&a, &other);
        assert_eq!(code, RejectionCode::InUse);
        assert!(text.starts_with("node id 2 is in use by 127.0.0.1"), "{text}");
        // Control messages from the duplicate node are rejected too.
        other.purpose = Purpose::Control;
        assert_eq!(rejection_for(&a, &other).0, RejectionCode::InUse);
        drop(first);
        let mut tries = 0;
        loop {
            let mut peer = MockPeer::dial(a.address, &hello(2, 6));
            assert!(matches!(peer.recv_frame(), Some(Frame::Challenge(_))));
            peer.send_frame(&Frame::Proof(Bytes::new()));
            if peer.recv_frame() == Some(Frame::Welcome) {
                break;
            }
            tries += 1;
            assert!(tries < 100);
        }
    }
}

#[test]
fn rejection_is_reported_once_and_retried() {
    for driver in drivers() {
        let mut plan = NodeBuilder::new(driver, 1, 1);
        plan.members = Vec::new();
        let a = plan.start();
        let b = NodeBuilder::new(driver, 2, 2).start();
        b.dial(1, a.address);
        let rejection = b.wait_for_rejection();
        assert_eq!(rejection.code, RejectionCode::NotMember);
        assert_eq!(rejection.text, "node 2 is not a member: let it join first");
        super::cluster::sleep_ms(500);
        let again =
            b.events.try_iter().filter(|seen| matches!(seen, LinkEvent::Rejected { .. })).count();
        // At most one more, from the other shard.
        assert!(again <= 1);
        assert_eq!(b.on(0, |links| links.status()[0].rejection.clone()), Some(rejection));
        a.gate.0.lock().unwrap().push(2);
        b.wait_for_up(1);
        assert!(b.on(0, |links| links.status()[0].rejection.is_none()));
    }
}

#[test]
fn wrong_node_at_address_is_rejected() {
    for driver in drivers() {
        let (a, b) =
            (NodeBuilder::new(driver, 1, 1).start(), NodeBuilder::new(driver, 2, 1).start());
        a.dial(3, b.address);
        let rejection = a.wait_for_rejection();
        assert_eq!(rejection.code, RejectionCode::OtherNode);
        assert!(rejection.text.contains("is node 2, expected node 3"), "{rejection}");
    }
}

fn with_secrets(
    driver: DriverKind,
    a: Option<ClusterSecret>,
    b: Option<ClusterSecret>,
) -> (Node, Node) {
    let (mut first, mut second) = (NodeBuilder::new(driver, 1, 2), NodeBuilder::new(driver, 2, 1));
    (first.secret, second.secret) = (a, b);
    let (a, b) = (first.start(), second.start());
    b.dial(1, a.address);
    (a, b)
}

#[test]
fn secrets_must_match() {
    let configured = |secret: &'static [u8]| Some(ClusterSecret::configured(secret));
    let generated = |secret: &'static [u8]| Some(ClusterSecret::generated(secret));
    let rotating = || configured(b"two").map(|secret| secret.with_previous(&b"one"[..]));
    for driver in drivers() {
        for (ours, theirs) in [
            (configured(b"one"), configured(b"one")),
            (generated(b"one"), generated(b"one")),
            (rotating(), configured(b"one")),
            (rotating(), configured(b"two\n")),
            (configured(b"one"), rotating()),
            (configured(b"two"), rotating()),
            (generated(b"one"), None),
            (None, generated(b"one")),
            (None, None),
        ] {
            let (a, b) = with_secrets(driver, ours, theirs);
            b.wait_for_up(1);
            drop((a, b));
        }
        for (ours, theirs, expected) in [
            (configured(b"one"), configured(b"two"), "nodes 1 and 2 have different secrets"),
            (generated(b"one"), generated(b"two"), "nodes 1 and 2 have different secrets"),
            (rotating(), configured(b"three"), "nodes 1 and 2 have different secrets"),
            (configured(b"one"), None, "node 2 has no secret: set the WK_CLUSTER_SECRET"),
            (None, configured(b"one"), "node 1 has no secret: set the WK_CLUSTER_SECRET"),
        ] {
            let (a, b) = with_secrets(driver, ours, theirs);
            let rejection = b.wait_for_rejection();
            assert_eq!(rejection.code, RejectionCode::Secret);
            assert!(rejection.text.contains(expected), "{rejection}");
            let at = a.address.to_string();
            let outcome = b.wait_on(0, |links| links.control_at(at, Bytes::new()));
            assert!(matches!(outcome, Err(LinkError::Rejected(_))));
            // The node is admitted once it has the secret.
            if expected.contains("node 2 has no") {
                b.identity.set_secret(configured(b"one"));
                b.wait_for_up(1);
            }
        }
    }
}

/// Authentication is mutual: claiming to have the secret is not enough in either role.
#[test]
fn both_sides_verify_proofs() {
    for driver in drivers() {
        let mut plan = NodeBuilder::new(driver, 1, 1);
        plan.secret = Some(ClusterSecret::configured(&b"one"[..]));
        let a = plan.start();
        let mut claim = hello(2, 5);
        claim.side.has_secret = true;
        for proof in [vec![], vec![0; 32], vec![0; 64]] {
            let mut peer = MockPeer::dial(a.address, &claim);
            let Some(Frame::Challenge(body)) = peer.recv_frame() else {
                panic!();
            };
            let challenge = Challenge::decode(&body).unwrap();
            assert!(challenge.proof.is_some());
            peer.send_frame(&Frame::Proof(proof.into()));
            let Some(Frame::Rejection(rejection)) = peer.recv_frame() else {
                panic!();
            };
            assert_eq!(rejection.code, RejectionCode::Secret);
        }
        // A reflected proof is rejected.
        let mut peer = MockPeer::dial(a.address, &claim);
        let Some(Frame::Challenge(body)) = peer.recv_frame() else {
            panic!();
        };
        let proof = Challenge::decode(&body).unwrap().proof.unwrap();
        peer.send_frame(&Frame::Proof(Bytes::copy_from_slice(&proof)));
        assert!(matches!(peer.recv_frame(), Some(Frame::Rejection(_))));
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        a.dial(2, listener.local_addr().unwrap());
        let mut peer = MockPeer::new(listener.accept().unwrap().0);
        assert!(matches!(peer.recv_frame(), Some(Frame::Hello(_))));
        let mut side = super::cluster::side(2, 5);
        side.has_secret = true;
        let challenge = Challenge {
            version: VERSION_MAX,
            side,
            proof: Some([3; 32]),
            disks: DiskPositions::default(),
        };
        peer.send_frame(&Frame::Challenge(challenge.encode().into()));
        assert!(matches!(peer.recv_frame(), Some(Frame::Rejection(_))));
        assert_eq!(a.wait_for_rejection().code, RejectionCode::Secret);
    }
}
