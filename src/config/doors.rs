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
            "managerToken is not set: whoever reaches the HTTP API may use all of it",
        );
        let is_guest = |user: &ManagerUser| user.name == "guest" && user.password.is("guest");
        let manager_on = self.listen.manager.is_some();
        door(
            manager_on && self.manager_users.iter().any(is_guest),
            "auth.users has guest with the password guest: whoever reaches the manager port may \
             log in so and read",
        );
        door(
            self.jwt.secret.as_ref().is_some_and(|secret| secret.is(PUBLIC_JWT_SECRET)),
            "jwt.secret is v2.2.5's published default: anybody can make a log-in of any manager \
             user; leave it empty for a random one",
        );
        door(
            !admission.token_auth,
            "tokenAuthOn is false: whoever reaches the client ports may connect as any user",
        );
        let visitors = admission.visitors_suffix.as_deref();
        door(
            admission.token_auth && visitors.is_some(),
            &format!(
                "users whose uid ends in {} connect without a token; customerService.visitorsOn: false \
                 ends that",
                visitors.unwrap_or_default()
            ),
        );
        door(
            admission.origins.iter().any(|origin| origin == "*"),
            "corsOrigins is *: a page of any site may call the HTTP API from the browser of whoever \
             reaches it",
        );
        door(
            manager_on && self.metrics.is_open(&self.listen),
            "/metrics of the manager port has no token: whoever reaches it may read how many are online",
        );
        door(
            self.listen.demo.is_some(),
            "demo.on is true: whoever reaches its port gets the chat demo; demo.on: false ends that",
        );
        door(
            self.listen.tls == Tls::None,
            "clientTls is none: tokens and names of clients can be read on their way, unless clients \
             come by wssAddr alone",
        );
        door(
            !admission.encryption,
            "disableEncryption is true: payloads travel readable unless TLS is in front",
        );
        door(
            self.plugins.upload_on,
            "plugin.uploadOn is true: managers with the right pluginInstall may run any program on \
             this machine as the node's user",
        );
        let cluster = &self.cluster;
        door(
            cluster.secret.is_none() && cluster.tls.is_none() && !self.is_alone(),
            "cluster.secret is not set: whoever reaches cluster.addr can join as a new node",
        );
        doors
    }

    /// Describes the networks trusted to report client addresses, for the startup log.
    pub fn believed(&self) -> String {
        let in_force =
            self.in_force.get(keys::TRUSTED_PROXIES.name).map(|in_force| &in_force.value);
        let gateways = match in_force {
            Some(Shown::Many(blocks)) if !blocks.is_empty() => blocks.join(", "),
            _ => "any loopback, private or link-local address, for trustedProxies names no gateway"
                .to_owned(),
        };
        format!("the word of a gateway about its client's address is believed from {gateways}")
    }

    /// Checks the requirements of `profile: closed`, if selected.
    pub(super) fn ensure_closed(&self) -> Result<(), ConfigError> {
        if !self.is_closed {
            return Ok(());
        }
        let mut missing = Vec::new();
        if self.listen.tls == Tls::Own && self.listen.certificate.is_none() {
            missing.push(
                "TLS for clients: set wssConfig.certFile and wssConfig.keyFile, or say \
                 clientTls: gateway if a gateway in front has it, or clientTls: none",
            );
        }
        if !self.is_alone() && self.cluster.secret.is_none() {
            missing.push("cluster.secret: other nodes reach this one, so set the same on all");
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
