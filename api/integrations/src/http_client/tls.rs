//! A TLS connector for ureq, whose own connector does not accept a custom certificate verifier.

use std::{
    fmt,
    io::{Read as _, Write as _},
    sync::{Arc, OnceLock},
};

use rustls::{ClientConfig, ClientConnection, StreamOwned, pki_types::ServerName};
use ureq::{
    Error,
    unversioned::transport::{
        Buffers, ConnectionDetails, Connector, Either, LazyBuffers, NextTimeout, Transport,
        TransportAdapter,
        time::{Duration, Instant},
    },
};

use super::verifier;

/// Adds TLS to HTTPS connections, with the agent's trust roots.
#[derive(Debug, Default)]
pub(super) struct TlsConnector {
    /// Built on the first HTTPS connection.
    config: OnceLock<Result<Arc<ClientConfig>, rustls::Error>>,
}

impl<Tcp: Transport> Connector<Tcp> for TlsConnector {
    type Out = Either<Tcp, TlsTransport>;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        tcp: Option<Tcp>,
    ) -> Result<Option<Self::Out>, Error> {
        let tcp = match tcp {
            Some(tcp) if details.needs_tls() => tcp,
            plain => return Ok(plain.map(Either::A)),
        };
        let agent = details.config;
        let build = || verifier::client_config(agent.tls_config().root_certs()).map(Arc::new);
        let config = self.config.get_or_init(build).clone()?;
        let host = details.uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let name = ServerName::try_from(host).map_err(|_| Error::Tls("invalid host name"))?;
        let mut session = ClientConnection::new(config, name.to_owned())?;
        let mut socket = TransportAdapter::new(tcp.boxed(), details.current_time.clone());
        // The TCP handshake has used part of the timeout.
        let mut timeout = details.timeout;
        if let (Duration::Exact(left), Instant::Exact(started)) = (&mut timeout.after, details.now)
        {
            *left = left.saturating_sub(started.elapsed());
        }
        socket.set_timeout(timeout);
        session.complete_io(&mut socket)?;
        Ok(Some(Either::B(TlsTransport {
            stream: StreamOwned::new(session, socket),
            plaintext: LazyBuffers::new(agent.input_buffer_size(), agent.output_buffer_size()),
        })))
    }
}

/// An established TLS connection.
pub(super) struct TlsTransport {
    stream: StreamOwned<ClientConnection, TransportAdapter>,
    plaintext: LazyBuffers,
}

impl Transport for TlsTransport {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.plaintext
    }

    fn transmit_output(&mut self, size: usize, timeout: NextTimeout) -> Result<(), Error> {
        self.stream.sock.set_timeout(timeout);
        self.stream.write_all(self.plaintext.output().split_at(size).0)?;
        // rustls defers write errors until the next operation.
        Ok(self.stream.flush()?)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        self.stream.sock.set_timeout(timeout);
        let size = self.stream.read(self.plaintext.input_append_buf())?;
        self.plaintext.input_appended(size);
        Ok(size != 0)
    }

    fn is_open(&mut self) -> bool {
        self.stream.sock.get_mut().is_open()
    }

    fn is_tls(&self) -> bool {
        true
    }
}

impl fmt::Debug for TlsTransport {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("TlsTransport").finish_non_exhaustive()
    }
}
