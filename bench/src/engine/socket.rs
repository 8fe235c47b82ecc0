//! A non-blocking TCP socket with optional TLS.

use std::{
    io::{self, ErrorKind, Read as _, Write as _},
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use anyhow::Context as _;
use mio::net::TcpStream;
use nix::sys::socket::{setsockopt, sockopt::IpBindAddressNoPort};
use rustls::{
    ClientConfig, ClientConnection, RootCertStore,
    client::{Resumption, WebPkiServerVerifier},
    crypto::ring,
    pki_types::{CertificateDer, ServerName, pem::PemObject as _},
};
use socket2::{Domain, Protocol, SockRef, Socket as Raw, Type};

use crate::engine::cert_cache::CachingVerifier;

/// Unsent bytes that the kernel accepts. Without a limit, a RECVACK can wait behind megabytes of SENDs.
const UNSENT_MAX: u32 = 32 << 10;

/// A server address and the host name that its certificate must match.
#[derive(Clone, Debug)]
pub(crate) struct Endpoint {
    pub(crate) address: SocketAddr,
    pub(crate) host: String,
}

/// CA certificates to trust in addition to the system roots.
#[derive(Clone, Debug)]
pub(crate) struct CaBundle(pub(crate) Vec<CertificateDer<'static>>);

impl std::str::FromStr for CaBundle {
    type Err = String;

    fn from_str(path: &str) -> Result<CaBundle, String> {
        let certificates =
            CertificateDer::pem_file_iter(path).map_err(|error| error.to_string())?;
        let certificates: Result<Vec<_>, _> = certificates.collect();
        let certificates = certificates.map_err(|error| error.to_string())?;
        if certificates.is_empty() {
            return Err("the file contains no PEM certificate".to_owned());
        }
        Ok(CaBundle(certificates))
    }
}

/// The system roots plus an optional CA bundle.
pub(crate) fn trust_roots(authority: Option<&CaBundle>) -> Vec<CertificateDer<'static>> {
    let mut all = rustls_native_certs::load_native_certs().certs;
    all.extend(authority.into_iter().flat_map(|authority| authority.0.iter().cloned()));
    all
}

/// Client TLS configuration. Session resumption is disabled, so each login costs the server a full
/// handshake.
pub(crate) fn tls(authority: Option<&CaBundle>) -> anyhow::Result<Arc<ClientConfig>> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(trust_roots(authority));
    #[expect(deprecated, reason = "the server uses ring too")]
    let provider = Arc::new(ring::default_provider());
    let config = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .context("TLS")?;
    // A verifier cannot be built without roots; an empty store rejects every certificate.
    let config = if roots.is_empty() {
        config.with_root_certificates(roots)
    } else {
        let verifier =
            WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider).build();
        let trust = CachingVerifier::new(verifier.context("TLS")?);
        config.dangerous().with_custom_certificate_verifier(Arc::new(trust))
    };
    let mut config = config.with_no_client_auth();
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

pub(crate) struct Socket {
    pub(crate) tcp: TcpStream,
    tls: Option<Box<ClientConnection>>,
}

impl Socket {
    /// Starts connecting, optionally from a given source address.
    pub(crate) fn connect(
        peer: &Endpoint,
        source: Option<IpAddr>,
        tls: Option<&Arc<ClientConfig>>,
    ) -> anyhow::Result<Socket> {
        let tcp = match source {
            None => TcpStream::connect(peer.address),
            Some(source) => connect_from(peer.address, source),
        };
        let tcp = tcp.with_context(|| format!("connect to {}", peer.address))?;
        tcp.set_nodelay(true)?;
        SockRef::from(&tcp).set_tcp_notsent_lowat(UNSENT_MAX)?;
        let tls = match tls {
            None => None,
            Some(config) => {
                let name = ServerName::try_from(peer.host.clone())
                    .with_context(|| format!("invalid TLS server name {}", peer.host))?;
                Some(Box::new(ClientConnection::new(Arc::clone(config), name)?))
            }
        };
        Ok(Socket { tcp, tls })
    }

    /// Whether a read of this size has drained the socket.
    pub(crate) fn is_drained_by(&self, size: usize, room: usize) -> bool {
        self.tls.is_none() && size < room
    }

    /// Whether TLS has buffered output.
    pub(crate) fn has_pending_writes(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.wants_write())
    }

    pub(crate) fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(tls) = &mut self.tls else {
            return self.tcp.read(buffer);
        };
        loop {
            match tls.reader().read(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                // Many servers close without sending `close_notify`.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(0),
                other => return other,
            }
            tls.read_tls(&mut self.tcp)?;
            tls.process_new_packets().map_err(io::Error::other)?;
        }
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(tls) = &mut self.tls else {
            return self.tcp.write(bytes);
        };
        let size = tls.writer().write(bytes)?;
        match self.flush_tls() {
            Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error),
            _ if size == 0 => Err(ErrorKind::WouldBlock.into()),
            _ => Ok(size),
        }
    }

    /// Writes buffered TLS output.
    pub(crate) fn flush_tls(&mut self) -> io::Result<()> {
        while let Some(tls) = self.tls.as_mut().filter(|tls| tls.wants_write()) {
            tls.write_tls(&mut self.tcp)?;
        }
        Ok(())
    }
}

fn connect_from(peer: SocketAddr, source: IpAddr) -> io::Result<TcpStream> {
    let socket = Raw::new(Domain::for_address(peer), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_nonblocking(true)?;
    // Defer port selection to `connect`, so that each destination gets the full port range. Old
    // kernels lack the option and select at `bind`.
    let _ = setsockopt(&socket, IpBindAddressNoPort, &true);
    socket.bind(&SocketAddr::from((source, 0)).into())?;
    match socket.connect(&peer.into()) {
        Ok(()) => {}
        Err(error) if error.raw_os_error() == Some(nix::errno::Errno::EINPROGRESS as i32) => {}
        Err(error) => return Err(error),
    }
    Ok(TcpStream::from_std(socket.into()))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    /// OpenSSL writes friendly names in the system's encoding.
    #[test]
    fn ca_file_may_have_comments_in_any_encoding() {
        let certificate = rcgen::generate_simple_self_signed(["ca".to_owned()]).unwrap().cert;
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(b"friendlyName: \xb1\xbf\xb5\xb0\n").unwrap();
        file.write_all(certificate.pem().as_bytes()).unwrap();
        let bundle: CaBundle = file.path().to_str().unwrap().parse().unwrap();
        assert_eq!(bundle.0, [certificate.der().clone()]);
    }
}
