//! Client JWT authentication with keys from a file or a JWKS server, including key rotation and
//! outages.

use std::{
    fs,
    io::{Read, Write},
    net::TcpListener,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::{Instant, SystemTime},
};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use jindou_testkit::{
    client::{Channel, Client, Login, LoginError, Transport},
    eventually, http,
    node::Node,
};
use ring::{
    hmac, rand,
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair},
};
use rustls::{
    ServerConfig, ServerConnection, StreamOwned,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
};
use serde_json::{Value, json};

use crate::security::tls::TlsFiles;

const REJECTED: LoginError = LoginError::Reason(2);
/// Seconds for which an expired token is still accepted.
const LEEWAY: i64 = 60;

/// A token signing key.
pub(crate) struct Signer {
    kid: &'static str,
    key: Key,
}

enum Key {
    P256(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
    Secret(Vec<u8>),
}

fn base64url(bytes: impl AsRef<[u8]>) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}

/// Claims for `uid` that expire after `seconds`.
pub(crate) fn claims(uid: &str, seconds: i64) -> Value {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs().cast_signed();
    json!({"sub": uid, "exp": now + seconds, "iss": "https://id.example.com"})
}

impl Signer {
    fn p256(kid: &'static str) -> Self {
        let (algorithm, rng) = (&ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
        let key = EcdsaKeyPair::generate_pkcs8(algorithm, &rng).unwrap();
        let key = EcdsaKeyPair::from_pkcs8(algorithm, key.as_ref(), &rng).unwrap();
        Self { kid, key: Key::P256(key) }
    }

    fn ed25519(kid: &'static str) -> Self {
        let key = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).unwrap();
        Self { kid, key: Key::Ed25519(Ed25519KeyPair::from_pkcs8(key.as_ref()).unwrap()) }
    }

    pub(crate) fn secret(kid: &'static str) -> Self {
        let secret: [u8; 32] = rand::generate(&SystemRandom::new()).unwrap().expose();
        Self { kid, key: Key::Secret(secret.into()) }
    }

    /// The key in JWK form.
    fn jwk(&self) -> Value {
        match &self.key {
            Key::P256(key) => {
                let (x, y) = key.public_key().as_ref()[1..].split_at(32);
                json!({"kty": "EC", "crv": "P-256", "kid": self.kid, "x": base64url(x), "y": base64url(y)})
            }
            Key::Ed25519(key) => {
                let x = base64url(key.public_key());
                json!({"kty": "OKP", "crv": "Ed25519", "kid": self.kid, "x": x, "use": "sig"})
            }
            Key::Secret(secret) => json!({"kty": "oct", "kid": self.kid, "k": base64url(secret)}),
        }
    }

    pub(crate) fn sign(&self, claims: &Value) -> String {
        let algorithm = match self.key {
            Key::P256(_) => "ES256",
            Key::Ed25519(_) => "EdDSA",
            Key::Secret(_) => "HS256",
        };
        self.sign_as(algorithm, claims)
    }

    /// Signs with the real key but puts `algorithm` in the header.
    fn sign_as(&self, algorithm: &str, claims: &Value) -> String {
        let header = json!({"alg": algorithm, "kid": self.kid, "typ": "JWT"});
        let signed = format!("{}.{}", base64url(header.to_string()), base64url(claims.to_string()));
        let bytes = signed.as_bytes();
        let signature = match &self.key {
            Key::P256(key) => base64url(key.sign(&SystemRandom::new(), bytes).unwrap()),
            Key::Ed25519(key) => base64url(key.sign(bytes)),
            Key::Secret(secret) => {
                base64url(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), bytes))
            }
        };
        format!("{signed}.{signature}")
    }
}

pub(crate) fn jwks(keys: &[&Signer]) -> String {
    json!({"keys": keys.iter().map(|key| key.jwk()).collect::<Vec<_>>()}).to_string()
}

/// A mock JWKS endpoint over HTTPS.
struct JwksServer {
    address: String,
    /// `None` simulates an outage.
    keys: Arc<Mutex<Option<String>>>,
    fetch_count: Arc<AtomicUsize>,
}

impl JwksServer {
    fn start(files: &TlsFiles, keys: &[&Signer]) -> Self {
        #[expect(deprecated, reason = "the server uses ring too")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let certificate = CertificateDer::from_pem_file(files.path("node.crt")).unwrap();
        let key = PrivateKeyDer::from_pem_file(files.path("node.key")).unwrap();
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![certificate], key)
            .unwrap();
        let config = Arc::new(config);
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = Self {
            address: format!("https://{}/keys", listener.local_addr().unwrap()),
            keys: Arc::new(Mutex::new(Some(jwks(keys)))),
            fetch_count: Arc::default(),
        };
        let (keys, fetch_count) = (server.keys.clone(), server.fetch_count.clone());
        thread::spawn(move || {
            for socket in listener.incoming() {
                fetch_count.fetch_add(1, Ordering::Relaxed);
                let Some(keys) = keys.lock().unwrap().clone() else {
                    continue;
                };
                let session = ServerConnection::new(config.clone()).unwrap();
                let mut stream = StreamOwned::new(session, socket.unwrap());
                let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", keys.len());
                // The client may have disconnected.
                let _ = stream.read(&mut [0; 4096]);
                let _ = stream.write_all((head + &keys).as_bytes());
                stream.conn.send_close_notify();
                let _ = stream.flush();
            }
        });
        server
    }

    fn set(&self, keys: Option<&[&Signer]>) {
        *self.keys.lock().unwrap() = keys.map(jwks);
    }
}

fn log_in(node: &Node, transport: Transport, uid: &str, token: &str) -> Result<Client, LoginError> {
    Client::login(node, &Login::new(uid, transport).token(token))
}

fn expect_rejection(node: &Node, uid: &str, token: &str) -> LoginError {
    log_in(node, Transport::Tcp, uid, token).err().expect("a rejection")
}

/// Logs in like an SDK, which retries until it receives a CONNACK.
fn final_rejection(node: &Node, token: &str) -> Option<LoginError> {
    eventually("a CONNACK", || {
        let error = log_in(node, Transport::Tcp, "ann", token).err();
        matches!(error, None | Some(LoginError::Reason(_))).then_some(error)
    })
}

#[test]
fn secret_rotates_without_rejection_and_empty_set_revokes() {
    let [old, new, unknown] = [""; 3].map(Signer::secret);
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, jwks(&[])).unwrap();
    let node = Node::start_with(&[("WK_CLIENTJWT_KEYS", file.path().to_str().unwrap())]);
    let mut large = claims("ann", 600);
    large["groups"] = json!("g".repeat(20_000));
    let accepts = |signer: &Signer| final_rejection(&node, &signer.sign(&large)).is_none();
    for (keys, expected) in
        [(jwks(&[&old]), [false, true, false]), (jwks(&[&old, &new]), [true, true, false])]
    {
        fs::write(&file, keys).unwrap();
        assert_eq!([&new, &old, &unknown].map(accepts), expected);
    }
    fs::write(&file, jwks(&[])).unwrap();
    // The unknown key triggers the reload.
    assert_eq!([&unknown, &old, &new].map(accepts), [false; 3]);
}

#[test]
fn jwks_login_survives_rotation_and_outage() {
    let started = Instant::now();
    let files = TlsFiles::new();
    let (first, second, untrusted) = (Signer::p256("1"), Signer::ed25519("2"), Signer::p256("1"));
    let server = JwksServer::start(&files, &[&first]);
    let node = Node::start_with(&[
        ("WK_CLIENTJWT_KEYS", &server.address),
        ("WK_CLIENTJWT_ISSUER", "https://id.example.com"),
        ("WK_CAFILE", files.ca().to_str().unwrap()),
    ]);
    eventually("the keys", || node.log().contains("loaded clientJwt.keys").then_some(()));
    let good = first.sign(&claims("ann", 600));
    let mut bob = {
        node.api().token("bob", "stored", 0, 0);
        log_in(&node, Transport::Ws, "bob", "stored").expect("stored tokens remain valid")
    };
    for (number, transport) in Transport::ALL.into_iter().enumerate() {
        let mut ann = log_in(&node, transport, "ann", &good).expect("a good token");
        ann.deliver(&Channel::person("bob"), &number.to_string(), b"hello");
        assert_eq!(bob.receive().payload, b"hello");
    }

    // Invalid tokens and tokens of other users are rejected.
    let mut other_issuer = claims("ann", 600);
    other_issuer["iss"] = json!("https://evil.example.com");
    let unsigned = format!(
        "{}.{}.",
        base64url(json!({"alg": "none", "kid": "1"}).to_string()),
        base64url(claims("ann", 600).to_string())
    );
    let public = first.jwk()["x"].as_str().unwrap().to_owned();
    let by_public_key = Signer { kid: "1", key: Key::Secret(public.into_bytes()) };
    for (what, uid, token) in [
        ("another user", "bob", good.clone()),
        ("the super user", "____manager", first.sign(&claims("____manager", 600))),
        ("expired", "ann", first.sign(&claims("ann", -LEEWAY - 1))),
        ("without expiry", "ann", first.sign(&json!({"sub": "ann"}))),
        ("of another issuer", "ann", first.sign(&other_issuer)),
        ("of another key", "ann", untrusted.sign(&claims("ann", 600))),
        ("unsigned", "ann", unsigned),
        ("with the public key as a secret", "ann", by_public_key.sign(&claims("ann", 600))),
        ("of another algorithm", "ann", first.sign_as("RS256", &claims("ann", 600))),
        ("truncated", "ann", good[..good.len() - 2].to_owned()),
        ("none", "ann", String::new()),
    ] {
        assert_eq!(expect_rejection(&node, uid, &token), REJECTED, "{what}");
    }
    let metrics = http::request(&node.manager(), "GET", "/metrics", b"").unwrap().text();
    for line in [r#"reason="user"} 1"#, r#"reason="time"} 1"#, r#"reason="signature"} 4"#] {
        let line = format!(r#"jindou_refusals_total{{door="jwt",{line}"#);
        assert!(metrics.lines().any(|metric| metric == line), "{line}\n{metrics}");
    }
    let log = node.log();
    assert!(log.contains("JWT has expired") && !log.contains(&good), "{log}");

    // A stored token from another issuer does not wait for a fetch.
    let fetch_count = server.fetch_count.load(Ordering::Relaxed);
    let stored = second.sign(&other_issuer);
    node.api().token("ann", &stored, 0, 0);
    log_in(&node, Transport::Tcp, "ann", &stored).expect("a stored token");
    assert_eq!(server.fetch_count.load(Ordering::Relaxed), fetch_count);

    // An unknown key ID waits for the next fetch, however recent the last one is.
    let next = second.sign(&claims("ann", 600));
    server.set(Some(&[]));
    assert_eq!(final_rejection(&node, &next), Some(REJECTED), "not published yet");
    server.set(Some(&[&second]));
    assert_eq!(final_rejection(&node, &next), None, "a token of the new key");
    assert_eq!(final_rejection(&node, &good), Some(REJECTED), "the old key is gone");
    let fetches = server.fetch_count.load(Ordering::Relaxed) - fetch_count;
    assert!(started.elapsed().as_secs() >= u64::try_from(fetches).unwrap(), "rate limited");
    server.set(None);
    log_in(&node, Transport::Json, "ann", &next).expect("cached keys remain valid");
}

#[test]
fn session_expires_unless_token_is_renewed() {
    let signer = Signer::secret("1");
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("jwks.json");
    fs::write(&file, jwks(&[&signer])).unwrap();
    let keys = file.to_str().unwrap();
    let mut node = Node::start_with(&[("WK_CLIENTJWT_KEYS", keys)]);
    let short = signer.sign(&claims("ann", 5 - LEEWAY));
    let mut ann = log_in(&node, Transport::Tcp, "ann", &short).unwrap();
    let mut eve = log_in(&node, Transport::Ws, "eve", &signer.sign(&claims("eve", 5 - LEEWAY)));
    let renewed = signer.sign(&claims("ann", 600));
    let mut again = log_in(&node, Transport::Tcp, "ann", &renewed).unwrap();
    // The new session replaces that of the same device.
    ann.closed();
    let eve = eve.as_mut().unwrap();
    eve.closed();
    assert_eq!(eve.drain_events(), [], "a DISCONNECT would prevent automatic reconnection");
    again.ping();

    // Rotate the key in the file, then corrupt the file.
    let next = Signer::secret("2");
    fs::write(&file, jwks(&[&next])).unwrap();
    let token = next.sign(&claims("ann", 600));
    log_in(&node, Transport::Tcp, "ann", &token).expect("a token of the new key");
    node.terminate();
    fs::write(&file, "{}").unwrap();
    node.launch();
    assert!(!node.wait_exit().success());
    assert!(node.log().contains("failed to load clientJwt.keys"), "{}", node.log());
}

#[test]
fn device_quit_revokes_earlier_jwts() {
    let (signer, mut node) = (Signer::secret("a"), Node::prepare(&[("WK_TOKENAUTHON", "true")]));
    let file = node.dir().join("keys.json");
    fs::write(&file, jwks(&[&signer])).unwrap();
    node.set("WK_CLIENTJWT_KEYS", file.to_str().unwrap());
    node.restart();
    let issue = || {
        let mut claims = claims("ann", 600);
        claims["iat"] = (claims["exp"].as_i64().unwrap() - 600).into();
        signer.sign(&claims)
    };
    let accepted = |node: &Node, token: &str| {
        let login = |flag| Login::new("ann", Transport::Tcp).token(token).device("d", flag);
        [0, 1].map(|flag| Client::login(node, &login(flag)).is_ok())
    };
    let quit = |node: &Node, flag: i8| {
        node.api().post("/user/device_quit", &json!({"uid": "ann", "device_flag": flag}));
    };
    let (first, undated) = (issue(), signer.sign(&claims("ann", 600)));
    assert_eq!([&first, &undated].map(|token| accepted(&node, token)), [[true; 2]; 2]);

    quit(&node, 1);
    let second = issue();
    node.api().token("ann", "stored", 1, 0);
    assert_eq!([&first, &undated].map(|token| accepted(&node, token)), [[true, false]; 2]);
    assert_eq!(accepted(&node, &second), [true; 2]);

    quit(&node, -1);
    let third = issue();
    node.kill();
    node.restart();
    assert_eq!([&second, &third].map(|token| accepted(&node, token)), [[false; 2], [true; 2]]);
}
