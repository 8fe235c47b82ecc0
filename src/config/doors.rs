//! Warnings about insecure settings, and the requirements of `profile: closed` (docs/security.md).

use super::reader::Shown;
use super::{Config, ConfigError, ManagerUser, Tls, keys};

impl Config {
    /// Describes each insecure setting for the startup log (G19).
    pub fn open_doors(&self) -> Vec<String> {
        let mut doors = Vec::new();
        let mut door = |open: bool, words: &str| {
            if open {
                doors.push(words.to_owned());
            }
        };
        let admission = &self.admission;
        door(
            admission.manager_token.is_none() && !admission.draws_manager_token,
            "managerToken is not set: the HTTP API requires no authentication",
        );
        let is_guest = |user: &ManagerUser| user.name == "guest" && user.password.is("guest");
        let manager_on = self.listen.manager.is_some();
        door(
            manager_on && self.manager_users.iter().any(is_guest),
            "auth.users has guest with the password guest: anyone who can reach the manager port has read access",
        );
        door(
            self.jwt.secret.as_ref().is_some_and(|secret| secret.is(PUBLIC_JWT_SECRET)),
            "jwt.secret is v2.2.5's published default: anyone can forge a manager login; leave it empty to generate one",
        );
        door(
            !admission.token_auth,
            "tokenAuthOn is false: clients can connect as any user without authentication",
        );
        let visitors = admission.visitors_suffix.as_deref();
        door(
            admission.token_auth && visitors.is_some(),
            &format!(
                "users whose uid ends in {} connect without a token; disable with customerService.visitorsOn: false",
                visitors.unwrap_or_default()
            ),
        );
        door(
            admission.origins.iter().any(|origin| origin == "*"),
            "corsOrigins is *: any website can call the HTTP API from a browser that can reach it",
        );
        door(
            manager_on && self.metrics.is_open(&self.listen),
            "metrics.token is not set: /metrics on the manager port requires no authentication",
        );
        door(
            self.listen.demo.is_some(),
            "demo.on is true: the chat demo is public; disable with demo.on: false",
        );
        door(
            self.listen.tls == Tls::None,
            "clientTls is none: client tokens and uids are sent in plaintext, except on wssAddr",
        );
        door(
            !admission.encryption,
            "disableEncryption is true: payloads are sent in plaintext unless TLS is used",
        );
        door(
            self.plugins.upload_on,
            "plugin.uploadOn is true: manager users with the pluginInstall permission can run arbitrary code as the node's user",
        );
        let cluster = &self.cluster;
        door(
            cluster.secret.is_none() && cluster.tls.is_none() && !self.is_alone(),
            "cluster.secret is not set: any host that can reach cluster.addr can join the cluster",
        );
        doors
    }

    /// Describes the networks trusted to report client addresses, for the startup log.
    pub fn believed(&self) -> String {
        let in_force =
            self.in_force.get(keys::TRUSTED_PROXIES.name).map(|in_force| &in_force.value);
        match in_force {
            Some(Shown::Many(blocks)) if !blocks.is_empty() => blocks.join(", "),
            _ => "any loopback, private or link-local address (trustedProxies is not set)"
                .to_owned(),
        }
        
    }

    /// Checks the requirements of `profile: closed`, if selected.
    pub(super) fn ensure_closed(&self) -> Result<(), ConfigError> {
        if !self.is_closed {
            return Ok(());
        }
        let mut missing = Vec::new();
        if self.listen.tls == Tls::Own && self.listen.certificate.is_none() {
            missing.push(
                "TLS for clients: set wssConfig.certFile and wssConfig.keyFile, or clientTls: gateway if a reverse proxy terminates TLS, or clientTls: none",
            );
        }
        if !self.is_alone() && self.cluster.secret.is_none() {
            missing.push("cluster.secret: set the same value on all nodes");
        }
        if missing.is_empty() { Ok(()) } else { Err(ConfigError::Closed { missing }) }
    }

    /// Whether no peer is configured and none can join.
    fn is_alone(&self) -> bool {
        let cluster = &self.cluster;
        cluster.server_addr.is_none()
            && cluster.seed.is_none()
            && cluster.init_nodes.iter().all(|member| member.id == cluster.node_id)
    }
}

/// The default signing key for manager logins in v2.2.5.
const PUBLIC_JWT_SECRET: &str = "secret_wukongim";
