//! Send permissions (docs/concepts/messages.md#send-authorization): channel flags, membership, and deny and allow
//! lists.

use crate::{
    model::{
        channel_info::{ChannelInfo, List, kind},
        id::{ChannelId, SYSTEM_UID},
    },
    protocol::reason_code::Code,
    shard::cache::Channel,
};

/// Whether the channel accepts messages at all (docs/concepts/messages.md#channel-flags).
pub(super) fn check_open(channel: &Channel) -> Code {
    match channel.info() {
        _ if !kind::has_flags(channel.id.kind) => Code::Success,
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

/// Whether a sender is exempt from all list checks (docs/concepts/messages.md#sender-lists).
pub(super) fn bypasses_lists(channel: &ChannelId, sender: &str, trusted: bool) -> bool {
    let id = &*channel.id;
    trusted
        || sender == SYSTEM_UID
        || kind::is_open(channel.kind)
        || match channel.kind {
            kind::AGENT => id.split('@').any(|part| part == sender),
            kind::VISITORS => id == sender,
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
