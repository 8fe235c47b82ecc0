//! Converts the configuration into the settings of the integration and plugin crates.

use std::sync::{Arc, OnceLock};

use jindou_integrations::{
    hooks::HookSettings,
    jwt::{self, JwtSettings},
    webhook::WebhookSettings,
};
use jindou_plugins::PluginCounters;

use crate::config::{ClaimNames, ClientJwt, Config, Hooks, Integrations, KeySource};

impl From<&Integrations> for WebhookSettings {
    fn from(config: &Integrations) -> Self {
        Self {
            http_url: config.webhook_http.clone(),
            grpc_addr: config.webhook_grpc.clone(),
            interval: config.webhook_interval,
            batch_max: config.webhook_batch_max,
            attempts_max: config.webhook_retry_max,
            secret: config.webhook_secret.clone(),
            retry_timeout: config.webhook_time_max,
            events: config.webhook_focus.clone(),
            includes_unread: config.webhook_unread,
            compress_above: config.webhook_compress_above,
            agent_url: config.agent_webhook.clone(),
            agent_batch_max: config.agent_batch_max,
        }
    }
}

pub(super) fn hooks(config: &Config) -> HookSettings {
    let Hooks { before_send, secret, timeout, fail_open, words, rejects_words } =
        config.hooks.clone();
    HookSettings {
        before_send,
        secret,
        timeout,
        fail_open,
        words,
        rejects_words,
        plugin_timeout: config.plugins.timeout,
        plugin_start_timeout: config.plugins.start_timeout,
    }
}

pub(super) fn client_jwt(config: &Config) -> Option<JwtSettings> {
    let ClientJwt { keys, issuer, audiences, claims } = config.admission.client_jwt.clone()?;
    let keys = match keys {
        KeySource::File(path) => jwt::KeySource::File(path),
        KeySource::Address(url) => jwt::KeySource::Address(url),
    };
    let ClaimNames { uid, device_flag, device_level, expiry } = claims;
    let claims = jwt::ClaimNames { uid, device_flag, device_level, expiry };
    Some(JwtSettings { keys, issuer, audiences, claims })
}

pub(super) fn plugins(
    config: &Config,
    metrics: Arc<PluginCounters>,
    may_start: Arc<OnceLock<()>>,
) -> jindou_plugins::Settings {
    jindou_plugins::Settings {
        node: config.cluster.node_id.into(),
        dir: config.root_dir.join(plugin_dir(config.is_drill)),
        socket: config.plugins.socket.clone(),
        default_socket: config.plugins.default_socket.clone().filter(|_| !config.is_drill),
        install: config.plugins.install.clone(),
        required: config.plugins.required.clone(),
        start_timeout: config.plugins.start_timeout,
        metrics,
        may_start,
    }
}

/// The name of the plugin directory. In a drill, the usual one may hold production's plugins.
pub(crate) fn plugin_dir(is_drill: bool) -> &'static str {
    if is_drill { "drill-plugins" } else { "plugins" }
}

#[cfg(test)]
mod tests {
    use jindou_core::model::webhook_event::webhook_flag;
    use jindou_integrations::webhook::Subscriptions;

    use crate::config::tests::config;

    #[test]
    fn subscriptions_follow_address_and_filter() {
        let subscriptions = |file: &str| {
            let Subscriptions { kinds, status, .. } =
                Subscriptions::new(&config(file, &[]).integrations);
            (kinds, status)
        };
        assert_eq!(subscriptions(""), (0, false));
        assert_eq!(subscriptions("agent: {webhook: {httpAddr: 'http://a'}}"), (0, false));
        assert_eq!(subscriptions("webhook: {httpAddr: 'http://a'}"), (webhook_flag::ALL, true));
        assert_eq!(subscriptions("webhook: {grpcAddr: 'a:1'}"), (webhook_flag::ALL, true));
        let focus = "webhook: {httpAddr: 'http://a', focusEvents: [msg.offline, no.such]}";
        assert_eq!(subscriptions(focus), (webhook_flag::OFFLINE, false));
        let focus = "webhook: {httpAddr: 'http://a', focusEvents: [no.such]}";
        assert_eq!(subscriptions(focus), (webhook_flag::ALL, true));
    }
}
