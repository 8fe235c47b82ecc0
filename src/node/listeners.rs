//! The node's listening sockets.

use std::{
    io,
    net::{SocketAddr, TcpListener},
};

use anyhow::Context as _;
use jindou_core::model::id::ShardId;
use jindou_net::bind;
use nix::libc::{EADDRNOTAVAIL, EAFNOSUPPORT};

use crate::config::{Listen, ListenAddr};

/// One socket for each shard.
type Sockets = Vec<TcpListener>;

/// For each listener, the sockets of each of its addresses; empty if disabled.
pub(super) struct Listeners {
    pub(super) tcp: Vec<Sockets>,
    pub(super) ws: Vec<Sockets>,
    pub(super) wss: Vec<Sockets>,
    pub(super) http: Vec<Sockets>,
    pub(super) client_api: Vec<Sockets>,
    pub(super) manager: Vec<Sockets>,
    pub(super) metrics: Vec<Sockets>,
    pub(super) demo: Vec<Sockets>,
    pub(super) cluster: Vec<Sockets>,
}

impl Listeners {
    /// Binds all ports for clients, backends and peers.
    ///
    /// # Errors
    /// An address cannot be bound; the error names it and its setting.
    pub(super) fn bind(listen: &Listen, shard_count: u16) -> anyhow::Result<Self> {
        let all = |key: &str, address: &ListenAddr| bind_all(key, address, shard_count);
        let if_on = |key: &str, address: &Option<ListenAddr>| {
            address.as_ref().map_or(Ok(Vec::new()), |address| all(key, address))
        };
        Ok(Self {
            tcp: all("addr", &listen.tcp)?,
            ws: all("wsAddr", &listen.ws)?,
            wss: if_on("wssAddr", &listen.wss)?,
            http: all("httpAddr", &listen.http)?,
            client_api: if_on("clientApi.addr", &listen.client_api)?,
            manager: if_on("manager.addr", &listen.manager)?,
            metrics: if_on("metrics.addr", &listen.metrics)?,
            demo: if_on("demo.addr", &listen.demo)?,
            cluster: all("cluster.addr", &listen.cluster)?,
        })
    }

    fn by_setting(&self) -> [(&'static str, &[Sockets]); 9] {
        let Self { tcp, ws, wss, http, client_api, manager, metrics, demo, cluster } = self;
        [
            ("addr", tcp),
            ("wsAddr", ws),
            ("wssAddr", wss),
            ("httpAddr", http),
            ("clientApi.addr", client_api),
            ("manager.addr", manager),
            ("metrics.addr", metrics),
            ("demo.addr", demo),
            ("cluster.addr", cluster),
        ]
    }

    pub(super) fn log(&self) {
        for (setting, listener) in self.by_setting() {
            for address in listener.iter().filter_map(|sockets| sockets.first()?.local_addr().ok())
            {
                tracing::info!(setting, %address, "listening");
            }
        }
    }

    /// The total number of sockets.
    pub(super) fn count(&self) -> usize {
        self.by_setting().into_iter().flat_map(|(_, listener)| listener).map(Vec::len).sum()
    }

    /// The number of HTTP sockets with a reserve. The client API and the demo have none.
    pub(super) fn http_count(&self) -> usize {
        let listeners = [&self.http, &self.manager, &self.metrics];
        listeners.into_iter().flatten().map(Vec::len).sum()
    }

    /// The first address of the backend API.
    ///
    /// # Errors
    /// It is not bound.
    pub(super) fn api_address(&self) -> io::Result<SocketAddr> {
        self.http.iter().flatten().next().ok_or(io::ErrorKind::NotConnected)?.local_addr()
    }

    /// A shard's own sockets of a listener.
    ///
    /// # Errors
    /// There are no descriptors left.
    pub(super) fn of_shard(listener: &[Sockets], shard: ShardId) -> io::Result<Vec<TcpListener>> {
        let sockets = listener.iter().filter_map(|sockets| sockets.get(usize::from(shard.0)));
        sockets.map(TcpListener::try_clone).collect()
    }
}

/// Binds every address that a setting resolves to, skipping those unavailable on this machine, such
/// as IPv6.
fn bind_all(key: &str, address: &ListenAddr, shard_count: u16) -> anyhow::Result<Vec<Sockets>> {
    let resolved = address.resolve().with_context(|| format!("{key}: cannot resolve {address}"))?;
    let (mut bound, mut missing) = (Vec::new(), None);
    let mut port = address.port;
    for mut at in resolved {
        at.set_port(port);
        match bind(at, shard_count) {
            Ok(sockets) => {
                port = sockets.first().map_or(Ok(at), TcpListener::local_addr)?.port();
                bound.push(sockets);
                if address.is_wildcard() {
                    break;
                }
            }
            Err(error) if has_no_such_address(&error) => missing = Some(error),
            Err(error) => {
                return Err(error).with_context(|| format!("{key}: cannot listen on {address}"));
            }
        }
    }
    match missing.filter(|_| bound.is_empty()) {
        Some(error) => Err(error).with_context(|| format!("{key}: cannot listen on {address}")),
        None => Ok(bound),
    }
}

fn has_no_such_address(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(EADDRNOTAVAIL | EAFNOSUPPORT))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use std::net::{Ipv4Addr, TcpStream};

    use super::*;
    use crate::config::Tls;

    fn addr(host: &str, port: u16) -> ListenAddr {
        ListenAddr { host: host.to_owned(), port }
    }

    fn listen(demo: Option<ListenAddr>) -> Listen {
        let loopback = || addr("127.0.0.1", 0);
        Listen {
            tcp: loopback(),
            ws: loopback(),
            wss: None,
            tls: Tls::None,
            certificate: None,
            http: loopback(),
            client_api: None,
            is_client_api_tls: false,
            manager: None,
            metrics: None,
            demo,
            cluster: loopback(),
        }
    }

    #[test]
    fn binds_one_socket_per_shard() {
        let listeners = Listeners::bind(&listen(Some(addr("127.0.0.1", 0))), 3).unwrap();
        let Listeners { tcp, ws, http, demo, cluster, .. } = &listeners;
        for listener in [tcp, ws, http, demo, cluster] {
            assert_eq!(listener.iter().map(Vec::len).collect::<Vec<_>>(), [3]);
        }
        assert!(listeners.manager.is_empty());
        assert_eq!(listeners.count(), 15);
    }

    #[test]
    fn binds_all_resolved_addresses() {
        for host in ["localhost", ""] {
            let bound = bind_all("httpAddr", &addr(host, 0), 1).unwrap();
            let port = bound.first().unwrap().first().unwrap().local_addr().unwrap().port();
            TcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap();
            // A machine without IPv6 has no such address.
            if TcpListener::bind("[::1]:0").is_ok() && resolves_to_v6(host) {
                TcpStream::connect(("::1", port)).unwrap();
            }
        }
    }

    fn resolves_to_v6(host: &str) -> bool {
        addr(host, 1).resolve().unwrap().iter().any(SocketAddr::is_ipv6)
    }

    #[test]
    fn port_conflict_names_setting() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = addr("127.0.0.1", taken.local_addr().unwrap().port());
        let expect = |key: &str, error: anyhow::Error| {
            let text = format!("{error:#}");
            assert!(text.starts_with(&format!("{key}: cannot listen on {address}: ")), "{text}");
        };
        let Err(error) = Listeners::bind(&listen(Some(address.clone())), 1) else {
            panic!("bound a taken port");
        };
        expect("demo.addr", error);
        let listen = Listen { client_api: Some(address.clone()), ..listen(None) };
        expect("clientApi.addr", Listeners::bind(&listen, 1).err().unwrap());
    }
}
