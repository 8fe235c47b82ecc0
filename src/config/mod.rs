//! The node's settings, in two stages: what was written ([`Written`]: file, then environment), and what
//! it means ([`Config`]: validated, derived, immutable).
//!
//! Rules and keys are v2.2.5's (docs/settings.md#reading), so its files and `WK_*` variables work unchanged.
//! What cannot be used is never dropped in silence: it comes back as a [`ConfigWarning`] to be logged. Only
//! what would make the node be another one than it was told to be is an error: its addresses, its
//! number, its peers, its manager users.
//!
//! ```no_run
//! let sources = jindou::config::Sources { file: Some("wk.yaml".into()), ..Default::default() };
//! let config = jindou::config::load(&sources)?;
//! for warning in &config.warnings {
//!     eprintln!("{warning}");
//! }
//! # Ok::<(), jindou::config::ConfigError>(())
//! ```

mod address;
mod client_jwt;
mod cluster;
mod doors;
pub mod events;
mod hooks;
mod keys;
mod limits;
mod listen;
mod machine;
mod memory_limit;
mod parts;
mod plugins;
mod reader;
mod secret;
mod show;
mod spelling;
mod tree;
mod users;
mod value;
mod warning;
mod written;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

pub use client_jwt::{Claims, ClientJwt, KeySource};
pub use cluster::{Cluster, Member, Role, TlsFiles};
pub use hooks::Hooks;
pub use limits::{Batching, Dedupe, Driver, Limits, Pinning, Runtime, Storage};
pub use listen::{Certificate, Listen, ListenAddr, Route, Tls};
pub use machine::Machine;
pub use parts::{Admission, Jwt, Level, LogFormat, Logging, Messaging, Metrics, Mode, Outside};
pub use plugins::Plugins;
pub use secret::{Secret, without_secrets};
pub use show::example;
pub use users::ManagerUser;
pub use warning::{ConfigWarning, Origin};
pub use written::Written;

use jindou_core::id::fnv1a_64;

use reader::{InForce, Reader};

/// Why the node does not start.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read configuration file {}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// There is a directory of that name.
    #[error(
        "configuration file {} is a directory: docker makes one where the file to be mounted does not exist",
        path.display()
    )]
    Directory {
        /// Where the file should be.
        path: PathBuf,
    },
    /// The file's name ends in nothing we know.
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
        /// Where and why.
        reason: String,
    },
    /// There is no home directory to put data below.
    #[error(
        "HOME is not set: set rootDir (WK_ROOTDIR) to the folder that shall hold this node's data"
    )]
    Home,
    /// A listener's address.
    #[error("{key} = {value:?}: {why}")]
    Address {
        key: &'static str,
        /// What was written.
        value: String,
        /// What is wrong with it.
        why: &'static str,
    },
    /// `wssAddr` or `clientTls: own` without both files.
    #[error(
        "wssAddr is set, or clientTls is own: wssConfig.certFile and wssConfig.keyFile must both be set, too"
    )]
    HalfKeyPair,
    /// What a node lacks that is to be closed.
    #[error("profile: closed does not start without {}", .missing.join("; and not without "))]
    Closed {
        /// Each with the settings that give it.
        missing: Vec<&'static str>,
    },
    /// Some of the files of `cluster.tls`.
    #[error("cluster.tls: certFile, keyFile and caFile must all be set, or none; {missing} is not")]
    HalfClusterTls {
        /// A key without a value.
        missing: &'static str,
    },
    /// A setting that keeps somebody out, and cannot be understood.
    #[error("{key} = {written:?} cannot be used ({why}), and the node does not start without it")]
    Guard {
        key: &'static str,
        /// What was written, masked for secrets.
        written: String,
        /// What is wrong with it.
        why: String,
    },
    /// The same under a name that is no setting's.
    #[error(
        "{written} is no setting, did you mean {meant}? That keeps somebody out, and the node does not start while it \
         is misspelt"
    )]
    Misspelt {
        /// The name as written, and where.
        written: String,
        /// The name that sets it there.
        meant: String,
    },
    /// The node's own number.
    #[error(
        "cluster.nodeId = {written:?}: must be a number from 1 to 1023, different on every node"
    )]
    NodeId {
        /// What was written.
        written: String,
    },
    /// The node's role.
    #[error("cluster.role = {written:?}: must be replica or proxy")]
    Role {
        /// What was written.
        written: String,
    },
    /// A node in `cluster.initNodes` or `cluster.seed`.
    #[error("{key}: {item:?}: {why}")]
    Nodes {
        key: &'static str,
        item: String,
        /// What is wrong with it.
        why: &'static str,
    },
    /// A manager user; the item itself is not repeated, it holds a password.
    #[error("auth.users: item {place}: {why}")]
    Users {
        /// Which item, from 1.
        place: usize,
        /// What is wrong with it.
        why: String,
    },
}

/// Where settings are to be read from, as the command line says.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    /// `--config`.
    pub file: Option<PathBuf>,
    /// `--ignoreMissingConfig`: a file that is not there is left out.
    pub ignore_missing: bool,
    /// `--mode`: replaces the default of `mode`, and nothing else.
    pub mode: Option<String>,
}

/// What the settings mean. Plain values, fixed for the life of the process.
#[derive(Debug)]
pub struct Config {
    pub mode: Mode,
    /// `profile: closed`.
    pub is_closed: bool,
    /// Folder of everything this node keeps.
    pub root_dir: PathBuf,
    /// Folder of the databases.
    pub data_dir: PathBuf,
    pub listen: Listen,
    /// What clients are told about them.
    pub route: Route,
    /// Who may connect, and how clients speak.
    pub admission: Admission,
    /// Users of the manager pages; `guest` with the right to read, unless configured or closed.
    pub manager_users: Vec<ManagerUser>,
    /// Their log-ins.
    pub jwt: Jwt,
    /// Who may read `/metrics`.
    pub metrics: Metrics,
    /// This node among the others.
    pub cluster: Cluster,
    /// Threads and driver.
    pub runtime: Runtime,
    /// Bounds.
    pub limits: Limits,
    /// The window for repeated sends.
    pub dedupe: Dedupe,
    /// When things leave together.
    pub batching: Batching,
    /// How the databases run.
    pub storage: Storage,
    /// Channels, conversations, redelivery.
    pub messaging: Messaging,
    /// What leaves the node.
    pub outside: Outside,
    /// Who judges what clients send.
    pub hooks: Hooks,
    /// Programs beside the server.
    pub plugins: Plugins,
    /// What is logged.
    pub logging: Logging,
    /// What the operator must be told; log each as a warning.
    pub warnings: Vec<ConfigWarning>,
    in_force: BTreeMap<&'static str, InForce>,
}

impl ConfigError {
    /// What to tell if there is no file. One that is there may hold what keeps somebody out.
    fn missing_file(&self) -> Option<ConfigWarning> {
        if let Self::Read { path, source } = self
            && source.kind() == io::ErrorKind::NotFound
        {
            return Some(ConfigWarning::NoFile(path.clone()));
        }
        matches!(self, Self::Directory { .. }).then(|| ConfigWarning::Conflict(self.to_string()))
    }
}

/// Reads the sources and this process's environment and machine.
///
/// # Errors
/// [`ConfigError`]: the node must not start.
pub fn load(sources: &Sources) -> Result<Config, ConfigError> {
    let mut unread = None;
    let machine = Machine::read();
    let path = sources.file.as_ref().map(|path| match path.to_str() {
        Some(text) => reader::in_home(text, machine.home.as_deref()),
        None => path.clone(),
    });
    let file = match path.as_deref() {
        None => None,
        Some(path) => match tree::read(path) {
            Ok(pairs) => Some((path, pairs)),
            Err(error) => {
                let missing = error.missing_file().filter(|_| sources.ignore_missing);
                unread = Some(missing.ok_or(error)?);
                None
            }
        },
    };
    let written = Written::join(file, std::env::vars_os(), sources.mode.as_deref());
    let mut config = Config::new(&written, &machine)?;
    config.warnings.splice(0..0, unread);
    Ok(config)
}

impl Config {
    /// What the written settings mean on that machine. A function of its arguments.
    ///
    /// # Errors
    /// [`ConfigError`]: the node must not start.
    pub fn new(written: &Written, machine: &Machine) -> Result<Config, ConfigError> {
        written.ensure_guards()?;
        let home = machine.home.as_deref();
        let mut reader = Reader::new(written, home);
        let r = &mut reader;
        r.is_closed = r.choice(&keys::PROFILE) == "closed";
        let mode = Mode::read(r);
        let root_dir = match r.path(&keys::ROOT_DIR) {
            Some(dir) => dir,
            None => {
                let dir = home.ok_or(ConfigError::Home)?.join("wukongim");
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
        let route = Route::read(r, &listen, machine);
        let admission = Admission::read(r);
        let manager_users = users::read(r, &admission.manager_uid)?;
        let cluster = Cluster::read(r)?;
        cluster::show_members(r, &cluster.init_nodes);
        let logging = Logging::read(r, mode, &root_dir);
        let runtime = Runtime::read(r, machine);
        let config = Config {
            mode,
            is_closed: r.is_closed,
            listen,
            route,
            admission,
            manager_users,
            jwt: Jwt::read(r),
            metrics: Metrics::read(r),
            cluster,
            limits: Limits::read(r, machine, runtime.shards),
            runtime,
            dedupe: Dedupe::read(r),
            batching: Batching::read(r),
            storage: Storage::read(r),
            messaging: Messaging::read(r),
            outside: Outside::read(r),
            hooks: Hooks::read(r),
            plugins: Plugins::read(r, home),
            logging,
            root_dir,
            data_dir,
            warnings: Vec::new(),
            in_force: BTreeMap::new(),
        };
        r.tell_relative(&keys::ROOT_DIR, &config.root_dir, machine);
        r.tell_relative(&keys::DATA_DIR, &config.data_dir, machine);
        r.read_rest();
        r.tell_not_served();
        if let Some(error) = r.fatal.take() {
            return Err(error);
        }
        config.ensure_closed()?;
        Ok(Config { warnings: reader.warnings, in_force: reader.in_force, ..config })
    }

    /// A number over the settings that all nodes of a cluster must agree on, compared when a node
    /// joins.
    pub fn fingerprint(&self) -> u64 {
        let text = format!(
            "slots {} uid {} channel {}",
            self.cluster.slot_count, self.limits.uid_max, self.limits.channel_id_max,
        );
        fnv1a_64(text.as_bytes())
    }

    /// Every setting in force as YAML; where a value is not the default, its origin stands beside it.
    /// Secrets are masked.
    pub fn show(&self) -> String {
        show::in_force(&self.in_force)
    }
}

#[cfg(test)]
pub(crate) mod tests;
#[cfg(test)]
mod tests_as_written;
