//! Which nodes may join a cluster, and what others get from its port.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    time::Duration,
};

use jindou_core::release::CURRENT;
use jindou_testkit::{
    cluster::{SHARED_MACHINE, TestCluster},
    eventually, file_search,
    node::Node,
};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use serde_json::{Value, json};

use crate::{FEW_GROUPS, acked::AckedMessages};

/// The group count of [`FEW_GROUPS`].
const GROUP_COUNT: u16 = 4;

// Frame kinds of the link protocol.
const HELLO: u8 = 1;
const CHALLENGE: u8 = 2;
const PROOF: u8 = 3;
const WELCOME: u8 = 4;
const CONTROL_REQUEST: u8 = 11;
const CONTROL_RESPONSE: u8 = 12;

/// Sends a frame, and returns the body of the response if it has the expected kind.
fn exchange(stream: &mut TcpStream, kind: u8, body: &[u8], expected: u8) -> Option<Vec<u8>> {
    let size = u32::try_from(body.len() + 1).unwrap();
    stream.write_all(&[&size.to_le_bytes()[..], &[kind], body].concat()).ok()?;
    let mut size = [0; 4];
    stream.read_exact(&mut size).ok()?;
    let mut frame = vec![0; u32::from_le_bytes(size) as usize];
    stream.read_exact(&mut frame).ok()?;
    (frame[0] == expected).then(|| frame.split_off(1))
}

/// Sends a control request as an empty node without a secret that claims this ID.
fn request_as(id: u64, to: &Node, request: &Value) -> Value {
    let hello = [
        &b"JNDU"[..],
        &[1, CURRENT.link_version, 1], // Versions, and the purpose: one request.
        &0_u16.to_le_bytes(),          // Target shard.
        &id.to_le_bytes(),
        &7_u64.to_le_bytes(), // Incarnation.
        &0_u16.to_le_bytes(), // Shard.
        &1_u16.to_le_bytes(), // Shard count.
        &GROUP_COUNT.to_le_bytes(),
        &[0; 8 + 1 + 32], // No cluster ID, no secret, and the nonce.
    ]
    .concat();
    let request = [&[0; 8][..], request.to_string().as_bytes()].concat();
    // The handshake fails while the real node has a link.
    eventually("a control response", || {
        let mut stream = TcpStream::connect(to.cluster()).ok()?;
        stream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        exchange(&mut stream, HELLO, &hello, CHALLENGE)?;
        exchange(&mut stream, PROOF, &[], WELCOME)?;
        let response = exchange(&mut stream, CONTROL_REQUEST, &request, CONTROL_RESPONSE)?;
        Some(serde_json::from_slice(&response[8..]).unwrap())
    })
}

/// Whether a node's files contain a message of [`AckedMessages`].
fn has_messages(node: &Node) -> bool {
    !file_search::search(&node.data(), &["message 1".to_owned()]).is_empty()
}

/// Starts an empty node that claims the ID and address of the one at `index`, but listens elsewhere.
fn start_impostor(cluster: &TestCluster, index: usize) -> TestCluster {
    let node = Node::prepare(&[&SHARED_MACHINE, FEW_GROUPS].concat());
    let mut impostor = TestCluster::of([node], cluster.id(index));
    impostor[0].set("WK_CLUSTER_SERVERADDR", &cluster[index].cluster());
    impostor[0].set("WK_CLUSTER_SEED", &cluster.member(0));
    impostor[0].launch();
    impostor
}

#[track_caller]
fn assert_not_admitted(node: &Node) {
    assert!(!node.log().contains("joined the cluster") && !has_messages(node));
}

#[test]
fn unlisted_node_waits_until_it_is_added() {
    let mut cluster = TestCluster::prepare(2, FEW_GROUPS);
    cluster[0].restart();
    let mut written = AckedMessages::default();
    written.write(&cluster[0], 24);
    let add = |cluster: &TestCluster, member: &str| {
        let output = cluster.run_cli(0, &["cluster", "add", member]);
        assert!(output.status.success(), "{output:?}");
    };
    // Neither its ID nor its address suffices.
    add(&cluster, "2@127.0.0.1:1");
    add(&cluster, &format!("3@{}", cluster[1].cluster()));
    cluster.set_seed(1, 0);
    cluster[1].launch();
    let command = format!("`jindou cluster add {}`", cluster.member(1));
    cluster.await_readyz(1, &command);
    eventually("the command in the log", || cluster[1].log().contains(&command).then_some(()));
    assert_not_admitted(&cluster[1]);
    assert_eq!(cluster.info(0)["nodes"].as_array().unwrap().len(), 1);

    add(&cluster, &cluster.member(1));
    cluster[1].wait_ready();
    cluster.await_replicas(0, 2);
    written.check(&cluster[1]);
    eventually("the messages on its disk", || has_messages(&cluster[1]).then_some(()));
    let is_audited = |line: &str| line.contains("node_add") && line.contains(&cluster[1].cluster());
    assert!(cluster[0].log().lines().any(is_audited));
}

#[test]
fn impostor_of_an_added_node_receives_nothing() {
    let mut cluster = TestCluster::prepare(2, FEW_GROUPS);
    cluster[0].restart();
    AckedMessages::default().write(&cluster[0], 24);
    cluster.invite(1, 0);
    // The real node is empty and responds at its address, but does not reach the member.
    cluster[1].set("WK_CLUSTER_SEED", "1@127.0.0.1:1");
    cluster[1].launch();
    let impostor = start_impostor(&cluster, 1);
    impostor.await_readyz(0, &format!("another process responds at {}", cluster[1].cluster()));
    assert_not_admitted(&impostor[0]);

    // Nothing that the real node tells a stranger proves its address.
    let introduced = request_as(1, &cluster[1], &json!({"ask": "introduce", "own": {}}));
    for field in ["disk", "disk_digest"] {
        let join = json!({
            "ask": "enter", "node": 2, "addr": cluster[1].cluster(), "api_url": "",
            "fingerprint": introduced["own"]["fingerprint"], "blank": true,
            "format": CURRENT.entry_format, "disk": introduced["own"][field],
        });
        eventually("a rejection", || {
            let response = request_as(2, &cluster[0], &join);
            response["reason"].as_str().unwrap().contains("another process").then_some(())
        });
    }
    assert_eq!(cluster.info(0)["nodes"].as_array().unwrap().len(), 1);
}

#[test]
fn wiped_member_is_replaced_only_at_its_address() {
    let mut cluster = TestCluster::start(3, FEW_GROUPS);
    let mut written = AckedMessages::default();
    written.write(&cluster[0], 24);
    cluster[2].kill();
    cluster[2].wipe();
    let impostor = start_impostor(&cluster, 2);
    impostor.await_readyz(0, &format!("cannot reach this node at {}", cluster[2].cluster()));
    cluster[2].restart();
    cluster.await_replicas(0, 3);
    written.check(&cluster[2]);
    assert_not_admitted(&impostor[0]);
}

#[test]
fn claiming_a_member_id_grants_no_request() {
    let mut cluster = TestCluster::start(3, FEW_GROUPS);
    cluster[2].kill();
    let introduced = request_as(3, &cluster[0], &json!({"ask": "introduce", "own": {}}));
    let join = |node: u64, addr: &str, blank: bool| {
        json!({
            "ask": "enter", "node": node, "addr": addr, "api_url": "", "blank": blank,
            "fingerprint": introduced["own"]["fingerprint"], "format": CURRENT.entry_format,
        })
    };
    for (request, reason) in [
        (json!({"ask": "logs", "slot": 65_535, "limit": 100}), "not authenticated"),
        (json!({"ask": "report", "asked": "{}"}), "not authenticated"),
        (json!({"ask": "groups"}), "not authenticated"),
        (json!({"ask": "close", "slot": 0}), "not authenticated"),
        (json!({"ask": "set_voters", "slot": 0, "voters": [1]}), "not authenticated"),
        (
            json!({"ask": "node", "node": 3, "change": {"replace": {"addr": "127.0.0.1:1"}}}),
            "not authenticated",
        ),
        (join(4, "127.0.0.1:1", true), "not authenticated"),
        (join(3, "127.0.0.1:1", false), "is registered at"),
        (join(3, &cluster[2].cluster(), true), "cannot prove its address"),
    ] {
        let response = request_as(3, &cluster[0], &request);
        let is_rejected = response["reason"].as_str().is_some_and(|text| text.contains(reason));
        assert!(is_rejected, "{request}: {response}");
    }
}

/// The cluster secret is derived from the disk IDs.
#[test]
fn bootstrap_reveals_no_disk_id_to_a_stranger() {
    let mut cluster = TestCluster::prepare(3, FEW_GROUPS);
    cluster.set_init_nodes();
    cluster[..2].iter_mut().for_each(Node::launch);
    cluster.await_readyz(0, "waiting for node 3");
    let second = request_as(3, &cluster[1], &json!({"ask": "introduce", "own": {}}));
    let zeros = json!(vec![0; 32]);
    assert_eq!(second["own"]["disk"], zeros);
    for id in [2, 3] {
        for disk in [&zeros, &second["own"]["disk_digest"]] {
            let own = json!({"disk": disk, "disk_digest": second["own"]["disk_digest"]});
            let first = request_as(id, &cluster[0], &json!({"ask": "introduce", "own": own}));
            assert_eq!(first["own"]["disk"], zeros);
        }
    }
    cluster[2].launch();
    cluster.wait_all();
}

fn assert_joins_unlisted(mut cluster: TestCluster) {
    cluster[0].restart();
    cluster.set_seed(1, 0);
    cluster[1].restart();
    cluster.await_replicas(0, 2);
}

#[test]
fn node_with_the_secret_needs_no_command() {
    let settings = [FEW_GROUPS, &[("WK_CLUSTER_SECRET", "the-right-secret-0123")]].concat();
    assert_joins_unlisted(TestCluster::prepare(2, &settings));
}

#[test]
fn node_with_a_certificate_needs_no_command() {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    let mut cluster = TestCluster::prepare(2, FEW_GROUPS);
    for node in cluster.iter_mut() {
        let (key, addr) = (KeyPair::generate().unwrap(), node.cluster());
        let host = addr.rsplit_once(':').unwrap().0.to_owned();
        let cert = CertificateParams::new([host]).unwrap().signed_by(&key, &ca).unwrap();
        for (name, pem) in [
            ("WK_CLUSTER_TLS_CERTFILE", cert.pem()),
            ("WK_CLUSTER_TLS_KEYFILE", key.serialize_pem()),
            ("WK_CLUSTER_TLS_CAFILE", ca.pem()),
        ] {
            let path = node.dir().join(name);
            fs::write(&path, pem).unwrap();
            node.set(name, path.to_str().unwrap());
        }
    }
    assert_joins_unlisted(cluster);
}
