//! Admits accepted client connections and starts serving them.

use std::{
    io,
    net::{SocketAddr, TcpListener},
};

use jindou_core::effect::{Event, Port};
use monoio::net::TcpStream;

use super::{Accept, listen};
use crate::{
    admission::{Admission, Permit},
    client::{shard_affinity::ShardAffinity, socket_io::Reader, table::ConnTls},
    runtime::{handle::Handle, rt},
    sys::{self, Queued},
    tls::client::ClientTls,
};

/// Unsent bytes that the kernel holds for a client. The rest waits in the shard, where it counts against the budget.
const UNSENT_SIZE_MAX: usize = 32 << 10;

fn listen_for_clients(
    handle: &Handle,
    listener: TcpListener,
    accept: impl Accept,
) -> io::Result<()> {
    sys::limit_unsent(&listener, UNSENT_SIZE_MAX);
    listen(handle, listener, accept)
}

impl Handle {
    /// Serves client connections on `listener` ([`bind`]) until the drain. Connections rejected by
    /// `admission` are closed immediately and counted.
    pub fn listen(
        &self,
        listener: TcpListener,
        port: Port,
        admission: Admission,
    ) -> io::Result<()> {
        listen_for_clients(self, listener, ClientAcceptor { port, admission, tls: None })
    }

    /// Like [`Self::listen`] for plain TCP, but moves each connection to the shard selected by
    /// `affinity`. Every shard must call it.
    pub fn listen_with_affinity(
        &self,
        listener: TcpListener,
        admission: Admission,
        affinity: ShardAffinity,
    ) -> io::Result<()> {
        affinity.register(self, Self::serve_on_home_shard);
        listen_for_clients(self, listener, AffinityAcceptor { admission, affinity })
    }

    /// Like [`Self::listen`], with TLS. The state machine sees a connection after its handshake.
    pub fn listen_tls(
        &self,
        listener: TcpListener,
        port: Port,
        admission: Admission,
        tls: ClientTls,
    ) -> io::Result<()> {
        self.0.has_tls.set(true);
        listen_for_clients(self, listener, ClientAcceptor { port, admission, tls: Some(tls) })
    }
}

struct ClientAcceptor {
    port: Port,
    admission: Admission,
    tls: Option<ClientTls>,
}

impl Accept for ClientAcceptor {
    fn is_tls(&self) -> bool {
        self.tls.is_some()
    }

    fn accepted(&self, handle: &Handle, stream: TcpStream, peer: SocketAddr) {
        let queued = if self.is_tls() { sys::queued(&stream) } else { Queued::default() };
        if queued.is_closed && queued.age_ms >= handle.0.settings.handshake_grace_ms {
            // The client gave up in the backlog. Its hello would still cost a signature.
            handle.0.counters.handshakes_failed.add(1);
            return;
        }
        let Some(admitted) = handle.admit(&self.admission, stream, peer) else { return };
        match self.tls.as_ref().map(ClientTls::session).transpose() {
            Ok(session) => {
                let tls = session.map(|session| ConnTls::new(session, self.port, peer));
                handle.serve(admitted, self.port, tls, queued.age_ms);
            }
            Err(_) => handle.0.counters.accept_errors.add(1),
        }
    }
}

struct AffinityAcceptor {
    admission: Admission,
    affinity: ShardAffinity,
}

impl Accept for AffinityAcceptor {
    fn accepted(&self, handle: &Handle, stream: TcpStream, peer: SocketAddr) {
        let Some(admitted) = handle.admit(&self.admission, stream, peer) else { return };
        let (handle, affinity) = (handle.clone(), self.affinity.clone());
        rt::spawn(async move {
            if let Some(admitted) = affinity.hand_off(&handle, admitted).await {
                handle.serve_on_home_shard(admitted);
            }
        });
    }
}

/// A client connection that holds a permit and has not been read yet.
pub(crate) struct Admitted {
    pub(crate) stream: TcpStream,
    pub(crate) peer: SocketAddr,
    pub(crate) permit: Permit,
}

impl Handle {
    fn admit(
        &self,
        admission: &Admission,
        stream: TcpStream,
        peer: SocketAddr,
    ) -> Option<Admitted> {
        let permit = admission.admit(&stream, peer.ip());
        self.0.counters.rejected.add(u64::from(permit.is_none()));
        Some(Admitted { stream, peer, permit: permit? })
    }

    /// During a drain the connection is closed, like those still in the accept backlog.
    fn serve_on_home_shard(&self, admitted: Admitted) {
        if !self.is_draining() {
            self.serve(admitted, Port::Tcp, None, 0);
        }
    }

    fn serve(&self, admitted: Admitted, port: Port, tls: Option<ConnTls>, age_ms: u64) {
        let Admitted { stream, peer, permit } = admitted;
        let (counters, is_plain) = (&self.0.counters, tls.is_none());
        // Best effort.
        let _ = stream.set_nodelay(true);
        sys::set_user_timeout(&stream, self.0.settings.stall_ms);
        let (read, write) = rt::split(stream);
        let since_ms = self.now().mono_ms.saturating_sub(age_ms);
        let conn = self.0.conns.borrow_mut().insert(write, permit, tls, since_ms);
        let Some(conn) = conn else {
            counters.rejected.add(1);
            return;
        };
        counters.accepted.add(1);
        if is_plain {
            self.push(Event::Opened { conn, port, peer });
        } else {
            // The driver sets its timer for the handshake.
            self.0.notify.notify();
        }
        Reader::start(self.clone(), conn, read);
    }
}
