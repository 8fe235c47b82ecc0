//! The in-memory rows of one Raft group.

use std::collections::{BTreeMap, btree_map::Entry};

use bytes::Bytes;
use jindou_core::{
    channel_info::{ChannelInfo, List},
    id::{ChannelId, LogId, Name, SlotId},
    message::SharedMessage,
    notice::{NoticeHead, NoticeRow},
    position::CommandPosition,
    row::{Conversation, Dated, DedupeRecord, Device, Row, SlotRows, Times},
    stream::{StreamKey, StreamPart},
};

use crate::{keyspace, state::OpenedSlot};

#[derive(Clone, Default)]
pub(super) struct Slot {
    pub(super) applied: Option<LogId>,
    pub(super) synced: Option<LogId>,
    pub(super) membership: Option<Bytes>,
    pub(super) messages: BTreeMap<ChannelId, BTreeMap<u64, SharedMessage>>,
    pub(super) sent: BTreeMap<(ChannelId, Name), u64>,
    pub(super) infos: BTreeMap<ChannelId, (ChannelInfo, Times)>,
    pub(super) lists: BTreeMap<(ChannelId, List), BTreeMap<Name, i64>>,
    pub(super) devices: BTreeMap<Name, BTreeMap<u8, Device>>,
    pub(super) conversations: BTreeMap<Name, BTreeMap<(u8, Name), Conversation>>,
    pub(super) command_devices: BTreeMap<Name, BTreeMap<Name, i64>>,
    pub(super) command_positions: BTreeMap<Name, BTreeMap<(Name, ChannelId), CommandPosition>>,
    pub(super) dedupe: BTreeMap<u64, Vec<DedupeRecord>>,
    pub(super) outbox: BTreeMap<(SlotId, u64), Bytes>,
    pub(super) received: BTreeMap<SlotId, u64>,
    pub(super) cluster: BTreeMap<String, Bytes>,
    /// Keyed by stream, then by encoded part key.
    pub(super) streams: BTreeMap<StreamKey, BTreeMap<Vec<u8>, StreamPart>>,
    pub(super) dated: Vec<(Dated, i64)>,
    pub(super) notices: BTreeMap<u64, NoticeRow>,
    pub(super) notice_head: Option<NoticeHead>,
}

impl Slot {
    pub(super) fn perform(&mut self, row: Row) {
        match row {
            Row::Message(message) => {
                self.messages
                    .entry(message.channel.clone())
                    .or_default()
                    .insert(message.seq, message);
            }
            Row::Sent { channel, uid, seq } => {
                self.sent.insert((channel, uid), seq);
            }
            Row::Info { channel, info, times } => {
                self.infos.insert(channel, (info, times));
            }
            Row::ListItem { channel, list, uid, added_ms } => {
                set(self.lists.entry((channel, list)).or_default().entry(uid), added_ms)
            }
            Row::Device { uid, device_flag, device } => {
                self.devices.entry(uid).or_default().insert(device_flag, device);
            }
            Row::Conversation { uid, channel, conversation } => {
                let of_user = self.conversations.entry(uid).or_default();
                set(of_user.entry((channel.kind, channel.id)), conversation);
            }
            Row::CommandDevice { uid, device_id, asked_ms } => {
                set(self.command_devices.entry(uid).or_default().entry(device_id), asked_ms);
            }
            Row::CommandPosition { uid, device_id, channel, position } => {
                let of_user = self.command_positions.entry(uid).or_default();
                set(of_user.entry((device_id, channel)), position);
            }
            Row::Dedupe { index, records } => set(self.dedupe.entry(index), records),
            Row::Outbox { target, index, changes } => {
                set(self.outbox.entry((target, index)), changes)
            }
            Row::Received { source, index } => {
                self.received.insert(source, index);
            }
            Row::ClusterKey { key, value } => {
                self.cluster.insert(key, value);
            }
            Row::NoClusterKey { key } => {
                self.cluster.remove(&key);
            }
            Row::Membership(membership) => self.membership = Some(membership),
            Row::Stream { stream, part } => {
                // Keys that cannot be encoded are rejected when rows are serialized.
                if let Ok(key) = keyspace::stream::key(SlotId(0), &stream, &part) {
                    self.streams.entry(stream).or_default().insert(key, part);
                }
            }
            Row::Dated { what, created_ns } => {
                let row = (what, created_ns);
                if !self.dated.contains(&row) {
                    self.dated.push(row);
                }
            }
            Row::Notice { number, row } => set(self.notices.entry(number), row),
            Row::NoticeHead(head) => self.notice_head = Some(head),
        }
    }

    pub(super) fn opened(&self) -> OpenedSlot {
        OpenedSlot {
            rows: SlotRows {
                applied: self.applied,
                dedupe: self.dedupe.clone().into_iter().collect(),
                outbox: self
                    .outbox
                    .iter()
                    .map(|((target, index), changes)| (*target, *index, changes.clone()))
                    .collect(),
                received: self.received.clone().into_iter().collect(),
                cluster: self.cluster.clone().into_iter().collect(),
                notices: self.notice_head.unwrap_or_default(),
            },
            membership: self.membership.clone(),
        }
    }
}

fn set<K: Ord, V>(entry: Entry<'_, K, V>, value: Option<V>) {
    match (entry, value) {
        (Entry::Occupied(mut old), Some(value)) => {
            old.insert(value);
        }
        (Entry::Occupied(old), None) => {
            old.remove();
        }
        (Entry::Vacant(hole), Some(value)) => {
            hole.insert(value);
        }
        (Entry::Vacant(_), None) => {}
    }
}
