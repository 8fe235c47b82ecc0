//! Settings for moderating client messages before they are stored (docs/develop/hooks.md).

use std::{path::PathBuf, time::Duration};

use jindou_core::model::hook::ChannelTypeSet;

use crate::config::{
    ConfigError, Secret, keys,
    parsing::{address::AddressFormat, reader::Reader},
};

/// Hook settings. Hooks are disabled unless a URL or a word list is set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hooks {
    /// URL of the moderation backend.
    pub before_send: Option<String>,
    /// Key for signing hook requests.
    pub secret: Option<Secret>,
    /// How long a message waits for a verdict.
    pub timeout: Duration,
    /// Channel types that accept a message when no verdict is available.
    pub fail_open: ChannelTypeSet,
    /// Path of the blocked-word list.
    pub words: Option<PathBuf>,
    /// Whether to reject messages with blocked words instead of masking the words.
    pub rejects_words: bool,
}

impl Hooks {
    pub(in crate::config) fn read(reader: &mut Reader<'_>) -> Hooks {
        Hooks {
            before_send: reader.outbound_addr(&keys::HOOK_BEFORE_SEND, AddressFormat::Url("http")),
            secret: reader.optional_string(&keys::HOOK_SECRET).map(Secret::new),
            timeout: reader.duration(&keys::HOOK_TIMEOUT),
            fail_open: fail_open_types(reader),
            words: reader.path(&keys::HOOK_WORDS),
            rejects_words: reader.choice(&keys::HOOK_WORDS_ACTION) == "refuse",
        }
    }

    /// Whether any hook is configured.
    pub fn is_enabled(&self) -> bool {
        self.before_send.is_some() || self.words.is_some()
    }
}

fn fail_open_types(reader: &mut Reader<'_>) -> ChannelTypeSet {
    let key = &keys::HOOK_OPEN;
    let items = reader.list(key);
    if items.iter().any(|item| item == "*") {
        return ChannelTypeSet::ALL;
    }
    let kind = |item: String| {
        let kind = item.parse::<u8>().ok();
        if kind.is_none() {
            let reason = "expected channel types from 0 to 255, or *".to_owned();
            reader.fatal.get_or_insert(ConfigError::InvalidSecuritySetting {
                key: key.name,
                input: item,
                reason,
            });
        }
        kind
    };
    items.into_iter().filter_map(kind).collect()
}

#[cfg(test)]
mod tests {
    use crate::config::tests::{config, config_error};

    #[test]
    fn invalid_channel_type_is_fatal() {
        let open = |text: &str| {
            let open = config(&format!("hooks: {{openFor: {text}}}"), &[]).hooks.fail_open;
            (0..=255).filter(|kind| open.contains(*kind)).count()
        };
        assert_eq!([open("''"), open("'1 2'"), open("[1, 9, 2]"), open("'*'")], [0, 2, 3, 256]);
        assert!(config_error("hooks: {openFor: group}", &[]).contains("hooks.openFor"));
    }
}
