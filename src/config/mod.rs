//! Node configuration, loaded in two stages: the raw values ([`RawConfig`]: file, then environment)
//! and the validated, immutable [`Config`].
//!
//! Keys and parsing rules follow v2.2.5 (docs/operate/configuration.md#sources-and-precedence), so its files and `WK_*`
//! variables work unchanged. Invalid values are never ignored silently: each produces a
//! [`ConfigWarning`], which fails `jindou config`. They prevent startup only where a fallback would
//! change the node's identity or security: addresses, node ID, peers, manager users and security
//! settings.
//!
//! ```no_run
//! let sources = jindou::config::Sources { file: Some("wk.yaml".into()), ..Default::default() };
//! let config = jindou::config::load(&sources)?;
//! for warning in &config.warnings {
//!     eprintln!("{warning}");
//! }
//! # Ok::<(), jindou::config::ConfigError>(())
//! ```

mod cluster_wide;
mod drill;
mod keys;
mod machine;
mod memory_limit;
mod parsing;
#[cfg(test)]
pub(crate) mod reference;
mod render;
mod report;
mod schema;
pub mod sections;
mod security;
mod warning;

use crate::config::{
    parsing::{file_format, reader},
    sections::{client_api, cluster, manager_users, rotation},
};
use std::{collections::BTreeMap, io, path::PathBuf};

pub use cluster_wide::ClusterWide;
pub use jindou_api::Secret;
pub use jindou_integrations::redact::redact_url;
pub use machine::Machine;
pub(crate) use machine::{ENTRY_POINT, current_user, is_image};
pub use parsing::raw_config::RawConfig;
pub use parsing::secret_file::SecretError;
pub(crate) use parsing::secret_file::{secret_from_file, secret_variable};
pub use render::example;
pub use sections::{
    admission::Admission,
    backup::Backup,
    client_jwt::{ClaimNames, ClientJwt, KeySource},
    cluster::{Cluster, Member, Role, TlsFiles},
    hooks::Hooks,
    integrations::Integrations,
    limits::Limits,
    listen::{AdvertisedAddrs, Certificate, Listen, ListenAddr, Tls},
    logging::{Level, LogFormat, Logging, Mode},
    manager_access::{ManagerJwt, Metrics},
    manager_users::ManagerUser,
    memory::Memory,
    messaging::Messaging,
    plugins::Plugins,
    retention::Retention,
    runtime::{Driver, Pinning, Runtime},
    storage::Storage,
};
pub use warning::{ConfigWarning, Origin};

use jindou_api::{ClientApiSettings, PreviousSecrets};
use jindou_core::{model::id::fnv1a_64, settings::Settings};

use parsing::reader::{DisplayValue, EffectiveValue, Reader};

/// A configuration error that prevents startup.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read configuration file {}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The path is a directory.
    #[error(
        "configuration file {} is a directory: Docker creates one when the file to mount does not exist",
        path.display()
    )]
    Directory {
        /// The configured path.
        path: PathBuf,
    },
    /// The file extension is not supported.
    #[error("configuration file {}: the name must end in .yaml, .yml, .json or .toml", path.display())]
    Format {
        /// The file.
        path: PathBuf,
    },
    /// The file is not well formed.
    #[error("configuration file {}: {reason}", path.display())]
    Syntax {
        /// The file.
        path: PathBuf,
        /// The position and cause.
        reason: String,
    },
    /// The settings of a section are text or a list.
    #[error(
        "{input} is a section, so write each setting on its own line as `key: value`, with an ASCII colon and a space"
    )]
    Section {
        /// The section and its source.
        input: String,
    },
    /// WuKongIM's data is at the path that the settings name without expansion.
    #[error(
        "WuKongIM does not expand ~ or $HOME, so its data is in {}. Set dataDir to that path to convert it, or move it away to start empty",
        .0.display()
    )]
    UnexpandedData(PathBuf),
    /// There is no home directory for the default `rootDir`.
    #[error("HOME is not set: set rootDir (WK_ROOTDIR) to the directory for this node's data")]
    NoHomeDir,
    /// An invalid listener address.
    #[error("{key} = {value:?}: {reason}")]
    Address {
        key: &'static str,
        /// The configured value.
        value: String,
        /// Why it is invalid.
        reason: &'static str,
    },
    /// A listener with TLS lacks one of the files.
    #[error(
        "an https clientApi.addr, wssAddr and clientTls: own require both wssConfig.certFile and wssConfig.keyFile"
    )]
    IncompleteKeyPair,
    /// Requirements of the client API are not met.
    #[error("clientApi.addr requires {}", .missing.join("; it also requires "))]
    ClientApi {
        /// The settings to change.
        missing: Vec<&'static str>,
    },
    /// Requirements of `profile: closed` are not met.
    #[error("profile: closed requires {}", .missing.join("; it also requires "))]
    Closed {
        /// Each requirement, with the settings that satisfy it.
        missing: Vec<&'static str>,
    },
    /// Only some of the `cluster.tls` files are set.
    #[error("cluster.tls: certFile, keyFile and caFile must all be set, or none; {missing} is not")]
    IncompleteClusterTls {
        /// A key without a value.
        missing: &'static str,
    },
    /// A security setting has an invalid value.
    #[error("invalid security setting {key} = {input:?} ({reason})")]
    InvalidSecuritySetting {
        key: &'static str,
        /// The configured value, redacted if secret.
        input: String,
        /// Why it is invalid.
        reason: String,
    },
    /// A setting that decides when data is deleted has an invalid value.
    #[error("invalid setting {key} = {input:?} ({reason}); it decides when data is deleted")]
    InvalidDeletionSetting {
        key: &'static str,
        /// The configured value.
        input: String,
        /// Why it is invalid.
        reason: String,
    },
    /// An unknown name resembles a security setting.
    #[error(
        "{input} is not a setting, did you mean {suggestion}? A misspelt security setting prevents startup"
    )]
    Misspelt {
        /// The unknown name and its source.
        input: String,
        /// The correct spelling for that source.
        suggestion: String,
    },
    /// A secret is unreadable or invalid.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// The backup destination or its key is unusable.
    #[error("invalid backup settings: {0}")]
    Backup(String),
    /// An invalid node ID.
    #[error("cluster.nodeId = {input:?}: must be a number from 1 to 1023, unique in the cluster")]
    NodeId {
        /// The configured value.
        input: String,
    },
    /// An invalid role.
    #[error("cluster.role = {input:?}: must be replica or proxy")]
    Role {
        /// The configured value.
        input: String,
    },
    /// An invalid item in `cluster.initNodes` or `cluster.seed`.
    #[error("{key}: {item:?}: {reason}")]
    Nodes {
        key: &'static str,
        item: String,
        /// Why it is invalid.
        reason: &'static str,
    },
    /// An invalid manager user. The item is omitted because it contains a password.
    #[error("auth.users: item {position}: {reason}")]
    Users {
        /// The item's position, starting at 1.
        position: usize,
        /// Why it is invalid.
        reason: String,
    },
}

/// The configuration sources given on the command line.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    /// `--config`.
    pub file: Option<PathBuf>,
    /// `--ignoreMissingConfig`: a missing file is not an error.
    pub ignore_missing: bool,
    /// `--mode`: overrides only the default of `mode`.
    pub mode: Option<String>,
    /// The node's working directory, if it is not this process's. The data directory and the backup
    /// destination are resolved against it.
    pub directory: Option<PathBuf>,
}

/// The validated configuration, immutable for the life of the process.
#[derive(Debug)]
pub struct Config {
    pub mode: Mode,
    /// `profile: closed`.
    pub is_closed: bool,
    /// Whether [`load_for_drill`] has removed settings.
    pub is_drill: bool,
    /// Base directory for all files of this node.
    pub root_dir: PathBuf,
    /// Directory of the databases.
    pub data_dir: PathBuf,
    pub listen: Listen,
    /// Addresses advertised to clients.
    pub route: AdvertisedAddrs,
    /// Authentication and client protocol settings.
    pub admission: Admission,
    /// `None`: the client API is off.
    pub client_api: Option<ClientApiSettings>,
    /// Manager users. The default is `guest`, except with `profile: closed`.
    pub manager_users: Vec<ManagerUser>,
    /// Manager login tokens.
    pub jwt: ManagerJwt,
    /// Access control for `/metrics`.
    pub metrics: Metrics,
    /// The values that are also accepted during a rotation.
    pub previous_secrets: PreviousSecrets,
    /// Node identity and cluster membership.
    pub cluster: Cluster,
    /// Threads and driver.
    pub runtime: Runtime,
    /// Resource and rate limits.
    pub limits: Limits,
    /// The sizes of queues, caches and buffers.
    pub memory: Memory,
    /// The values of the keys declared with `core_field!`. `node::settings::core` sets the other
    /// fields.
    pub(crate) core: Settings,
    /// Storage tuning.
    pub storage: Storage,
    /// Retention, expiry and purge.
    pub retention: Retention,
    /// Scheduled backups and archiving.
    pub backup: Backup,
    /// Messages and conversations.
    pub messaging: Messaging,
    /// Webhooks, the datasource and other external services.
    pub integrations: Integrations,
    /// Message moderation hooks.
    pub hooks: Hooks,
    /// Plugin host settings.
    pub plugins: Plugins,
    /// Log level, format and directory.
    pub logging: Logging,
    pub cluster_wide: ClusterWide,
    /// Warnings to log at startup.
    pub warnings: Vec<ConfigWarning>,
    effective: BTreeMap<&'static str, EffectiveValue>,
}

impl ConfigError {
    /// The warning for a missing file. An existing file is never skipped: it may contain security
    /// settings.
    fn missing_file(&self) -> Option<ConfigWarning> {
        if let Self::Read { path, source } = self
            && source.kind() == io::ErrorKind::NotFound
        {
            return Some(ConfigWarning::NoFile(path.clone()));
        }
        matches!(self, Self::Directory { .. }).then(|| ConfigWarning::Conflict(self.to_string()))
    }
}

/// Loads the configuration from the sources, the environment and the machine's properties.
///
/// # Errors
/// [`ConfigError`]: the node must not start.
pub fn load(sources: &Sources) -> Result<Config, ConfigError> {
    load_with(sources, |raw_config, machine| Config::new(&raw_config, machine))
}

/// Like [`load`], but without the settings that could reach production.
///
/// # Errors
/// [`ConfigError`]: the node must not start.
pub fn load_for_drill(sources: &Sources) -> Result<Config, ConfigError> {
    load_with(sources, Config::for_drill)
}

fn load_with(
    sources: &Sources,
    build: fn(RawConfig, &Machine) -> Result<Config, ConfigError>,
) -> Result<Config, ConfigError> {
    let mut missing_warning = None;
    let machine = Machine::read(sources.directory.as_deref());
    let path = sources.file.as_ref().map(|path| match path.to_str() {
        Some(text) => reader::expand_home(text, machine.home.as_deref()),
        None => path.clone(),
    });
    let file = match path.as_deref() {
        None => None,
        Some(path) => match file_format::read(path) {
            Ok(pairs) => Some((path, pairs)),
            Err(error) => {
                let missing = error.missing_file().filter(|_| sources.ignore_missing);
                missing_warning = Some(missing.ok_or(error)?);
                None
            }
        },
    };
    let raw_config = RawConfig::merge(file, std::env::vars_os(), sources.mode.as_deref());
    let mut config = build(raw_config, &machine)?;
    config.warnings.splice(0..0, missing_warning);
    if let Some(directory) = &sources.directory {
        config.data_dir = directory.join(&config.data_dir);
        let destination = &mut config.backup.repository.destination;
        if !destination.is_empty() && !destination.contains("://") {
            *destination = directory.join(&*destination).display().to_string();
        }
    }
    config.data_dir = jindou_import::conversion::data_dir(&config.data_dir);
    config.check_unexpanded_data(&machine)?;
    Ok(config)
}

impl Config {
    /// Validates the raw values and derives defaults for the machine. Performs no I/O.
    ///
    /// # Errors
    /// [`ConfigError`]: the node must not start.
    pub fn new(raw_config: &RawConfig, machine: &Machine) -> Result<Config, ConfigError> {
        let home = machine.home.as_deref();
        let mut reader = Reader::new(raw_config, home);
        let r = &mut reader;
        r.is_closed = r.choice(&keys::PROFILE) == "closed";
        raw_config.check_sections()?;
        raw_config.check_secrets()?;
        raw_config.check_misspelt_security_keys(r.is_closed)?;
        let mode = Mode::read(r);
        let root_dir = match r.path(&keys::ROOT_DIR) {
            Some(dir) => dir,
            None => {
                let dir = home.ok_or(ConfigError::NoHomeDir)?.join("wukongim");
                r.derive(&keys::ROOT_DIR, dir.display().to_string());
                dir
            }
        };
        let data_dir = match r.path(&keys::DATA_DIR) {
            Some(dir) => dir,
            None => {
                let dir = root_dir.join("data");
                r.derive(&keys::DATA_DIR, dir.display().to_string());
                dir
            }
        };
        let listen = Listen::read(r)?;
        let route = AdvertisedAddrs::read(r, &listen, machine);
        let admission = Admission::read(r);
        let client_api = client_api::read(r, &listen, &admission);
        let manager_users = manager_users::read(r, &admission.manager_uid)?;
        let cluster = Cluster::read(r)?;
        cluster::record_members(r, &cluster.init_nodes);
        let logging = Logging::read(r, mode, &root_dir);
        let runtime = Runtime::read(r, machine);
        let (limits, storage) = (Limits::read(r), Storage::read(r));
        let memory =
            Memory::read(r, machine, runtime.shards, storage.partition_count, limits.http_body_max);
        let config = Config {
            mode,
            is_closed: r.is_closed,
            is_drill: false,
            listen,
            route,
            admission,
            client_api,
            manager_users,
            jwt: ManagerJwt::read(r),
            metrics: Metrics::read(r),
            previous_secrets: rotation::read(r)?,
            cluster,
            limits,
            memory,
            runtime,
            core: r.core_settings(),
            storage,
            retention: Retention::read(r),
            backup: Backup::read(r)?,
            messaging: Messaging::read(r),
            integrations: Integrations::read(r),
            hooks: Hooks::read(r),
            plugins: Plugins::read(r, home),
            logging,
            root_dir,
            data_dir,
            cluster_wide: ClusterWide::default(),
            warnings: Vec::new(),
            effective: BTreeMap::new(),
        };
        r.warn_relative_path(&keys::ROOT_DIR, &config.root_dir, machine);
        r.warn_relative_path(&keys::DATA_DIR, &config.data_dir, machine);
        r.read_remaining();
        r.warn_unimplemented();
        if let Some(error) = r.fatal.take() {
            return Err(error);
        }
        config.validate_closed_profile()?;
        let cluster_wide = cluster_wide::read(r);
        Ok(Config {
            cluster_wide,
            warnings: reader.warnings,
            effective: reader.effective,
            ..config
        })
    }

    /// Fails if a new node would miss WuKongIM's data because it expands `~` or `$HOME`.
    fn check_unexpanded_data(&self, machine: &Machine) -> Result<(), ConfigError> {
        let configured = |key: &keys::Key| match self.effective.get(key.name)? {
            EffectiveValue { origin: Origin::Derived, .. } => None,
            EffectiveValue { value: DisplayValue::One(text), .. } => Some(PathBuf::from(text)),
            EffectiveValue { value: DisplayValue::Many(_), .. } => None,
        };
        let literal =
            configured(&keys::DATA_DIR).or_else(|| Some(configured(&keys::ROOT_DIR)?.join("data")));
        let is_expanded = |path: &PathBuf| {
            reader::expand_home(&path.to_string_lossy(), machine.home.as_deref()) != *path
        };
        let Some(literal) = literal.filter(is_expanded) else { return Ok(()) };
        let literal = machine.directory.join(literal);
        let has_data = jindou_import::conversion::data_dir(&literal) != literal;
        if has_data && !self.data_dir.join("FORMAT").exists() {
            return Err(ConfigError::UnexpandedData(literal));
        }
        Ok(())
    }

    /// A hash of the settings that must match on all nodes, compared when a node joins.
    pub fn fingerprint(&self, slot_count: u16) -> u64 {
        let text = format!(
            "slots {slot_count} uid {} channel {}",
            self.core.uid_size_max, self.core.channel_id_size_max,
        );
        fnv1a_64(text.as_bytes())
    }

    /// Whether `tokenAuthOn` is set, rather than left at its default.
    pub fn is_token_auth_set(&self) -> bool {
        self.effective.get(keys::TOKEN_AUTH_ON.name).is_some_and(|it| it.origin != Origin::Default)
    }

    /// Whether `cluster.nodeId` is set, rather than left at its default.
    pub fn has_node_id(&self) -> bool {
        self.effective.get(keys::NODE_ID.name).is_some_and(|id| id.origin != Origin::Default)
    }

    /// Renders the effective settings as YAML, with the source of each non-default value. Secrets
    /// are redacted.
    pub fn to_yaml(&self) -> String {
        render::effective(&self.effective)
    }
}

#[cfg(test)]
mod input_tests;
#[cfg(test)]
mod secret_tests;
#[cfg(test)]
pub(crate) mod tests;
