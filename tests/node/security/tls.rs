//! Client TLS: a published SDK, certificate reloads and hostile handshakes. Socket-level tests are
//! in `net/tests/tls_clients.rs`.

use std::{
    fs,
    io::{Read, Write},
    net::TcpStream,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use jindou_testkit::{
    SeededRng, TEST_TIMEOUT,
    client::{Channel, Client, Transport},
    eventually,
    external_clients::{js_sdk_script, run_client},
    http,
    node::Node,
    raise_file_limit,
    socket::retry_interrupted,
};
use nix::sys::signal::Signal;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::{
    ClientConfig, ClientConnection, RootCertStore, StreamOwned,
    pki_types::{CertificateDer, ServerName},
};

use crate::protocol::sdk;

/// A test CA and the certificate files of a loopback server.
pub(crate) struct TlsFiles {
    authority: CertifiedIssuer<'static, KeyPair>,
    dir: tempfile::TempDir,
}

impl TlsFiles {
    pub(crate) fn new() -> Self {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        // OpenSSL treats a certificate as self-signed if its subject equals its issuer.
        params.distinguished_name.push(DnType::CommonName, "authority");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let files = Self { authority, dir: tempfile::tempdir().unwrap() };
        fs::write(files.ca(), files.authority.pem()).unwrap();
        files.issue();
        files
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn ca(&self) -> PathBuf {
        self.path("ca.crt")
    }

    /// Issues, writes and returns a new certificate.
    pub(crate) fn issue(&self) -> CertificateDer<'static> {
        let params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.authority).unwrap();
        fs::write(self.path("node.crt"), certificate.pem()).unwrap();
        fs::write(self.path("node.key"), key.serialize_pem()).unwrap();
        certificate.der().clone()
    }

    /// Prepares a node with these files without starting it.
    fn node(&self, environment: &[(&str, &str)]) -> Node {
        let mut node = Node::prepare(environment);
        let address = format!("wss://{}", node.wss());
        node.set("WK_WSSADDR", &address);
        node.set("WK_WSSCONFIG_CERTFILE", text(&self.path("node.crt")));
        node.set("WK_WSSCONFIG_KEYFILE", text(&self.path("node.key")));
        node
    }

    /// Connects to the WSS port and returns the stream and the node's certificate.
    fn handshake(
        &self,
        node: &Node,
    ) -> (StreamOwned<ClientConnection, TcpStream>, CertificateDer<'static>) {
        self.handshake_at(&node.wss())
    }

    /// Like [`Self::handshake`], for any address.
    fn handshake_at(
        &self,
        address: &str,
    ) -> (StreamOwned<ClientConnection, TcpStream>, CertificateDer<'static>) {
        self.handshake_on(connect(address, b""))
    }

    pub(crate) fn handshake_on(
        &self,
        socket: TcpStream,
    ) -> (StreamOwned<ClientConnection, TcpStream>, CertificateDer<'static>) {
        let mut roots = RootCertStore::empty();
        roots.add(self.authority.der().clone()).unwrap();
        #[expect(deprecated, reason = "the server uses ring too")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let name = ServerName::try_from("127.0.0.1").unwrap();
        let connection = ClientConnection::new(Arc::new(config), name).unwrap();
        let mut stream = StreamOwned::new(connection, socket);
        stream.conn.complete_io(&mut stream.sock).unwrap();
        let certificate = stream.conn.peer_certificates().unwrap()[0].clone().into_owned();
        (stream, certificate)
    }
}

/// Connects and sends `header` one byte at a time.
pub(crate) fn connect(address: &str, header: &[u8]) -> TcpStream {
    let mut socket = TcpStream::connect(address).unwrap();
    socket.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    socket.set_nodelay(true).unwrap();
    for byte in header {
        socket.write_all(&[*byte]).unwrap();
    }
    socket
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Covers every client port and certificate reload.
#[test]
fn node_terminates_tls_on_client_ports() {
    let files = TlsFiles::new();
    let mut node = files.node(&[("WK_CLIENTTLS", "own")]);
    node.launch();
    node.wait_ready();
    let route = http::request(&node.api_address(), "GET", "/route?uid=ann", b"").unwrap().json();
    assert_eq!(route["ws_addr"], format!("wss://{}", node.ws()));
    let (mut stream, before) = files.handshake_at(&node.tcp());
    stream
        .write_all(br#"{"method":"connect","id":"c","params":{"uid":"ann","deviceId":"d"}}"#)
        .unwrap();
    let mut response = [0; 512];
    let size = retry_interrupted(|| stream.read(&mut response)).unwrap();
    let response: serde_json::Value = serde_json::from_slice(&response[..size]).unwrap();
    assert_eq!(response["result"]["reasonCode"], 1, "{response}");
    assert_eq!(files.handshake_at(&node.ws()).1, before);
    // Plaintext clients are rejected.
    let mut plain = TcpStream::connect(node.tcp()).unwrap();
    plain.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    plain.write_all(br#"{"method":"connect","id":"c","params":{"uid":"bob"}}"#).unwrap();
    let mut received = Vec::new();
    // A reset also counts as a close.
    let _ = plain.read_to_end(&mut received);
    assert!(!received.starts_with(b"{"), "{received:?}");
    eventually("the warning", || node.log().contains("TLS handshake failed").then_some(()));
    let after = files.issue();
    node.signal(Signal::SIGHUP);
    eventually("the new certificate", || {
        (files.handshake_at(&node.tcp()).1 == after).then_some(())
    });
}

/// Logs in and returns the IP address that the node attributes to the connection.
fn client_ip(node: &Node, mut stream: impl Write, uid: &str, is_ws: bool) -> serde_json::Value {
    let login = format!(r#"{{"method":"connect","id":"c","params":{{"uid":"{uid}"}}}}"#);
    if is_ws {
        let upgrade = "GET / HTTP/1.1\r\nHost: a\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
                       Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\
                       Sec-WebSocket-Version: 13\r\nX-Forwarded-For: 198.51.100.1\r\n\r\n";
        stream.write_all(upgrade.as_bytes()).unwrap();
        stream.write_all(&[0x81, 0x80 | u8::try_from(login.len()).unwrap(), 0, 0, 0, 0]).unwrap();
    }
    stream.write_all(login.as_bytes()).unwrap();
    eventually("the login", || {
        let page = http::request(&node.api_address(), "GET", "/connz", b"").unwrap().json();
        Some(page["connections"].as_array()?.iter().find(|conn| conn["uid"] == uid)?["ip"].clone())
    })
}

#[test]
fn trusted_proxy_header_applies_on_every_client_port() {
    const V1: &[u8] = b"PROXY TCP4 203.0.113.9 127.0.0.1 1 2\r\n";
    const V2: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xcb\0\x71\x09\x7f\0\0\x01\0\x01\0\x02";
    let files = TlsFiles::new();
    for (tls, trusted, ip) in [
        ("own", "127.0.0.1", "203.0.113.9"),
        ("none", "127.0.0.1", "203.0.113.9"),
        ("own", "192.0.2.1", "127.0.0.1"),
    ] {
        let mut node = files.node(&[("WK_CLIENTTLS", tls), ("WK_TRUSTEDPROXIES", trusted)]);
        node.launch();
        node.wait_ready();
        for (port, address) in [("tcp", node.tcp()), ("ws", node.ws()), ("wss", node.wss())] {
            for (name, header, expected) in
                [("v1", V1, ip), ("v2", V2, ip), ("unknown", b"PROXY UNKNOWN\r\n", "127.0.0.1")]
            {
                let (socket, uid) = (connect(&address, header), format!("{port}-{name}"));
                let stream: Box<dyn Write> = if tls == "own" || port == "wss" {
                    Box::new(files.handshake_on(socket).0)
                } else {
                    Box::new(socket)
                };
                assert_eq!(client_ip(&node, stream, &uid, port != "tcp"), expected, "{tls} {uid}");
            }
        }
    }
}

#[test]
fn npm_wukongimjssdk_round_trip_over_tls() {
    let files = TlsFiles::new();
    let mut node = files.node(&[("WK_TOKENAUTHON", "true")]);
    node.launch();
    node.wait_ready();
    let route = http::request(&node.api_address(), "GET", "/route?uid=ann", b"").unwrap().json();
    assert_eq!(route["wss_addr"], format!("wss://{}", node.wss()));
    let mut program = js_sdk_script("main.js");
    program
        .env("NODE_EXTRA_CA_CERTS", files.ca())
        .env("JINDOU_API", format!("http://{}", node.api_address()))
        .env("JINDOU_WS", route["wss_addr"].as_str().unwrap())
        .env("JINDOU_RUN", "wss");
    run_client(&mut node, &mut program, sdk::STEPS, Duration::from_secs(240));
}

#[test]
fn certificate_reloads_and_invalid_key_is_rejected() {
    let files = TlsFiles::new();
    let mut node = files.node(&[("WK_LIMITS_CONNECTDEADLINE", "1m")]);
    node.launch();
    node.wait_ready();
    let (mut open, first) = files.handshake(&node);
    let second = files.issue();
    assert_ne!(first, second);
    node.signal(Signal::SIGHUP);
    eventually("the new certificate", || (files.handshake(&node).1 == second).then_some(()));
    // The existing connection keeps working with the old certificate.
    open.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
    let mut response = [0; 12];
    open.read_exact(&mut response).unwrap();
    assert!(response.starts_with(b"HTTP/1.1 "), "{response:?}");

    fs::write(files.path("node.key"), "no key").unwrap();
    node.signal(Signal::SIGHUP);
    eventually("the reload error", || {
        node.log().contains("keeping previous certificate").then_some(())
    });
    assert_eq!(files.handshake(&node).1, second);
    let (status, _) = node.terminate();
    assert!(status.success());

    node.launch();
    assert!(!node.wait_exit().success());
    let log = node.log();
    let expected =
        format!("wssConfig.keyFile {} contains no private key", text(&files.path("node.key")));
    assert!(log.contains(&expected), "{log}");
}

/// Silent, incomplete and garbage handshakes do not affect other clients.
#[test]
fn hostile_handshakes_are_isolated() {
    const SILENT: usize = 2500;
    raise_file_limit(8192);
    let files = TlsFiles::new();
    let mut node = files.node(&[]);
    node.launch();
    node.wait_ready();
    let mut rng = SeededRng::new("security::tls::hostile_handshakes_are_isolated");
    let mut ann = Client::connect(&node, "ann", Transport::Tcp);
    let mut bob = Client::connect(&node, "bob", Transport::Ws);
    let mut count = 0;
    let mut chat = || {
        count += 1;
        let text = format!("message {count}");
        ann.deliver(&Channel::person("bob"), &text, text.as_bytes());
        assert_eq!(bob.receive().payload, text.as_bytes());
    };
    let before = memory(&node);
    let mut silent = Vec::new();
    for index in 0..SILENT {
        let mut socket = TcpStream::connect(node.wss()).unwrap();
        let size = rng.between(0, 600) as usize;
        let mut bytes = rng.bytes(size);
        // Half start like a handshake but declare more bytes than they send.
        if index % 2 == 0 {
            bytes.splice(0..0, [0x16, 3, 1, 0x3f, 0xff, 1, 0, 0x3f, 0xfb]);
        }
        let _ = socket.write_all(&bytes);
        silent.push(socket);
        if index % 100 == 0 {
            chat();
        }
    }
    let (stream, _) = files.handshake(&node);
    chat();
    let grown = memory(&node).saturating_sub(before);
    assert!(grown < 200 << 20, "{SILENT} silent handshakes took {grown} bytes");
    drop((stream, silent));
    for _ in 0..10 {
        chat();
    }
    assert!(node.is_alive());
}

/// Resident bytes of the node.
fn memory(node: &Node) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    line.split_whitespace().next().unwrap().parse::<u64>().unwrap() * 1024
}
