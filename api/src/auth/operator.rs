//! The credential of local operators, for a node without `managerToken`
//! (docs/reference/manager-api.md#local-operators).
//!
//! The node writes a new one into its data directory at every start. A 403 that the credential
//! would lift names that file, so a command needs none of the node's settings. The credential
//! starts with the API's address, and commands send it nowhere else.

use std::{
    net::SocketAddr,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

use http::{HeaderMap, HeaderName, HeaderValue};

use super::secret::{Secret, same};

/// A credential, and the node that it belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OperatorCredential {
    listener: SocketAddr,
    /// `ADDRESS/SECRET`.
    value: Secret,
    file: PathBuf,
}

impl OperatorCredential {
    /// The file's name in the data directory. It holds one header line, for `curl -H @FILE`.
    pub const FILE_NAME: &str = "operator.header";
    /// The request header.
    pub const HEADER: HeaderName = HeaderName::from_static("x-wk-operator");
    /// The response header with the file's path.
    pub const FILE_HEADER: HeaderName = HeaderName::from_static("x-wk-operator-file");
    /// The value of [`Self::HEADER`] from a command that will retry with the credential. Its 403 is
    /// not logged.
    pub const UNKNOWN: &str = "?";

    /// The credential of the API at `listener`. `data_dir` is absolute.
    pub fn new(listener: SocketAddr, random: [u8; 32], data_dir: &Path) -> Self {
        let secret = random.map(|byte| format!("{byte:02x}")).concat();
        let value = Secret::new(format!("{listener}/{secret}"));
        Self { listener, value, file: data_dir.join(Self::FILE_NAME) }
    }

    /// Parses [`Self::contents`].
    pub fn parse(contents: &str, file: &Path) -> Option<Self> {
        let value = contents.trim_end().strip_prefix(Self::HEADER.as_str())?.strip_prefix(": ")?;
        let listener = value.split_once('/')?.0.parse().ok()?;
        Some(Self { listener, value: Secret::new(value.to_owned()), file: file.to_owned() })
    }

    /// The contents of the file.
    pub fn contents(&self) -> String {
        format!("{}: {}\n", Self::HEADER, self.value())
    }

    /// The value of [`Self::HEADER`].
    pub fn value(&self) -> String {
        self.value.reveal_text()
    }

    /// The path of the file.
    pub fn file(&self) -> &Path {
        &self.file
    }

    /// Whether a connection from this machine to `address` reaches the node.
    pub fn is_for(&self, address: SocketAddr) -> bool {
        let (bound, ip) = (self.listener.ip(), address.ip());
        // An IPv6 wildcard listener also accepts IPv4.
        let is_covered =
            bound.is_unspecified() && ip.is_loopback() && (bound.is_ipv6() || ip.is_ipv4());
        address.port() == self.listener.port() && (ip == bound || is_covered)
    }

    /// The address that the API is bound to.
    pub(crate) fn listener(&self) -> SocketAddr {
        self.listener
    }

    pub(super) fn is_in(&self, headers: &HeaderMap) -> bool {
        headers.get(Self::HEADER).is_some_and(|given| same(given.as_bytes(), self.value.reveal()))
    }

    /// Adds the file's path to the headers of a response.
    pub(crate) fn name_file(&self, headers: &mut HeaderMap) {
        if let Ok(path) = HeaderValue::from_bytes(self.file.as_os_str().as_bytes()) {
            headers.insert(Self::FILE_HEADER, path);
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use proptest::prelude::*;

    use super::*;

    fn credential(listener: &str) -> OperatorCredential {
        OperatorCredential::new(listener.parse().unwrap(), [7; 32], Path::new("/data"))
    }

    #[test]
    fn credential_is_only_for_addresses_of_its_listener() {
        for (listener, address, expected) in [
            ("0.0.0.0:5001", "127.0.0.1:5001", true),
            ("0.0.0.0:5001", "127.0.0.1:5002", false),
            ("0.0.0.0:5001", "[::1]:5001", false),
            ("0.0.0.0:5001", "10.0.0.2:5001", false),
            ("[::]:5001", "127.0.0.1:5001", true),
            ("[::]:5001", "[::1]:5001", true),
            ("127.0.0.1:5001", "127.0.0.2:5001", false),
            ("10.0.0.1:5001", "10.0.0.1:5001", true),
            ("10.0.0.1:5001", "127.0.0.1:5001", false),
        ] {
            let is_for = credential(listener).is_for(address.parse().unwrap());
            assert_eq!(is_for, expected, "{listener} {address}");
        }
    }

    proptest! {
        #[test]
        fn file_round_trips(ip: std::net::IpAddr, port: u16, random: [u8; 32]) {
            let written = OperatorCredential::new((ip, port).into(), random, Path::new("/data"));
            let read = OperatorCredential::parse(&written.contents(), written.file());
            prop_assert_eq!(read, Some(written));
        }

        #[test]
        fn other_files_are_no_credentials(text: String) {
            prop_assert_eq!(OperatorCredential::parse(&text, Path::new("/data")), None);
        }
    }
}
