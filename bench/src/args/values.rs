//! Parsers for command-line values.

use std::{net::IpAddr, str::FromStr};

pub(crate) use jindou_core::util::units::duration_or_seconds as duration;
use jindou_core::util::units::size;

use crate::client::any::ServerKind;

/// The client endpoint of the server under load.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    /// Only `fanout` supports NATS and Centrifugo, and only `send` supports JetStream.
    pub(crate) server_kind: ServerKind,
    /// Whether to use WebSocket instead of raw TCP.
    pub(crate) ws: bool,
    pub(crate) tls: bool,
    /// `HOST:PORT`, of every node; at least one.
    pub(crate) authorities: Vec<String>,
    /// Path of the WebSocket request.
    pub(crate) path: String,
}

impl FromStr for Target {
    type Err = String;

    fn from_str(text: &str) -> Result<Target, String> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("tcp", text));
        let (server_kind, ws, tls) = match scheme {
            "tcp" => (ServerKind::Im, false, false),
            "tls" => (ServerKind::Im, false, true),
            "ws" => (ServerKind::Im, true, false),
            "wss" => (ServerKind::Im, true, true),
            "nats" => (ServerKind::Nats, false, false),
            "jetstream" => (ServerKind::JetStream, false, false),
            "centrifugo" => (ServerKind::Centrifugo, true, false),
            other => {
                return Err(format!("unsupported scheme {other}://; expected tcp, tls, ws or wss"));
            }
        };
        let (authority, path) = match rest.split_once('/') {
            Some((authority, path)) => (authority, format!("/{path}")),
            None if server_kind == ServerKind::Centrifugo => {
                (rest, "/connection/websocket".to_owned())
            }
            None => (rest, "/".to_owned()),
        };
        let authorities: Vec<String> = authority.split(',').map(str::to_owned).collect();
        for authority in &authorities {
            let (host, port) = authority.rsplit_once(':').ok_or("the port is missing")?;
            if host.is_empty() || port.parse::<u16>().is_err() {
                return Err("expected HOST:PORT".to_owned());
            }
        }
        Ok(Target { server_kind, ws, tls, authorities, path })
    }
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let authorities = self.authorities.join(",");
        match (self.ws, self.tls) {
            _ if self.server_kind == ServerKind::Nats => write!(f, "nats://{authorities}"),
            _ if self.server_kind == ServerKind::JetStream => {
                write!(f, "jetstream://{authorities}")
            }
            _ if self.server_kind == ServerKind::Centrifugo => {
                write!(f, "centrifugo://{authorities}{}", self.path)
            }
            (true, false) => write!(f, "ws://{authorities}{}", self.path),
            (true, true) => write!(f, "wss://{authorities}{}", self.path),
            (false, false) => write!(f, "tcp://{authorities}"),
            (false, true) => write!(f, "tls://{authorities}"),
        }
    }
}

/// Payload sizes and their weights.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sizes(Vec<(usize, u64)>);

impl Sizes {
    /// A single size.
    pub(crate) fn one(size: usize) -> Sizes {
        Sizes(vec![(size, 1)])
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = usize> {
        self.0.iter().map(|(size, _)| *size)
    }

    /// Maps a random number to the index of a size, by weight.
    pub(crate) fn pick(&self, random: u64) -> usize {
        let mut left = random % self.0.iter().map(|(_, share)| share).sum::<u64>().max(1);
        let index = self.0.iter().position(|(_, share)| match left.checked_sub(*share) {
            None => true,
            Some(rest) => {
                left = rest;
                false
            }
        });
        index.unwrap_or(0)
    }

    /// A number for a single size, otherwise a string.
    pub(crate) fn json(&self) -> serde_json::Value {
        match self.0.as_slice() {
            [(size, _)] => (*size).into(),
            _ => self.to_string().into(),
        }
    }
}

impl FromStr for Sizes {
    type Err = String;

    fn from_str(text: &str) -> Result<Sizes, String> {
        let mut sizes: Vec<(usize, u64)> = Vec::new();
        for part in text.split(',') {
            let (size, share) = part.split_once(':').unwrap_or((part, "1"));
            let share = share.parse::<u32>().ok().filter(|share| *share > 0);
            let share = share.ok_or("the weight after a colon must be a positive integer")?;
            let size = payload_size(size)?;
            if sizes.iter().any(|(known, _)| *known == size) {
                return Err(format!("duplicate size {size}"));
            }
            sizes.push((size, share.into()));
        }
        Ok(Sizes(sizes))
    }
}

impl std::fmt::Display for Sizes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0.as_slice() {
            [(size, _)] => write!(f, "{size}"),
            sizes => {
                let parts = sizes.iter().map(|(size, share)| format!("{size}:{share}"));
                f.write_str(&parts.collect::<Vec<_>>().join(","))
            }
        }
    }
}

/// A source address or an inclusive range of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Addresses(pub(crate) Vec<IpAddr>);

/// A larger range is probably a typo: each address supports thousands of connections.
const ADDRESSES_MAX: u128 = 65_536;

impl FromStr for Addresses {
    type Err = String;

    fn from_str(text: &str) -> Result<Addresses, String> {
        let address = |text: &str| {
            text.trim().parse::<IpAddr>().map_err(|_| format!("invalid IP address {text}"))
        };
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let number = |address| match address {
            IpAddr::V4(address) => u128::from(address.to_bits()),
            IpAddr::V6(address) => address.to_bits(),
        };
        let (first, last) = (address(first)?, address(last)?);
        let (from, to) = (number(first), number(last));
        if first.is_ipv4() != last.is_ipv4() || from > to || to - from >= ADDRESSES_MAX {
            return Err(format!("expected FIRST-LAST with at most {ADDRESSES_MAX} addresses"));
        }
        let each = (from..=to).map(|bits| match first {
            IpAddr::V4(_) => IpAddr::V4(u32::try_from(bits).unwrap_or(0).into()),
            IpAddr::V6(_) => IpAddr::V6(bits.into()),
        });
        Ok(Addresses(each.collect()))
    }
}

/// A set of CPUs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Cpus(pub(crate) Vec<usize>);

impl FromStr for Cpus {
    type Err = String;

    fn from_str(text: &str) -> Result<Cpus, String> {
        let number = |text: &str| {
            text.parse::<usize>().map_err(|_| "expected a CPU list such as 1 or 0,2-3".to_owned())
        };
        let mut cpus = Vec::new();
        for part in text.split(',') {
            match part.split_once('-') {
                None => cpus.push(number(part)?),
                Some((first, last)) => cpus.extend(number(first)?..=number(last)?.min(4095)),
            }
        }
        if cpus.is_empty() { Err("empty CPU list".to_owned()) } else { Ok(Cpus(cpus)) }
    }
}

pub(crate) fn positive(text: &str) -> Result<usize, String> {
    match text.replace('_', "").parse() {
        Ok(0) | Err(_) => Err("expected a positive integer".to_owned()),
        Ok(n) => Ok(n),
    }
}

pub(crate) fn payload_size(text: &str) -> Result<usize, String> {
    let bytes = size(text).and_then(|n| usize::try_from(n).ok()).filter(|n| *n <= 700_000);
    bytes.ok_or_else(|| "expected a size of at most 700000 bytes, to fit in one frame".to_owned())
}

pub(crate) fn rate(text: &str) -> Result<f64, String> {
    match text.replace('_', "").parse::<f64>() {
        Ok(n) if n > 0.0 && n <= 1e8 => Ok(n),
        Ok(_) | Err(_) => Err("expected a positive rate per second".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn sizes_are_weighted() {
        let sizes: Sizes = "10:1,20:3,0:1".parse().unwrap();
        let picked: Vec<usize> = (0..10).map(|random| sizes.pick(random)).collect();
        assert_eq!(picked, [0, 1, 1, 1, 2, 0, 1, 1, 1, 2]);
        assert_eq!(sizes.to_string().parse(), Ok(sizes));
        assert_eq!("1.5KiB:2,4k".parse(), Ok(Sizes(vec![(1536, 2), (4096, 1)])));
        assert_eq!((Sizes::one(5).json(), Sizes::one(5).pick(7)), (5.into(), 0));
        for wrong in ["", "1,", "1:0", "1:x", "1,1", "800000"] {
            assert!(wrong.parse::<Sizes>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn parses_addresses_and_ranges() {
        let read = |text: &str| -> Vec<String> {
            text.parse::<Addresses>().unwrap().0.iter().map(IpAddr::to_string).collect()
        };
        assert_eq!(
            read("127.0.0.254-127.0.1.1"),
            ["127.0.0.254", "127.0.0.255", "127.0.1.0", "127.0.1.1"]
        );
        assert_eq!((read("10.0.0.1"), read("::1-::2").len()), (vec!["10.0.0.1".to_owned()], 2));
        for wrong in ["", "x", "10.0.0.2-10.0.0.1", "10.0.0.1-::1", "10.0.0.0-10.1.0.0"] {
            assert!(wrong.parse::<Addresses>().is_err(), "{wrong}");
        }
    }
}
