//! The rows in which a target differs from its source.

use std::{collections::BTreeMap, fmt};

use jindou_core::model::id::Name;

use super::model::{Channel, ChannelState, Conversation, Device, Flags, List, Snapshot, User};

/// What the target needs. Destructive actions sort first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Action {
    Remove,
    Update,
    Add,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Row {
    SystemAccount(Name),
    Device(Name, u8),
    Flags(Channel),
    ListItem(Channel, List, Name),
    Conversation(Name, Channel),
    /// The first and the last seq.
    Messages(Channel, u64, u64),
    /// The messages up to this seq, which one of the servers has trimmed.
    Trimmed(Channel, u64),
    /// By `client_msg_no`.
    Stream(Channel, String),
}

/// The user or channel with which a row is stored.
pub(super) enum Owner<'a> {
    Cluster,
    User(&'a Name),
    Channel(&'a Channel),
}

impl Row {
    pub(super) fn owner(&self) -> Owner<'_> {
        match self {
            Self::SystemAccount(_) => Owner::Cluster,
            Self::Device(uid, _) | Self::Conversation(uid, _) => Owner::User(uid),
            Self::Flags(channel)
            | Self::ListItem(channel, ..)
            | Self::Messages(channel, ..)
            | Self::Trimmed(channel, _)
            | Self::Stream(channel, _) => Owner::Channel(channel),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Change {
    pub(super) action: Action,
    pub(super) row: Row,
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SystemAccount(uid) => write!(f, "system account {uid:?}"),
            Self::Device(uid, flag) => write!(f, "device {flag} of user {uid:?}"),
            Self::Flags(channel) => write!(f, "flags of {channel}"),
            Self::ListItem(channel, list, uid) => {
                let role = match list {
                    List::Subscribers => "member",
                    List::Denylist => "denied user",
                    List::Allowlist => "allowed user",
                };
                write!(f, "{role} {uid:?} of {channel}")
            }
            Self::Conversation(uid, channel) => write!(f, "conversation of {uid:?} in {channel}"),
            Self::Messages(channel, first, last) if first == last => {
                write!(f, "message {first} of {channel}")
            }
            Self::Messages(channel, first, last) => {
                write!(f, "messages {first} to {last} of {channel}")
            }
            Self::Trimmed(channel, floor) => write!(f, "messages up to {floor} of {channel}"),
            Self::Stream(channel, number) => write!(f, "stream {number:?} of {channel}"),
        }
    }
}

/// The changes that make `target` equal to `source`. Histories are compared only by their ends.
pub(super) fn diff(source: &Snapshot, target: &Snapshot) -> Vec<Change> {
    let mut changes = Vec::new();
    let mut push = |action, row| changes.push(Change { action, row });
    for uid in source.system_accounts.symmetric_difference(&target.system_accounts) {
        push(add_or_remove(source.system_accounts.contains(uid)), Row::SystemAccount(uid.clone()));
    }
    let none = Default::default();
    for (uid, wanted, actual) in outer_join(&source.users, &target.users) {
        diff_user(uid, wanted.unwrap_or(&none), actual.unwrap_or(&none), &mut push);
    }
    let none = Default::default();
    for (channel, wanted, actual) in outer_join(&source.channels, &target.channels) {
        diff_channel(channel, wanted.unwrap_or(&none), actual.unwrap_or(&none), &mut push);
    }
    for (channel, wanted, actual) in outer_join(&source.last_seqs, &target.last_seqs) {
        let (floor, actual_floor) = (source.floor(channel), target.floor(channel));
        if floor != actual_floor {
            let row = Row::Trimmed(channel.clone(), floor.max(actual_floor));
            push(add_or_remove(floor < actual_floor), row);
        }
        let (wanted, actual) = (*wanted.unwrap_or(&0), floor.max(*actual.unwrap_or(&0)));
        if wanted != actual {
            let row = Row::Messages(channel.clone(), wanted.min(actual) + 1, wanted.max(actual));
            push(add_or_remove(wanted > actual), row);
        }
    }
    changes
}

fn diff_user(uid: &Name, wanted: &User, actual: &User, push: &mut impl FnMut(Action, Row)) {
    for (flag, wanted, actual) in outer_join(&wanted.devices, &actual.devices) {
        // A device is removed by revoking its token.
        let actual = actual.filter(|device| wanted.is_some() || device.token_digest != 0);
        let value = |device: &Device| (device.level, device.token_digest);
        if let Some(action) = action(wanted.map(value), actual.map(value)) {
            push(action, Row::Device(uid.clone(), *flag));
        }
    }
    for (channel, wanted, actual) in outer_join(&wanted.conversations, &actual.conversations) {
        let value = |row: &Conversation| (row.read_to, row.deleted_to, row.times());
        if let Some(action) = action(wanted.map(value), actual.map(value)) {
            push(action, Row::Conversation(uid.clone(), channel.clone()));
        }
    }
}

fn diff_channel(
    channel: &Channel,
    wanted: &ChannelState,
    actual: &ChannelState,
    push: &mut impl FnMut(Action, Row),
) {
    // Flags are removed by clearing them.
    let flags = actual.flags.filter(|flags| wanted.flags.is_some() || *flags != Flags::default());
    if let Some(action) = action(wanted.flags, flags) {
        push(action, Row::Flags(channel.clone()));
    }
    for list in List::ALL {
        for uid in wanted.list(list).symmetric_difference(actual.list(list)) {
            let row = Row::ListItem(channel.clone(), list, uid.clone());
            push(add_or_remove(wanted.list(list).contains(uid)), row);
        }
    }
}

fn add_or_remove(is_wanted: bool) -> Action {
    if is_wanted { Action::Add } else { Action::Remove }
}

fn action<T: PartialEq>(wanted: Option<T>, actual: Option<T>) -> Option<Action> {
    match (wanted, actual) {
        (Some(_), None) => Some(Action::Add),
        (None, Some(_)) => Some(Action::Remove),
        (wanted, actual) => (wanted != actual).then_some(Action::Update),
    }
}

fn outer_join<'a, K: Ord, V>(
    left: &'a BTreeMap<K, V>,
    right: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = (&'a K, Option<&'a V>, Option<&'a V>)> {
    let only_right = right.iter().filter(|(key, _)| !left.contains_key(key));
    let in_left = left.iter().map(|(key, value)| (key, Some(value), right.get(key)));
    in_left.chain(only_right.map(|(key, value)| (key, None, Some(value))))
}
