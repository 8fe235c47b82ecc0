//! Warnings about insecure settings, and the requirements of `profile: closed` (docs/operate/security.md).

use jindou_core::protocol::command::ClientCommands;

use super::{Config, ConfigError, Tls, keys, parsing::reader::DisplayValue};

impl Config {
    /// Lists what the defaults leave to the operator, and the settings that turn a protection off.
    pub fn insecure_settings(&self) -> Vec<&'static str> {
        let Self { admission, cluster, listen, .. } = self;
        let checks = [
            (
                admission.manager_token.is_none() && !admission.generates_manager_token,
                "managerToken is not set",
            ),
            (
                self.jwt.secret.as_ref().is_some_and(|secret| secret.matches(PUBLIC_JWT_SECRET)),
                "jwt.secret is v2.2.5's published default",
            ),
            (
                self.previous_secrets
                    .login_key
                    .value
                    .as_ref()
                    .is_some_and(|secret| secret.matches(PUBLIC_JWT_SECRET)),
                "jwt.previousSecret is v2.2.5's published default",
            ),
            (cluster.accepts_generated_secret, "cluster.acceptGeneratedSecret is true"),
            (!admission.token_auth, "tokenAuthOn is false"),
            (
                admission.token_auth && admission.visitors_suffix.is_some(),
                "customerService.visitorsOn is true",
            ),
            (admission.client_commands == ClientCommands::All, "clientCommands is *"),
            (admission.origins.iter().any(|origin| origin == "*"), "corsOrigins is *"),
            (listen.tls == Tls::None, "clientTls is none"),
            (
                listen.client_api.is_some()
                    && !listen.is_client_api_tls
                    && listen.tls != Tls::Gateway,
                "clientApi.addr is http, and clientTls is not gateway",
            ),
            (
                self.client_api.as_ref().is_some_and(|api| api.device_flags.is_none())
                    && listen.tls == Tls::None,
                "clientApi.deviceFlags is *, and clients send their tokens without TLS",
            ),
            (!admission.encryption, "disableEncryption is true"),
            (self.plugins.upload_on, "plugin.uploadOn is true"),
        ];
        checks.into_iter().filter_map(|(is_insecure, text)| is_insecure.then_some(text)).collect()
    }

    /// Describes the networks trusted to report client addresses, for the startup log.
    pub fn describe_trusted_proxies(&self) -> String {
        let effective =
            self.effective.get(keys::TRUSTED_PROXIES.name).map(|effective| &effective.value);
        match effective {
            Some(DisplayValue::Many(blocks)) if !blocks.is_empty() => blocks.join(", "),
            _ => {
                "any loopback, private, link-local or 100.64.0.0/10 address (trustedProxies is not set)".to_owned()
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
