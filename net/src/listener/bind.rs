//! Binds an address once per shard, with `SO_REUSEPORT`.

use std::{
    io,
    net::{SocketAddr, TcpListener},
    time::{Duration, Instant},
};

use socket2::{Domain, Protocol, Socket, Type};

/// Timeout and retry interval of [`bind`] for an address in use.
const BIND_TIMEOUT: Duration = Duration::from_secs(2);
const BIND_RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// Connections that may wait to be accepted, per socket. The kernel lowers it to `net.core.somaxconn`.
const BACKLOG: i32 = 65_535;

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
