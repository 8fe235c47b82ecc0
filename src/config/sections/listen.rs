//! Listener addresses and the addresses advertised to clients.

use std::{
    fmt, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs},
    path::PathBuf,
    str::FromStr,
};

use crate::config::{
    ConfigError,
    keys::{self, Key},
    machine::Machine,
    parsing::{address::AddressFormat, reader::Reader},
    warning::ConfigWarning,
};

/// A listener address: `HOST:PORT`, `:PORT` or `[IPV6]:PORT`, with an optional `tcp://`, `ws://`,
/// `wss://` or `http://` prefix. An empty host binds all IPv4 and IPv6 addresses; port 0 picks a
/// free port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenAddr {
    /// A name or an address without brackets; empty: every address.
    pub host: String,
    pub port: u16,
}

impl ListenAddr {
    /// Resolves the host to distinct addresses, IPv4 first. The wildcard gives dual-stack `[::]`,
    /// then `0.0.0.0` as a fallback for machines without IPv6.
    ///
    /// # Errors
    /// The host name does not resolve.
    pub fn resolve(&self) -> io::Result<Vec<SocketAddr>> {
        if self.host.is_empty() {
            let both = (Ipv6Addr::UNSPECIFIED, self.port).into();
            return Ok(vec![both, (Ipv4Addr::UNSPECIFIED, self.port).into()]);
        }
        let mut all: Vec<SocketAddr> = (self.host.as_str(), self.port).to_socket_addrs()?.collect();
        all.sort();
        all.dedup();
        if all.is_empty() {
            let reason = format!("{} has no address", self.host);
            return Err(io::Error::new(io::ErrorKind::NotFound, reason));
        }
        Ok(all)
    }

    /// Whether it binds every local address.
    #[must_use]
    pub fn is_wildcard(&self) -> bool {
        self.host.is_empty()
    }
}

impl fmt::Display for ListenAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(f, "[{}]:{}", self.host, self.port),
            false => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

impl FromStr for ListenAddr {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<ListenAddr, &'static str> {
        let text = text.trim();
        let text = text.split_once("://").map_or(text, |(_, rest)| rest);
        let text = text.strip_suffix('/').unwrap_or(text);
        let (host, port) = text.rsplit_once(':').ok_or("the port is missing")?;
        let port = port.parse().map_err(|_| "the port is not a number up to 65535")?;
        let host = match host.strip_prefix('[') {
            Some(inner) => {
                let inner = inner.strip_suffix(']').ok_or("the bracket is not closed")?;
                inner.parse::<Ipv6Addr>().map_err(|_| "not an IPv6 address in brackets")?;
                inner
            }
            None if host.contains(':') => return Err("an IPv6 address needs brackets"),
            None => host,
        };
        if host.contains(|c: char| c.is_whitespace() || c == '/' || c == '@') {
            return Err("not a host name");
        }
        Ok(ListenAddr { host: host.to_owned(), port })
    }
}

/// The listeners of this node; `None`: disabled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listen {
    /// Clients over TCP.
    pub tcp: ListenAddr,
    /// Clients over WebSocket.
    pub ws: ListenAddr,
    /// Clients over WebSocket with TLS.
    pub wss: Option<ListenAddr>,
    /// TLS termination for `tcp` and `ws`.
    pub tls: Tls,
    /// The server certificate for client TLS.
    pub certificate: Option<Certificate>,
    /// The HTTP API.
    pub http: ListenAddr,
    /// The client API.
    pub client_api: Option<ListenAddr>,
    /// Whether the client API uses `certificate`.
    pub is_client_api_tls: bool,
    /// The manager pages and `/metrics`.
    pub manager: Option<ListenAddr>,
    /// The dedicated `/metrics` listener.
    pub metrics: Option<ListenAddr>,
    /// The chat demo.
    pub demo: Option<ListenAddr>,
    /// Other nodes.
    pub cluster: ListenAddr,
}

/// Where TLS terminates for `addr` and `wsAddr`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tls {
    /// This node.
    Own,
    /// A reverse proxy.
    Gateway,
    /// No TLS.
    None,
}

/// The files of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// PEM file of the certificate chain.
    pub cert: PathBuf,
    /// PEM file of the private key.
    pub key: PathBuf,
}

impl Listen {
    pub(in crate::config) fn read(reader: &mut Reader<'_>) -> Result<Listen, ConfigError> {
        let wss = optional_addr(reader, &keys::WSS_ADDR)?;
        let tls = match reader.choice(&keys::CLIENT_TLS).as_str() {
            "own" => Tls::Own,
            "gateway" => Tls::Gateway,
            _ => Tls::None,
        };
        let is_client_api_tls = is_https(reader, &keys::CLIENT_API_ADDR)?;
        let has_tls_listener = wss.is_some() || is_client_api_tls;
        let is_required = has_tls_listener || tls == Tls::Own;
        let certificate = match (reader.path(&keys::WSS_CERT), reader.path(&keys::WSS_KEY)) {
            (Some(cert), Some(key)) if is_required => Some(Certificate { cert, key }),
            // Reported later, together with the other requirements of `profile: closed`.
            (None, None) if !has_tls_listener && reader.is_closed => None,
            _ if is_required => return Err(ConfigError::IncompleteKeyPair),
            (None, None) => None,
            _ => {
                reader.warnings.push(ConfigWarning::Ignored(
                    "wssConfig is ignored: wssAddr is not set, and clientTls is not own".to_owned(),
                ));
                None
            }
        };
        let manager_addr = listen_addr(reader, &keys::MANAGER_ADDR)?;
        let demo_addr = listen_addr(reader, &keys::DEMO_ADDR)?;
        Ok(Listen {
            tcp: listen_addr(reader, &keys::ADDR)?,
            ws: listen_addr(reader, &keys::WS_ADDR)?,
            wss,
            tls,
            certificate,
            http: listen_addr(reader, &keys::HTTP_ADDR)?,
            client_api: optional_addr(reader, &keys::CLIENT_API_ADDR)?,
            is_client_api_tls,
            manager: reader.flag(&keys::MANAGER_ON).then_some(manager_addr),
            metrics: optional_addr(reader, &keys::METRICS_ADDR)?,
            demo: reader.flag(&keys::DEMO_ON).then_some(demo_addr),
            cluster: listen_addr(reader, &keys::CLUSTER_ADDR)?,
        })
    }
}

/// The scheme is mandatory, so that a listener is never without TLS by accident.
fn is_https(reader: &mut Reader<'_>, key: &'static Key) -> Result<bool, ConfigError> {
    let Some(value) = reader.optional_string(key) else { return Ok(false) };
    match value.trim().to_ascii_lowercase().split_once("://") {
        Some(("https", _)) => Ok(true),
        Some(("http", _)) => Ok(false),
        _ => {
            let reason = "must start with http:// or https://";
            Err(ConfigError::Address { key: key.name, value, reason })
        }
    }
}

/// Reads the address of a listener that is disabled by default.
fn optional_addr(
    reader: &mut Reader<'_>,
    key: &'static Key,
) -> Result<Option<ListenAddr>, ConfigError> {
    reader.optional_string(key).map(|_| listen_addr(reader, key)).transpose()
}

/// An invalid address is fatal: listening on a fallback address would be worse.
fn listen_addr(reader: &mut Reader<'_>, key: &'static Key) -> Result<ListenAddr, ConfigError> {
    let text = reader.string(key);
    text.parse().map_err(|reason| ConfigError::Address { key: key.name, value: text, reason })
}

/// The addresses advertised by `/route` and `/varz` (docs/operate/configuration.md#advertised-addresses). Any may be empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdvertisedAddrs {
    /// `tcp_addr`: host and port without scheme.
    pub tcp: String,
    /// `ws_addr`, with `ws://`.
    pub ws: String,
    /// `wss_addr`, with `wss://`; empty while that listener is off.
    pub wss: String,
    /// Manager address for `/varz`: host and port.
    pub manager: String,
    /// Base URL of the API.
    pub api: String,
    /// `tcp_addr` of `/route?intranet=1`.
    pub intranet_tcp: String,
}

impl AdvertisedAddrs {
    pub(in crate::config) fn read(
        reader: &mut Reader<'_>,
        listen: &Listen,
        machine: &Machine,
    ) -> AdvertisedAddrs {
        let configured = configured_ip(reader, machine);
        let is_configured = configured.is_some();
        let ip = configured.unwrap_or_else(|| local_ip(reader, machine));
        let derive = |form: AddressFormat, ListenAddr { host, port }: &ListenAddr| {
            // A listener bound to one address is reachable only there.
            let is_bound = !is_configured && !is_any(host);
            let host = if is_bound { host } else { &ip };
            let host = if host.contains(':') { format!("[{host}]") } else { host.clone() };
            match form {
                AddressFormat::Url(scheme) => format!("{scheme}://{host}:{port}"),
                AddressFormat::Host | AddressFormat::HostPort => format!("{host}:{port}"),
            }
        };
        let mut or = |key: &'static Key, form: AddressFormat, listener: Option<&ListenAddr>| {
            if let Some(text) = reader.advertised_addr(key, form) {
                return text;
            }
            let Some(listener) = listener else {
                return String::new();
            };
            let text = derive(form, listener);
            reader.derive(key, text.clone());
            text
        };
        let is_tls = listen.tls == Tls::Own;
        let wss = listen.wss.as_ref().or(is_tls.then_some(&listen.ws));
        let ws_form = AddressFormat::Url(if is_tls { "wss" } else { "ws" });
        let manager = listen.manager.as_ref();
        let route = AdvertisedAddrs {
            // The Helm chart writes a scheme here.
            tcp: or(&keys::EXTERNAL_TCP, AddressFormat::HostPort, Some(&listen.tcp)),
            ws: or(&keys::EXTERNAL_WS, ws_form, Some(&listen.ws)),
            wss: or(&keys::EXTERNAL_WSS, AddressFormat::Url("wss"), wss),
            manager: or(&keys::EXTERNAL_MANAGER, AddressFormat::HostPort, manager),
            api: or(&keys::EXTERNAL_API, AddressFormat::Url("http"), Some(&listen.http)),
            intranet_tcp: or(&keys::INTRANET_TCP, AddressFormat::HostPort, None),
        };
        if ip.is_empty() && (route.tcp.starts_with(':') || route.ws.contains("://:")) {
            reader.warnings.push(ConfigWarning::Conflict(
                "external.ip is not set and this machine has no IPv4 address to advertise: /route returns unusable addresses"
                    .to_owned(),
            ));
        }
        route
    }
}

/// Whether a listener's host is a wildcard address.
fn is_any(host: &str) -> bool {
    host.is_empty() || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
}

/// `external.ip`, or the address in `external_ip.txt`.
fn configured_ip(reader: &mut Reader<'_>, machine: &Machine) -> Option<String> {
    let configured = reader.advertised_addr(&keys::EXTERNAL_IP, AddressFormat::Host);
    let auto = reader.flag(&keys::EXTERNAL_AUTO);
    if configured.is_some() || !auto {
        return configured;
    }
    if let Some(ip) = &machine.external_ip {
        reader.derive(&keys::EXTERNAL_IP, ip.clone());
    } else {
        reader.warnings.push(ConfigWarning::Ignored(
            "external.autoGetExternalIP: ./external_ip.txt is missing, and Jindou does not query public IP services; create the file or set external.ip"
                .to_owned(),
        ));
    }
    machine.external_ip.clone()
}

fn local_ip(reader: &mut Reader<'_>, machine: &Machine) -> String {
    let ip = machine.local_ipv4().map(|ip| ip.to_string()).unwrap_or_default();
    if !ip.is_empty() {
        reader.derive(&keys::EXTERNAL_IP, ip.clone());
    }
    ip
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn parses_common_address_forms() {
        for (text, host, port, shown) in [
            ("tcp://0.0.0.0:5100", "0.0.0.0", 5100, "0.0.0.0:5100"),
            ("ws://127.0.0.1:0/", "127.0.0.1", 0, "127.0.0.1:0"),
            (":5001", "", 5001, ":5001"),
            ("[::1]:80", "::1", 80, "[::1]:80"),
            ("node-1.local:65535", "node-1.local", 65535, "node-1.local:65535"),
        ] {
            let addr: ListenAddr = text.parse().unwrap();
            assert_eq!((addr.host.as_str(), addr.port), (host, port));
            assert_eq!(addr.to_string(), shown);
        }
        for text in
            ["", "5100", "host", "host:", "host:99999", "::1:80", "[::1:80", "a b:1", "a/b:1"]
        {
            assert!(text.parse::<ListenAddr>().is_err(), "{text:?}");
        }
        let resolved = |text: &str| {
            let addr: ListenAddr = text.parse().unwrap();
            addr.resolve().unwrap().iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        assert_eq!(resolved(":7"), ["[::]:7", "0.0.0.0:7"]);
        assert_eq!(resolved("localhost:7").first().unwrap(), "127.0.0.1:7");
    }
}
