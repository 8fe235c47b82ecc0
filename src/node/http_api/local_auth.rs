//! Authenticates local callers by the Unix user that owns their socket. By address, a local reverse
//! proxy looks the same as an operator's `jindou cluster`, but it runs as a different user.

use std::{
    fs::File,
    io::{self, BufRead as _, BufReader},
    net::{IpAddr, Ipv6Addr, SocketAddr},
};

use nix::unistd::geteuid;

use super::request_pool::RequestPool;

/// Sockets of this network namespace, by family.
const TABLES: [&str; 2] = ["/proc/net/tcp", "/proc/net/tcp6"];
/// Maximum queued lookups; further callers are treated as unauthenticated.
const QUEUE_LEN_MAX: usize = 1_024;

/// The handle to the lookup thread; the socket tables are long on a busy node. Cheap to clone.
#[derive(Clone)]
pub(in crate::node) struct LocalAuth(RequestPool<SocketAddr, bool>);

impl LocalAuth {
    /// Spawns the lookup thread. `ports` are the node's API ports.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub(in crate::node) fn start(ports: Vec<u16>) -> anyhow::Result<Self> {
        let look_up = move |peer| belongs_to_operator(peer, &ports);
        RequestPool::start("local-auth", 1, QUEUE_LEN_MAX, look_up).map(Self)
    }

    /// Whether the peer socket belongs to root or to the node's user.
    pub(in crate::node) async fn is_operator(&self, peer: SocketAddr) -> bool {
        self.0.call(peer).await.unwrap_or(false)
    }
}

fn belongs_to_operator(peer: SocketAddr, ports: &[u16]) -> bool {
    let own = geteuid().as_raw();
    let mut users = Vec::new();
    for table in TABLES {
        // A machine without IPv6 has no table for it.
        if let Ok(file) = File::open(table)
            && find_users(BufReader::new(file).lines(), (peer, ports), &mut users).is_err()
        {
            return false;
        }
    }
    // One source address may be connected to several of the node's ports.
    !users.is_empty() && users.iter().all(|user| *user == 0 || *user == own)
}

/// The state code of a connection that both ends have closed.
const TIME_WAIT: &str = "06";

/// Collects the owners of all live sockets from `peer` to the node's ports. Sockets from that
/// address to other ports may belong to other users.
fn find_users(
    lines: impl Iterator<Item = io::Result<String>>,
    (peer, ports): (SocketAddr, &[u16]),
    users: &mut Vec<u32>,
) -> io::Result<()> {
    let encodings = table_encodings(peer);
    for line in lines {
        let line = line?;
        let mut columns = line.split_ascii_whitespace().skip(1);
        if !columns.next().is_some_and(|local| encodings.iter().any(|encodings| encodings == local))
        {
            continue;
        }
        let port = columns.next().and_then(|remote| remote.rsplit(':').next());
        let port = port.and_then(|port| u16::from_str_radix(port, 16).ok());
        // Skip TIME_WAIT: the connection being checked is still open at the node's end.
        if !port.is_some_and(|port| ports.contains(&port)) || columns.next() == Some(TIME_WAIT) {
            continue;
        }
        let mut columns = columns.skip(3);
        let (user, inode) = (columns.next(), columns.nth(1));
        // A socket closed by its process has no inode and is listed as root's, so it must not be
        // trusted.
        let is_closed = inode.is_none_or(|inode| inode == "0");
        let user = user.and_then(|user| user.parse().ok()).filter(|_| !is_closed);
        users.push(user.unwrap_or(u32::MAX));
    }
    Ok(())
}

/// The table encodings of an address, including the IPv4-mapped form used by IPv6 sockets.
fn table_encodings(peer: SocketAddr) -> Vec<String> {
    let (ip, port) = (peer.ip().to_canonical(), peer.port());
    let hex = |bytes: &[u8]| -> String {
        let columns = bytes.as_chunks::<4>().0.iter();
        columns.map(|word| format!("{:08X}", u32::from_ne_bytes(*word))).collect()
    };
    let of = |ip: Ipv6Addr| format!("{}:{port:04X}", hex(&ip.octets()));
    match ip {
        IpAddr::V4(ip) => {
            vec![format!("{}:{port:04X}", hex(&ip.octets())), of(ip.to_ipv6_mapped())]
        }
        IpAddr::V6(ip) => vec![of(ip)],
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn finds_socket_owner() {
        let rows = [
            "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode",
            "   0: 0100007F:1F90 0100007F:1389 01 00000000:00000000 00:00000000 00000000    33        0 4711 1 0",
            "   1: 0100007F:1F90 0200007F:1389 01 00000000:00000000 00:00000000 00000000     0        0 4712 1 0",
            "   2: 0100007F:1F91 0100007F:1389 05 00000000:00000000 03:00000000 00000000     0        0 0 3 0",
            "   3: 0100007F:1F90 0300007F:1389 06 00000000:00000000 03:00000000 00000000     0        0 0 3 0",
            "   4: 0100007F:1F90 0100007F:0050 01 00000000:00000000 00:00000000 00000000    44        0 4713 1 0",
        ];
        let users = |port: u16| {
            let mut users = Vec::new();
            let lines = rows.iter().map(|row| Ok((*row).to_owned()));
            let peer = ([127, 0, 0, 1], port).into();
            find_users(lines, (peer, &[0x1389]), &mut users).unwrap();
            users
        };
        if cfg!(target_endian = "little") {
            assert_eq!(users(0x1F90), [33, 0]);
            assert_eq!(users(0x1F91), [u32::MAX], "a closed socket has no known owner");
        }
        assert!(users(1).is_empty());
    }

    #[test]
    fn own_user_is_trusted_until_socket_closes() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let at = listener.local_addr().unwrap();
        let caller = TcpStream::connect(at).unwrap();
        let (_accepted, peer) = listener.accept().unwrap();
        assert!(belongs_to_operator(peer, &[at.port()]));
        drop(caller);
        assert!(!belongs_to_operator(peer, &[at.port()]));
    }
}
