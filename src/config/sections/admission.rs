//! Authentication and client protocol settings.

use jindou_core::{
    model::hook::ChannelTypeSet,
    protocol::{
        cidr::{Cidr, CidrSet, ParseCidrError},
        command::ClientCommands,
        jsonrpc::Dialect,
    },
};

use super::client_jwt::ClientJwt;
use crate::config::{
    ConfigError, Secret, keys,
    parsing::{raw_config::items, reader::Reader},
};

/// Authentication and client protocol settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Admission {
    /// CONNECT must carry the stored token. `stress` does not change it.
    pub token_auth: bool,
    /// JWTs accepted in place of the stored token.
    pub client_jwt: Option<ClientJwt>,
    /// Uid of the superuser.
    pub manager_uid: String,
    /// Required in the `token` header of API requests and from the superuser. `None`: the API is
    /// unauthenticated, or a token is generated.
    pub manager_token: Option<Secret>,
    /// Whether the cluster generates and stores the manager token.
    pub generates_manager_token: bool,
    /// Allowed browser origins; `loopback`: those of loopback hosts; `*`: all.
    pub origins: Vec<String>,
    /// The uid suffix of visitors; `None`: visitors are disabled.
    pub visitors_suffix: Option<String>,
    /// Payloads are encrypted on binary connections.
    pub encryption: bool,
    /// JSON-RPC is enabled on the client ports.
    pub json_rpc: bool,
    /// The JSON-RPC dialect of connections whose URL selects none.
    pub json_dialect: Dialect,
    /// The commands that clients may send.
    pub client_commands: ClientCommands,
    /// The channel types that clients may send to.
    pub client_channel_types: ChannelTypeSet,
    /// Person channels enforce the recipient's allow list.
    pub person_allow_list: bool,
    /// `/message/sync` is enabled; otherwise it returns an empty success response.
    pub cmd_message_sync: bool,
    /// Networks trusted to send a PROXY header, X-Forwarded-For or X-Real-IP.
    pub trusted_proxies: CidrSet,
    /// `/stress/*` is served.
    pub stress: bool,
    /// Load tester URLs that those routes may call, without a trailing slash.
    pub testers: Vec<String>,
    /// Profiling routes are served.
    pub profiling: bool,
}

impl Admission {
    /// Whether the API requires a configured or generated manager token.
    pub fn requires_manager_token(&self) -> bool {
        let is_set = |token: &Secret| !token.reveal_text().trim().is_empty();
        self.generates_manager_token || self.manager_token.as_ref().is_some_and(is_set)
    }

    pub(in crate::config) fn read(reader: &mut Reader<'_>) -> Admission {
        let stress = reader.flag(&keys::STRESS);
        let manager_token = reader.optional_string(&keys::MANAGER_TOKEN).map(Secret::new);
        Admission {
            token_auth: reader.flag(&keys::TOKEN_AUTH_ON),
            client_jwt: ClientJwt::read(reader),
            manager_uid: reader.string(&keys::MANAGER_UID),
            generates_manager_token: reader.is_closed && manager_token.is_none(),
            manager_token,
            origins: origins(reader),
            visitors_suffix: visitors_suffix(reader),
            encryption: !reader.flag(&keys::DISABLE_ENCRYPTION),
            json_rpc: !reader.flag(&keys::DISABLE_JSON_RPC),
            json_dialect: Dialect::from_name(&reader.choice(&keys::JSON_RPC_DIALECT))
                .unwrap_or_default(),
            client_commands: client_commands(reader),
            client_channel_types: client_channel_types(reader),
            person_allow_list: !reader.flag(&keys::ALLOW_LIST_OFF),
            cmd_message_sync: !reader.flag(&keys::DISABLE_CMD_SYNC),
            trusted_proxies: trusted_proxies(reader),
            testers: testers(reader),
            stress,
            profiling: reader.flag(&keys::PPROF_ON),
        }
    }
}

/// The items, joined by commas. An empty list reads like `none`, so it does not select the default.
fn allowed_items(reader: &mut Reader<'_>, key: &'static keys::Key) -> String {
    let configured = reader.raw(key).and_then(|entry| items(&entry.raw));
    let default = reader.list(key);
    configured.unwrap_or(default).join(",")
}

fn client_channel_types(reader: &mut Reader<'_>) -> ChannelTypeSet {
    let key = &keys::CLIENT_CHANNEL_TYPES;
    let (input, none) = (allowed_items(reader, key), ChannelTypeSet::default());
    let items = input.split(',').map(str::trim).filter(|item| !item.is_empty());
    match items.map(str::parse::<u8>).collect::<Result<ChannelTypeSet, _>>() {
        Ok(types) if types != none => types,
        _ if input == "*" => ChannelTypeSet::ALL,
        _ if input == "none" => none,
        _ => {
            let reason = "expected channel types from 0 to 255, or only none, or only *".to_owned();
            let error = ConfigError::InvalidSecuritySetting { key: key.name, input, reason };
            reader.fatal.get_or_insert(error);
            none
        }
    }
}

fn client_commands(reader: &mut Reader<'_>) -> ClientCommands {
    let key = &keys::CLIENT_COMMANDS;
    let input = allowed_items(reader, key);
    let names: Vec<&str> = input.split(',').map(str::trim).filter(|it| !it.is_empty()).collect();
    let is_name = |name: &&str| *name != "none" && !name.contains(['*', '[', ']', '"', '\'']);
    match names.as_slice() {
        ["*"] => ClientCommands::All,
        ["none"] => ClientCommands::Only(Vec::new()),
        [_, ..] if names.iter().all(is_name) => {
            ClientCommands::Only(names.into_iter().map(str::to_owned).collect())
        }
        _ => {
            let reason = "expected command names, or only none, or only *".to_owned();
            let error = ConfigError::InvalidSecuritySetting { key: key.name, input, reason };
            reader.fatal.get_or_insert(error);
            ClientCommands::Only(Vec::new())
        }
    }
}

/// Normalizes origins as browsers send them: lower case, without a path.
fn origins(reader: &mut Reader<'_>) -> Vec<String> {
    let key = &keys::CORS_ORIGINS;
    let configured = reader.list(key);
    let mut origins = Vec::with_capacity(configured.len());
    for item in configured {
        let origin = item.trim_end_matches('/').to_ascii_lowercase();
        let place = origin.split_once("://").filter(|(scheme, _)| !scheme.is_empty());
        if matches!(origin.as_str(), "*" | "loopback")
            || place.is_some_and(|(_, host)| !host.is_empty() && !host.contains('/'))
        {
            origins.push(origin);
        } else {
            let reason =
                "expected an origin such as https://app.example.com, loopback or *".to_owned();
            reader.fatal.get_or_insert(ConfigError::InvalidSecuritySetting {
                key: key.name,
                input: item,
                reason,
            });
        }
    }
    origins
}

/// Allows only scheme, host and port: anything else would become part of each request.
fn testers(reader: &mut Reader<'_>) -> Vec<String> {
    let key = &keys::STRESS_TESTERS;
    let configured = reader.list(key);
    let mut testers = Vec::with_capacity(configured.len());
    for item in configured {
        let tester = item.trim_end_matches('/').to_ascii_lowercase();
        let place = tester.strip_prefix("http://").or_else(|| tester.strip_prefix("https://"));
        if place.is_some_and(|host| !host.is_empty() && !host.contains(['/', '@', '?', '#'])) {
            testers.push(tester);
        } else {
            let reason = "expected an address such as http://10.0.0.9:9466".to_owned();
            reader.fatal.get_or_insert(ConfigError::InvalidSecuritySetting {
                key: key.name,
                input: item,
                reason,
            });
        }
    }
    testers
}

/// Returns `None` if visitors are disabled.
fn visitors_suffix(reader: &mut Reader<'_>) -> Option<String> {
    let suffix = reader.string_or_disabled(&keys::VISITORS_SUFFIX);
    suffix.filter(|_| reader.flag(&keys::VISITORS_ON))
}

fn trusted_proxies(reader: &mut Reader<'_>) -> CidrSet {
    let items = reader.list(&keys::TRUSTED_PROXIES);
    let block = |item: String| match item.parse::<Cidr>() {
        Ok(block) => Some(block),
        Err(error @ ParseCidrError) => {
            let (key, reason) = (keys::TRUSTED_PROXIES.name, error.to_string());
            reader.fatal.get_or_insert(ConfigError::InvalidSecuritySetting {
                key,
                input: item,
                reason,
            });
            None
        }
    };
    items.into_iter().filter_map(block).collect()
}
