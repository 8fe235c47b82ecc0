//! The settings that should be the same on all nodes, in a form that nodes can compare.

use std::{collections::BTreeSet, fmt};

use jindou_core::model::id::fnv1a_64;

use super::{
    keys::{self, Key, Kind, Support},
    parsing::{
        raw_config::items,
        reader::{DisplayValue, Reader},
        value,
    },
};

/// Prefixes of the keys that decide how the cluster behaves, whichever node handles a request.
/// The control plane compares the replica count itself, because its default depends on the members.
const SHARED: &str = "profile tokenAuthOn managerUID managerToken clientJwt. customerService. \
    clientApi.deviceFlags clientApi.editTime clientApi.recallTime disable jsonrpcDialect clientChannelTypes \
    clientCommands messageIdstrOn peerChannelIdOn whitelistOffOfPerson conversation. auth.users \
    jwt.secret jwt.expire jwt.issuer webhook. channel. agent. datasource. hooks. plugin.required \
    cluster.healAfter limits.connectionPerUserMax limits.sendRatePerChannelMax \
    limits.dedupe limits.uidMax limits.channelIdMax retention. backup.destination backup.interval \
    backup.archiveOn backup.retention backup.verifyInterval backup.encryptionKey stressTesters";
/// Addresses and paths among them. Each node may have its own, but all or none need one.
const LOCATIONS: &str = "clientJwt.keys webhook.httpAddr webhook.grpcAddr agent.webhook.httpAddr \
    datasource.addr hooks.beforeSend hooks.words";
/// A node omits the settings that have their baseline value, so every release must have the same
/// baselines. That is the first default of a setting, which is listed here once the default changes.
const BASELINES: [(&str, &str); 5] = [
    ("tokenAuthOn", "false"),
    ("customerService.visitorsOn", "true"),
    ("clientCommands", "*"),
    ("conversation.systemOn", "false"),
    ("retention.expireOn", "false"),
];

/// The name and a hash of each such setting that differs from its baseline.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct ClusterWide(pub Vec<(&'static str, u64)>);

/// The hash of a weak secret could be reversed.
impl fmt::Debug for ClusterWide {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|(name, _)| name)).finish()
    }
}

pub(super) fn is_compared(key: &Key) -> bool {
    key.support == Support::Implemented && SHARED.split(' ').any(|part| key.name.starts_with(part))
}

/// Call it once all keys have been read.
pub(super) fn read(reader: &Reader<'_>) -> ClusterWide {
    let hash = |key: &&'static Key| {
        let text = match &reader.effective.get(key.name)?.value {
            // The effective value is redacted.
            _ if key.secret => {
                items(&reader.raw(key)?.raw).filter(|all| !all.is_empty())?.join(" ")
            }
            DisplayValue::One(text) => text.clone(),
            DisplayValue::Many(items) => items.join(" "),
        };
        let text = normalize(key, &text);
        (text != normalize(key, baseline(key))).then(|| (key.name, fnv1a_64(text.as_bytes())))
    };
    ClusterWide(keys::ALL.iter().filter(|key| is_compared(key)).filter_map(hash).collect())
}

fn baseline(key: &Key) -> &str {
    BASELINES.iter().find(|(name, _)| *name == key.name).map_or(&key.default, |(_, value)| value)
}

/// Gives all spellings of a value one form, which must be the same in every release.
fn normalize(key: &Key, text: &str) -> String {
    match key.kind {
        _ if LOCATIONS.split(' ').any(|name| name == key.name) => text.is_empty().to_string(),
        Kind::Text | Kind::Bool => text.to_owned(),
        Kind::Choice(_) => text.trim().to_lowercase(),
        Kind::Int(..) => value::integer(text).unwrap_or(0).to_string(),
        Kind::Bytes(..) => value::size(text).unwrap_or(0).to_string(),
        Kind::Time(..) => value::duration(text).unwrap_or_default().as_nanos().to_string(),
        Kind::List => {
            let items = text.split([' ', ',']).filter(|item| !item.is_empty());
            Vec::from_iter(items.collect::<BTreeSet<_>>()).join(" ")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::config;

    #[test]
    fn lists_match_the_keys() {
        let compared = || keys::ALL.iter().filter(|key| is_compared(key));
        for part in SHARED.split(' ').chain(LOCATIONS.split(' ')) {
            assert!(compared().any(|key| key.name.starts_with(part)), "{part}");
        }
        for key in keys::ALL.iter().filter(|key| key.description.contains("identical on all")) {
            assert!(is_compared(key), "{}", key.name);
        }
    }

    /// A node of 0.5.0 reports nothing for its defaults, and a hash for any other value.
    #[test]
    fn changed_defaults_are_compared_by_value_across_releases() {
        let earlier_defaults = "{tokenAuthOn: false, customerService: {visitorsOn: true}, \
            clientCommands: ['*'], conversation: {systemOn: false}, retention: {expireOn: false}}";
        assert_eq!(config(earlier_defaults, &[]).cluster_wide, ClusterWide::default());
        let reported = config("", &[]).cluster_wide.0;
        assert_eq!(reported.len(), 5);
        assert!(reported.contains(&("tokenAuthOn", fnv1a_64(b"true"))));
    }

    #[test]
    fn values_are_compared_by_meaning() {
        for (variable, one, same, other) in [
            ("WK_CLUSTER_HEALAFTER", "", "1800s", "off"),
            ("WK_WEBHOOK_OUTBOXMAX", "2GiB", "2048M", "3GiB"),
            ("WK_TOKENAUTHON", "false", "0", ""),
            ("WK_CLIENTCOMMANDS", "a b", "b a", "a"),
            ("WK_WEBHOOK_HTTPADDR", "http://a/", "http://b/", ""),
            ("WK_MANAGERTOKEN", "first", "first", "second"),
            ("WK_AUTH_USERS", "a:x:* b:y:*", "b:y:* a:x:*", "a:x:* b:z:*"),
        ] {
            let read = |text| config("", &[(variable, text)]).cluster_wide;
            assert_eq!(read(one), read(same), "{variable}");
            assert_ne!(read(one), read(other), "{variable}");
        }
    }
}
