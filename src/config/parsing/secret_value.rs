//! Validates and normalizes the values of secret settings.

use std::path::Path;

use jindou_core::util::secret::trim_newline;

use super::secret_file::{self, Fault};
use crate::config::{
    keys::{self, Key, Kind},
    warning::ConfigWarning,
};

/// Reads the value of `key` from a file.
pub(super) fn from_file(key: &Key, path: &Path) -> Result<String, Fault> {
    let mut text = secret_file::read(path)?;
    if matches!(key.kind, Kind::List) {
        let lines = text.lines().map(str::trim);
        let items: Vec<_> =
            lines.filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
        if items.is_empty() {
            return Err(Fault::Empty);
        }
        text = items.join(" ");
    }
    if key.is_url() && !["http://", "https://"].iter().any(|scheme| text.starts_with(scheme)) {
        return Err(Fault::NotUrl);
    }
    let is_token = key.is_one_of(&[
        &keys::MANAGER_TOKEN,
        &keys::PREVIOUS_MANAGER_TOKEN,
        &keys::METRICS_TOKEN,
        &keys::PREVIOUS_METRICS_TOKEN,
    ]);
    if is_token && (text.trim() != text || text.contains(char::is_control)) {
        return Err(Fault::NotToken);
    }
    Ok(text)
}

/// Removes a trailing newline, except where another party may rely on it.
pub(super) fn trim(key: &Key, text: &mut String) -> Option<ConfigWarning> {
    let size = trim_newline(text).len();
    // The link layer accepts these with or without the newline.
    if size == text.len() || key.is_one_of(&[&keys::CLUSTER_SECRET, &keys::PREVIOUS_CLUSTER_SECRET])
    {
        return None;
    }
    // Verifiers have the same bytes, so trimming would invalidate every signature.
    if key.is_one_of(&[
        &keys::JWT_SECRET,
        &keys::PREVIOUS_JWT_SECRET,
        &keys::WEBHOOK_SECRET,
        &keys::HOOK_SECRET,
    ]) {
        return Some(ConfigWarning::Conflict(format!(
            "{}: the trailing newline is part of the signing key; removing it changes the key",
            key.name
        )));
    }
    text.truncate(size);
    None
}
