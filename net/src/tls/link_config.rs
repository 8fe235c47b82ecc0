//! Mutual TLS configuration for links between nodes.
//!
//! Links use TLS 1.3. Sessions are never resumed: handshakes are rare, and both certificates are
//! verified every time.

use std::{fmt, sync::Arc};

use jindou_core::model::id::NodeId;
use rustls::{
    ClientConfig, Error, ServerConfig,
    client::{Resumption, VerifierBuilderError, WebPkiServerVerifier},
    crypto::ring,
    pki_types::CertificateDer,
    server::{NoServerSessionStorage, WebPkiClientVerifier},
    version::TLS13,
};
use webpki::EndEntityCert;

use crate::tls::pem_file::{PemFile, TlsError, missing, pair_error, roots, unusable};

/// Prefix of the URI subject alternative name that binds a certificate to a node, as in
/// `jindou://node/7`.
const NODE_NAME: &str = "jindou://node/";

/// A node's link certificate and trust roots, shared by its shards.
#[derive(Clone)]
pub struct LinkTls {
    pub(super) client: Arc<ClientConfig>,
    pub(super) server: Arc<ServerConfig>,
    pub(super) own: CertificateDer<'static>,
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
        let provider = Arc::new(ring::default_provider());
        let roots = Arc::new(roots(authority)?);
        let (own, own_key) = (chain.certificates()?, key.private_key()?);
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
