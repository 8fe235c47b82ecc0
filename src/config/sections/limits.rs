//! Resource limits (docs/reference/configuration.md#limits).
//!
//! The example configuration lists units and ranges. Defaults suit 2 cores and 4 GB.

use std::time::Duration;

use crate::config::{keys, parsing::reader::Reader};

/// Limits that are enforced outside the core. The rest are in `Config::core` and `Config::memory`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Unsent bytes of one connection; above it the connection is closed.
    pub connection_output_max: usize,
    /// Bytes of one HTTP request body.
    pub http_body_max: usize,
    /// Client connections of the node.
    pub connection_max: usize,
    /// Client connections per IP address; `None`: unlimited, since a reverse proxy may hide
    /// addresses.
    pub connection_per_ip_max: Option<usize>,
    /// Uids in one HTTP request.
    pub members_per_request_max: usize,
    /// Graceful shutdown timeout. The default plus one second fits within Docker's 10 s.
    pub drain_time_max: Duration,
}

impl Limits {
    pub(in crate::config) fn read(reader: &mut Reader<'_>) -> Limits {
        Limits {
            connection_output_max: reader.count(&keys::OUTPUT_MAX),
            http_body_max: reader.count(&keys::BODY_MAX),
            connection_max: reader.count(&keys::CONNECTION_MAX),
            connection_per_ip_max: Some(reader.count(&keys::CONNECTION_IP_MAX)).filter(|n| *n > 0),
            members_per_request_max: reader.count(&keys::MEMBERS_MAX),
            drain_time_max: reader.duration(&keys::DRAIN_MAX),
        }
    }
}
