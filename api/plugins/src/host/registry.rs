//! The known plugins and their settings, stored in the plugin directory (docs/develop/plugins.md#settings).

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::durable;
use crate::protocol::messages::{ConfigTemplate, PluginInfo};

/// The placeholder for a secret. Submitting it leaves the secret unchanged.
pub(super) const REDACTED: &str = "******";
/// Maximum registered plugins per node.
const COUNT_MAX: usize = 256;
/// Maximum length of a plugin ID, which is used as a directory name.
const ID_SIZE_MAX: usize = 128;

/// A registered plugin.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PluginRecord {
    /// The file that it was started from.
    pub name: String,
    pub version: String,
    pub priority: i32,
    pub methods: Vec<String>,
    /// The declared settings, in order.
    pub fields: Vec<Setting>,
    pub config: Map<String, Value>,
    /// Unix ms.
    pub created_ms: i64,
    pub updated_ms: i64,
}

/// A setting declared by a plugin.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Setting {
    pub name: String,
    /// `string`, `number`, `bool` or `secret`.
    #[serde(rename = "type")]
    pub kind: String,
    pub label: String,
}

/// All registered plugins, by ID.
#[derive(Debug, Default)]
pub(super) struct Registry {
    pub records: BTreeMap<String, PluginRecord>,
}

/// The registry's file.
#[derive(Debug)]
pub(super) struct RegistryStore {
    path: PathBuf,
    writing: Mutex<()>,
}

#[derive(Debug, thiserror::Error)]
pub enum RegistryError {
    #[error(
        "a plugin ID must have 1 to {ID_SIZE_MAX} letters, digits, dots, - or _, and must not start with a dot"
    )]
    InvalidId,
    #[error("this node has reached its limit of {COUNT_MAX} plugins: uninstall one")]
    TooMany,
    #[error("{0} has the same plugin ID: remove one of the two files")]
    DuplicateId(String),
    #[error("the plugin ID is now available; restarting the plugin")]
    RestartRequired,
    #[error("{0} must be a {1}")]
    WrongType(String, String),
    #[error("unknown setting {0}")]
    UnknownSetting(String),
    #[error("failed to save the plugin registry: {0}")]
    Io(#[from] io::Error),
}

impl RegistryStore {
    /// Loads the registry; a missing file means an empty one.
    pub(super) fn open(dir: &Path) -> io::Result<(Self, Registry)> {
        let path = dir.join("plugins.json");
        let records = match fs::read(&path) {
            Ok(text) => serde_json::from_slice(&text)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => BTreeMap::new(),
            Err(error) => return Err(error),
        };
        Ok((Self { path, writing: Mutex::new(()) }, Registry { records }))
    }

    /// Atomically writes the records returned by `all`. The file contains secrets, so only its
    /// owner can read it.
    pub(super) fn save(
        &self,
        all: impl FnOnce() -> BTreeMap<String, PluginRecord>,
    ) -> io::Result<()> {
        let _writing = self.writing.lock().unwrap_or_else(PoisonError::into_inner);
        let temp_path = self.path.with_extension("new");
        let mut options = fs::OpenOptions::new();
        let file = options.write(true).create(true).truncate(true).mode(0o600).open(&temp_path)?;
        serde_json::to_writer_pretty(&file, &all())?;
        durable::rename(file, &temp_path, &self.path)
    }
}

impl Registry {
    /// Registers a plugin, preserving its existing settings.
    pub(super) fn register(
        &mut self,
        info: &PluginInfo,
        now_ms: i64,
    ) -> Result<&PluginRecord, RegistryError> {
        let is_plain = |c: u8| c.is_ascii_alphanumeric() || b".-_".contains(&c);
        let no = &info.no;
        if no.is_empty()
            || no.len() > ID_SIZE_MAX
            || no.starts_with('.')
            || !no.bytes().all(is_plain)
        {
            return Err(RegistryError::InvalidId);
        }
        if self.records.len() >= COUNT_MAX && !self.records.contains_key(no) {
            return Err(RegistryError::TooMany);
        }
        // If the file belonged to another plugin ID, that plugin has been replaced.
        for (_, other) in self.records.iter_mut().filter(|(other, _)| *other != no) {
            if other.name == info.name {
                other.name.clear();
            }
        }
        let known = self.records.entry(no.clone()).or_default();
        let updated = PluginRecord {
            name: info.name.clone(),
            version: info.version.clone(),
            priority: info.priority,
            methods: info.methods.clone(),
            fields: info.config_template.as_ref().map(fields_of).unwrap_or_default(),
            ..known.clone()
        };
        if updated != *known {
            *known = updated;
            known.updated_ms = now_ms;
            if known.created_ms == 0 {
                known.created_ms = now_ms;
            }
        }
        self.records.get(no).ok_or(RegistryError::InvalidId)
    }

    /// Merges settings: omitted ones are kept and `null` removes one. Returns the resulting
    /// settings.
    pub(super) fn configure(
        &mut self,
        no: &str,
        config: Map<String, Value>,
        now_ms: i64,
    ) -> Result<Option<Map<String, Value>>, RegistryError> {
        let Some(known) = self.records.get_mut(no) else {
            return Ok(None);
        };
        let mut new = known.config.clone();
        for (name, value) in config {
            let setting = known.fields.iter().find(|setting| setting.name == name);
            let Some(setting) = setting else {
                return Err(RegistryError::UnknownSetting(name));
            };
            if value.is_null() {
                new.remove(&name);
            } else if !setting.accepts(&value) {
                return Err(RegistryError::WrongType(name, setting.kind.clone()));
            } else if setting.kind != "secret" || value != REDACTED {
                new.insert(name, value);
            }
        }
        known.config = new.clone();
        known.updated_ms = now_ms;
        Ok(Some(new))
    }
}

impl PluginRecord {
    /// The settings with secrets redacted.
    pub(crate) fn redacted_config(&self) -> Map<String, Value> {
        let mut redacted = self.config.clone();
        for setting in self.fields.iter().filter(|setting| setting.kind == "secret") {
            if let Some(value) = redacted.get_mut(&setting.name) {
                *value = REDACTED.into();
            }
        }
        redacted
    }
}

impl Setting {
    /// Whether a value has the declared type; v2.2.5's SDK stops parsing at a mismatch.
    fn accepts(&self, value: &Value) -> bool {
        match self.kind.as_str() {
            "number" => value.is_number(),
            "bool" => value.is_boolean(),
            _ => value.is_string(),
        }
    }
}

fn fields_of(template: &ConfigTemplate) -> Vec<Setting> {
    let fields = template.fields.iter();
    let setting = |field: &crate::protocol::messages::Field| Setting {
        name: field.name.clone(),
        kind: field.kind.clone(),
        label: field.label.clone(),
    };
    fields.map(setting).collect()
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use serde_json::json;

    use super::*;
    use crate::protocol::messages::Field;

    fn info(no: &str) -> PluginInfo {
        let field = |name: &str, kind: &str| Field {
            name: name.to_owned(),
            kind: kind.to_owned(),
            label: String::new(),
        };
        let fields = vec![field("url", "string"), field("count", "number"), field("key", "secret")];
        PluginInfo {
            no: no.to_owned(),
            config_template: Some(ConfigTemplate { fields }),
            ..PluginInfo::default()
        }
    }

    fn object(value: Value) -> Map<String, Value> {
        value.as_object().unwrap().clone()
    }

    #[test]
    fn settings_survive_restart_and_upgrade() {
        let dir = tempfile::tempdir().unwrap();
        let (store, mut registry) = RegistryStore::open(dir.path()).unwrap();
        registry.register(&info("wk.a"), 5).unwrap();
        let mut set = |value| registry.configure("wk.a", object(value), 6);
        set(json!({"url": "u", "count": 3, "key": "hush"})).unwrap();
        for bad in [json!({"count": "3"}), json!({"url": true}), json!({"other": 1})] {
            set(bad).unwrap_err();
        }
        let left = set(json!({"url": null, "key": REDACTED})).unwrap();
        assert_eq!(left, Some(object(json!({"count": 3, "key": "hush"}))));
        store.save(|| registry.records.clone()).unwrap();
        let (_, mut registry) = RegistryStore::open(dir.path()).unwrap();
        let newer = PluginInfo { version: "2".to_owned(), ..info("wk.a") };
        let known = registry.register(&newer, 7).unwrap();
        assert_eq!((known.created_ms, known.updated_ms, &*known.version), (5, 7, "2"));
        assert_eq!(known.redacted_config(), object(json!({"count": 3, "key": REDACTED})));
        assert_eq!(registry.configure("wk.b", Map::new(), 7).unwrap(), None);
    }

    #[test]
    fn rejects_unsafe_plugin_ids() {
        let mut registry = Registry::default();
        for bad in ["", "..", ".a", "a/b", "a b", "é", &"a".repeat(129)] {
            assert!(
                matches!(registry.register(&info(bad), 1), Err(RegistryError::InvalidId)),
                "{bad:?}"
            );
        }
    }
}
