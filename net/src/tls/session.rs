//! Mutual TLS configuration for links, and the TLS session used by links and clients.
//!
//! Links use TLS 1.3. [`TlsSession`] only encrypts and decrypts; callers perform the socket I/O.
//! Link sessions are never resumed: handshakes are rare, and both certificates are verified every
//! time.

use std::{
    fmt,
    io::{self, BufRead, Write},
    net::IpAddr,
    sync::Arc,
};

use jindou_core::model::id::NodeId;
use rustls::{
    AlertDescription, ClientConfig, ClientConnection, Connection, Error, RootCertStore,
    ServerConfig, ServerConnection,
    client::{Resumption, VerifierBuilderError, WebPkiServerVerifier},
    crypto::ring,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem, pem::PemObject},
    server::{NoServerSessionStorage, WebPkiClientVerifier},
    version::TLS13,
};
use webpki::EndEntityCert;

use crate::link::{LinkRejection, RejectionCode};

/// Reported when only the peer uses TLS.
pub(crate) const OTHER_IS_TLS: &str =
    "the peer uses TLS: cluster.tls must be set on all nodes or none";
/// Reported when only this node uses TLS.
pub(crate) const OTHER_IS_PLAIN: &str =
    "the peer does not use TLS: cluster.tls must be set on all nodes or none";

/// Prefix of the URI subject alternative name that binds a certificate to a node, as in
/// `jindou://node/7`.
const NODE_NAME: &str = "jindou://node/";

/// Bytes needed to distinguish TLS from a plaintext hello.
pub(crate) const SNIFF_SIZE: usize = 3;

/// Whether the bytes start a TLS handshake record of version 3.x. As a frame length they would
/// exceed the hello size limit.
pub(crate) fn is_tls(begin: &[u8]) -> bool {
    matches!(begin, [0x16, 0x03, 0x01..=0x04, ..])
}

/// PEM text, and the file that it came from.
#[derive(Clone, Copy)]
pub struct PemFile<'a> {
    /// Named in errors.
    pub name: &'a str,
    /// Its contents.
    pub bytes: &'a [u8],
}

impl fmt::Debug for PemFile<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PemFile").field("name", &self.name).finish_non_exhaustive()
    }
}

/// An invalid certificate or key file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TlsError {
    /// The file lacks the expected PEM item.
    #[error("{file} contains no {what} in PEM format")]
    Missing { file: String, what: &'static str },
    /// The file is malformed or unsupported.
    #[error("{files}: {reason}")]
    Unusable {
        /// The file, or both files if certificate and key do not match.
        files: String,
        reason: String,
    },
}

/// A node's link certificate and trust roots, shared by its shards.
#[derive(Clone)]
pub struct LinkTls {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
    own: CertificateDer<'static>,
    /// Whether to reject certificates without a node ID.
    requires_node_id: bool,
}

impl fmt::Debug for LinkTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LinkTls").finish_non_exhaustive()
    }
}

impl LinkTls {
    /// Loads a certificate chain, its private key and the cluster's CA certificates. The node
    /// presents its certificate as both server and client. A peer's certificate must match the host
    /// name or IP address dialled.
    ///
    /// # Errors
    /// Names the invalid file and the reason.
    pub fn new(
        chain: PemFile<'_>,
        key: PemFile<'_>,
        authority: PemFile<'_>,
    ) -> Result<Self, TlsError> {
        let provider = Arc::new(ring::default_provider());
        let roots = Arc::new(roots(authority)?);
        let own = certificates(chain)?;
        let own_key = PrivateKeyDer::from_pem_slice(key.bytes)
            .map_err(|error| pem_error(key, "private key", &error))?;
        let presented = own.first().cloned().ok_or_else(|| missing(chain, "certificate"))?;
        let pair = |error: Error| pair_error(chain, key, &error);
        let rejected = |error: VerifierBuilderError| unusable(authority, error.to_string());
        let client_verifier =
            WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
                .build()
                .map_err(rejected)?;
        let mut server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])
            .map_err(pair)?
            .with_client_cert_verifier(client_verifier)
            .with_single_cert(own.clone(), own_key.clone_key())
            .map_err(pair)?;
        server.send_tls13_tickets = 0;
        server.session_storage = Arc::new(NoServerSessionStorage {});
        let expected = WebPkiServerVerifier::builder_with_provider(roots, provider.clone())
            .build()
            .map_err(rejected)?;
        let mut client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(pair)?
            .with_webpki_verifier(expected)
            .with_client_auth_cert(own, own_key)
            .map_err(pair)?;
        client.resumption = Resumption::disabled();
        let (client, server) = (Arc::new(client), Arc::new(server));
        Ok(Self { client, server, own: presented, requires_node_id: false })
    }

    /// Binds the configuration to this node. With `requires_node_id`, every certificate must name
    /// the node that presents it.
    ///
    /// # Errors
    /// The local certificate is not valid for this node.
    pub fn for_node(self, node: NodeId, requires_node_id: bool) -> Result<Self, NodeCertError> {
        verify_node_id(&self.own, node, requires_node_id)?;
        Ok(Self { requires_node_id, ..self })
    }
}

/// A certificate is not valid for the node that presents it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NodeCertError {
    #[error("node {0} presented a certificate that belongs to {1}")]
    Other(u64, String),
    #[error(
        "the certificate of node {0} lacks the name {NODE_NAME}{0}, which cluster.tls.nodeIdOn requires"
    )]
    MissingNodeId(u64),
}

/// If the certificate names any nodes, `node` must be among them.
fn verify_node_id(
    certificate: &CertificateDer<'_>,
    node: NodeId,
    requires_node_id: bool,
) -> Result<(), NodeCertError> {
    let parsed = EndEntityCert::try_from(certificate);
    let names = parsed.iter().flat_map(|parsed| parsed.valid_uri_names());
    let names: Vec<_> = names.filter(|name| name.starts_with(NODE_NAME)).collect();
    let expected = format!("{NODE_NAME}{}", node.0);
    if names.is_empty() {
        return if requires_node_id { Err(NodeCertError::MissingNodeId(node.0)) } else { Ok(()) };
    }
    let is_own = names.iter().any(|name| *name == expected);
    if is_own { Ok(()) } else { Err(NodeCertError::Other(node.0, names.join(", "))) }
}

/// Attributes an error to the certificate, or to the certificate and key together.
pub(crate) fn pair_error(chain: PemFile<'_>, key: PemFile<'_>, error: &Error) -> TlsError {
    if matches!(error, Error::InvalidCertificate(_)) {
        return bad_certificate(chain, error);
    }
    let files = format!("{} and {}", chain.name, key.name);
    TlsError::Unusable { files, reason: error.to_string() }
}

fn unusable(file: PemFile<'_>, reason: String) -> TlsError {
    TlsError::Unusable { files: file.name.to_owned(), reason }
}

fn bad_certificate(file: PemFile<'_>, error: &Error) -> TlsError {
    unusable(file, format!("invalid certificate: {}", describe(error)))
}

fn missing(file: PemFile<'_>, what: &'static str) -> TlsError {
    TlsError::Missing { file: file.name.to_owned(), what }
}

pub(crate) fn pem_error(file: PemFile<'_>, what: &'static str, error: &pem::Error) -> TlsError {
    if matches!(error, pem::Error::NoItemsFound) {
        missing(file, what)
    } else if matches!(error, pem::Error::MissingSectionEnd { .. }) {
        unusable(file, "BEGIN line has no matching END line".to_owned())
    } else {
        unusable(file, error.to_string())
    }
}

/// Formats an error. For certificate errors, the caller adds which certificate failed.
fn describe(error: &Error) -> String {
    if let Error::InvalidCertificate(reason) = error {
        reason.to_string()
    } else {
        error.to_string()
    }
}

pub(crate) fn certificates(file: PemFile<'_>) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let what = "certificate";
    let all = CertificateDer::pem_slice_iter(file.bytes)
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| pem_error(file, what, &error))?;
    if all.is_empty() { Err(missing(file, what)) } else { Ok(all) }
}

fn roots(file: PemFile<'_>) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(file)? {
        roots.add(certificate).map_err(|error| bad_certificate(file, &error))?;
    }
    Ok(roots)
}

/// A fatal TLS session error.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum TlsSessionError {
    #[error("{OTHER_IS_PLAIN}")]
    Plain,
    #[error("connection closed by peer")]
    Closed,
    #[error("invalid peer certificate: {0}")]
    Certificate(String),
    #[error("the peer rejected this node's certificate: {0}")]
    RejectedByPeer(String),
    #[error("TLS: {0}")]
    Other(String),
}

impl From<Error> for TlsSessionError {
    fn from(error: Error) -> Self {
        let text = describe(&error);
        if matches!(error, Error::InvalidCertificate(_) | Error::NoCertificatesPresented) {
            Self::Certificate(text)
        } else if matches!(
            error,
            Error::AlertReceived(
                AlertDescription::BadCertificate
                    | AlertDescription::UnsupportedCertificate
                    | AlertDescription::CertificateRevoked
                    | AlertDescription::CertificateExpired
                    | AlertDescription::CertificateUnknown
                    | AlertDescription::CertificateRequired
                    | AlertDescription::UnknownCA
                    // A CA of the same name with another key.
                    | AlertDescription::DecryptError
                    | AlertDescription::AccessDenied
            )
        ) {
            Self::RejectedByPeer(text)
        } else {
            Self::Other(text)
        }
    }
}

impl From<io::Error> for TlsSessionError {
    fn from(error: io::Error) -> Self {
        Self::Other(error.to_string())
    }
}

/// The certificate name required for a host:port address.
pub(crate) fn peer_name(address: &str) -> Result<ServerName<'static>, TlsSessionError> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    if let Ok(ip) = bare.parse::<IpAddr>() {
        return Ok(ServerName::from(ip));
    }
    ServerName::try_from(bare.to_owned())
        .map_err(|_| TlsSessionError::Other(format!("invalid server name {bare:?}")))
}

/// One end of a TLS connection.
pub(crate) struct TlsSession {
    connection: Box<Connection>,
    /// Whether any bytes have been received.
    is_begun: bool,
    /// See [`LinkTls::requires_node_id`].
    requires_node_id: bool,
}

impl TlsSession {
    /// The dialer's end. Plaintext written during the handshake is sent after it.
    pub(crate) fn dialer(
        tls: &LinkTls,
        name: ServerName<'static>,
    ) -> Result<Self, TlsSessionError> {
        let connection = ClientConnection::new(tls.client.clone(), name)?;
        Ok(Self::new(connection.into(), tls.requires_node_id))
    }

    /// The acceptor's end.
    pub(crate) fn acceptor(tls: &LinkTls) -> Result<Self, TlsSessionError> {
        Ok(Self::new(ServerConnection::new(tls.server.clone())?.into(), tls.requires_node_id))
    }

    /// The server end of a client connection.
    pub(crate) fn server(config: Arc<ServerConfig>) -> Result<Self, TlsSessionError> {
        Ok(Self::new(ServerConnection::new(config)?.into(), false))
    }

    fn new(mut connection: Connection, requires_node_id: bool) -> Self {
        // Callers limit queued output before encryption.
        connection.set_buffer_limit(None);
        Self { connection: Box::new(connection), is_begun: false, requires_node_id }
    }

    /// Checks the peer's claimed node ID against its certificate.
    pub(crate) fn verify_peer(&self, node: NodeId) -> Result<(), LinkRejection> {
        let presented = self.connection.peer_certificates().and_then(<[_]>::first);
        // A link without a certificate fails earlier.
        let error = presented
            .and_then(|presented| verify_node_id(presented, node, self.requires_node_id).err());
        error.map_or(Ok(()), |error| Err(LinkRejection::new(RejectionCode::Tls, error.to_string())))
    }

    /// Decrypts received bytes. rustls buffers at most one incomplete record.
    pub(crate) fn decrypt(
        &mut self,
        mut bytes: &[u8],
        mut push: impl FnMut(&[u8]),
    ) -> Result<(), TlsSessionError> {
        if !self.is_begun && !bytes.is_empty() {
            self.is_begun = true;
            // A handshake record or an alert.
            if !matches!(bytes, [0x15 | 0x16] | [0x15 | 0x16, 0x03, ..]) {
                return Err(TlsSessionError::Plain);
            }
        }
        while !bytes.is_empty() {
            if self.connection.read_tls(&mut bytes)? == 0 {
                return Err(TlsSessionError::Closed);
            }
            self.connection.process_new_packets()?;
            self.drain(&mut push)?;
        }
        Ok(())
    }

    fn drain(&mut self, push: &mut impl FnMut(&[u8])) -> Result<(), TlsSessionError> {
        loop {
            let mut reader = self.connection.reader();
            let size = match reader.fill_buf() {
                Ok([]) => return Err(TlsSessionError::Closed),
                Ok(plain) => {
                    push(plain);
                    plain.len()
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error.into()),
            };
            reader.consume(size);
        }
    }

    /// Encrypts plaintext; [`TlsSession::take_output`] returns the records.
    pub(crate) fn encrypt(&mut self, plain: &[u8]) -> Result<(), TlsSessionError> {
        Ok(self.connection.writer().write_all(plain)?)
    }

    pub(crate) fn is_handshaking(&self) -> bool {
        self.connection.is_handshaking()
    }

    /// Queues `close_notify`.
    pub(crate) fn finish(&mut self) {
        self.connection.send_close_notify();
    }

    /// Whether records are waiting to be sent.
    pub(crate) fn has_output(&self) -> bool {
        self.connection.wants_write()
    }

    /// Moves all pending records to `out`. They must be sent in this order.
    pub(crate) fn take_output(&mut self, out: &mut Vec<u8>) -> Result<(), TlsSessionError> {
        while self.connection.wants_write() {
            self.connection.write_tls(out)?;
        }
        Ok(())
    }
}

impl fmt::Debug for TlsSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session").finish_non_exhaustive()
    }
}
