//! Warnings about insecure settings, and the requirements of `profile: closed` (docs/operate/security.md).

use super::{Config, ConfigError, ManagerUser, Tls, keys, parsing::reader::DisplayValue};

impl Config {
    /// Describes each insecure setting for the startup log (G19).
    pub fn security_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        let mut warn_if = |open: bool, message: &str| {
            if open {
                warnings.push(message.to_owned());
            }
        };
        let admission = &self.admission;
        warn_if(
            admission.manager_token.is_none() && !admission.generates_manager_token,
            "managerToken is not set: the HTTP API requires no authentication",
        );
        let is_guest = |user: &ManagerUser| user.name == "guest" && user.password.matches("guest");
        let manager_on = self.listen.manager.is_some();
        warn_if(
            manager_on && self.manager_users.iter().any(is_guest),
            "auth.users has guest with the password guest: anyone who can reach the manager port has read access",
        );
        warn_if(
            self.jwt.secret.as_ref().is_some_and(|secret| secret.matches(PUBLIC_JWT_SECRET)),
            "jwt.secret is v2.2.5's published default: anyone can forge a manager login; leave it empty to generate one",
        );
        warn_if(
            !admission.token_auth,
            "tokenAuthOn is false: clients can connect as any user without authentication",
        );
        let visitors = admission.visitors_suffix.as_deref();
        warn_if(
            admission.token_auth && visitors.is_some(),
            &format!(
                "users whose uid ends in {} connect without a token; disable with customerService.visitorsOn: false",
                visitors.unwrap_or_default()
            ),
        );
        warn_if(
            admission.origins.iter().any(|origin| origin == "*"),
            "corsOrigins is *: any website can call the HTTP API from a browser that can reach it",
        );
        warn_if(
            manager_on && self.metrics.is_open(&self.listen),
            "metrics.token is not set: /metrics on the manager port requires no authentication",
        );
        warn_if(
            self.listen.demo.is_some(),
            "demo.on is true: the chat demo is public; disable with demo.on: false",
        );
        warn_if(
            self.listen.tls == Tls::None,
            "clientTls is none: client tokens and uids are sent in plaintext, except on wssAddr",
        );
        warn_if(
            !admission.encryption,
            "disableEncryption is true: payloads are sent in plaintext unless TLS is used",
        );
        warn_if(
            self.plugins.upload_on,
            "plugin.uploadOn is true: manager users with the pluginInstall permission can run arbitrary code as the node's user",
        );
        let cluster = &self.cluster;
        warn_if(
            cluster.secret.is_none() && cluster.tls.is_none() && !self.is_single_node(),
            "cluster.secret is not set: any host that can reach cluster.addr can join the cluster",
        );
        warnings
    }

    /// Describes the networks trusted to report client addresses, for the startup log.
    pub fn describe_trusted_proxies(&self) -> String {
        let effective =
            self.effective.get(keys::TRUSTED_PROXIES.name).map(|effective| &effective.value);
        match effective {
            Some(DisplayValue::Many(blocks)) if !blocks.is_empty() => blocks.join(", "),
            _ => {
                "any loopback, private or link-local address (trustedProxies is not set)".to_owned()
            }
        }
    }

    /// Checks the requirements of `profile: closed`, if selected.
    pub(super) fn validate_closed_profile(&self) -> Result<(), ConfigError> {
        if !self.is_closed {
            return Ok(());
        }
        let mut missing = Vec::new();
        if self.listen.tls == Tls::Own && self.listen.certificate.is_none() {
            missing.push(
                "TLS for clients: set wssConfig.certFile and wssConfig.keyFile, or clientTls: gateway if a reverse proxy terminates TLS, or clientTls: none",
            );
        }
        if !self.is_single_node() && self.cluster.secret.is_none() {
            missing.push("cluster.secret: set the same value on all nodes");
        }
        if missing.is_empty() { Ok(()) } else { Err(ConfigError::Closed { missing }) }
    }

    /// Whether no peer is configured and none can join.
    fn is_single_node(&self) -> bool {
        let cluster = &self.cluster;
        cluster.server_addr.is_none()
            && cluster.seed.is_none()
            && cluster.init_nodes.iter().all(|member| member.id == cluster.node_id)
    }
}

/// The default signing key for manager logins in v2.2.5.
const PUBLIC_JWT_SECRET: &str = "secret_wukongim";
