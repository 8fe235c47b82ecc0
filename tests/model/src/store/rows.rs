//! The in-memory rows of one Raft group.

use std::collections::{BTreeMap, btree_map::Entry};

use bytes::Bytes;
use jindou_core::model::{
    change::HistoryState,
    channel_info::{ChannelInfo, List},
    command_position::CommandPosition,
    id::{ChannelId, LogId, Name, RaftGroupId},
    message::SharedMessage,
    row::{Conversation, DedupeRecord, Device, RaftGroupRows, Row, TimeIndexed, Timestamps},
    stream::{StreamKey, StreamPart},
    webhook_event::{WebhookQueueHead, WebhookRow},
};

/// The position of a part within its stream, in on-disk key order.
type PartKey = (u8, usize, Name, u32);

/// The applied state of one Raft group.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MemoryRows {
    pub applied: Option<LogId>,
    pub membership: Option<Bytes>,
    pub messages: BTreeMap<ChannelId, BTreeMap<u64, SharedMessage>>,
    pub sent: BTreeMap<(ChannelId, Name), u64>,
    pub infos: BTreeMap<ChannelId, (ChannelInfo, Timestamps)>,
    pub lists: BTreeMap<(ChannelId, List), BTreeMap<Name, i64>>,
    pub devices: BTreeMap<Name, BTreeMap<u8, Device>>,
    pub conversations: BTreeMap<Name, BTreeMap<(u8, Name), Conversation>>,
    pub command_devices: BTreeMap<Name, BTreeMap<Name, i64>>,
    pub command_positions: BTreeMap<Name, BTreeMap<(Name, ChannelId), CommandPosition>>,
    pub dedupe: BTreeMap<u64, Vec<DedupeRecord>>,
    pub outbox: BTreeMap<(RaftGroupId, u64), Bytes>,
    pub received: BTreeMap<RaftGroupId, u64>,
    pub cluster: BTreeMap<String, Bytes>,
    pub streams: BTreeMap<StreamKey, BTreeMap<PartKey, StreamPart>>,
    pub creation_times: Vec<(TimeIndexed, i64)>,
    pub webhook_events: BTreeMap<u64, WebhookRow>,
    pub webhook_queue_head: Option<WebhookQueueHead>,
    pub histories: BTreeMap<ChannelId, HistoryState>,
    pub extras: BTreeMap<(ChannelId, Bytes), Bytes>,
}

impl MemoryRows {
    pub fn apply(&mut self, row: Row) {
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
            Row::CommandDevice { uid, device_id, requested_ms } => {
                set(self.command_devices.entry(uid).or_default().entry(device_id), requested_ms);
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
            Row::DeleteClusterKey { key } => {
                self.cluster.remove(&key);
            }
            Row::Membership(membership) => self.membership = Some(membership),
            Row::Stream { stream, part } => {
                self.streams.entry(stream).or_default().insert(part_key(&part), part);
            }
            Row::TimeIndex { target: what, created_ns } => {
                let row = (what, created_ns);
                if !self.creation_times.contains(&row) {
                    self.creation_times.push(row);
                }
            }
            Row::Webhook { number, row } => set(self.webhook_events.entry(number), row),
            Row::WebhookQueueHead(head) => self.webhook_queue_head = Some(head),
            Row::HistoryState { channel, state } => set(self.histories.entry(channel), Some(state)),
            Row::Extra { channel, key, value } => set(self.extras.entry((channel, key)), value),
            Row::ReplaceMessage(new) => {
                let old = self.messages.get_mut(&new.channel).and_then(|all| all.get_mut(&new.seq));
                if let Some(old) = old.filter(|old| old.id == new.id) {
                    *old = new;
                }
            }
            Row::DeleteMessages { channel, after, through } => {
                if let Some(all) = self.messages.get_mut(&channel) {
                    all.retain(|seq, _| *seq <= after || *seq > through);
                }
            }
            Row::DeleteStream(stream) => set(self.streams.entry(stream), None),
            Row::DeleteDevice { uid, device_flag } => {
                self.devices.entry(uid).or_default().remove(&device_flag);
            }
            Row::DeleteTimeIndex { target, created_ns } => {
                self.creation_times.retain(|(other, at)| (other, *at) != (&target, created_ns));
            }
        }
    }

    /// Everything but the applied position.
    pub fn rows(&self) -> impl Iterator<Item = Row> {
        let messages = self.messages.values().flat_map(BTreeMap::values);
        messages
            .map(|message| Row::Message(message.clone()))
            .chain(self.sent.iter().map(|((channel, uid), seq)| Row::Sent {
                channel: channel.clone(),
                uid: uid.clone(),
                seq: *seq,
            }))
            .chain(self.infos.iter().map(|(channel, (info, times))| Row::Info {
                channel: channel.clone(),
                info: *info,
                times: *times,
            }))
            .chain(self.lists.iter().flat_map(|((channel, list), items)| {
                items.iter().map(|(uid, added_ms)| Row::ListItem {
                    channel: channel.clone(),
                    list: *list,
                    uid: uid.clone(),
                    added_ms: Some(*added_ms),
                })
            }))
            .chain(self.devices.iter().flat_map(|(uid, devices)| {
                devices.iter().map(|(device_flag, device)| Row::Device {
                    uid: uid.clone(),
                    device_flag: *device_flag,
                    device: device.clone(),
                })
            }))
            .chain(self.conversations.iter().flat_map(|(uid, rows)| {
                rows.iter().map(|((kind, id), row)| Row::Conversation {
                    uid: uid.clone(),
                    channel: ChannelId::new(id.clone(), *kind),
                    conversation: Some(*row),
                })
            }))
            .chain(self.command_devices.iter().flat_map(|(uid, devices)| {
                devices.iter().map(|(device_id, requested_ms)| Row::CommandDevice {
                    uid: uid.clone(),
                    device_id: device_id.clone(),
                    requested_ms: Some(*requested_ms),
                })
            }))
            .chain(self.command_positions.iter().flat_map(|(uid, positions)| {
                positions.iter().map(|((device_id, channel), position)| Row::CommandPosition {
                    uid: uid.clone(),
                    device_id: device_id.clone(),
                    channel: channel.clone(),
                    position: Some(*position),
                })
            }))
            .chain(self.dedupe.iter().map(|(index, records)| Row::Dedupe {
                index: *index,
                records: Some(records.clone()),
            }))
            .chain(self.outbox.iter().map(|(key, changes)| Row::Outbox {
                target: key.0,
                index: key.1,
                changes: Some(changes.clone()),
            }))
            .chain(
                self.received
                    .iter()
                    .map(|(source, index)| Row::Received { source: *source, index: *index }),
            )
            .chain(
                self.cluster
                    .iter()
                    .map(|(key, value)| Row::ClusterKey { key: key.clone(), value: value.clone() }),
            )
            .chain(self.streams.iter().flat_map(|(stream, parts)| {
                parts
                    .values()
                    .map(|part| Row::Stream { stream: stream.clone(), part: part.clone() })
            }))
            .chain(self.membership.clone().map(Row::Membership))
            .chain(self.creation_times.iter().map(|(what, created_ns)| Row::TimeIndex {
                target: what.clone(),
                created_ns: *created_ns,
            }))
            .chain(self.histories.iter().map(|(channel, state)| Row::HistoryState {
                channel: channel.clone(),
                state: *state,
            }))
            .chain(self.extras.iter().map(|((channel, key), value)| Row::Extra {
                channel: channel.clone(),
                key: key.clone(),
                value: Some(value.clone()),
            }))
            .chain(self.webhook_queue_head.map(Row::WebhookQueueHead))
            .chain(
                self.webhook_events
                    .iter()
                    .map(|(number, row)| Row::Webhook { number: *number, row: Some(row.clone()) }),
            )
    }

    pub(super) fn history(&self, channel: &ChannelId) -> HistoryState {
        self.histories.get(channel).copied().unwrap_or_default()
    }

    /// The rows that a shard needs to open the Raft group.
    pub fn opened(&self) -> RaftGroupRows {
        RaftGroupRows {
            applied: self.applied,
            dedupe: self.dedupe.clone().into_iter().collect(),
            outbox: self
                .outbox
                .iter()
                .map(|((target, index), changes)| (*target, *index, changes.clone()))
                .collect(),
            received: self.received.clone().into_iter().collect(),
            cluster: self.cluster.clone().into_iter().collect(),
            webhook_queue: self.webhook_queue_head.unwrap_or_default(),
        }
    }
}

fn part_key(part: &StreamPart) -> PartKey {
    match part {
        StreamPart::Head(_) => (0, 0, "".into(), 0),
        StreamPart::Substream { key, .. } => (1, 0, key.clone(), 0),
        StreamPart::Text { key, number, .. } => (2, key.len(), key.clone(), *number),
        StreamPart::Content { key, is_live, .. } => {
            (3, key.len(), key.clone(), u32::from(*is_live))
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
        (Entry::Vacant(vacant), Some(value)) => {
            vacant.insert(value);
        }
        (Entry::Vacant(_), None) => {}
    }
}
