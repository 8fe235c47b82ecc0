//! Finds the stored channels that an operator may mean by a name.

use std::collections::BTreeSet;

use jindou_core::model::{
    channel_info::kind,
    id::{COMMAND_SUFFIX, ChannelId, person_channel},
    scan::ChannelFilter,
};

use super::channels::with_id;
use crate::{protocol::response::ApiError, state::ApiState};

/// Separates the parties of a direct chat on the manager's pages.
const DISPLAYED_SEPARATOR: char = '↔';

/// The stored ID of a direct chat that is named by both parties, in either order.
pub(super) fn direct_chat_id(name: &str) -> Option<String> {
    let parties = name.strip_suffix(COMMAND_SUFFIX).unwrap_or(name);
    let suffix = name.get(parties.len()..)?;
    let (first, second) = match parties.split_once(DISPLAYED_SEPARATOR) {
        Some((first, second)) => (first.trim(), second.trim()),
        None => parties.split_once('@').filter(|(_, second)| !second.contains('@'))?,
    };
    Some(person_channel(first, second) + suffix)
}

/// The channels that follow from the name alone. They need not exist.
fn implied(name: &str, channel_kind: u8, sender: Option<&str>) -> BTreeSet<ChannelId> {
    let mut channels = BTreeSet::new();
    if channel_kind == 0 || channel_kind == kind::PERSON {
        let with_sender = sender.map(|sender| person_channel(sender, name));
        let ids = direct_chat_id(name).into_iter().chain(with_sender);
        channels.extend(ids.map(|id| ChannelId::new(id, kind::PERSON)));
    }
    if let (0 | kind::AGENT, Some(sender)) = (channel_kind, sender) {
        channels.insert(ChannelId::new(format!("{sender}@{name}"), kind::AGENT));
    }
    if channel_kind != 0 {
        channels.insert(ChannelId::new(name, channel_kind));
    }
    channels
}

/// The channels to search. A type of 0 stands for all types.
pub(crate) async fn resolve(
    api: &ApiState,
    name: &str,
    channel_kind: u8,
    sender: Option<&str>,
) -> Result<Vec<ChannelId>, ApiError> {
    // A person channel's stored ID contains two uids.
    api.settings.check_channel(name, 0)?;
    let mut channels = implied(name, channel_kind, sender);
    if channel_kind == 0 {
        let stored = with_id(api, name, ChannelFilter::default()).await?;
        channels.extend(stored.into_iter().map(|found| found.channel));
    }
    Ok(Vec::from_iter(channels))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn direct_chat_has_many_names() {
        let stored = ChannelId::new("bob@ann", kind::PERSON);
        for channel_kind in [0, kind::PERSON] {
            for name in ["ann@bob", "bob@ann", "ann ↔ bob", "bob↔ann"] {
                assert!(implied(name, channel_kind, None).contains(&stored), "{name}");
            }
            assert!(implied("bob", channel_kind, Some("ann")).contains(&stored));
        }
        assert_eq!(direct_chat_id("ann@bob____cmd").as_deref(), Some("bob@ann____cmd"));
        assert_eq!(direct_chat_id("ann@example.com@bob"), None);
        let group = ChannelId::new("ann@bob", kind::GROUP);
        assert_eq!(implied("ann@bob", kind::GROUP, Some("ann")), BTreeSet::from([group]));
    }
}
