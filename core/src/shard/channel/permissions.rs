//! Send permissions (docs/concepts/messages.md#send-authorization): channel flags, membership, and deny and allow
//! lists.

use crate::{
    model::{
        access::{is_party, visitor},
        channel_info::{ChannelInfo, List, kind},
        id::{COMMAND_SUFFIX, ChannelId, SYSTEM_UID, person_peer},
    },
    protocol::reason_code::Code,
    shard::cache::Channel,
};

/// Whether the channel accepts messages at all (docs/concepts/messages.md#channel-flags).
pub(crate) fn check_open(channel: &Channel) -> Code {
    match channel.info() {
        ChannelInfo { ban: true, .. } => Code::Ban,
        ChannelInfo { disband: true, .. } => Code::Disband,
        _ => Code::Success,
    }
}

/// Whether `sender` may write to a channel with lists (docs/concepts/messages.md#sender-lists).
pub(super) fn check_member(channel: &Channel, sender: &str) -> Code {
    check_lists(channel, sender, false)
}

/// Like [`check_member`]; a viewer counts as a member.
pub(super) fn check_lists(channel: &Channel, sender: &str, is_viewer: bool) -> Code {
    if channel.has(List::Deny, sender) {
        Code::InBlacklist
    } else if !is_viewer && !channel.has(List::Members, sender) {
        Code::SubscriberNotExist
    } else if channel.list(List::Allow).is_some_and(|allow| !allow.is_empty())
        && !channel.has(List::Allow, sender)
    {
        Code::NotInWhitelist
    } else {
        Code::Success
    }
}

/// Whether the owner of this personal channel accepts messages from `sender`
/// (docs/concepts/messages.md#person-channels).
pub(super) fn check_person(channel: &Channel, sender: &str, allow_off: bool) -> Code {
    if channel.has(List::Deny, sender) {
        Code::InBlacklist
    } else if !allow_off && !channel.has(List::Allow, sender) {
        Code::NotInWhitelist
    } else {
        Code::Success
    }
}

/// The user whom the channel's ID alone lets `sender` reach, and whose personal lists therefore
/// apply instead of the channel's.
#[inline]
pub(super) fn addressee<'a>(id: &'a ChannelId, sender: &str) -> Option<&'a str> {
    let base = || id.id.strip_suffix(COMMAND_SUFFIX);
    match id.kind {
        kind::PERSON if base().is_none() => Some(person_peer(&id.id, sender)),
        kind::PERSON | kind::AGENT => {
            // If the suffix is part of the sender's uid, this is another pair's command channel.
            let pair = base().unwrap_or(&id.id);
            is_party(pair, sender).then(|| person_peer(pair, sender))
        }
        _ => None,
    }
}

/// The result of [`check_person`] for a send to this channel type: only person channels use the
/// addressee's allow list.
pub(crate) fn for_channel_type(code: Code, channel_kind: u8) -> Code {
    match (code, channel_kind) {
        (Code::NotInWhitelist, kind::AGENT) => Code::Success,
        _ => code,
    }
}

/// Whether a sender is exempt from all list checks (docs/concepts/messages.md#sender-lists).
pub(super) fn bypasses_lists(channel: &Channel, sender: &str, trusted: bool) -> bool {
    trusted
        || sender == SYSTEM_UID
        || match channel.id.kind {
            // The base channel decides, even for a uid that ends in the suffix.
            kind::INFO | kind::CUSTOMER_SERVICE | kind::VISITORS
                if channel.id.id.ends_with(COMMAND_SUFFIX) =>
            {
                false
            }
            kind::INFO => !channel.has(List::Deny, sender),
            kind::CUSTOMER_SERVICE | kind::VISITORS => visitor(&channel.id) == Some(sender),
            _ => false,
        }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{channel_info::ListChange, row::ChannelRows};

    fn group(members: &[&str]) -> Channel {
        Channel::new(
            ChannelId::new("g", kind::GROUP),
            ChannelRows {
                members: members.iter().map(|m| ((*m).into(), 0)).collect(),
                ..ChannelRows::default()
            },
        )
    }

    #[test]
    fn uid_with_the_command_suffix_is_not_the_visitor() {
        for kind in [kind::CUSTOMER_SERVICE, kind::VISITORS] {
            let channel = Channel::new(ChannelId::new("bob____cmd", kind), ChannelRows::default());
            assert!(!bypasses_lists(&channel, "bob____cmd", false));
        }
    }

    #[test]
    fn lists_apply_in_documented_order() {
        let mut channel = group(&["a", "b"]);
        let mut rows = Vec::new();
        assert_eq!(check_member(&channel, "a"), Code::Success);
        assert_eq!(check_member(&channel, "x"), Code::SubscriberNotExist);
        channel.change_list(List::Allow, ListChange::Add, &["b".into()], 1, &mut rows);
        assert_eq!(check_member(&channel, "a"), Code::NotInWhitelist);
        channel.change_list(List::Deny, ListChange::Add, &["x".into()], 1, &mut rows);
        assert_eq!(check_member(&channel, "x"), Code::InBlacklist);
        channel.change_list(List::Allow, ListChange::Remove, &["b".into()], 1, &mut rows);
        assert_eq!(check_member(&channel, "a"), Code::Success, "an empty allow list is ignored");
        assert_eq!(rows.len(), 3);
    }
}
