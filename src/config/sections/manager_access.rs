//! Access to the manager port: login tokens and `/metrics`.

use std::time::Duration;

use super::listen::Listen;
use crate::config::{Secret, keys, parsing::reader::Reader};

/// Access control for `/metrics`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Metrics {
    /// Required as `Authorization: Bearer`.
    pub token: Option<Secret>,
    /// Whether the manager port requires a login when no token is set.
    is_closed: bool,
}

impl Metrics {
    pub(in crate::config) fn read(reader: &mut Reader<'_>) -> Metrics {
        let token = reader.optional_string(&keys::METRICS_TOKEN).map(Secret::new);
        Metrics { token, is_closed: reader.is_closed }
    }

    /// Whether the manager port serves metrics without authentication.
    pub fn is_open(&self, listen: &Listen) -> bool {
        self.token.is_none() && listen.metrics.is_none() && !self.is_closed
    }
}

/// Settings for manager login tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManagerJwt {
    /// Signing key. `None`: the cluster generates and stores one (G19).
    pub secret: Option<Secret>,
    /// Token lifetime.
    pub expire: Duration,
    /// The `iss` claim.
    pub issuer: String,
}

impl ManagerJwt {
    pub(in crate::config) fn read(reader: &mut Reader<'_>) -> ManagerJwt {
        ManagerJwt {
            secret: reader.optional_string(&keys::JWT_SECRET).map(Secret::new),
            expire: reader.duration(&keys::JWT_EXPIRE),
            issuer: reader.string(&keys::JWT_ISSUER),
        }
    }
}
