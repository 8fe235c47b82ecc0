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

use crate::{keyspace, state::OpenedRaftGroup};

#[derive(Clone, Default)]
pub(super) struct MemoryRows {
    pub(super) applied: Option<LogId>,
    pub(super) synced: Option<LogId>,
    pub(super) membership: Option<Bytes>,
    pub(super) messages: BTreeMap<ChannelId, BTreeMap<u64, SharedMessage>>,
    pub(super) sent: BTreeMap<(ChannelId, Name), u64>,
    pub(super) infos: BTreeMap<ChannelId, (ChannelInfo, Timestamps)>,
    pub(super) lists: BTreeMap<(ChannelId, List), BTreeMap<Name, i64>>,
    pub(super) devices: BTreeMap<Name, BTreeMap<u8, Device>>,
    pub(super) conversations: BTreeMap<Name, BTreeMap<(u8, Name), Conversation>>,
    pub(super) command_devices: BTreeMap<Name, BTreeMap<Name, i64>>,
    pub(super) command_positions: BTreeMap<Name, BTreeMap<(Name, ChannelId), CommandPosition>>,
    pub(super) dedupe: BTreeMap<u64, Vec<DedupeRecord>>,
    pub(super) outbox: BTreeMap<(RaftGroupId, u64), Bytes>,
    pub(super) received: BTreeMap<RaftGroupId, u64>,
    pub(super) cluster: BTreeMap<String, Bytes>,
    /// Keyed by stream, then by encoded part key.
    pub(super) streams: BTreeMap<StreamKey, BTreeMap<Vec<u8>, StreamPart>>,
    pub(super) creation_times: Vec<(TimeIndexed, i64)>,
    pub(super) webhook_events: BTreeMap<u64, WebhookRow>,
    pub(super) webhook_queue_head: Option<WebhookQueueHead>,
    pub(super) histories: BTreeMap<ChannelId, HistoryState>,
    pub(super) extras: BTreeMap<(ChannelId, Bytes), Bytes>,
}

impl MemoryRows {
    pub(super) fn apply(&mut self, row: Row) {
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
                // Keys that cannot be encoded are rejected when rows are serialized.
                if let Ok(key) = keyspace::stream::key(RaftGroupId(0), &stream, &part) {
                    self.streams.entry(stream).or_default().insert(key, part);
                }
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

    pub(super) fn history(&self, channel: &ChannelId) -> HistoryState {
        self.histories.get(channel).copied().unwrap_or_default()
    }

    pub(super) fn opened(&self) -> OpenedRaftGroup {
        OpenedRaftGroup {
            rows: RaftGroupRows {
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
        (Entry::Vacant(vacant), Some(value)) => {
            vacant.insert(value);
        }
        (Entry::Vacant(_), None) => {}
    }
}
