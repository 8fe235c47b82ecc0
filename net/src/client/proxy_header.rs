//! Separates an optional PROXY header from the TLS handshake that follows it.

use std::net::SocketAddr;

use jindou_core::protocol::proxy::{self, Proxy, ProxyError};

/// Collects a header across reads.
#[derive(Default)]
pub(super) struct ProxyHeader {
    pub(super) bytes: Vec<u8>,
    /// The address that the header claims, whether or not its sender is trusted.
    pub(super) client: Option<SocketAddr>,
    is_done: bool,
}

impl ProxyHeader {
    /// Returns the part of a read that follows the header.
    pub(super) fn strip<'a>(&mut self, read: &'a [u8]) -> Result<&'a [u8], ProxyError> {
        if self.is_done || read.is_empty() {
            return Ok(read);
        }
        let before = self.bytes.len();
        self.bytes.extend(read.iter().take(proxy::V2_SIZE_MAX - before));
        let size = match proxy::parse(&self.bytes)? {
            Proxy::Incomplete => return Ok(&[]),
            Proxy::Absent => 0,
            Proxy::Header { size, peer } => {
                self.client = peer;
                size
            }
        };
        self.is_done = true;
        self.bytes.truncate(size);
        // Input that only started like a header cannot be TLS either.
        size.checked_sub(before).and_then(|used| read.get(used..)).ok_or(ProxyError)
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn strips_header_at_any_read_size() {
        let longest = [b"\r\n\r\n\0\r\nQUIT\n\x21\x11\x07\xf0".as_slice(), &[1; 0x7f0]].concat();
        for sent in [b"".as_slice(), b"PROXY TCP4 10.1.2.3 10.0.0.1 1 2\r\n", &longest] {
            let tls = b"\x16\x03\x01PROXY UNKNOWN\r\n";
            let input = [sent, tls].concat();
            for size in 1..=input.len() {
                let mut header = ProxyHeader::default();
                let rest: Vec<_> =
                    input.chunks(size).map(|read| header.strip(read).unwrap()).collect();
                assert_eq!(rest.concat(), tls);
                assert_eq!(header.bytes, sent);
            }
        }
    }

    #[test]
    fn rejects_abandoned_header() {
        let mut header = ProxyHeader::default();
        assert!(header.strip(b"PRO").unwrap().is_empty());
        assert_eq!(header.strip(b"\x16\x03"), Err(ProxyError));
    }
}
