//! TLS links: traffic and certificate verification.

use std::{
    io::{self, Read, Write},
    net::{SocketAddr, TcpStream},
    sync::Arc,
};

use bytes::Bytes;
use jindou_core::{
    effect::{PeerState, RemoteTarget},
    model::id::{NodeId, ShardId},
};
use jindou_net::{
    ClusterSecret, DriverKind, LinkError, LinkTls, PemFile, RejectionCode, TlsError,
    link::{
        frame::{Frame, FrameReader},
        hello::Hello,
    },
};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, SanType,
};
use rustls::{
    ClientConfig, ClientConnection, RootCertStore, StreamOwned,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject},
};

use super::cluster::{LinkEvent, Node, NodeBuilder, hello, numbers, send};
use crate::common::{TIMEOUT, connect, drivers, is_closed, wait_until};

const OTHER_IS_TLS: &str = "the peer uses TLS: cluster.tls must be set on all nodes or none";
const OTHER_IS_PLAIN: &str =
    "the peer does not use TLS: cluster.tls must be set on all nodes or none";

/// A test CA.
struct Authority(CertifiedIssuer<'static, KeyPair>);

/// A certificate and its key, in PEM form.
struct Pair {
    certificate: String,
    key: String,
}

impl Authority {
    fn new() -> Self {
        Self::named("a")
    }

    fn named(name: &str) -> Self {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
    }

    /// Issues a node certificate for `names`.
    fn pair(&self, names: &[&str]) -> Pair {
        self.pair_of(names, &[])
    }

    /// Like `pair`, with URI alternative names.
    fn pair_of(&self, names: &[&str], uris: &[&str]) -> Pair {
        let names: Vec<_> = names.iter().map(|&name| name.to_owned()).collect();
        let mut params = CertificateParams::new(names).unwrap();
        let uris = uris.iter().map(|&uri| SanType::URI(uri.try_into().unwrap()));
        params.subject_alt_names.extend(uris);
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.0).unwrap().pem();
        Pair { certificate, key: key.serialize_pem() }
    }

    fn node(&self) -> LinkTls {
        self.pair(&["127.0.0.1"]).tls(self).unwrap()
    }
}

impl Pair {
    /// Builds a configuration that trusts `authority`.
    fn tls(&self, authority: &Authority) -> Result<LinkTls, TlsError> {
        tls(&self.certificate, &self.key, &authority.0.pem())
    }
}

fn tls(certificate: &str, key: &str, authority: &str) -> Result<LinkTls, TlsError> {
    LinkTls::new(
        PemFile { name: "node.crt", bytes: certificate.as_bytes() },
        PemFile { name: "node.key", bytes: key.as_bytes() },
        PemFile { name: "ca.crt", bytes: authority.as_bytes() },
    )
}

fn node(driver: DriverKind, node: u64, shard_count: u16, tls: Option<LinkTls>) -> Node {
    let mut plan = NodeBuilder::new(driver, node, shard_count);
    plan.settings.tls = tls;
    plan.start()
}

#[test]
fn nodes_with_tls_carry_requests_and_envelopes_of_all_sizes() {
    const COUNT: u64 = 3_000;
    let authority = Authority::new();
    for driver in drivers() {
        let plan = |node, shard_count| {
            let mut plan = NodeBuilder::new(driver, node, shard_count);
            plan.settings.tls = Some(authority.node());
            plan.secret = Some(ClusterSecret::configured(&b"one"[..]));
            plan
        };
        let (a, b) = (plan(1, 2).start(), plan(2, 3).start());
        a.dial(2, b.address);
        b.dial(1, a.address);
        a.wait_for_peer(2, |s| s == PeerState::Up { incarnation: 200, shard_count: 3 });
        b.wait_for_up(1);
        for shard in 0..3 {
            let place = RemoteTarget::Shard(ShardId(shard));
            let small = move |links: &jindou_net::Links| {
                links.call(NodeId(2), 5, place, Bytes::from_static(b"body"))
            };
            assert_eq!(a.wait_on(1, small).unwrap(), format!("1 {shard} 5 body"));
            let big = Bytes::from(vec![7; 4 << 20]);
            let sent = big.clone();
            let request = move |links: &jindou_net::Links| links.call(NodeId(2), 5, place, sent);
            let response = a.wait_on(0, request).unwrap();
            assert_eq!(response.slice(response.len() - big.len()..), big);
        }
        let huge = Bytes::from(vec![7; 16 << 20]);
        let place = RemoteTarget::Shard(ShardId(1));
        let outcome = b.wait_on(0, move |links| links.call(NodeId(1), 9, place, huge));
        assert!(matches!(outcome, Err(LinkError::TooLarge { .. })));
        // Numbers, and between them one envelope of 4 MiB, in order.
        a.post(1, |links| {
            assert!(send(links, 2, 2, 0..COUNT));
            let place = RemoteTarget::Shard(ShardId(2));
            let fill = |out: &mut Vec<u8>| {
                for number in COUNT..COUNT + (4 << 20) / 8 {
                    out.extend_from_slice(&number.to_le_bytes());
                }
            };
            assert!(links.send(NodeId(2), place, fill).is_ok());
            let next = COUNT + (4 << 20) / 8;
            assert!(send(links, 2, 2, next..next + COUNT));
        });
        let mut next = 0;
        while next < 2 * COUNT + (4 << 20) / 8 {
            b.wait_for(|seen| match seen {
                LinkEvent::Envelopes { shard: 2, body, .. } => {
                    for number in numbers(&body) {
                        assert_eq!(number, next);
                        next += 1;
                    }
                    Some(())
                }
                _ => None,
            });
        }
        let at = b.address.to_string();
        let response = a.wait_on(0, move |links| links.control_at(at, Bytes::from_static(b"x")));
        assert_eq!(response.unwrap(), (NodeId(2), Bytes::from_static(b"1 x")));
        assert_eq!(a.on(0, |links| links.status()[0].resets), 0);
    }
}

#[test]
fn certificate_must_match_host() {
    let authority = Authority::new();
    for driver in drivers() {
        let named = authority.pair(&["localhost"]).tls(&authority).unwrap();
        let (a, b) = (node(driver, 1, 1, Some(authority.node())), node(driver, 2, 2, Some(named)));
        a.dial(2, b.address);
        let rejection = a.wait_for_rejection();
        assert_eq!(rejection.code, RejectionCode::Tls);
        assert!(rejection.text.contains("invalid peer certificate"), "{rejection}");
        assert!(rejection.text.contains("not valid for name"), "{rejection}");
        let at = format!("localhost:{}", b.address.port());
        a.on(0, |links| links.set_peer(NodeId(2), Some(at)));
        a.wait_for_up(2);
        let at = format!("no_such_name!:{}", b.address.port());
        let response = a.wait_on(0, move |links| links.control_at(at, Bytes::new()));
        assert!(matches!(response, Err(LinkError::Rejected(_))), "{response:?}");
    }
}

#[test]
fn certificate_is_bound_to_node_id() {
    let authority = Authority::new();
    let of = |uris: &[&str]| authority.pair_of(&["127.0.0.1"], uris).tls(&authority).unwrap();
    let first = of(&["https://example.com/", "jindou://node/1"]);
    for driver in drivers() {
        let a = node(driver, 1, 2, Some(first.clone()));
        // Uses node 1's key under its own node ID.
        let thief = node(driver, 2, 2, Some(first.clone()));
        let c = node(driver, 3, 1, Some(of(&["jindou://node/30", "jindou://node/3"])));
        let unnamed = node(driver, 4, 1, Some(authority.node()));
        for (dialer, other, address) in [(&thief, 3, c.address), (&c, 2, thief.address)] {
            dialer.dial(other, address);
            let rejection = dialer.wait_for_rejection();
            assert_eq!(rejection.code, RejectionCode::Tls);
            let text = "node 2 presented a certificate that belongs to jindou://node/1";
            assert!(rejection.text.contains(text), "{rejection}");
            let at = address.to_string();
            let response = dialer.wait_on(0, move |links| links.control_at(at, Bytes::new()));
            assert!(matches!(response, Err(LinkError::Rejected(_))), "{response:?}");
        }
        for dialer in [&c, &unnamed] {
            dialer.dial(1, a.address);
            dialer.wait_for_up(1);
        }
        // If node IDs are required, certificates without one are rejected.
        let strict = of(&["jindou://node/5"]).for_node(NodeId(5), true).unwrap();
        let strict = node(driver, 5, 1, Some(strict));
        unnamed.dial(5, strict.address);
        let rejection = unnamed.wait_for_rejection();
        assert!(rejection.text.contains("lacks the name jindou://node/4"), "{rejection}");
        c.dial(5, strict.address);
        c.wait_for_up(5);
    }
    assert!(first.clone().for_node(NodeId(1), true).is_ok());
    assert!(
        first.for_node(NodeId(2), false).is_err(),
        "another node's certificate must fail startup"
    );
    assert!(authority.node().for_node(NodeId(1), false).is_ok());
    assert!(authority.node().for_node(NodeId(1), true).is_err());
}

#[test]
fn untrusted_ca_is_rejected() {
    let authority = Authority::new();
    let others = [Authority::named("b"), Authority::new()];
    for (driver, other) in drivers().into_iter().flat_map(|d| others.iter().map(move |o| (d, o))) {
        let b = node(driver, 2, 2, Some(authority.node()));
        // Neither side trusts the other.
        let a = node(driver, 1, 1, Some(other.node()));
        // Trusts the cluster, but presents an untrusted certificate.
        let presented = other.pair(&["127.0.0.1"]).tls(&authority).unwrap();
        let c = node(driver, 3, 1, Some(presented));
        for (dialer, text) in
            [(&a, "invalid peer certificate"), (&c, "the peer rejected this node's certificate")]
        {
            dialer.dial(2, b.address);
            let rejection = dialer.wait_for_rejection();
            assert_eq!(rejection.code, RejectionCode::Tls);
            assert!(rejection.text.contains(text), "{rejection}");
            assert!(!dialer.on(0, |links| links.is_up(NodeId(2))));
        }
        let rejections =
            || b.counters().iter().map(|counters| counters.link_rejections.get()).sum();
        wait_until(
            || {
                let count: u64 = rejections();
                count >= 2
            },
            || "not counted".to_owned(),
        );
        let d = node(driver, 4, 1, Some(authority.node()));
        d.dial(2, b.address);
        d.wait_for_up(2);
    }
}

#[test]
fn tls_mismatch_is_reported_on_both_sides() {
    let authority = Authority::new();
    for driver in drivers() {
        let (a, b) = (node(driver, 1, 1, None), node(driver, 2, 2, Some(authority.node())));
        a.dial(2, b.address);
        b.dial(1, a.address);
        let rejection = a.wait_for_rejection();
        assert_eq!((rejection.code, rejection.text.as_str()), (RejectionCode::Tls, OTHER_IS_TLS));
        let rejection = b.wait_for_rejection();
        assert_eq!(rejection.code, RejectionCode::Tls);
        assert!(rejection.text.ends_with(OTHER_IS_PLAIN), "{rejection}");
        let at = b.address.to_string();
        let response = a.wait_on(0, move |links| links.control_at(at, Bytes::from_static(b"x")));
        assert!(matches!(response, Err(LinkError::Rejected(_))), "{response:?}");
        let at = a.address.to_string();
        let response = b.wait_on(0, move |links| links.control_at(at, Bytes::from_static(b"x")));
        assert!(matches!(response, Err(LinkError::Rejected(_))), "{response:?}");
        for (node, other) in [(&a, 2), (&b, 1)] {
            assert!(!node.on(0, move |links| links.is_up(NodeId(other))));
            assert_eq!(node.counters()[0].links_accepted.get(), 0);
        }
    }
}

type Stream = StreamOwned<ClientConnection, TcpStream>;

/// Connects as a member over TLS and completes the handshake.
fn handshake(authority: &Authority, address: SocketAddr, hello: &Hello) -> Stream {
    let pair = authority.pair(&["127.0.0.1"]);
    let mut roots = RootCertStore::empty();
    roots.add(authority.0.der().clone()).unwrap();
    let provider = Arc::new(jindou_net::tls_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(roots)
        .with_client_auth_cert(
            vec![CertificateDer::from_pem_slice(pair.certificate.as_bytes()).unwrap()],
            PrivateKeyDer::from_pem_slice(pair.key.as_bytes()).unwrap(),
        )
        .unwrap();
    let name = ServerName::from(address.ip());
    let connection = ClientConnection::new(Arc::new(config), name).unwrap();
    let stream = connect(address);
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut stream = StreamOwned::new(connection, stream);
    send_frame(&mut stream, &Frame::Hello(hello.encode().into()));
    let mut reader = FrameReader::new(1 << 24);
    assert!(matches!(recv_frame(&mut stream, &mut reader), Some(Frame::Challenge(_))));
    send_frame(&mut stream, &Frame::Proof(Bytes::new()));
    assert_eq!(recv_frame(&mut stream, &mut reader), Some(Frame::Welcome));
    stream
}

fn send_frame(stream: &mut Stream, frame: &Frame) {
    let mut bytes = Vec::new();
    frame.encode(&mut bytes);
    stream.write_all(&bytes).unwrap();
}

/// The next frame; `None`: the link was closed.
fn recv_frame(stream: &mut Stream, reader: &mut FrameReader) -> Option<Frame> {
    let mut buffer = [0; 4096];
    loop {
        if let Some(frame) = reader.next().unwrap() {
            return Some(frame);
        }
        match stream.read(&mut buffer) {
            Ok(0) => return None,
            Ok(size) => reader.push(&buffer[..size]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => {
                let is_over = [io::ErrorKind::ConnectionReset, io::ErrorKind::UnexpectedEof];
                assert!(is_over.contains(&error.kind()), "{error}");
                return None;
            }
        }
    }
}

#[test]
fn garbage_after_the_handshake_closes_that_link_only() {
    let authority = Authority::new();
    for driver in drivers() {
        let mut plan = NodeBuilder::new(driver, 1, 1);
        plan.settings.tls = Some(authority.node());
        plan.settings.frame_size_max = 1 << 20;
        let a = plan.start();
        let b = node(driver, 3, 1, Some(authority.node()));
        b.dial(1, a.address);
        b.wait_for_up(1);
        let accepted = |count| {
            let counter = &a.counters()[0].links_accepted;
            wait_until(|| counter.get() == count, || format!("{} links", counter.get()));
        };
        // Three cases: an invalid record, a record encrypted with another key, and an oversized
        // frame in a valid record.
        let garbage: [&[u8]; 2] =
            [&[0xAA; 64], &[[0x17, 3, 3, 0, 32].as_slice(), &[7; 32]].concat()];
        for bytes in garbage {
            let mut stream = handshake(&authority, a.address, &hello(2, 5));
            accepted(2);
            stream.sock.write_all(bytes).unwrap();
            assert_eq!(recv_frame(&mut stream, &mut FrameReader::new(1 << 24)), None);
            accepted(1);
        }
        let mut stream = handshake(&authority, a.address, &hello(2, 5));
        send_frame(&mut stream, &Frame::Ping { time_ms: 5, disk: 0, run: [0; 2] });
        let mut reader = FrameReader::new(1 << 24);
        assert_eq!(recv_frame(&mut stream, &mut reader), Some(Frame::Pong(5)));
        stream.write_all(&((1 << 20) + 1_u32).to_le_bytes()).unwrap();
        assert_eq!(recv_frame(&mut stream, &mut reader), None);
        accepted(1);
        assert_eq!(b.on(0, |links| links.status()[0].resets), 0);
        assert!(b.on(0, |links| links.is_up(NodeId(1))));
    }
}

/// Output queued for a shard that stops reading is bounded.
#[test]
fn slow_peer_resets_only_its_bundle() {
    let authority = Authority::new();
    for driver in drivers() {
        let mut plan = NodeBuilder::new(driver, 1, 1);
        plan.settings.tls = Some(authority.node());
        plan.settings.timeout_ms = 60_000;
        plan.settings.output_size_max = 8 << 20;
        let a = plan.start();
        let b = node(driver, 2, 1, Some(authority.node()));
        let c = node(driver, 3, 1, Some(authority.node()));
        a.dial(2, b.address);
        a.wait_for_up(2);
        a.dial(3, c.address);
        a.wait_for_up(3);
        let (wake, woken) = flume::bounded::<()>(0);
        b.post(0, move |_| {
            let _ = woken.recv();
        });
        let place = RemoteTarget::Shard(ShardId(0));
        let mut sent = 0;
        while a.on(0, move |links| {
            let fill = |out: &mut Vec<u8>| out.resize(out.len() + (1 << 20), 5);
            links.send(NodeId(2), place, fill).is_ok()
        }) {
            sent += 1;
            assert!(sent < 100, "output limit not enforced");
            assert!(a.on(0, |links| links.status()[0].queue_size) <= 9 << 20);
        }
        assert!(sent >= 8);
        a.wait_for_peer(2, |state| state == PeerState::Down);
        drop(wake);
        assert!(a.on(0, |links| links.is_up(NodeId(3))));
        a.wait_for_up(2);
    }
}

#[test]
fn stalled_handshake_times_out() {
    let authority = Authority::new();
    for driver in drivers() {
        let mut plan = NodeBuilder::new(driver, 1, 2);
        plan.settings.tls = Some(authority.node());
        plan.settings.handshake_ms = 300;
        let a = plan.start();
        for begin in [&b""[..], &[0x16], &[0x16, 3, 1, 2, 0], &[0x16, 3, 1, 2, 0, 1, 0, 1, 252]] {
            let mut stream = connect(a.address);
            stream.write_all(begin).unwrap();
            assert!(is_closed(&mut stream));
        }
        let b = node(driver, 2, 1, Some(authority.node()));
        b.dial(1, a.address);
        b.wait_for_up(1);
    }
}

#[test]
fn errors_name_invalid_files() {
    let (authority, other) = (Authority::new(), Authority::new());
    let (pair, second) = (authority.pair(&["a"]), other.pair(&["b"]));
    let ca = authority.0.pem();
    let (certificate, key) = (pair.certificate.as_str(), pair.key.as_str());
    let cut = &certificate[..certificate.len() / 2];
    let broken = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    for (certificate, key, ca, texts) in [
        ("", key, ca.as_str(), ["node.crt", "certificate"]),
        (cut, key, &ca, ["node.crt", "END line"]),
        (certificate, certificate, &ca, ["node.key", "private key"]),
        (certificate, &second.key, &ca, ["node.crt and node.key", "keys"]),
        (broken, key, &ca, ["node.crt", "certificate"]),
        (certificate, key, "hello", ["ca.crt", "certificate"]),
        (certificate, key, broken, ["ca.crt", "certificate"]),
    ] {
        let error = tls(certificate, key, ca).unwrap_err().to_string();
        assert!(texts.iter().all(|text| error.contains(text)), "{error}");
        println!("{error}");
    }
    assert!(pair.tls(&authority).is_ok());
}
