//! Adds the rows that the tables have and the slot logs lack, as after a log was deleted.

use std::collections::{BTreeMap, BTreeSet};

use jindou_core::model::{channel_info::kind, id::COMMAND_SUFFIX};

use super::{
    commands::{NS_PER_MS, flags_time},
    conversations,
    nodes::Nodes,
    removals,
    rows::{self, Row, channel_hash, table},
    slots::Metadata,
    versions::{self, Key, Position},
};
use crate::{
    diff::Owner,
    model::{Channel, Conversation, List},
    pebble::Span,
    wukongim::replay::commands::{
        Command, ConversationArgs, Edit, InChannel, SetDevice, SetFlags, SetLeader,
    },
};

const DEVICES: u8 = 0x03;
const CHANNELS: u8 = 0x06;
const CONVERSATIONS: u8 = 0x09;
const PLACEMENTS: u8 = 0x0b;
const SYSTEM_ACCOUNTS: u8 = 0x10;
const BINDINGS: u8 = 0x16;
const LISTS: [(u8, List); 3] =
    [(0x04, List::Subscribers), (0x07, List::Denylist), (0x08, List::Allowlist)];

/// All tables except messages and users.
fn metadata_span() -> Span {
    Span::prefixes(&[DEVICES], &[])
}

pub(super) fn are_intact(nodes: &Nodes, node: usize) -> bool {
    nodes.tables.iter().all(|shard| shard.node != node || shard.db.is_intact(&metadata_span()))
}

fn flags(row: &Row) -> Option<InChannel<SetFlags>> {
    let [ban, large, disband, send_ban, allow_stranger] =
        [4, 5, 6, 12, 13].map(|column| row.number(column) == Some(1_u8));
    Some(InChannel {
        channel: row.channel(2)?,
        args: SetFlags { ban, disband, send_ban, allow_stranger, large },
    })
}

/// The creation time in a column, and the update time in the next.
fn times(row: &Row, column: usize) -> [Option<i64>; 2] {
    [column, column + 1].map(|column| row.number(column).map(|ns: i64| ns / NS_PER_MS))
}

fn newest(times: [Option<i64>; 2]) -> i64 {
    times.into_iter().flatten().fold(0, i64::max)
}

fn slot_of(nodes: &Nodes, key: Key<'_>, command: &Command) -> Option<u32> {
    let row = super::slots::row_of(key, command)?;
    let hash = match row.owner() {
        Owner::Cluster => 0,
        Owner::User(id) | Owner::Channel(Channel { id, .. }) => crc32fast::hash(id.as_bytes()),
    };
    hash.checked_rem(nodes.topology.slots.len().try_into().ok()?)
}

struct Recovery<'a> {
    nodes: &'a Nodes,
    metadata: &'a mut Metadata,
    /// The node whose row is being read.
    node: usize,
    count: usize,
}

/// Returns the names of all known channels, by hash.
pub(super) fn recover(nodes: &Nodes, metadata: &mut Metadata) -> BTreeMap<u64, Channel> {
    let mut recovery = Recovery { nodes, metadata, node: 0, count: 0 };
    recovery.named_rows();
    if recovery.metadata.versions.admit_continuations() {
        recovery.named_rows();
    }
    let Metadata { replay, versions, conversations, placements, .. } = &mut *recovery.metadata;
    std::mem::take(conversations).merge_into(&mut replay.snapshot, versions);
    let users = &replay.snapshot.users;
    let personal = users.keys().map(|uid| Channel { id: uid.clone(), kind: kind::PERSON });
    let joined = BTreeSet::from_iter(users.values().flat_map(|user| user.conversations.keys()));
    let known = replay.snapshot.channels.keys().chain(placements.keys()).chain(joined).cloned();
    let names = known.chain(personal).map(|it| (channel_hash(&it), it)).collect();
    recovery.lists(&names);

    let count = recovery.count;
    let lost_count = removals::apply(nodes, metadata, count > 0);
    let findings = &mut metadata.findings;
    let is_intact = nodes.tables.iter().all(|shard| shard.db.is_intact(&metadata_span()));
    if count > 0 {
        findings.warn(format!("{count} rows are in no slot log, and were taken from the tables"));
        if !is_intact {
            findings.miss(
                "the slot logs are incomplete, and corrupt tables may hide more rows".to_owned(),
            );
        }
    }
    if let (true, count @ 1..) = (is_intact, lost_count) {
        findings.miss(format!(
            "the tables have lost {count} rows that the logs restore, and possibly messages; or the logs have lost their removal"
        ));
    }
    names
}

impl Recovery<'_> {
    /// `visit` returns `None` for an incomplete row, which is skipped.
    fn scan(&mut self, number: u8, mut visit: impl FnMut(&mut Self, &Row) -> Option<()>) {
        for shard in &self.nodes.tables {
            self.node = shard.node;
            rows::for_each(&shard.db, rows::span(table(number), &[], &[]), |row| {
                _ = visit(self, row)
            });
        }
    }

    /// Applies a row unless a log or another row has a version that is at least as new.
    fn offer(&mut self, command: Command, time_ms: i64) -> Option<()> {
        let key = versions::keys(&command).pop()?;
        let versions = &mut self.metadata.versions;
        let is_newer = versions.is_newer(self.node, key, time_ms);
        if is_newer {
            let slot = slot_of(self.nodes, key, &command);
            let position = Position { clock_ms: slot.map_or(0, |_| time_ms), index: u64::MAX };
            versions.record(&command, time_ms, slot.unwrap_or(u32::MAX), position, false);
        }
        versions.observe(self.node, key, time_ms);
        if is_newer {
            self.metadata.apply(0, command);
            self.count += 1;
        }
        Some(())
    }

    fn named_rows(&mut self) {
        self.scan(DEVICES, |this, row| {
            let (uid, token) = (row.text(1)?, row.text(2)?.to_string());
            let device =
                SetDevice { uid, token, device_flag: row.number(3)?, device_level: row.number(4)? };
            this.offer(Command::SetDevice(device), newest(times(row, 5)))
        });
        self.scan(CHANNELS, |this, row| {
            let found = flags(row)?;
            let time_ms = flags_time(newest(times(row, 10)), found.args.disband);
            this.offer(Command::SetFlags(found), time_ms)
        });
        self.scan(PLACEMENTS, |this, row| {
            let replicas =
                row.bytes(4)?.as_chunks().0.iter().map(|id| u64::from_be_bytes(*id)).collect();
            let args = SetLeader { leader: row.number(6)?, replicas };
            this.offer(Command::SetLeader(InChannel { channel: row.channel(1)?, args }), 0)
        });
        self.scan(SYSTEM_ACCOUNTS, |this, row| {
            this.offer(Command::ChangeSystemAccounts(Edit::Add, vec![row.text(1)?]), 0)
        });
        self.scan(CONVERSATIONS, Self::conversation);
        self.scan(BINDINGS, |this, row| {
            let binding =
                format!("binding of user {:?} to plugin {:?}", row.text(2)?, row.text(1)?);
            this.metadata.replay.omitted.insert(binding);
            Some(())
        });
    }

    fn conversation(&mut self, row: &Row) -> Option<()> {
        let (uid, channel, read_to) = (row.text(1)?, row.channel(2)?, row.number(6)?);
        let [created_ms, mut updated_ms] = times(row, 7);
        let Metadata { replay, versions, conversations, .. } = &mut *self.metadata;
        if channel.id.ends_with(COMMAND_SUFFIX) {
            // Acknowledgements set the update time without logging it. Up to v2.2.2, they logged nothing.
            updated_ms = created_ms;
            replay.acknowledge(uid.clone(), channel.clone(), read_to);
        }
        let stored = Conversation {
            read_to,
            deleted_to: row.number(9).unwrap_or(0),
            created_ms: created_ms.unwrap_or(0),
            updated_ms: updated_ms.unwrap_or(0),
        };
        let (key, time_ms) = (Key::Conversation(&uid, &channel), conversations::time_ms(&stored));
        if !versions.is_left_out(self.node, key, time_ms) {
            let replayed = replay.snapshot.conversation(&uid, &channel).copied();
            let version = versions.get(key).unwrap_or_default();
            conversations.add((uid.clone(), channel.clone()), stored, replayed, &version);
        }
        let args = ConversationArgs { uid, read_to, deleted_to: 0, created_ms, updated_ms };
        self.offer(Command::PutConversations(vec![InChannel { channel, args }]), time_ms)
    }

    fn lists(&mut self, names: &BTreeMap<u64, Channel>) {
        for (number, list) in LISTS {
            self.scan(number, |this, row| {
                let ((hash, _), uid, time_ms) = (row.ids(), row.text(1)?, newest(times(row, 2)));
                if let Some(channel) = names.get(&hash) {
                    return this.offer(
                        Command::ChangeList(channel.clone(), list, Edit::Add, vec![uid]),
                        time_ms,
                    );
                }
                if this.metadata.versions.is_newer(
                    this.node,
                    Key::Listed(hash, list, Some(&uid)),
                    time_ms,
                ) {
                    let orphan =
                        format!("channel {hash:016x}: its name is lost, so its lists are left out");
                    this.metadata.findings.miss(orphan);
                }
                Some(())
            });
        }
    }
}
