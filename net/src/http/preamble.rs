//! What precedes the first request on a public listener: an optional PROXY header, then the TLS
//! handshake if the listener has a certificate.

use std::{
    future::poll_fn,
    io::{self, ErrorKind},
    net::SocketAddr,
    sync::Once,
    time::Duration,
};

use jindou_core::protocol::proxy::{self, Proxy};

use super::{
    socket::Socket,
    tls::{Stream, Tls},
};
use crate::{admission::Permit, runtime::handle::Handle, tls::client::ClientTls};

#[derive(Clone)]
pub(super) struct Preamble {
    pub(super) tls: Option<ClientTls>,
}

impl Preamble {
    /// Prepares `stream` for HTTP, and returns the client's address.
    pub(super) async fn read(
        &self,
        handle: &Handle,
        stream: &mut Stream,
        peer: SocketAddr,
        permit: &mut Permit,
    ) -> io::Result<SocketAddr> {
        let read = async {
            let claimed = read_proxy_header(&mut stream.socket).await?;
            let client = claimed.filter(|_| permit.is_trusted_proxy(peer.ip()));
            if client != claimed {
                static WARNING: Once = Once::new();
                WARNING.call_once(|| tracing::warn!(%peer, "ignoring PROXY header; peer is not in trustedProxies"));
            }
            if client.is_some_and(|client| !permit.count_for(client.ip())) {
                return Err(ErrorKind::QuotaExceeded.into());
            }
            if let Some(tls) = &self.tls {
                let session = tls.session().map_err(io::Error::other)?;
                let accepted = Tls::accept(session, &mut stream.socket, handle).await;
                handle.0.counters.handshakes_failed.add(u64::from(accepted.is_err()));
                stream.tls = Some(accepted?);
            }
            Ok(client.unwrap_or(peer))
        };
        let time = Duration::from_millis(handle.0.settings.handshake_ms);
        monoio::time::timeout(time, read).await.map_err(|_| ErrorKind::TimedOut)?
    }
}

/// Returns the address in the header, if there is one. The parser limits the header's size.
async fn read_proxy_header(socket: &mut Socket) -> io::Result<Option<SocketAddr>> {
    let mut bytes = Vec::new();
    loop {
        let before = bytes.len();
        poll_fn(|context| {
            socket.poll_take(context, usize::MAX).map_ok(|read| bytes.extend_from_slice(read))
        })
        .await?;
        if bytes.len() == before {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let (size, client) = match proxy::parse(&bytes).map_err(io::Error::other)? {
            Proxy::Incomplete => continue,
            Proxy::Absent => (0, None),
            Proxy::Header { size, peer } => (size, peer),
        };
        socket.put_back(bytes, size);
        return Ok(client);
    }
}
