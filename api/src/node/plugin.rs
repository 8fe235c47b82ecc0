//! Requests to a node's plugin host, and its replies. The serialized types are also sent to peers.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use http::{HeaderMap, Method, StatusCode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// A request to a node's plugin host.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PluginRequest {
    /// Lists the plugins.
    List,
    /// Returns a plugin's latest log lines.
    Lines { no: String, count: usize },
    /// Merges configuration: omitted keys are unchanged, and null removes a key.
    Configure { no: String, config: Map<String, Value> },
    /// Stops a plugin and removes its file.
    Uninstall { no: String },
    /// Restarts a plugin.
    Restart { no: String },
    /// Delivers an HTTP request forwarded by another node's plugin.
    Call {
        no: String,
        method: String,
        path: String,
        headers: Vec<(String, String)>,
        query: BTreeMap<String, String>,
        /// In base64.
        body: String,
    },
}

/// The reply to a [`PluginRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PluginReply {
    List(Vec<PluginInfo>),
    Lines(Vec<PluginLine>),
    Done,
    /// No plugin has this ID.
    Unknown,
    /// The plugin is not running.
    Away,
    /// The plugin's HTTP response.
    Answer {
        status: u16,
        headers: Vec<(String, String)>,
        /// In base64.
        body: String,
    },
}

/// A plugin that a node knows.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PluginInfo {
    pub no: String,
    pub name: String,
    pub version: String,
    pub priority: i32,
    pub methods: Vec<String>,
    pub fields: Vec<PluginField>,
    /// Secrets are hidden.
    pub config: Map<String, Value>,
    /// Unix ms.
    pub created_ms: i64,
    pub updated_ms: i64,
    /// Whether it is connected.
    pub is_there: bool,
    /// The number of restarts.
    pub restarts: u64,
    /// The reason for the last restart or start failure. Any output of the plugin follows a `; `.
    pub last_error: String,
    /// The last start in Unix ms; 0 if not running.
    #[serde(default)]
    pub started_ms: i64,
}

impl PluginInfo {
    /// Removes what the plugin has printed, which may contain messages.
    pub(crate) fn remove_output(&mut self) {
        if let Some(end) = self.last_error.find("; ") {
            self.last_error.truncate(end);
        }
    }
}

/// A configuration field of a plugin.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PluginField {
    pub name: String,
    #[serde(rename = "type")]
    pub kind: String,
    pub label: String,
}

/// A plugin log line.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PluginLine {
    pub sequence: u64,
    /// `stdout`, `stderr`, or `server` for the node's own messages.
    pub stream: String,
    pub unix_ms: i64,
    pub text: String,
}

/// An HTTP request for a plugin.
#[derive(Clone, Debug)]
pub struct PluginHttpRequest {
    pub method: Method,
    /// The path after the plugin ID, with its leading slash.
    pub path: String,
    pub headers: HeaderMap,
    /// The first value of each key.
    pub query: BTreeMap<String, String>,
    pub body: Bytes,
    pub timeout: Duration,
}

/// A failed HTTP request to a plugin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PluginHttpError {
    /// No plugin has this ID.
    Unknown,
    /// The plugin is not running.
    Offline,
    Failed(String),
}

/// A plugin's HTTP status, headers and body.
pub type PluginHttpResult = Result<(StatusCode, Vec<(String, String)>, Bytes), PluginHttpError>;

/// A completely received file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upload {
    /// Identifies the file until it is installed.
    pub id: u64,
    pub size: u64,
    /// Its digest, in hexadecimal.
    pub sha256: String,
}

/// One step of installing a plugin on a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InstallStep {
    /// Writes a base64 chunk at an offset. The first chunk creates the file. Idempotent.
    Put { id: u64, file: String, offset: u64, content: String },
    /// Renames the complete file into place. Idempotent.
    Place { id: u64, size: u64 },
    /// Releases the upload, deleting the file unless it was placed.
    End { id: u64 },
}
