//! Client connections with TLS on real sockets, on both drivers.

use std::{
    io::{ErrorKind, Read, Write},
    net::TcpStream,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use jindou_core::effect::{Event, Inbox, Now, Outbox, StepOutcome};
use jindou_net::{ClientTls, DriverKind, PemFile, TlsError};
use rcgen::{CertificateParams, CertifiedKey, KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::{
    ClientConfig, ClientConnection, DigitallySignedStruct, RootCertStore, SignatureScheme,
    StreamOwned, SupportedProtocolVersion,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    pki_types::{CertificateDer, ServerName, UnixTime},
    version::{TLS12, TLS13},
};

use crate::common::{
    self, IDLE, Node, NodeBuilder, TIMEOUT, drivers, echo, is_closed, wait_until, write,
};

type Client = StreamOwned<ClientConnection, TcpStream>;

fn pair(name: &str) -> CertifiedKey<KeyPair> {
    let signing_key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
    let params = CertificateParams::new(vec![name.to_owned()]).unwrap();
    let cert = params.self_signed(&signing_key).unwrap();
    CertifiedKey { cert, signing_key }
}

fn pem<'a>(name: &'a str, text: &'a str) -> PemFile<'a> {
    PemFile { name, bytes: text.as_bytes() }
}

fn tls(pair: &CertifiedKey<KeyPair>) -> ClientTls {
    let (chain, key) = (pair.cert.pem(), pair.signing_key.serialize_pem());
    ClientTls::new(pem("a.crt", &chain), pem("a.key", &key)).unwrap()
}

fn plan(driver: DriverKind, pair: &CertifiedKey<KeyPair>) -> NodeBuilder {
    NodeBuilder { tls: Some(tls(pair)), ..NodeBuilder::new(driver, 1) }
}

fn nodes(pair: &CertifiedKey<KeyPair>) -> Vec<Node> {
    drivers().into_iter().map(|driver| plan(driver, pair).start(|_| echo)).collect()
}

/// A client that trusts only this certificate, for `localhost`.
fn client(
    node: &Node,
    trusted: &CertificateDer<'_>,
    version: &'static SupportedProtocolVersion,
) -> Client {
    let mut roots = RootCertStore::empty();
    roots.add(trusted.clone().into_owned()).unwrap();
    let mut config = ClientConfig::builder_with_provider(Arc::new(jindou_net::tls_provider()))
        .with_protocol_versions(&[version])
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    // Browsers offer this for wss, and must be accepted.
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    let name = ServerName::try_from("localhost").unwrap();
    let connection = ClientConnection::new(Arc::new(config), name).unwrap();
    StreamOwned::new(connection, node.connect())
}

fn check_echo(client: &mut Client, bytes: &[u8]) {
    client.write_all(bytes).unwrap();
    let mut back = vec![0; bytes.len()];
    client.read_exact(&mut back).unwrap();
    assert!(back == bytes);
}

#[test]
fn tls12_and_tls13_clients_echo() {
    let pair = pair("localhost");
    for node in nodes(&pair) {
        for version in [&TLS12, &TLS13] {
            let mut clients: Vec<_> =
                (0..20).map(|_| client(&node, pair.cert.der(), version)).collect();
            for round in 0..5 {
                for (place, client) in clients.iter_mut().enumerate() {
                    check_echo(client, format!("{round}:{place};").repeat(place + 1).as_bytes());
                }
            }
            for client in &clients {
                assert_eq!(client.conn.protocol_version(), Some(version.version));
                assert_eq!(client.conn.alpn_protocol(), None);
            }
            drop(clients);
            node.wait_for(0, |counters| counters.open.get());
        }
    }
}

#[test]
fn large_messages_have_low_record_overhead() {
    let pair = pair("localhost");
    for node in nodes(&pair) {
        let mut client = client(&node, pair.cert.der(), &TLS13);
        let bytes: Vec<u8> = (0..1_000_000_u32).map(|n| n.to_le_bytes()[n as usize % 4]).collect();
        for piece in bytes.chunks(100_000) {
            check_echo(&mut client, piece);
        }
        let sent = node.sum(|counters| counters.bytes_out.get());
        assert!(sent < 1_100_000, "{sent} bytes for a million");
        wait_until(
            || node.sum(|counters| counters.output_size.get()) == 0,
            || "sent output is still counted".to_owned(),
        );
    }
}

#[test]
fn handshake_may_arrive_byte_by_byte() {
    let pair = pair("localhost");
    for node in nodes(&pair) {
        let mut client = client(&node, pair.cert.der(), &TLS13);
        while client.conn.is_handshaking() {
            let mut out = Vec::new();
            while client.conn.wants_write() {
                client.conn.write_tls(&mut out).unwrap();
            }
            for byte in out {
                client.sock.write_all(&[byte]).unwrap();
            }
            if client.conn.is_handshaking() {
                while let Err(error) = client.conn.read_tls(&mut client.sock) {
                    assert_eq!(error.kind(), ErrorKind::Interrupted, "{error}");
                }
                client.conn.process_new_packets().unwrap();
            }
        }
        check_echo(&mut client, b"hello");
    }
}

/// Counts `Opened` and `Closed` events.
fn counting(
    opened: &Arc<AtomicUsize>,
    closed: &Arc<AtomicUsize>,
) -> impl FnMut(Now, &mut Inbox, &mut Outbox) -> StepOutcome + use<> {
    let (opened, closed) = (opened.clone(), closed.clone());
    move |_, inbox, outbox| {
        for event in inbox.events.drain(..) {
            match event {
                Event::Opened { .. } => {
                    opened.fetch_add(1, Ordering::Relaxed);
                }
                Event::Closed { .. } => {
                    closed.fetch_add(1, Ordering::Relaxed);
                }
                Event::Bytes { conn, range, .. } => write(outbox, conn, &inbox.bytes[range]),
                _ => {}
            }
        }
        IDLE
    }
}

#[test]
fn failed_handshake_emits_no_events() {
    let pair = pair("localhost");
    for driver in drivers() {
        let (opened, closed) = <(Arc<AtomicUsize>, Arc<AtomicUsize>)>::default();
        let node = plan(driver, &pair).start({
            let (opened, closed) = (opened.clone(), closed.clone());
            move |_| counting(&opened, &closed)
        });
        let garbage: [&[u8]; 4] = [
            b"GET / HTTP/1.1\r\n\r\n",
            b"\x16\x03\x01\x00\x05hello",
            b"\x16\x03\x01\xff\xff",
            &[0x16; 100],
        ];
        for bytes in garbage {
            let mut stream = node.connect();
            stream.write_all(bytes).unwrap();
            // An alert, then the end.
            let mut rest = Vec::new();
            let _ = stream.read_to_end(&mut rest);
            assert!(rest.is_empty() || rest[0] == 0x15, "{rest:?}");
        }
        // One client disconnects mid-handshake; another does not trust the certificate.
        let mut stream = node.connect();
        stream.write_all(b"\x16\x03\x01\x02").unwrap();
        drop(stream);
        let untrusted = self::pair("localhost");
        let mut client = client(&node, untrusted.cert.der(), &TLS13);
        client.write_all(b"x").unwrap_err();
        drop(client);
        node.wait_for(0, |counters| counters.open.get());
        assert_eq!(opened.load(Ordering::Relaxed), 0);
        assert_eq!(closed.load(Ordering::Relaxed), 0);

        let mut client = self::client(&node, pair.cert.der(), &TLS12);
        check_echo(&mut client, b"hello");
        assert_eq!(opened.load(Ordering::Relaxed), 1);
        // An invalid record closes an open connection and emits one `Closed` event.
        client.sock.write_all(b"\x17\x03\x03\x00\x10aaaaaaaaaaaaaaaa").unwrap();
        let mut rest = Vec::new();
        client.read_to_end(&mut rest).unwrap_err();
        drop(client);
        node.wait_for(0, |counters| counters.open.get());
        assert_eq!(closed.load(Ordering::Relaxed), 1);
    }
}

#[test]
fn stalled_handshakes_are_evicted_and_time_out() {
    let pair = pair("localhost");
    for driver in drivers() {
        let mut plan = plan(driver, &pair);
        (plan.net.handshake_count_max, plan.net.handshake_grace_ms) = (20, 100);
        let node = plan.start(|_| echo);
        let mut silent = vec![node.connect()];
        node.wait_for(1, |counters| counters.accepted.get());
        silent.extend((1..100).map(|_| node.connect()));
        for stream in &mut silent {
            // The oldest may have been aborted.
            let _ = stream.write_all(b"\x16\x03\x01");
        }
        node.wait_for(80, |counters| counters.handshakes_aborted.get());
        assert!(is_closed(&mut silent[0]));
        let mut client = client(&node, pair.cert.der(), &TLS13);
        check_echo(&mut client, b"hello");
        node.wait_for(20, |counters| counters.open.get());
        drop(silent);
        node.wait_for(1, |counters| counters.open.get());
        check_echo(&mut client, b"still here");

        let mut plan = self::plan(driver, &pair);
        plan.net.handshake_ms = 2_000;
        let node = plan.start(|_| echo);
        let mut client = self::client(&node, pair.cert.der(), &TLS13);
        check_echo(&mut client, b"hello");
        let (begin, mut slow) = (Instant::now(), node.connect());
        assert!(is_closed(&mut slow));
        assert!(begin.elapsed() >= Duration::from_millis(1_990));
        assert_eq!(node.sum(|counters| counters.handshakes_aborted.get()), 1);
        check_echo(&mut client, b"its time was for the handshake only");
    }
}

/// Connects and sends the hello.
fn dial(node: &Node, pair: &CertifiedKey<KeyPair>) -> Client {
    let mut client = client(node, pair.cert.der(), &TLS13);
    client.conn.write_tls(&mut client.sock).unwrap();
    client
}

#[test]
fn wave_waits_in_the_backlog_and_pauses_nothing_else() {
    let pair = pair("localhost");
    for driver in drivers() {
        let mut plan = plan(driver, &pair);
        plan.net.handshake_count_max = 4;
        (plan.net.handshake_grace_ms, plan.net.handshake_ms) = (60_000, 60_000);
        let node = plan.start(|_| echo);
        let mut established = dial(&node, &pair);
        check_echo(&mut established, b"before");
        let wave: Vec<_> = (0..40).map(|_| dial(&node, &pair)).collect();
        wait_until(|| node.sum(|counters| counters.accepted.get()) >= 5, String::new);
        check_echo(&mut established, b"during");
        let mut plain = common::connect(node.http);
        plain.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").unwrap();
        assert_eq!(common::read(&mut plain, 12), b"HTTP/1.1 200");
        assert_eq!(node.sum(|counters| counters.accepted.get()), 5);
        std::thread::scope(|scope| {
            for mut client in wave {
                scope.spawn(move || check_echo(&mut client, b"hello"));
            }
        });
        assert_eq!(node.sum(|counters| counters.handshakes_aborted.get()), 0);

        // A drain does not wait for room.
        let _waiting: Vec<_> = (0..8).map(|_| node.connect()).collect();
        node.wait_for(45, |counters| counters.accepted.get());
        drop(node);
    }
}

#[test]
fn time_in_the_backlog_counts_against_silent_clients() {
    const SILENT: u64 = 300;
    let pair = pair("localhost");
    for driver in drivers() {
        let mut plan = plan(driver, &pair);
        // Even an eighth of the grace period for each would take longer than `TIMEOUT`.
        (plan.net.handshake_count_max, plan.net.handshake_grace_ms) = (1, 600);
        let node = plan.start(|_| echo);
        let _silent: Vec<_> = (0..SILENT).map(|_| node.connect()).collect();
        check_echo(&mut dial(&node, &pair), b"hello");
        assert_eq!(node.sum(|counters| counters.handshakes_aborted.get()), SILENT);
    }
}

#[test]
fn client_that_left_the_backlog_costs_no_signature() {
    let pair = pair("localhost");
    for driver in drivers() {
        let mut plan = plan(driver, &pair);
        (plan.net.handshake_count_max, plan.net.handshake_grace_ms) = (1, 100);
        // The shard is busy until the client has waited for longer than that.
        let (resume, resumed) = flume::bounded::<()>(0);
        let node = plan.start(move |_| {
            resumed.recv().unwrap_err();
            echo
        });
        drop(dial(&node, &pair));
        std::thread::sleep(Duration::from_millis(150));
        drop(resume);
        node.wait_for(1, |counters| counters.handshakes_failed.get());
        assert_eq!(node.sum(|counters| counters.accepted.get()), 0);
    }
}

#[test]
fn close_notify_works_in_both_directions() {
    let pair = pair("localhost");
    for node in nodes(&pair) {
        let mut client = client(&node, pair.cert.der(), &TLS13);
        check_echo(&mut client, b"hello");
        client.write_all(b"last words").unwrap();
        client.conn.send_close_notify();
        client.flush().unwrap();
        // The pending response, then a clean close.
        let mut rest = Vec::new();
        client.read_to_end(&mut rest).unwrap();
        assert_eq!(rest, b"last words");
        drop(client);
        node.wait_for(0, |counters| counters.open.get());
    }
    for mut node in nodes(&pair) {
        let mut client = client(&node, pair.cert.der(), &TLS12);
        check_echo(&mut client, b"hello");
        let shards = node.shards.take().unwrap();
        shards.stop().drain();
        let mut rest = Vec::new();
        client.read_to_end(&mut rest).unwrap();
        assert!(rest.is_empty());
        shards.wait().unwrap();
    }
}

#[test]
fn slow_consumer_is_isolated() {
    let pair = pair("localhost");
    for driver in drivers() {
        let mut plan = plan(driver, &pair);
        plan.net.output_size_max = 1 << 20;
        let node = plan.start(|_| echo);
        let mut slow = client(&node, pair.cert.der(), &TLS13);
        let mut other = client(&node, pair.cert.der(), &TLS13);
        check_echo(&mut slow, b"hello");
        slow.sock.set_write_timeout(Some(Duration::from_millis(200))).unwrap();
        let begin = Instant::now();
        while slow.write_all(&[7; 64 << 10]).is_ok() {
            assert!(begin.elapsed() < TIMEOUT, "the slow reader was not disconnected");
            check_echo(&mut other, b"quick");
        }
        node.wait_for(1, |counters| counters.closed_slow.get());
        check_echo(&mut other, b"still here");
    }
}

#[test]
fn certificate_reload_keeps_open_connections() {
    let (old, new) = (pair("localhost"), pair("localhost"));
    for driver in drivers() {
        let plan = plan(driver, &old);
        let tls = plan.tls.clone().unwrap();
        let node = plan.start(|_| echo);
        let mut before = client(&node, old.cert.der(), &TLS13);
        check_echo(&mut before, b"hello");
        let (chain, key) = (new.cert.pem(), new.signing_key.serialize_pem());
        let rejected = tls.replace(pem("new.crt", "nothing"), pem("new.key", &key));
        assert!(matches!(rejected, Err(TlsError::Missing { .. })), "{rejected:?}");
        check_echo(&mut client(&node, old.cert.der(), &TLS13), b"the old one still");
        tls.replace(pem("new.crt", &chain), pem("new.key", &key)).unwrap();
        check_echo(&mut client(&node, new.cert.der(), &TLS13), b"the new one");
        client(&node, old.cert.der(), &TLS13).write_all(b"x").unwrap_err();
        check_echo(&mut before, b"keeps its session");
    }
}

#[test]
fn errors_name_invalid_files() {
    let (one, other) = (pair("localhost"), pair("localhost"));
    let (chain, key) = (one.cert.pem(), one.signing_key.serialize_pem());
    let error = |chain: &str, key: &str| {
        ClientTls::new(pem("a.crt", chain), pem("a.key", key)).unwrap_err().to_string()
    };
    assert_eq!(error("", &key), "a.crt contains no certificate in PEM format");
    assert_eq!(error(&chain, &chain), "a.key contains no private key in PEM format");
    let strange = error(&chain, &other.signing_key.serialize_pem());
    assert!(strange.starts_with("a.crt and a.key: "), "{strange}");
    let cut = error(&chain[..chain.len() / 2], &key);
    assert!(cut.starts_with("a.crt: BEGIN line has no matching"), "{cut}");
}

/// Accepts every certificate. The test checks only that the node can present it and sign with its
/// key.
#[derive(Debug)]
struct AcceptAllVerifier;

impl ServerCertVerifier for AcceptAllVerifier {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::RSA_PSS_SHA256, SignatureScheme::ECDSA_NISTP521_SHA512]
    }
}

#[test]
fn certificates_of_version_1_and_keys_on_p521_are_served() {
    for (chain, key) in [
        (include_str!("fixtures/version1.crt"), include_str!("fixtures/version1.key")),
        (include_str!("fixtures/p521.crt"), include_str!("fixtures/p521.key")),
    ] {
        let tls = ClientTls::new(pem("a.crt", chain), pem("a.key", key)).unwrap();
        let plan = NodeBuilder { tls: Some(tls), ..NodeBuilder::new(drivers()[0], 1) };
        let node = plan.start(|_| echo);
        for version in [&TLS12, &TLS13] {
            let config = ClientConfig::builder_with_provider(Arc::new(jindou_net::tls_provider()))
                .with_protocol_versions(&[version])
                .unwrap()
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(AcceptAllVerifier))
                .with_no_client_auth();
            let name = ServerName::try_from("localhost").unwrap();
            let connection = ClientConnection::new(Arc::new(config), name).unwrap();
            check_echo(&mut StreamOwned::new(connection, node.connect()), b"hello");
        }
    }
    // A mismatched key is reported for any certificate version.
    let other = pair("localhost").signing_key.serialize_pem();
    let chain = include_str!("fixtures/version1.crt");
    let error = ClientTls::new(pem("a.crt", chain), pem("a.key", &other)).unwrap_err().to_string();
    assert!(error.contains("openssl req -x509"), "{error}");
}

#[test]
fn paused_connection_is_read_only_after_resume() {
    let pair = pair("localhost");
    for driver in drivers() {
        let node = plan(driver, &pair).start(|_| common::pausing());
        let mut paused = client(&node, pair.cert.der(), &TLS13);
        let mut control = client(&node, pair.cert.der(), &TLS13);
        check_echo(&mut paused, b"pause");
        paused.write_all(b"unread").unwrap();
        (0..3).for_each(|_| check_echo(&mut control, b"."));
        assert_eq!(node.sum(|counters| counters.writes.get()), 4);
        check_echo(&mut control, b"resume");
        let mut echoed = [0; 6];
        paused.read_exact(&mut echoed).unwrap();
        assert_eq!(&echoed, b"unread");
    }
}
