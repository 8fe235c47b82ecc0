//! Derives each crate's settings from the configuration.

use std::{sync::Arc, time::Duration};

use jindou_api::{
    Addresses, ApiSettings, LoginSettings, ManagerUser, MetricsAccess, PluginUploads, Secret,
    Version,
};
use jindou_core::{
    memory_budget::{Queue, Usage},
    model::{
        id::{NodeId, SlotLayout},
        webhook_event::webhook_flag,
    },
    settings::Settings,
    shard_affinity::HomeShards,
};
use jindou_integrations::webhook::Subscriptions;
use jindou_net::{
    DriverChoice, HttpSettings, MeshSettings, NetSettings, PerAddressLimit, ShardAffinity,
    pinning_order, uses_all_cpus,
};

use super::shutdown_watchdog::ShutdownTimeouts;
use crate::config::{Config, Driver, Mode, Pinning};

/// Extra time that a shard waits for a verdict beyond the hook timeouts.
const HOOK_GRACE_MS: u64 = 250;

/// How long to wait for a CONNECT before leaving the connection on the accepting shard. The login
/// timeout starts afterwards.
const AFFINITY_TIMEOUT: Duration = Duration::from_millis(100);

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// The number of shard threads.
pub(super) fn shard_count(config: &Config) -> u16 {
    u16::try_from(config.runtime.shards).unwrap_or(1).clamp(1, 1024)
}

pub(super) fn core(config: &Config, layout: SlotLayout) -> Settings {
    // Limits are configured per slot, so scale them by the slots per Raft group.
    let share = layout.slots_per_group();
    let (limits, admission) = (&config.limits, &config.admission);
    let token = admission.manager_token.as_ref().map_or_else(String::new, Secret::reveal_text);
    let previous_token = config.previous_secrets.manager_token.value.as_ref();
    let Subscriptions { kinds: subscriptions, status, changes } =
        Subscriptions::new(&config.integrations);
    Settings {
        node: NodeId(config.cluster.node_id.into()),
        shard_count: shard_count(config),
        raft_group_count: layout.group_count,
        token_auth: admission.token_auth,
        jwt_on: admission.client_jwt.is_some(),
        manager_uid: admission.manager_uid.as_str().into(),
        manager_token: token.into(),
        previous_manager_token: previous_token.map_or_else(String::new, Secret::reveal_text).into(),
        visitor_suffix: admission.visitors_suffix.as_deref().unwrap_or_default().into(),
        encryption_off: !admission.encryption,
        json_off: !admission.json_rpc,
        json_dialect: admission.json_dialect,
        client_channel_types: admission.client_channel_types,
        client_commands: admission.client_commands.clone(),
        id_strings_on: config.messaging.id_strings,
        person_allow_off: !admission.person_allow_list,
        trusted_proxies: admission.trusted_proxies.clone(),
        counts_addresses: limits.connection_per_ip_max.is_some(),
        request_ms: ms(config.cluster.request_timeout),
        dedupe_size_target: config.memory.dedupe_target,
        dedupe_size_max: config.memory.dedupe_max,
        budget: config.memory.budget,
        cache_size_max: config.memory.row_cache_max,
        accumulator_size_max: config.core.accumulator_size_max.saturating_mul(share.into()),
        state_queue_size_max: config.memory.state_queue_max,
        webhook_flags: subscriptions,
        status_webhook_on: status,
        change_webhook_on: changes,
        unread_webhook_on: config.integrations.webhook_unread,
        webhook_queue_size_max: config.integrations.webhook_outbox_max
            / u64::from(layout.group_count),
        has_datasource: config.integrations.datasource.is_some(),
        has_hook: config.hooks.is_enabled(),
        // Leave time for a verdict reached just before the timeout to arrive.
        hook_ms: HOOK_GRACE_MS
            + ms(config.plugins.start_timeout + config.plugins.timeout)
            + config.hooks.before_send.as_ref().map_or(0, |_| ms(config.hooks.timeout)),
        hook_fail_open: config.hooks.fail_open,
        traces: config.logging.trace,
        expire_on: config.retention.expire_on,
        webhook_retention_ms: i64::try_from(ms(config.integrations.webhook_time_max))
            .unwrap_or(i64::MAX),
        ..config.core.clone()
    }
}

/// `None`: connections stay on the accepting shard.
pub(super) fn shard_affinity(raft_group_count: u16, shard_count: u16) -> Option<ShardAffinity> {
    let homes = HomeShards::new(raft_group_count, shard_count)?;
    Some(ShardAffinity::new(shard_count, AFFINITY_TIMEOUT, move |bytes| homes.home_shard(bytes)))
}

pub(super) fn per_address(config: &Config) -> PerAddressLimit {
    PerAddressLimit {
        max: config.limits.connection_per_ip_max.unwrap_or(0),
        trusted_proxies: Some(config.admission.trusted_proxies.clone()),
    }
}

pub(super) fn net(config: &Config) -> NetSettings {
    let (limits, memory) = (&config.limits, &config.memory);
    NetSettings {
        budget: memory.budget,
        mesh: MeshSettings { size_max: memory.rings_max, ..MeshSettings::default() },
        output_size_max: limits.connection_output_max,
        output_total_size_max: memory.output_total_max / usize::from(shard_count(config)),
        drain_ms: ms(ShutdownTimeouts::within(limits.drain_time_max).drain),
        ..NetSettings::default()
    }
}

pub(super) fn http(config: &Config, reserve_count: usize) -> HttpSettings {
    HttpSettings {
        body_size_max: config.limits.http_body_max,
        body_total_size_max: config.memory.http_bodies_max,
        reserve_count,
        ..HttpSettings::default()
    }
}

pub(super) fn driver(config: &Config) -> DriverChoice {
    match config.runtime.driver {
        Driver::Auto => DriverChoice::Auto,
        Driver::IoUring => DriverChoice::IoUring,
        Driver::Epoll => DriverChoice::Epoll,
    }
}

/// The CPUs that shards are bound to, of those that the process may use.
pub(super) fn pinned_cpus(config: &Config, allowed: &[usize]) -> Vec<usize> {
    let is_pinned = match config.runtime.pinning {
        Pinning::Auto => uses_all_cpus(shard_count(config), allowed.len()),
        Pinning::Always => true,
        Pinning::Never => false,
    };
    let read = |path: &str| std::fs::read_to_string(path).ok();
    if is_pinned { pinning_order(allowed, read) } else { Vec::new() }
}

pub(super) fn api(config: &Config) -> ApiSettings {
    let (admission, route) = (&config.admission, &config.route);
    ApiSettings {
        node: NodeId(config.cluster.node_id.into()),
        manager_token: admission
            .manager_token
            .as_ref()
            .map_or_else(String::new, Secret::reveal_text),
        generates_manager_token: admission.generates_manager_token,
        operator: None,
        origins: admission.origins.clone(),
        own_urls: [route.api.clone(), config.listen.http.to_string()]
            .into_iter()
            .chain(config.cluster.api_url.clone())
            .collect(),
        metrics: MetricsAccess {
            token: config.metrics.token.clone(),
            is_open: config.metrics.is_open(&config.listen),
        },
        client: config.client_api.clone(),
        demo: Arc::default(),
        word_list: None,
        manager_uid: admission.manager_uid.clone(),
        manager_on: config.listen.manager.is_some(),
        addresses: Addresses {
            tcp: route.tcp.clone(),
            ws: route.ws.clone(),
            wss: route.wss.clone(),
            manager: route.manager.clone(),
            api_url: route.api.clone(),
            intranet_tcp: route.intranet_tcp.clone(),
        },
        version: Version { commit: env!("JINDOU_BUILD_COMMIT").to_owned(), ..Version::default() },
        conversation_count_max: config.messaging.conversation_max,
        search_scan_max: config.messaging.search_scan_max,
        system_conversations_on: config.messaging.system_conversations,
        command_sync_off: !config.admission.cmd_message_sync,
        uid_size_max: config.core.uid_size_max,
        id_size_max: config.core.channel_id_size_max,
        encryption_off: !admission.encryption,
        peer_channel_id_on: config.messaging.peer_channel_id,
        retention_interval_ms: ms(config.retention.interval),
        uids_per_request_max: config.limits.members_per_request_max,
        prometheus_on: config.integrations.prometheus.is_some(),
        message_webhook_on: Subscriptions::new(&config.integrations).kinds & webhook_flag::STORED
            != 0,
        loki_on: config.integrations.loki.is_some(),
        stress_on: admission.stress,
        testers: admission.testers.clone(),
        trace_on: config.logging.trace,
        profiling_on: admission.profiling,
        release: config.mode == Mode::Release,
        plugin_uploads: plugin_uploads(config),
        login: login(config),
        samples: Arc::default(),
        alarms: Arc::default(),
        config: Arc::new(config.report()),
        queue_limits: queue_limits(config),
        admission_timeouts: Arc::default(),
        retention_stats: Arc::default(),
        retention_triggers: Arc::default(),
        searches: Arc::default(),
        backups: Arc::default(),
        pauses: Arc::default(),
        client_jwt_on: admission.client_jwt.is_some(),
        has_wukongim_files: Arc::default(),
        zone: crate::time_zone::offset,
    }
}

/// Each queue's share of the budget, or the setting that overrides it.
fn queue_limits(config: &Config) -> Usage {
    let mut limits = Usage::default();
    for queue in Queue::ALL {
        limits.set(queue, config.memory.budget.limit(queue));
    }
    limits.set(Queue::Storage, config.memory.state_queue_max);
    limits.set(Queue::ClientOutput, net(config).output_total_size_max);
    limits
}

/// Without a cluster secret or TLS, a host that takes a named address could join and run code on
/// this node.
fn plugin_uploads(config: &Config) -> PluginUploads {
    let cluster = &config.cluster;
    match (config.plugins.upload_on, cluster.secret.is_some() || cluster.tls.is_some()) {
        (false, _) => PluginUploads::Off,
        (true, false) => PluginUploads::FromManagers,
        (true, true) => PluginUploads::FromManagersAndPeers,
    }
}

fn login(config: &Config) -> LoginSettings {
    let users = config.manager_users.iter().map(|user| ManagerUser {
        name: user.name.clone(),
        password: user.password.clone(),
        permissions: user.permissions.clone(),
    });
    LoginSettings {
        users: users.collect(),
        key: config.jwt.secret.clone(),
        previous: Arc::new(config.previous_secrets.clone()),
        expire_s: i64::try_from(config.jwt.expire.as_secs()).unwrap_or(i64::MAX),
        issuer: config.jwt.issuer.clone(),
        trusted_proxies: config.admission.trusted_proxies.clone(),
        ..LoginSettings::default()
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use crate::config::tests::config;

    /// A non-default value for every setting that is used.
    const FILE: &str = "
tokenAuthOn: false
clientJwt: {keys: /jwks.json}
managerUID: boss
managerToken: key
disableEncryption: true
disableJSONRPC: true
jsonrpcDialect: v3
messageIdstrOn: true
peerChannelIdOn: true
retention: {interval: 1h, expireOn: false, purgeTime: 8m}
whitelistOffOfPerson: false
connIdleTime: 9s
trustedProxies: [9.0.0.0/8]
driver: epoll
shards: 4
cluster: {nodeId: 7, slotCount: 32, reqTimeout: 3s}
conversation: {userMaxCount: 77, systemOn: false}
disableCMDMessageSync: true
messageRetry: {interval: 11s, scanInterval: 12s, maxCount: 13}
customerService: {visitorsSuffix: _v, visitorsOn: true}
trace: {prometheusApiUrl: 'http://p'}
logger: {traceOn: true, loki: {url: 'http://l'}}
manager: {on: false}
mode: release
pprofOn: true
auth: {users: ['op:pw:[slotMigrate:w]']}
jwt: {secret: hush, expire: 1h, issuer: me}
limits:
  connectionOutputMax: 1MiB
  outputTotalMax: 64MiB
  httpBodyMax: 1GiB
  connectionPerUserMax: 3
  connectionPerIpMax: 9
  connectDeadline: 1s
  authDeadline: 5s
  sendRateMax: 20
  sendRatePerUserMax: 21
  sendRatePerIpMax: 22
  sendRatePerChannelMax: 23
  stateQueueMax: 8MiB
  cacheMax: 16MiB
  dedupeTimeMax: 2m
  uidMax: 100
  channelIdMax: 200
  membersPerRequestMax: 10
  drainTimeMax: 4s
";

    #[test]
    fn core_settings_follow_config() {
        let core = core(&config(FILE, &[]), SlotLayout::one_to_one(32));
        assert_eq!((core.node, core.shard_count, core.raft_group_count), (NodeId(7), 4, 32));
        assert!(!core.token_auth && core.encryption_off && core.json_off && !core.person_allow_off);
        assert_eq!(core.json_dialect, jindou_core::protocol::jsonrpc::Dialect::V3);
        assert!(core.id_strings_on && core.jwt_on && !core.expire_on);
        let names = [&core.manager_uid, &core.manager_token, &core.visitor_suffix];
        assert_eq!(names.map(|name| &**name), ["boss", "key", "_v"]);
        assert!(core.trusted_proxies.contains(Ipv4Addr::new(9, 1, 1, 1).into()));
        assert!(!core.trusted_proxies.contains(Ipv4Addr::LOCALHOST.into()));
        assert!(core.counts_addresses);
        let times = [core.idle_ms, core.connect_ms, core.auth_ms, core.request_ms];
        assert_eq!(times, [9_000, 1_000, 5_000, 3_000]);
        assert_eq!((core.retry_ms, core.retry_scan_ms, core.retry_count_max), (11_000, 12_000, 13));
        assert_eq!(core.dedupe_ms, 120_000);
        assert_eq!((core.cache_size_max, core.state_queue_size_max), (16 << 20, 8 << 20));
        assert_eq!((core.sends_per_second_max, core.sessions_per_user_max), (20, 3));
        let rates =
            [core.sends_per_user_max, core.sends_per_address_max, core.sends_per_channel_max];
        assert_eq!(rates, [21, 22, 23]);
        assert_eq!((core.uid_size_max, core.channel_id_size_max), (100, 200));
    }

    /// Tests, examples and the simulator use the crates' defaults.
    #[test]
    fn crate_defaults_match_config_defaults() {
        let config = config("shards: 2", &[]);
        // The crate's default is the ceiling of a share of the machine's memory.
        let dedupe_size_max = config.memory.dedupe_max;
        let settings = Settings { shard_count: 2, dedupe_size_max, ..Settings::default() };
        assert_eq!(
            format!("{:?}", core(&config, SlotLayout::one_to_one(64))),
            format!("{settings:?}")
        );
        assert_eq!(format!("{:?}", net(&config)), format!("{:?}", NetSettings::default()));
    }

    #[test]
    fn pinning_follows_setting_and_cpu_count() {
        let cpus = |pinning: &str, shards: u16| {
            let config = config(&format!("shards: {shards}\npinning: {pinning}"), &[]);
            pinned_cpus(&config, &[0, 1, 2, 3]).len()
        };
        assert_eq!([1, 2, 3, 4, 5].map(|shards| cpus("auto", shards)), [0, 0, 4, 4, 0]);
        assert_eq!([cpus("always", 1), cpus("never", 4)], [4, 0]);
    }

    #[test]
    fn net_and_api_settings_follow_config() {
        let config = config(FILE, &[]);
        let (net, http, api) = (net(&config), http(&config, 0), api(&config));
        assert_eq!((net.output_size_max, net.output_total_size_max), (1 << 20, 16 << 20));
        assert_eq!(net.drain_ms, 3_000);
        assert_eq!((http.body_size_max, http.body_total_size_max), (1 << 30, 1 << 30));
        assert!(matches!(driver(&config), DriverChoice::Epoll));
        assert_eq!((api.node, api.manager_uid.as_str()), (NodeId(7), "boss"));
        assert_eq!((api.manager_token.as_str(), api.manager_on), ("key", false));
        assert_eq!((api.uid_size_max, api.id_size_max), (100, 200));
        assert_eq!((api.uids_per_request_max, api.conversation_count_max), (10, 77));
        assert!(!api.system_conversations_on && api.encryption_off);
        assert!(api.command_sync_off && api.peer_channel_id_on);
        assert_eq!(api.retention_interval_ms, 120_000, "capped by purgeTime");
        assert!(api.prometheus_on && api.loki_on && api.trace_on && !api.stress_on);
        assert!(api.profiling_on && api.release);
        let login = &api.login;
        assert_eq!((login.expire_s, login.issuer.as_str()), (3_600, "me"));
        assert!(login.users.iter().all(|user| user.name == "op" && user.may("slotMigrate", 'w')));
        assert!(login.key.is_some() && !format!("{api:?}").contains("hush"));
        assert!(login.trusted_proxies.contains(Ipv4Addr::new(9, 1, 1, 1).into()));
    }

    /// `msg.offline` reports offline recipients, not every message.
    #[test]
    fn only_msg_notify_reports_all_messages() {
        let subscriptions = |events: &str| {
            let file = format!("webhook: {{httpAddr: 'http://a', focusEvents: [{events}]}}");
            api(&config(&file, &[])).message_webhook_on
        };
        assert_eq!(["", "msg.notify", "msg.offline"].map(subscriptions), [true, true, false]);
        assert!(!api(&config("", &[])).message_webhook_on);
    }
}
