//! The third step of startup: starts the components that have threads of their own. They reach the
//! shards through queues, so they can start before them.

use jindou_api::ApiSettings;
use jindou_cluster::Router;
use jindou_integrations::{
    datasource::Datasource, hooks::Hooks, jwt::JwtService, shards::Shards, webhook::Webhooks,
};
use jindou_plugins::PluginService;
use ureq::tls::TlsConfig;

use super::foundation::Foundation;
use crate::{
    backup::node::BackupService,
    config::Config,
    node::{
        conversion::Converter,
        http_api::{load_testers::LoadTesters, prometheus::Prometheus},
        integration_settings, settings,
    },
};

pub(super) struct Services {
    pub(super) shard_set: Shards,
    pub(super) webhooks: Webhooks,
    pub(super) hooks: Hooks,
    pub(super) plugins: PluginService,
    pub(super) prometheus: Prometheus,
    pub(super) testers: LoadTesters,
    pub(super) jwt_verifier: Option<JwtService>,
    pub(super) datasource: Datasource,
    pub(super) api: ApiSettings,
    pub(super) router: Router,
    pub(super) backups: BackupService,
    pub(super) converter: Option<Converter>,
}

impl Services {
    pub(super) fn start(
        config: &Config,
        foundation: &Foundation,
        trust_roots: TlsConfig,
    ) -> anyhow::Result<Self> {
        let Foundation { layout, core, health, storage, cluster, running, pauses, .. } = foundation;
        let (node, shard_count) = (core.node, core.shard_count);
        let shard_set = Shards::new(shard_count);
        let webhooks = Webhooks::start(
            &(&config.integrations).into(),
            node,
            &trust_roots,
            &shard_set,
            health.webhooks.clone(),
        )?;
        let hook_settings = integration_settings::hooks(config);
        let hooks = Hooks::start(&hook_settings, &trust_roots, &shard_set, &health.hook_failures)?;
        let plugin_settings = integration_settings::plugins(
            config,
            health.plugins.clone(),
            pauses.may_call_out.clone(),
        );
        let plugins = PluginService::start(plugin_settings, &hooks, &webhooks, &shard_set);
        let prometheus = Prometheus::start(&config.integrations, trust_roots.clone())?;
        let testers = LoadTesters::start(&config.admission, &trust_roots)?;
        let client_jwt = integration_settings::client_jwt(config);
        let jwt_verifier = JwtService::start(client_jwt.as_ref(), trust_roots.clone(), &shard_set)?;
        let datasource = Datasource::start(
            config.integrations.datasource.clone(),
            trust_roots,
            &shard_set,
            health.datasource_failures.clone(),
            pauses.may_call_out.clone(),
        )?;
        let api = ApiSettings {
            pauses: pauses.active.clone(),
            word_list: hooks.word_list(),
            operator: foundation.operator.clone(),
            ..settings::api(config)
        };
        let router = Router::new(node, shard_count, layout.group_count);
        let backups =
            BackupService::start(config, storage, cluster, &router, health, &api.backups)?;
        let converter = Converter::start(config, &shard_set, health, pauses, running, &api)?;
        Ok(Self {
            shard_set,
            webhooks,
            hooks,
            plugins,
            prometheus,
            testers,
            jwt_verifier,
            datasource,
            api,
            router,
            backups,
            converter,
        })
    }
}
