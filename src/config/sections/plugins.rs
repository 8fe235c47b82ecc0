//! Plugins (docs/develop/plugins.md).

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use crate::config::{keys, parsing::reader::Reader};

/// Plugin host settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plugins {
    /// Total time for all plugins to moderate a message.
    pub timeout: Duration,
    /// How long messages wait for a plugin that is starting.
    pub start_timeout: Duration,
    /// IDs of plugins that must moderate messages even if they are not installed.
    pub required: Vec<String>,
    /// The configured socket path.
    pub socket: Option<PathBuf>,
    /// The socket path that plugins use by default; `None` without a home directory.
    pub default_socket: Option<PathBuf>,
    /// Addresses to fetch plugins from.
    pub install: Vec<String>,
    /// Whether manager users may upload plugins.
    pub upload_on: bool,
}

impl Plugins {
    pub(in crate::config) fn read(reader: &mut Reader<'_>, home: Option<&Path>) -> Plugins {
        Plugins {
            timeout: reader.duration(&keys::PLUGIN_TIMEOUT),
            start_timeout: reader.duration(&keys::PLUGIN_START_TIMEOUT),
            required: reader.list(&keys::PLUGIN_REQUIRED),
            socket: reader.path(&keys::PLUGIN_SOCKET),
            default_socket: home.map(|home| home.join(".wukong/run/wukongim.sock")),
            install: reader.list(&keys::PLUGIN_INSTALL),
            upload_on: reader.flag(&keys::PLUGIN_UPLOAD),
        }
    }
}
