//! Each row's last change, and the nodes whose tables have the row. Together they tell whether a
//! log or a table is ahead.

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
    /// The deletion of a conversation's messages.
    Hidden(&'a str, &'a Channel),
}

/// Orders a slot's changes, including those that only a table has.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    /// The newest row timestamp so far; 0 if unknown.
    pub(super) clock_ms: i64,
    /// `u64::MAX` for a row from a table.
    pub(super) index: u64,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Version {
    pub(super) time_ms: i64,
    /// The value of `time_ms` after the last logged removal; 0 if there is none.
    pub(super) removed_ms: i64,
    /// The value of `time_ms` before the first entry that the log has lost.
    pub(super) explained_ms: i64,
    /// Whether it is of a kind that WuKongIM does not remove.
    pub(super) is_permanent: bool,
    pub(super) slot: u32,
    /// Of the change that set `time_ms`, and of the last one.
    stamped: Position,
    pub(super) last: Position,
    /// A bit for each node whose tables have the row.
    pub(super) holders: u128,
}

#[derive(Default)]
pub(super) struct Versions {
    hasher: RandomState,
    by_hash: HashMap<u64, Version>,
    /// The slot of each write that lost a conflict, by its node, key and time.
    left_out: HashMap<(usize, u64, i64), u32>,
    /// The last change that each node's tables show, by node and slot.
    pub(super) marks: HashMap<(usize, u32), Position>,
}

impl Versions {
    pub(super) fn get(&self, key: Key<'_>) -> Option<Version> {
        self.by_hash.get(&self.hasher.hash_one(key)).copied()
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Version> {
        self.by_hash.values()
    }

    /// `is_contiguous` tells whether the log has this change and all earlier ones.
    pub(super) fn record(
        &mut self,
        command: &Command,
        time_ms: i64,
        slot: u32,
        position: Position,
        is_contiguous: bool,
    ) {
        for key in keys(command) {
            let version = self.by_hash.entry(self.hasher.hash_one(key)).or_default();
            if time_ms > version.time_ms {
                (version.time_ms, version.stamped) = (time_ms, position);
            }
            (version.slot, version.last) = (slot, position);
            if command.is_removal() {
                version.removed_ms = version.time_ms;
            }
            if is_contiguous {
                version.explained_ms = version.time_ms;
            }
            version.is_permanent = version.removed_ms == 0
                && matches!(key, Key::Device(..) | Key::Flags(_) | Key::Placement(_));
        }
    }

    /// Keeps a node's tables from bringing this write back.
    pub(super) fn leave_out(&mut self, node: usize, slot: u32, key: Key<'_>, time_ms: i64) {
        self.left_out.insert((node, self.hasher.hash_one(key), time_ms), slot);
    }

    pub(super) fn is_left_out(&self, node: usize, key: Key<'_>, time_ms: i64) -> bool {
        self.left_out.contains_key(&(node, self.hasher.hash_one(key), time_ms))
    }

    /// Admits those writes of a node whose tables have all of the slot's permanent rows. Its log was
    /// deleted, so its history is in fact the longer one. Returns whether there are any.
    pub(super) fn admit_continuations(&mut self) -> bool {
        let (mut complete, count) = (HashMap::new(), self.left_out.len());
        for version in self.all().filter(|version| version.is_permanent) {
            *complete.entry(version.slot).or_insert(u128::MAX) &= version.holders;
        }
        self.left_out.retain(|(node, ..), slot| {
            complete.get(slot).is_none_or(|nodes| nodes >> node & 1 == 0)
        });
        self.left_out.len() < count
    }

    /// Whether a row of a node's tables is newer than every recorded change.
    pub(super) fn is_newer(&self, node: usize, key: Key<'_>, time_ms: i64) -> bool {
        let list =
            if let Key::Listed(hash, list, _) = key { Key::Listed(hash, list, None) } else { key };
        [key, list].into_iter().filter_map(|key| self.get(key)).all(|it| time_ms > it.time_ms)
            && !self.is_left_out(node, key, time_ms)
    }

    /// Notes a row of a node's tables.
    pub(super) fn observe(&mut self, node: usize, key: Key<'_>, time_ms: i64) {
        let Some(version) = self.by_hash.get_mut(&self.hasher.hash_one(key)) else { return };
        version.holders |= 1 << node;
        if time_ms == version.time_ms {
            let mark = self.marks.entry((node, version.slot)).or_default();
            *mark = version.stamped.max(*mark);
        }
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
        Command::HideMessages(uid, channel, _) => vec![Key::Hidden(uid, channel)],
        Command::Acknowledge(..)
        | Command::AppendEvent(..)
        | Command::ChangeBinding
        | Command::Ignored => Vec::new(),
    }
}
