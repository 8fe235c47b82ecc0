//! The time of each row's last logged change, which tells whether the logs explain a table's row.

use std::{
    collections::HashMap,
    hash::{BuildHasher as _, RandomState},
};

use super::rows::channel_hash;
use crate::{
    model::{Channel, List},
    wukongim::replay::commands::{Command, Edit},
};

#[derive(Clone, Copy, Hash)]
pub(super) enum Key<'a> {
    SystemAccount(&'a str),
    Device(&'a str, u8),
    Flags(&'a Channel),
    Placement(&'a Channel),
    /// By the channel's hash. Without a uid, it stands for the clearing of the list.
    Listed(u64, List, Option<&'a str>),
    Conversation(&'a str, &'a Channel),
}

#[derive(Clone, Copy, Default)]
pub(super) struct Version {
    pub(super) time_ms: i64,
    pub(super) was_removed: bool,
    /// A node has applied the row, and no table has shown it yet.
    is_expected: bool,
}

#[derive(Default)]
pub(super) struct Versions {
    hasher: RandomState,
    by_hash: HashMap<u64, Version>,
}

impl Versions {
    pub(super) fn get(&self, key: Key<'_>) -> Option<Version> {
        self.by_hash.get(&self.hasher.hash_one(key)).copied()
    }

    pub(super) fn record(&mut self, command: &Command, time_ms: i64, is_applied: bool) {
        for key in keys(command) {
            let version = self.by_hash.entry(self.hasher.hash_one(key)).or_default();
            version.time_ms = time_ms.max(version.time_ms);
            version.was_removed |= command.is_removal();
            version.is_expected |=
                is_applied && matches!(key, Key::Device(..) | Key::Flags(_) | Key::Placement(_));
        }
    }

    /// Notes that a table has a row. Returns whether it is newer than every recorded change.
    pub(super) fn is_newer(&mut self, key: Key<'_>, time_ms: i64) -> bool {
        let cleared = if let Key::Listed(hash, list, _) = key {
            self.get(Key::Listed(hash, list, None))
        } else {
            None
        };
        self.by_hash.entry(self.hasher.hash_one(key)).and_modify(|it| it.is_expected = false);
        self.get(key).into_iter().chain(cleared).all(|version| time_ms > version.time_ms)
    }

    /// The number of applied rows that no table has.
    pub(super) fn lost_count(&self) -> usize {
        self.by_hash.values().filter(|it| it.is_expected && !it.was_removed).count()
    }
}

/// The rows that a command writes or removes.
pub(super) fn keys(command: &Command) -> Vec<Key<'_>> {
    match command {
        Command::SetDevice(device) => vec![Key::Device(&device.uid, device.device_flag)],
        Command::SetFlags(flags) => vec![Key::Flags(&flags.channel)],
        Command::DeleteChannel(channel) => vec![Key::Flags(channel)],
        Command::SetLeader(placement) => vec![Key::Placement(&placement.channel)],
        Command::ChangeList(channel, list, edit, uids) => {
            let uids =
                uids.iter().map(|uid| Some(&**uid)).chain((*edit == Edit::Clear).then_some(None));
            let hash = channel_hash(channel);
            uids.map(|uid| Key::Listed(hash, *list, uid)).collect()
        }
        Command::ChangeSystemAccounts(_, uids) => {
            uids.iter().map(|uid| Key::SystemAccount(uid)).collect()
        }
        Command::PutConversations(rows) | Command::AddConversations(rows) => {
            rows.iter().map(|row| Key::Conversation(&row.args.uid, &row.channel)).collect()
        }
        Command::DeleteConversations(uid, channels) => {
            channels.iter().map(|channel| Key::Conversation(uid, channel)).collect()
        }
        Command::HideMessages(..)
        | Command::Acknowledge(..)
        | Command::AppendEvent(..)
        | Command::ChangeBinding
        | Command::Ignored => Vec::new(),
    }
}
