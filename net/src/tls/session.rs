//! The TLS session of a link. It only encrypts and decrypts; callers perform the socket I/O.

use std::{
    fmt,
    io::{self, BufRead, Write},
    net::IpAddr,
};

use jindou_core::model::id::NodeId;
use rustls::{
    AlertDescription, ClientConnection, Connection, Error, ServerConnection, pki_types::ServerName,
};

use crate::{
    link::{LinkRejection, RejectionCode},
    tls::{
        link_config::{LinkTls, verify_node_id},
        pem_file::describe,
    },
};

/// Reported when only the peer uses TLS.
pub(crate) const OTHER_IS_TLS: &str =
    "the peer uses TLS: cluster.tls must be set on all nodes or none";
/// Reported when only this node uses TLS.
pub(crate) const OTHER_IS_PLAIN: &str =
    "the peer does not use TLS: cluster.tls must be set on all nodes or none";

/// Bytes needed to distinguish TLS from a plaintext hello.
pub(crate) const SNIFF_SIZE: usize = 3;

/// Whether the bytes start a TLS handshake record of version 3.x. As a frame length they would
/// exceed the hello size limit.
pub(crate) fn is_tls(begin: &[u8]) -> bool {
    matches!(begin, [0x16, 0x03, 0x01..=0x04, ..])
}

/// Rejects a stream that starts with neither a handshake record nor an alert.
pub(super) fn check_first_bytes(is_begun: &mut bool, bytes: &[u8]) -> Result<(), TlsSessionError> {
    let are_first = !bytes.is_empty() && !std::mem::replace(is_begun, true);
    if are_first && !matches!(bytes, [0x15 | 0x16] | [0x15 | 0x16, 0x03, ..]) {
        return Err(TlsSessionError::Plain);
    }
    Ok(())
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
        let connection = ClientConnection::new(tls.current().client.clone(), name)?;
        Ok(Self::new(connection.into(), tls.requires_node_id))
    }

    /// The acceptor's end.
    pub(crate) fn acceptor(tls: &LinkTls) -> Result<Self, TlsSessionError> {
        Ok(Self::new(
            ServerConnection::new(tls.current().server.clone())?.into(),
            tls.requires_node_id,
        ))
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
        check_first_bytes(&mut self.is_begun, bytes)?;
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

    #[cfg(test)]
    pub(crate) fn is_handshaking(&self) -> bool {
        self.connection.is_handshaking()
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
