//! CIDR blocks, for trusted proxies and per-address limits.

use std::{
    net::{IpAddr, Ipv6Addr},
    str::FromStr,
};

use ipnet::IpNet;

/// The bits of an IPv4-mapped IPv6 address that precede the IPv4 address.
const MAPPED_PREFIX_BITS: u8 = 96;

/// The key for per-address limits: an IPv4 address or an IPv6 /64 prefix, as assigned to one ISP
/// customer. IPv4-mapped addresses (`::ffff:…`) count as IPv4.
#[must_use]
pub fn client_prefix(ip: IpAddr) -> IpAddr {
    match ip.to_canonical() {
        IpAddr::V4(ip) => IpAddr::V4(ip),
        IpAddr::V6(ip) => IpAddr::V6(Ipv6Addr::from_bits(ip.to_bits() & (u128::MAX << 64))),
    }
}

/// A set of CIDR blocks. The empty set matches non-public addresses.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct CidrSet(Vec<Cidr>);

/// A CIDR block, such as `10.0.0.0/8`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cidr(IpNet);

/// An invalid CIDR string.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected an IP address or ADDRESS/BITS")]
pub struct ParseCidrError;

impl CidrSet {
    /// Whether `ip` is in one of the blocks. The empty set matches loopback, private, link-local,
    /// shared and unique-local addresses. IPv4-mapped addresses (`::ffff:…`) count as IPv4.
    #[must_use]
    pub fn contains(&self, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        if self.0.is_empty() {
            return match ip {
                IpAddr::V4(ip) => {
                    // 100.64.0.0/10 (RFC 6598), from which some clouds' load balancers connect.
                    let is_shared = matches!(ip.octets(), [100, 64..=127, ..]);
                    ip.is_loopback() || ip.is_private() || ip.is_link_local() || is_shared
                }
                IpAddr::V6(ip) => {
                    ip.is_loopback() || ip.is_unique_local() || ip.is_unicast_link_local()
                }
            };
        }
        self.0.iter().any(|Cidr(block)| block.contains(&ip))
    }
}

impl FromIterator<Cidr> for CidrSet {
    fn from_iter<T: IntoIterator<Item = Cidr>>(blocks: T) -> Self {
        Self(blocks.into_iter().collect())
    }
}

impl FromStr for Cidr {
    type Err = ParseCidrError;

    /// Parses an address with an optional prefix length. `IpNet`'s own parser requires the length,
    /// and would read `010.0.0.0/8`, which other tools take as octal.
    fn from_str(text: &str) -> Result<Self, ParseCidrError> {
        let (ip, bits) = match text.split_once('/') {
            Some((ip, bits)) => (ip, Some(bits.parse::<u8>().map_err(|_| ParseCidrError)?)),
            None => (text, None),
        };
        let ip: IpAddr = ip.parse().map_err(|_| ParseCidrError)?;
        let canonical = ip.to_canonical();
        let block = match bits {
            None => Ok(IpNet::from(canonical)),
            // `::ffff:10.0.0.0/104` is `10.0.0.0/8`.
            Some(bits @ MAPPED_PREFIX_BITS..) if canonical != ip => {
                IpNet::new(canonical, bits - MAPPED_PREFIX_BITS)
            }
            Some(bits) => IpNet::new(ip, bits),
        };
        block.map(Self).map_err(|_| ParseCidrError)
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    fn nets(blocks: &[&str]) -> CidrSet {
        blocks.iter().map(|text| text.parse::<Cidr>().unwrap()).collect()
    }

    #[test]
    fn blocks_match_by_prefix() {
        let some = nets(&["10.2.0.0/15", "fd00::/8", "1.2.3.4", "::ffff:9.0.0.0/104"]);
        for inside in
            ["10.2.0.1", "10.3.255.255", "fdab::1", "1.2.3.4", "::ffff:1.2.3.4", "9.255.0.1"]
        {
            assert!(some.contains(ip(inside)), "{inside}");
        }
        for outside in ["10.4.0.0", "fe80::1", "1.2.3.5", "127.0.0.1", "8.0.0.1"] {
            assert!(!some.contains(ip(outside)), "{outside}");
        }
        assert!(nets(&["0.0.0.0/0"]).contains(ip("8.8.8.8")));
        assert!(!nets(&["0.0.0.0/0"]).contains(ip("2001:db8::1")));
        assert!(nets(&["::/0"]).contains(ip("2001:db8::1")));
    }

    #[test]
    fn host_bits_and_mapped_addresses_are_accepted() {
        assert!(nets(&["10.2.3.4/8"]).contains(ip("10.0.0.1")));
        assert!(nets(&["fd00::5/64"]).contains(ip("fd00::1")));
        assert_eq!(nets(&["::ffff:1.2.3.4"]), nets(&["1.2.3.4/32"]));
        assert_eq!("::ffff:1.2.3.4/129".parse::<Cidr>(), Err(ParseCidrError));
    }

    #[test]
    fn invalid_cidr_is_rejected() {
        for text in ["", "10.0.0.0/33", "x", "1.2.3.4/", "::1/129", "1.2.3.4/-1", "1.2.3/8"] {
            assert_eq!(text.parse::<Cidr>(), Err(ParseCidrError), "{text}");
        }
    }

    #[test]
    fn empty_set_matches_private_addresses() {
        let none = CidrSet::default();
        for inside in ["127.0.0.1", "192.168.1.1", "10.0.0.1", "172.17.0.1", "::1", "fd00::1"] {
            assert!(none.contains(ip(inside)), "{inside}");
        }
        for outside in ["8.8.8.8", "2001:db8::1", "172.32.0.1", "::ffff:8.8.8.8"] {
            assert!(!none.contains(ip(outside)), "{outside}");
        }
        let shared = ["100.63.255.255", "100.64.0.0", "::ffff:100.127.255.255", "100.128.0.0"];
        assert_eq!(shared.map(|text| none.contains(ip(text))), [false, true, true, false]);
    }
}
