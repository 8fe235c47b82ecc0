//! Client addresses reported by reverse proxies in a PROXY header or HTTP headers
//! (docs/protocol.md#client-addresses).

use std::net::{IpAddr, SocketAddr};

use crate::networks::Networks;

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
    pub fn by_headers<'a>(
        chain: impl DoubleEndedIterator<Item = &'a [u8]>,
        real: Option<&[u8]>,
        port: Option<&[u8]>,
    ) -> Self {
        let hops = chain.rev().flat_map(|line| line.rsplit(|byte| *byte == b','));
        let port = port.and_then(|text| str::from_utf8(text).ok()?.trim().parse().ok());
        Self {
            hops: hops.take(HOP_COUNT_MAX).map(ip_of).collect(),
            real: real.and_then(ip_of),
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
    pub fn client(&self, trusted: &Networks) -> Option<SocketAddr> {
        let chained = self.chained(trusted);
        let ip = match (chained, self.real) {
            (Some(chained), Some(real)) if chained != real && !self.has_last(real) => {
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
    fn chained(&self, trusted: &Networks) -> Option<IpAddr> {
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
    fn has_last(&self, real: IpAddr) -> bool {
        self.hops.first() == Some(&Some(real))
    }
}

/// Some proxies include the port.
fn ip_of(text: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(text).ok()?.trim();
    let ip: Option<IpAddr> = text.parse().ok();
    ip.or_else(|| text.parse().ok().map(|addr: SocketAddr| addr.ip())).map(|ip| ip.to_canonical())
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::networks::Block;

    fn client(chain: &[&str], real: &str, trusted: &str) -> String {
        let real = Some(real.as_bytes()).filter(|real| !real.is_empty());
        let told = Forwarded::by_headers(chain.iter().map(|line| line.as_bytes()), real, None);
        let trusted = trusted.split_whitespace().map(|text| text.parse::<Block>().unwrap());
        let client = told.client(&trusted.collect());
        client.map_or_else(String::new, |client| client.ip().to_string())
    }

    #[test]
    fn the_client_is_the_first_before_the_gateways() {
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
    fn what_the_client_wrote_itself_is_not_believed() {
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
