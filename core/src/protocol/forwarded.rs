//! Client addresses reported by reverse proxies in a PROXY header or HTTP headers
//! (docs/reference/client-protocol.md#client-addresses).

use std::net::{IpAddr, SocketAddr};

use crate::protocol::cidr::CidrSet;

/// The number of proxy hops examined. Earlier hops are ignored.
const HOP_COUNT_MAX: usize = 32;

/// The forwarding headers of a connection or request. Only values that come from a trusted proxy
/// and that the client cannot have forged are used.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Forwarded {
    /// `X-Forwarded-For` in reverse order; each proxy appends its peer. `None` marks an invalid
    /// address.
    hops: Vec<Option<IpAddr>>,
    /// `X-Real-IP`, or the address of a PROXY header.
    real: Option<IpAddr>,
    port: u16,
}

impl From<SocketAddr> for Forwarded {
    /// From a PROXY header.
    fn from(client: SocketAddr) -> Self {
        Self { hops: Vec::new(), real: Some(client.ip()), port: client.port() }
    }
}

impl Forwarded {
    /// Parses HTTP headers. `chain`: all lines of `X-Forwarded-For`; `real`: `X-Real-IP`; `port`:
    /// `X-Real-Port`.
    pub fn from_headers<'a>(
        chain: impl DoubleEndedIterator<Item = &'a [u8]>,
        real: Option<&[u8]>,
        port: Option<&[u8]>,
    ) -> Self {
        let hops = chain.rev().flat_map(|line| line.rsplit(|byte| *byte == b','));
        let port = port.and_then(|text| str::from_utf8(text).ok()?.trim().parse().ok());
        Self {
            hops: hops.take(HOP_COUNT_MAX).map(parse_ip).collect(),
            real: real.and_then(parse_ip),
            port: port.unwrap_or(0),
        }
    }

    /// Whether no address was forwarded.
    pub fn is_empty(&self) -> bool {
        self.hops.is_empty() && self.real.is_none()
    }

    /// Resolves the client's address, given the trusted proxies. The port is 0 if none was
    /// forwarded.
    ///
    /// A proxy that sets one header may pass the other through from the client, so if they name
    /// different clients, neither is trusted.
    #[must_use]
    pub fn client(&self, trusted: &CidrSet) -> Option<SocketAddr> {
        let chained = self.client_from_chain(trusted);
        let ip = match (chained, self.real) {
            (Some(chained), Some(real)) if chained != real && !self.is_last_hop(real) => {
                match (trusted.contains(chained), trusted.contains(real)) {
                    // One of them is another proxy.
                    (true, false) => real,
                    (false, true) => chained,
                    (true, true) | (false, false) => return None,
                }
            }
            (chained, real) => chained.or(real)?,
        };
        Some(SocketAddr::new(ip, self.port))
    }

    /// The nearest hop that is not a trusted proxy, or else the farthest hop.
    fn client_from_chain(&self, trusted: &CidrSet) -> Option<IpAddr> {
        let mut farthest = None;
        for hop in self.hops.iter().map_while(|hop| *hop) {
            farthest = Some(hop);
            if !trusted.contains(hop) {
                break;
            }
        }
        farthest
    }

    /// Whether both headers agree on the proxy's immediate peer.
    fn is_last_hop(&self, real: IpAddr) -> bool {
        self.hops.first() == Some(&Some(real))
    }
}

/// Some proxies include the port.
fn parse_ip(text: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(text).ok()?.trim();
    let ip: Option<IpAddr> = text.parse().ok();
    ip.or_else(|| text.parse().ok().map(|addr: SocketAddr| addr.ip())).map(|ip| ip.to_canonical())
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::protocol::cidr::Cidr;

    fn client(chain: &[&str], real: &str, trusted: &str) -> String {
        let real = Some(real.as_bytes()).filter(|real| !real.is_empty());
        let forwarded =
            Forwarded::from_headers(chain.iter().map(|line| line.as_bytes()), real, None);
        let trusted = trusted.split_whitespace().map(|text| text.parse::<Cidr>().unwrap());
        let client = forwarded.client(&trusted.collect());
        client.map_or_else(String::new, |client| client.ip().to_string())
    }

    #[test]
    fn client_is_nearest_untrusted_hop() {
        assert_eq!(client(&["192.0.2.1, 203.0.113.7, 10.0.0.1"], "", ""), "203.0.113.7");
        assert_eq!(client(&["10.0.0.9, 10.0.0.1"], "", ""), "10.0.0.9");
        assert_eq!(client(&["203.0.113.7:4711"], "", ""), "203.0.113.7");
        assert_eq!(client(&[], "::ffff:203.0.113.7", ""), "203.0.113.7");
        assert_eq!(client(&["8.8.8.8, 10.0.0.9"], "", "10.0.0.1"), "10.0.0.9");
        assert_eq!(client(&["me"], "", ""), "");
        assert_eq!(client(&[], "", ""), "");
        // A load balancer in front of a proxy that sets one header and passes the other through.
        assert_eq!(client(&["203.0.113.7"], "10.0.0.1", ""), "203.0.113.7");
        assert_eq!(client(&["203.0.113.7, 10.0.0.1"], "10.0.0.1", ""), "203.0.113.7");
    }

    #[test]
    fn spoofed_headers_are_ignored() {
        // HAProxy adds a separate header line.
        assert_eq!(client(&["8.8.8.8", "203.0.113.7"], "", ""), "203.0.113.7");
        assert_eq!(client(&["8.8.8.8, 203.0.113.7:99"], "", ""), "203.0.113.7");
        // Hops before an invalid one cannot be trusted.
        assert_eq!(client(&["8.8.8.8, unknown, 10.0.0.1"], "", ""), "10.0.0.1");
        // The proxy sets one header and the client the other.
        assert_eq!(client(&["8.8.8.8"], "203.0.113.7", ""), "");
        assert_eq!(client(&["10.9.9.9"], "203.0.113.7", ""), "203.0.113.7");
        assert_eq!(client(&["10.1.2.3, 10.0.0.1"], "10.9.9.9", ""), "");
        let long = "8.8.8.8,".repeat(9) + &"10.0.0.1,".repeat(HOP_COUNT_MAX) + "10.0.0.2";
        assert_eq!(client(&[&long], "", ""), "10.0.0.1");
    }
}
