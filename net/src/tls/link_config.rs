//! Mutual TLS configuration for links between nodes.
//!
//! Links use TLS 1.3. Sessions are never resumed: handshakes are rare, and both certificates are
//! verified every time. A reload applies to new handshakes and leaves open links alone.

use std::{
    fmt,
    sync::{Arc, PoisonError, RwLock},
};

use jindou_core::model::id::NodeId;
use rustls::{
    ClientConfig, Error, ServerConfig,
    client::{
        Resumption, VerifierBuilderError, WebPkiServerVerifier, danger::ServerCertVerifier as _,
    },
    pki_types::{CertificateDer, UnixTime},
    server::{NoServerSessionStorage, WebPkiClientVerifier, danger::ClientCertVerifier},
    version::TLS13,
};
use webpki::EndEntityCert;

use crate::tls::{
    chain::Chain,
    pem_file::{PemFile, TlsError, describe, pair_error, roots, unusable},
    server_key,
    session::peer_name,
    validity::Validity,
};

/// Prefix of the URI subject alternative name that binds a certificate to a node, as in
/// `jindou://node/7`.
const NODE_NAME: &str = "jindou://node/";

/// A node's link certificate and trust roots, shared by its shards.
#[derive(Clone)]
pub struct LinkTls {
    loaded: Arc<RwLock<Arc<Loaded>>>,
    /// Set by [`Self::for_node`].
    node: Option<NodeId>,
    /// Whether to reject certificates without a node ID.
    pub(super) requires_node_id: bool,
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
        let loaded = Arc::new(Loaded::new(chain, key, authority)?);
        Ok(Self { loaded: Arc::new(RwLock::new(loaded)), node: None, requires_node_id: false })
    }

    /// Replaces the certificate and CAs in all clones. `address` is the one that peers dial.
    ///
    /// # Errors
    /// A file is invalid, or peers would reject the certificate. Nothing is replaced.
    pub fn replace(
        &self,
        chain: PemFile<'_>,
        key: PemFile<'_>,
        authority: PemFile<'_>,
        address: &str,
    ) -> Result<(), TlsError> {
        let new = Loaded::new(chain, key, authority)?;
        new.own.validity().check(chain)?;
        if let Some(node) = self.node {
            verify_node_id(new.own.leaf(), node, self.requires_node_id)
                .map_err(|error| unusable(chain, error.to_string()))?;
        }
        // A node need not trust its own certificate, so only a regression is an error.
        if self.current().verify_own(address).is_ok() {
            new.verify_own(address).map_err(|error| TlsError::Unusable {
                files: format!("{} and {}", chain.name, authority.name),
                reason: format!("peers would reject the certificate: {}", describe(&error)),
            })?;
        }
        if self.authority_validity().check(authority).is_ok() {
            new.authority_validity.check(authority)?;
        }
        *self.loaded.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(new);
        Ok(())
    }

    /// The validity of the certificate in use.
    pub fn validity(&self) -> Validity {
        self.current().own.validity()
    }

    /// The validity of the CA that issued it.
    pub fn authority_validity(&self) -> Validity {
        self.current().authority_validity
    }

    pub(super) fn current(&self) -> Arc<Loaded> {
        self.loaded.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Binds the configuration to this node. With `requires_node_id`, every certificate must name
    /// the node that presents it.
    ///
    /// # Errors
    /// The local certificate is not valid for this node.
    pub fn for_node(self, node: NodeId, requires_node_id: bool) -> Result<Self, NodeCertError> {
        verify_node_id(self.current().own.leaf(), node, requires_node_id)?;
        Ok(Self { node: Some(node), requires_node_id, ..self })
    }
}

/// The configuration built from one version of the files.
pub(super) struct Loaded {
    pub(super) client: Arc<ClientConfig>,
    pub(super) server: Arc<ServerConfig>,
    client_verifier: Arc<dyn ClientCertVerifier>,
    server_verifier: Arc<WebPkiServerVerifier>,
    own: Chain,
    authority_validity: Validity,
}

impl Loaded {
    fn new(chain: PemFile<'_>, key: PemFile<'_>, authority: PemFile<'_>) -> Result<Self, TlsError> {
        let provider = Arc::new(crate::tls_provider());
        let roots = Arc::new(roots(authority)?);
        let own = Chain::read(chain, key, &*server_key::load_for_link(key)?)?;
        let own_key = key.private_key()?;
        let pair = |error: Error| pair_error(chain, key, &error);
        let rejected = |error: VerifierBuilderError| unusable(authority, error.to_string());
        let client_verifier =
            WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
                .build()
                .map_err(rejected)?;
        let mut server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])
            .map_err(pair)?
            .with_client_cert_verifier(client_verifier.clone())
            .with_single_cert(own.to_der(), own_key.clone_key())
            .map_err(pair)?;
        server.send_tls13_tickets = 0;
        server.session_storage = Arc::new(NoServerSessionStorage {});
        let server_verifier = WebPkiServerVerifier::builder_with_provider(roots, provider.clone())
            .build()
            .map_err(rejected)?;
        let mut client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(pair)?
            .with_webpki_verifier(server_verifier.clone())
            .with_client_auth_cert(own.to_der(), own_key)
            .map_err(pair)?;
        client.resumption = Resumption::disabled();
        let (client, server) = (Arc::new(client), Arc::new(server));
        let authority_validity = own.authority_validity(authority)?;
        Ok(Self { client, server, client_verifier, server_verifier, own, authority_validity })
    }

    /// Verifies this node's certificate as a peer with the same CAs would.
    fn verify_own(&self, address: &str) -> Result<(), Error> {
        let (chain, now) = (self.own.to_der(), UnixTime::now());
        let (leaf, issuers) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
        self.client_verifier.verify_client_cert(leaf, issuers, now)?;
        if let Ok(name) = peer_name(address) {
            self.server_verifier.verify_server_cert(leaf, issuers, &name, &[], now)?;
        }
        Ok(())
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
pub(super) fn verify_node_id(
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
