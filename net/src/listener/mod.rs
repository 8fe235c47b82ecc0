//! Listening sockets: one per shard and address, and the tasks that accept.

pub(crate) mod bind;
pub(crate) mod clients;
pub(crate) mod handshake_queue;

use std::{
    cell::Cell,
    io,
    net::{SocketAddr, TcpListener},
    rc::Rc,
    time::Duration,
};

use monoio::net::TcpStream;

use crate::{
    runtime::{handle::Handle, probe::DriverKind, rt},
    sys::{self, Direction},
};

/// Accepts after which the driver gets a turn.
const BATCH_COUNT: u32 = 64;
/// Backoff after accept runs out of descriptors or memory.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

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
    /// Whether each connection starts a client's TLS handshake, and so must wait for room.
    fn is_tls(&self) -> bool {
        false
    }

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
                if !accept.is_tls() || handle.wait_for_handshake_room().await {
                    accept.accepted(&handle, stream, peer);
                }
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

/// Raises the limit of open files to what the system allows; call once at the start. Returns the
/// limit in force.
pub fn raise_open_files() -> io::Result<u64> {
    sys::raise_open_files()
}

impl Handle {
    /// Waits for the driver's next turn.
    pub(crate) async fn next_turn(&self) {
        let turn = self.0.gate.turn();
        self.0.notify.notify();
        self.0.gate.wait_open(turn).await;
    }
}
