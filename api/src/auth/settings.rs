//! Login settings.

use std::sync::Arc;

use jindou_core::protocol::cidr::CidrSet;

use super::{
    rate_limit::AuthAttempts,
    rotation::PreviousSecrets,
    secret::Secret,
    users::{ManagerUser, Permission},
};

/// Manager users and login token settings.
#[derive(Clone, Debug)]
pub struct LoginSettings {
    /// `auth.users`.
    pub users: Vec<ManagerUser>,
    /// `jwt.secret`. `None` uses the key that the cluster generates and stores
    /// ([`Node::login_key`]).
    pub key: Option<Secret>,
    /// The values that are also accepted during a rotation.
    pub previous: Arc<PreviousSecrets>,
    /// `jwt.expire`, seconds.
    pub expire_s: i64,
    /// `jwt.issuer`.
    pub issuer: String,
    /// Proxies whose forwarding headers are trusted.
    pub trusted_proxies: CidrSet,
    /// Failed attempts, shared by all shards.
    pub attempts: Arc<AuthAttempts>,
}

impl Default for LoginSettings {
    /// A single user, `guest`.
    fn default() -> Self {
        let reads = Permission { resource: "*".to_owned(), actions: "r".to_owned() };
        Self {
            users: vec![ManagerUser {
                name: "guest".to_owned(),
                password: Secret::new("guest"),
                permissions: vec![reads],
            }],
            key: None,
            previous: Arc::default(),
            expire_s: 30 * 86_400,
            issuer: "wukongim".to_owned(),
            trusted_proxies: CidrSet::default(),
            attempts: Arc::default(),
        }
    }
}
