//! The settings of a drill: without those that could reach production or grant its access
//! (docs/operate/restore.md#drills).

use super::{Config, ConfigError, ConfigWarning, Machine, RawConfig, keys};

impl Config {
    /// Like [`Config::new`], but with the defaults of those settings and the stored manager token.
    pub(super) fn for_drill(mut raw: RawConfig, machine: &Machine) -> Result<Self, ConfigError> {
        let ignored = [
            &keys::WEBHOOK_HTTP,
            &keys::WEBHOOK_GRPC,
            &keys::AGENT_HTTP,
            &keys::HOOK_BEFORE_SEND,
            &keys::DATASOURCE_ADDR,
            &keys::PLUGIN_INSTALL,
            &keys::PLUGIN_REQUIRED,
            &keys::PLUGIN_SOCKET,
            &keys::PLUGIN_UPLOAD,
            &keys::BACKUP_DESTINATION,
            &keys::PROMETHEUS_URL,
            &keys::STRESS_TESTERS,
            &keys::MANAGER_TOKEN,
            &keys::PREVIOUS_MANAGER_TOKEN,
            &keys::JWT_SECRET,
            &keys::PREVIOUS_JWT_SECRET,
            // These would send test clients and other nodes to production.
            &keys::EXTERNAL_IP,
            &keys::EXTERNAL_AUTO,
            &keys::EXTERNAL_TCP,
            &keys::EXTERNAL_WS,
            &keys::EXTERNAL_WSS,
            &keys::EXTERNAL_MANAGER,
            &keys::EXTERNAL_API,
            &keys::INTRANET_TCP,
            &keys::API_URL,
        ];
        let names = ignored.into_iter().filter(|key| raw.remove(key)).map(|key| key.name);
        let names: Vec<&str> = names.collect();
        let mut config = Self { is_drill: true, ..Self::new(&raw, machine)? };
        config.admission.generates_manager_token = true;
        if !names.is_empty() {
            let warning = format!("ignored in a drill: {}", names.join(", "));
            config.warnings.push(ConfigWarning::Conflict(warning));
        }
        Ok(config)
    }
}
