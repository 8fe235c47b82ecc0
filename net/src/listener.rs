//! Listening sockets: one per shard and address, and the tasks that accept.

use std::{
    cell::Cell,
    io,
    net::{SocketAddr, TcpListener},
    rc::Rc,
    time::{Duration, Instant},
};

use jindou_core::effect::{Event, Port};
use monoio::net::TcpStream;
use socket2::{Domain, Protocol, Socket, Type};

use crate::{
    admission::{Admission, Permit},
    client::{shard_affinity::ShardAffinity, socket_io::Reader, table::ConnTls},
    runtime::{handle::Handle, probe::DriverKind, rt},
    sys::{self, Direction},
    tls::client::ClientTls,
};

/// Timeout and retry interval of [`bind`] for an address in use.
const BIND_TIMEOUT: Duration = Duration::from_secs(2);
const BIND_RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// Connections that may wait to be accepted, per socket.
const BACKLOG: i32 = 4096;
/// Unsent bytes that the kernel holds for a client. The rest waits in the shard, where it counts against the budget.
const UNSENT_SIZE_MAX: usize = 128 << 10;
/// Accepts after which the driver gets a turn.
const BATCH_COUNT: u32 = 64;
/// Backoff after accept runs out of descriptors or memory.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Binds one SO_REUSEPORT socket per shard, all or none. Port 0 picks one port for all. Call before
/// starting the shards, so that an address in use fails startup. An address held by another Jindou
/// process counts as in use, although the kernel would allow sharing it.
///
/// With io_uring the kernel closes a killed process's sockets after a delay, so an address in use
/// is retried for two seconds.
pub fn bind(address: SocketAddr, shard_count: u16) -> io::Result<Vec<TcpListener>> {
    let begin = Instant::now();
    while let Err(error) = try_bind_exclusive(address) {
        if error.kind() != io::ErrorKind::AddrInUse || begin.elapsed() > BIND_TIMEOUT {
            return Err(error);
        }
        std::thread::sleep(BIND_RETRY_INTERVAL);
    }
    let mut address = address;
    let mut listeners = Vec::new();
    for _ in 0..shard_count.max(1) {
        let socket = socket(address)?;
        socket.set_reuse_port(true)?;
        socket.bind(&address.into())?;
        socket.listen(BACKLOG)?;
        let listener = TcpListener::from(socket);
        address = listener.local_addr()?;
        listeners.push(listener);
    }
    Ok(listeners)
}

/// Fails if another socket listens on the address.
fn try_bind_exclusive(address: SocketAddr) -> io::Result<()> {
    let socket = socket(address)?;
    socket.bind(&address.into())?;
    socket.listen(1)
}

fn socket(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    if address.is_ipv6() && address.ip().is_unspecified() {
        socket.set_only_v6(false)?;
    }
    Ok(socket)
}

/// Accepts connections until [`Listener::stop`].
pub(crate) struct Listener {
    listener: monoio::net::TcpListener,
    stopped: Cell<bool>,
    is_backing_off: Cell<bool>,
}

impl Listener {
    fn new(listener: TcpListener, driver: DriverKind) -> io::Result<Self> {
        // io_uring waits for readiness only on blocking sockets.
        listener.set_nonblocking(driver == DriverKind::Epoll)?;
        Ok(Self {
            listener: monoio::net::TcpListener::from_std(listener)?,
            stopped: Cell::new(false),
            is_backing_off: Cell::new(false),
        })
    }

    /// Fails all pending accepts, so that their tasks exit. Connections still in the backlog are
    /// reset.
    pub(crate) fn stop(&self) {
        if !self.stopped.replace(true) {
            sys::shutdown(&self.listener, Direction::Read);
        }
    }

    fn log_accept_error(&self, error: &io::Error) {
        if !self.is_backing_off.replace(true) {
            tracing::warn!(%error, "accept failed; retrying");
        }
    }
}

/// Handles accepted connections.
pub(crate) trait Accept: 'static {
    fn accepted(&self, handle: &Handle, stream: TcpStream, peer: SocketAddr);
}

/// Spawns tasks that accept until the drain.
pub(crate) fn listen(
    handle: &Handle,
    listener: TcpListener,
    accept: impl Accept,
) -> io::Result<()> {
    let listening = listen_until_stopped(handle, listener, accept)?;
    handle.0.listening.borrow_mut().push(listening);
    Ok(())
}

fn listen_for_clients(
    handle: &Handle,
    listener: TcpListener,
    accept: impl Accept,
) -> io::Result<()> {
    sys::limit_unsent(&listener, UNSENT_SIZE_MAX);
    listen(handle, listener, accept)
}

/// Spawns tasks that accept until [`Listener::stop`].
pub(crate) fn listen_until_stopped(
    handle: &Handle,
    listener: TcpListener,
    accept: impl Accept,
) -> io::Result<Rc<Listener>> {
    let listening = Rc::new(Listener::new(listener, handle.0.driver)?);
    let accept = Rc::new(accept);
    // epoll keeps one waker per socket, so there can be one task only.
    let count = match handle.0.driver {
        DriverKind::Epoll => 1,
        DriverKind::IoUring => handle.0.settings.accept_count.max(1),
    };
    for _ in 0..count {
        rt::spawn(accept_all(handle.clone(), Rc::clone(&listening), Rc::clone(&accept)));
    }
    Ok(listening)
}

async fn accept_all<A: Accept>(handle: Handle, listening: Rc<Listener>, accept: Rc<A>) {
    let mut count = 0;
    loop {
        match listening.listener.accept().await {
            Ok((stream, peer)) => {
                listening.is_backing_off.set(false);
                // On io_uring monoio accepts without the flag.
                sys::close_on_exec(&stream);
                // A dual-stack socket reports IPv4-mapped addresses.
                let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
                accept.accepted(&handle, stream, peer);
            }
            Err(_) if listening.stopped.get() => return,
            Err(error) => {
                handle.0.counters.accept_errors.add(1);
                match error.raw_os_error() {
                    // These errors affect only one connection.
                    Some(libc::ECONNABORTED | libc::EINTR | libc::EPROTO | libc::EPERM) => {}
                    _ => {
                        listening.log_accept_error(&error);
                        monoio::time::sleep(ACCEPT_BACKOFF).await;
                    }
                }
            }
        }
        count += 1;
        if count >= BATCH_COUNT {
            count = 0;
            handle.next_turn().await;
        }
    }
}

impl Handle {
    /// Waits for the driver's next turn.
    pub(crate) async fn next_turn(&self) {
        let turn = self.0.gate.turn();
        self.0.notify.notify();
        self.0.gate.wait_open(turn).await;
    }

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
    fn accepted(&self, handle: &Handle, stream: TcpStream, peer: SocketAddr) {
        let Some(admitted) = handle.admit(&self.admission, stream, peer) else { return };
        match self.tls.as_ref().map(ClientTls::session).transpose() {
            Ok(session) => {
                let tls = session.map(|session| ConnTls::new(session, self.port, peer));
                handle.serve(admitted, self.port, tls);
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
            self.serve(admitted, Port::Tcp, None);
        }
    }

    fn serve(&self, Admitted { stream, peer, permit }: Admitted, port: Port, tls: Option<ConnTls>) {
        let (counters, is_plain) = (&self.0.counters, tls.is_none());
        // Best effort.
        let _ = stream.set_nodelay(true);
        sys::set_user_timeout(&stream, self.0.settings.stall_ms);
        let (read, write) = rt::split(stream);
        let now_ms = self.now().mono_ms;
        let conn = self.0.conns.borrow_mut().insert(write, permit, tls, now_ms);
        let Some(conn) = conn else {
            counters.rejected.add(1);
            return;
        };
        counters.accepted.add(1);
        if is_plain {
            self.push(Event::Opened { conn, port, peer });
        }
        Reader::start(self.clone(), conn, read);
    }
}

/// Raises the limit of open files to what the system allows; call once at the start. Returns the
/// limit in force.
pub fn raise_open_files() -> io::Result<u64> {
    sys::raise_open_files()
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

    use super::*;

    #[test]
    fn port_is_shared_by_shards_only() {
        let listeners = bind(SocketAddr::from(([127, 0, 0, 1], 0)), 3).unwrap();
        let address = listeners[0].local_addr().unwrap();
        assert!(listeners.iter().all(|socket| socket.local_addr().unwrap() == address));
        assert_eq!(bind(address, 1).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }

    #[test]
    fn bind_retries_until_address_is_free() {
        let listeners = bind(SocketAddr::from(([127, 0, 0, 1], 0)), 1).unwrap();
        let address = listeners[0].local_addr().unwrap();
        let thread = std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(100));
            drop(listeners);
        });
        assert_eq!(bind(address, 2).unwrap().len(), 2);
        thread.join().unwrap();
    }
}
