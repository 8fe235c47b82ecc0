//! TLS configuration for client listeners such as `wss`.
//!
//! TLS 1.2 and 1.3, without client certificates or ALPN. Session tickets are valid only in this
//! process. The certificate can be reloaded at runtime without affecting open sessions.

use std::{
    fmt,
    sync::{Arc, PoisonError, RwLock},
};

use rustls::{
    Error, ServerConfig,
    crypto::ring,
    sign::{CertifiedKey, SingleCertAndKey},
    version::{TLS12, TLS13},
};

use super::pem_file::{PemFile, TlsError, pair_error};
use crate::tls::{
    chain::Chain, client_session::ClientSession, server_key, session::TlsSessionError,
    validity::Validity,
};

/// A certificate and key shared by a node's shards. Cheap to clone; a replacement applies to all
/// clones.
#[derive(Clone)]
pub struct ClientTls(Arc<RwLock<Loaded>>);

struct Loaded {
    config: Arc<ServerConfig>,
    validity: Validity,
}

impl fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientTls").finish_non_exhaustive()
    }
}

impl ClientTls {
    /// Loads a certificate chain and its private key.
    ///
    /// # Errors
    /// Names the invalid file and the reason.
    pub fn new(chain: PemFile<'_>, key: PemFile<'_>) -> Result<Self, TlsError> {
        Ok(Self(Arc::new(RwLock::new(load(chain, key)?))))
    }

    /// Replaces the certificate for new connections.
    ///
    /// # Errors
    /// A file is invalid, or the certificate is not valid now. The previous one stays in use.
    pub fn replace(&self, chain: PemFile<'_>, key: PemFile<'_>) -> Result<(), TlsError> {
        let loaded = load(chain, key)?;
        loaded.validity.check(chain)?;
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = loaded;
        Ok(())
    }

    /// The validity of the certificate in use.
    pub fn validity(&self) -> Validity {
        self.0.read().unwrap_or_else(PoisonError::into_inner).validity
    }

    /// Creates the server side of a new session.
    pub(crate) fn session(&self) -> Result<ClientSession, TlsSessionError> {
        let config = self.0.read().unwrap_or_else(PoisonError::into_inner).config.clone();
        ClientSession::new(config)
    }
}

fn load(chain: PemFile<'_>, key: PemFile<'_>) -> Result<Loaded, TlsError> {
    let signing_key = server_key::load(key)?;
    let own = Chain::read(chain, key, &*signing_key)?;
    let certified = CertifiedKey::new(own.to_der(), signing_key);
    let unusable = |error: Error| pair_error(chain, key, &error);
    let provider = Arc::new(crate::tls_provider());
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13, &TLS12])
        .map_err(unusable)?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(certified)));
    config.ticketer = ring::Ticketer::new().map_err(unusable)?;
    Ok(Loaded { config: Arc::new(config), validity: own.validity() })
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use std::{
        io::{Read as _, Write as _},
        sync::LazyLock,
    };

    use proptest::{collection::vec, prelude::*, sample::Index};
    use rustls::{
        ClientConfig, ClientConnection, RootCertStore, SupportedProtocolVersion,
        pki_types::{CertificateDer, ServerName},
    };

    use super::*;

    /// Shared by all cases, because generating a certificate takes longer than a case.
    static SERVER: LazyLock<(ClientTls, CertificateDer<'static>)> = LazyLock::new(|| {
        let pair = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap();
        let (chain, key) = (pair.cert.pem(), pair.signing_key.serialize_pem());
        let file = |name, text: &'static [u8]| PemFile { name, bytes: text };
        let (chain, key) = (chain.leak().as_bytes(), key.leak().as_bytes());
        let tls = ClientTls::new(file("a.crt", chain), file("a.key", key)).unwrap();
        (tls, pair.cert.der().clone())
    });

    fn client(
        version: &'static SupportedProtocolVersion,
        record_size: Option<usize>,
    ) -> ClientConnection {
        let mut roots = RootCertStore::empty();
        roots.add(SERVER.1.clone()).unwrap();
        let mut config = ClientConfig::builder_with_provider(Arc::new(crate::tls_provider()))
            .with_protocol_versions(&[version])
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        config.max_fragment_size = record_size;
        ClientConnection::new(Arc::new(config), ServerName::try_from("localhost").unwrap()).unwrap()
    }

    /// Completes a handshake and sends `message` in chunks of the given sizes, optionally
    /// corrupting one byte. Returns the server's plaintext and error.
    fn transfer(
        version: &'static SupportedProtocolVersion,
        message: &[u8],
        pieces: &[usize],
        changed: Option<(Index, u8)>,
    ) -> (Vec<u8>, Option<TlsSessionError>) {
        let (mut client, mut session) = (client(version, None), SERVER.0.session().unwrap());
        let (mut plain, mut pieces) = (Vec::new(), pieces.iter().cycle());
        let mut is_sent = false;
        loop {
            let mut bytes = Vec::new();
            while client.wants_write() {
                client.write_tls(&mut bytes).unwrap();
            }
            if is_sent && let Some((slot, change)) = changed {
                let byte = slot.index(bytes.len());
                if let Some(byte) = bytes.get_mut(byte) {
                    *byte ^= change;
                }
            }
            let mut rest = &bytes[..];
            while !rest.is_empty() {
                let size = (*pieces.next().unwrap()).min(rest.len());
                let (piece, later) = rest.split_at(size);
                if let Err(error) = session.decrypt(piece, |bytes| plain.extend_from_slice(bytes)) {
                    return (plain, Some(error));
                }
                rest = later;
            }
            if is_sent {
                assert!(changed.is_some() || session.buffer_capacity() == 0, "idle buffers");
                return (plain, None);
            }
            let mut response = Vec::new();
            session.take_output(&mut response);
            let mut response = &response[..];
            while !response.is_empty() {
                client.read_tls(&mut response).unwrap();
                client.process_new_packets().unwrap();
            }
            if !client.is_handshaking() && !session.is_handshaking() {
                client.writer().write_all(message).unwrap();
                is_sent = true;
            }
        }
    }

    fn version() -> impl Strategy<Value = &'static SupportedProtocolVersion> {
        prop_oneof![Just(&TLS12), Just(&TLS13)]
    }

    /// Passes the client's records to the server in pieces. Once it can, the server writes a byte
    /// after each piece. Returns the server's plaintext.
    fn exchange(
        client: &mut ClientConnection,
        session: &mut ClientSession,
        piece: usize,
    ) -> Vec<u8> {
        let (mut bytes, mut plain) = (Vec::new(), Vec::new());
        while client.wants_write() {
            client.write_tls(&mut bytes).unwrap();
        }
        for piece in bytes.chunks(piece) {
            let result = session.decrypt(piece, |bytes| plain.extend_from_slice(bytes));
            assert!(matches!(result, Ok(()) | Err(TlsSessionError::Closed)), "{result:?}");
            let (text, mut out) = (vec![7; usize::from(!session.is_handshaking())], Vec::new());
            session.encrypt(&text, &mut out).unwrap();
            let (mut out, mut received) = (&out[..], vec![0; text.len()]);
            while !out.is_empty() {
                client.read_tls(&mut out).unwrap();
                client.process_new_packets().unwrap();
            }
            client.reader().read_exact(&mut received).unwrap();
            assert_eq!(received, text);
        }
        plain
    }

    #[test]
    fn incomplete_handshake_message_is_limited() {
        let mut session = SERVER.0.session().unwrap();
        let mut feed = |bytes: &[u8]| session.decrypt(bytes, |_| ());
        feed(b"\x16\x03\x01\x00\x04\x01\x00\xff\xf0").unwrap();
        assert!((0..11_000).any(|_| feed(b"\x16\x03\x01\x00\x01\x00").is_err()));
    }

    #[test]
    fn invalid_record_is_answered_with_an_alert_and_nothing_else() {
        let (mut client, mut session) = (client(&TLS13, None), SERVER.0.session().unwrap());
        while session.is_handshaking() {
            exchange(&mut client, &mut session, 1_000);
        }
        let (record, mut out) = ([&b"\x17\x03\x03\x00\x20"[..], &[0; 32]].concat(), Vec::new());
        for _ in 0..2 {
            session.decrypt(&record, |_| panic!("invalid plaintext")).unwrap_err();
            session.finish();
            session.encrypt(b"late", &mut out).unwrap();
        }
        assert_eq!(client.read_tls(&mut &out[..]).unwrap(), 24, "one record");
        let alert = Error::AlertReceived(rustls::AlertDescription::BadRecordMac);
        assert_eq!(client.process_new_packets().unwrap_err(), alert);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn writes_interleave_with_partial_records_key_updates_and_the_close(
            version in version(),
            record_size in 32_usize..400,
            piece in 1_usize..600,
        ) {
            let mut client = client(version, Some(record_size));
            let mut session = SERVER.0.session().unwrap();
            (0..2).for_each(|_| drop(exchange(&mut client, &mut session, piece)));
            for round in 0..3 {
                prop_assert_eq!(client.refresh_traffic_keys().is_ok(), *version == TLS13);
                client.writer().write_all(&[round; 500]).unwrap();
                if round == 2 {
                    client.send_close_notify();
                }
                prop_assert_eq!(exchange(&mut client, &mut session, piece), [round; 500]);
            }
        }

        #[test]
        fn stream_decrypts_in_any_chunking(
            version in version(),
            message in vec(any::<u8>(), 1..40_000),
            pieces in vec(1_usize..5_000, 1..20),
        ) {
            let (plain, error) = transfer(version, &message, &pieces, None);
            prop_assert!(error.is_none(), "{error:?}");
            prop_assert!(plain == message);
        }

        #[test]
        fn corrupted_stream_yields_only_a_prefix(
            version in version(),
            message in vec(any::<u8>(), 1..40_000),
            pieces in vec(1_usize..5_000, 1..20),
            slot in any::<Index>(),
            change in 1_u8..,
        ) {
            let (plain, _) = transfer(version, &message, &pieces, Some((slot, change)));
            prop_assert!(plain.len() < message.len() && message.starts_with(&plain));
        }

        #[test]
        fn arbitrary_input_never_completes_handshake(
            begin in prop_oneof![Just(&b""[..]), Just(&b"\x16\x03\x01"[..]), Just(&b"\x16\x03\x01\x00\x40\x01\x00\x00\x3c\x03\x03"[..])],
            bytes in vec(any::<u8>(), 0..2_000),
            pieces in vec(1_usize..300, 1..10),
        ) {
            let mut session = SERVER.0.session().unwrap();
            let bytes = [begin, &bytes].concat();
            let (mut rest, mut pieces) = (&bytes[..], pieces.iter().cycle());
            while !rest.is_empty() {
                let (piece, later) = rest.split_at((*pieces.next().unwrap()).min(rest.len()));
                if session.decrypt(piece, |_| panic!("plaintext before the handshake completed")).is_err() {
                    break;
                }
                rest = later;
            }
            prop_assert!(session.is_handshaking());
            // At most an alert, so there is no amplification.
            let mut out = Vec::new();
            session.take_output(&mut out);
            prop_assert!(out.len() < 100, "{} bytes", out.len());
        }
    }
}
