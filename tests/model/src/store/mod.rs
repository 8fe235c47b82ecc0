//! A mock state store. Rows are kept in sorted maps, so that stores can be compared.

mod history;

use std::{collections::BTreeMap, ops::RangeInclusive};

use jindou_core::{
    history::{plan, query, read_viewed},
    model::{
        change::HistoryState,
        channel_info::{ChannelInfo, List},
        command_position::CommandPosition,
        id::{ChannelId, LogId, Name, RaftGroupId},
        message::SharedMessage,
        room::Room,
        row::{
            ChannelRows, Conversation, DedupeRecord, Device, MessageSelector, Persist,
            RaftGroupRows, Read, Row, Rows, Summary, Timestamps, UserRows,
        },
        stream::{StreamKey, StreamPart, StreamView},
        webhook_event::{QueuedWebhook, WebhookQueueHead, WebhookRecord, WebhookRow},
    },
};

/// The rows of all Raft groups.
#[derive(Clone, Default, Debug, PartialEq)]
pub struct Store {
    applied: BTreeMap<RaftGroupId, LogId>,
    pub messages: BTreeMap<(ChannelId, u64), SharedMessage>,
    sent: BTreeMap<(ChannelId, Name), u64>,
    infos: BTreeMap<ChannelId, ChannelInfo>,
    lists: BTreeMap<(ChannelId, List, Name), i64>,
    devices: BTreeMap<(Name, u8), Device>,
    pub conversations: BTreeMap<(Name, ChannelId), Conversation>,
    pub command_devices: BTreeMap<(Name, Name), i64>,
    command_positions: BTreeMap<(Name, Name, ChannelId), CommandPosition>,
    dedupe: BTreeMap<(RaftGroupId, u64), Vec<DedupeRecord>>,
    pub outbox: BTreeMap<(RaftGroupId, RaftGroupId, u64), bytes::Bytes>,
    received: BTreeMap<(RaftGroupId, RaftGroupId), u64>,
    cluster: BTreeMap<(RaftGroupId, String), bytes::Bytes>,
    /// Keyed by stream, row kind, substream and part number.
    streams: BTreeMap<(StreamKey, u8, Name, u32), StreamPart>,
    pub webhooks: BTreeMap<(RaftGroupId, u64), WebhookRow>,
    pub webhook_heads: BTreeMap<RaftGroupId, WebhookQueueHead>,
    pub histories: BTreeMap<ChannelId, HistoryState>,
    pub extras: BTreeMap<(ChannelId, bytes::Bytes), bytes::Bytes>,
    /// The Raft group of each channel that scans may list.
    raft_groups: BTreeMap<ChannelId, RaftGroupId>,
}

impl Store {
    pub fn persist(&mut self, persist: Persist) {
        let raft_group = persist.raft_group;
        self.applied.insert(raft_group, persist.applied);
        for row in persist.rows {
            if let Row::ListItem { channel, .. }
            | Row::HistoryState { channel, .. }
            | Row::Stream { stream: StreamKey { channel, .. }, .. }
            | Row::Extra { channel, .. } = &row
            {
                self.raft_groups.insert(channel.clone(), raft_group);
            }
            match row {
                Row::Message(m) => {
                    assert!(m.seq > self.history(&m.channel).floor, "G2: a trimmed seq was reused");
                    self.raft_groups.insert(m.channel.clone(), raft_group);
                    let old = self.messages.insert((m.channel.clone(), m.seq), m);
                    assert!(old.is_none(), "G2: a seq was assigned twice");
                }
                Row::Sent { channel, uid, seq } => {
                    self.sent.insert((channel, uid), seq);
                }
                Row::Info { channel, info, .. } => {
                    self.infos.insert(channel, info);
                }
                Row::ListItem { channel, list, uid, added_ms } => match added_ms {
                    Some(ms) => {
                        self.lists.insert((channel, list, uid), ms);
                    }
                    None => {
                        self.lists.remove(&(channel, list, uid));
                    }
                },
                Row::Device { uid, device_flag, device } => {
                    self.devices.insert((uid, device_flag), device);
                }
                Row::Conversation { uid, channel, conversation } => match conversation {
                    Some(row) => {
                        self.conversations.insert((uid, channel), row);
                    }
                    None => {
                        self.conversations.remove(&(uid, channel));
                    }
                },
                Row::CommandDevice { uid, device_id, requested_ms } => match requested_ms {
                    Some(requested_ms) => {
                        self.command_devices.insert((uid, device_id), requested_ms);
                    }
                    None => {
                        self.command_devices.remove(&(uid, device_id));
                    }
                },
                Row::CommandPosition { uid, device_id, channel, position } => match position {
                    Some(position) => {
                        self.command_positions.insert((uid, device_id, channel), position);
                    }
                    None => {
                        self.command_positions.remove(&(uid, device_id, channel));
                    }
                },
                Row::Dedupe { index, records } => match records {
                    Some(records) => {
                        self.dedupe.insert((raft_group, index), records);
                    }
                    None => {
                        self.dedupe.remove(&(raft_group, index));
                    }
                },
                Row::Outbox { target, index, changes } => match changes {
                    Some(row) => {
                        self.outbox.insert((raft_group, target, index), row);
                    }
                    None => {
                        self.outbox.remove(&(raft_group, target, index));
                    }
                },
                Row::Received { source, index } => {
                    self.received.insert((raft_group, source), index);
                }
                Row::ClusterKey { key, value } => {
                    self.cluster.insert((raft_group, key), value);
                }
                Row::DeleteClusterKey { key } => {
                    self.cluster.remove(&(raft_group, key));
                }
                Row::Membership(_) | Row::TimeIndex { .. } | Row::DeleteTimeIndex { .. } => {}
                Row::HistoryState { channel, state } => {
                    self.histories.insert(channel, state);
                }
                Row::Extra { channel, key, value: Some(value) } => {
                    self.extras.insert((channel, key), value);
                }
                Row::Extra { channel, key, value: None } => {
                    self.extras.remove(&(channel, key));
                }
                Row::ReplaceMessage(new) => {
                    let old = self.messages.get_mut(&(new.channel.clone(), new.seq));
                    if let Some(old) = old.filter(|old| old.id == new.id) {
                        *old = new;
                    }
                }
                Row::DeleteMessages { channel, after, through } => {
                    self.messages
                        .retain(|(of, seq), _| *of != channel || *seq <= after || *seq > through);
                }
                Row::DeleteStream(stream) => self.streams.retain(|(of, ..), _| *of != stream),
                Row::DeleteDevice { uid, device_flag } => {
                    self.devices.remove(&(uid, device_flag));
                }
                Row::Stream { stream, part } => {
                    let (piece, substream, number) = part_key(&part);
                    self.streams.insert((stream, piece, substream, number), part);
                }
                Row::Webhook { number, row } => match row {
                    Some(row) => {
                        self.webhooks.insert((raft_group, number), row);
                    }
                    None => {
                        self.webhooks.remove(&(raft_group, number));
                    }
                },
                Row::WebhookQueueHead(head) => {
                    self.webhook_heads.insert(raft_group, head);
                }
            }
        }
    }

    pub fn open(&self, raft_group: RaftGroupId) -> RaftGroupRows {
        RaftGroupRows {
            applied: self.applied.get(&raft_group).copied(),
            dedupe: of_raft_group(&self.dedupe, raft_group).map(|(i, r)| (i, r.clone())).collect(),
            outbox: self
                .outbox
                .iter()
                .filter(|((source, ..), _)| *source == raft_group)
                .map(|((_, target, index), row)| (*target, *index, row.clone()))
                .collect(),
            received: of_raft_group(&self.received, raft_group).map(|(s, i)| (s, *i)).collect(),
            cluster: self
                .cluster
                .iter()
                .filter(|((of, _), _)| *of == raft_group)
                .map(|((_, key), value)| (key.clone(), value.clone()))
                .collect(),
            webhook_queue: self.webhook_heads.get(&raft_group).copied().unwrap_or_default(),
        }
    }

    pub fn read(&self, raft_group: RaftGroupId, read: &Read) -> Rows {
        match read {
            Read::Webhooks { first, count_max, .. } => {
                let range = (raft_group, *first)..=(raft_group, u64::MAX);
                let stored =
                    self.webhooks.range(range).take(*count_max).map(|((_, number), row)| {
                        let record = WebhookRecord::decode(&row.record).ok();
                        let message = match &record {
                            Some(WebhookRecord::Stored { channel, seq, .. }) => {
                                self.messages.get(&(channel.clone(), *seq)).cloned()
                            }
                            _ => None,
                        };
                        let (number, total, time_ms) = (*number, row.total, row.time_ms);
                        QueuedWebhook { number, total, time_ms, record, message }
                    });
                Rows::Webhooks(stored.collect())
            }
            Read::Channel(channel) => Rows::Channel(ChannelRows {
                room: match Room::load(&self.view(raft_group), channel) {
                    Ok(room) => room,
                    Err(error) => return Rows::Failed(error.0),
                },
                info: self.infos.get(channel).copied(),
                times: Timestamps::default(),
                members: self.list(channel, List::Members),
                deny: self.list(channel, List::Deny),
                allow: self.list(channel, List::Allow),
                recipients: self.list(channel, List::Recipients),
                last_seq: self.last_seq(channel),
                history: self.history(channel),
            }),
            Read::Viewed { reader, read } => {
                read_viewed(&self.view(raft_group), reader, read, |read| {
                    self.read(raft_group, read)
                })
                .unwrap_or_else(|e| Rows::Failed(e.0))
            }
            Read::Plan(batch) => plan(&self.view(raft_group), batch)
                .map_or_else(|e| Rows::Failed(e.0), |plan| Rows::Plan(plan.into())),
            Read::Query(request, time) => query(&self.view(raft_group), request, *time)
                .map_or_else(|e| Rows::Failed(e.0), |page| Rows::Page(page.into())),
            Read::User(uid) => Rows::User(self.user(uid)),
            Read::Users(uids) => Rows::Users(uids.iter().map(|uid| self.user(uid)).collect()),
            Read::Scan(_) => Rows::Failed("the mock store does not support scans".into()),
            Read::Messages { channel, first, last, count_max, from_start } => {
                let all: Vec<_> = self.visible(channel, *first..=*last).collect();
                let count = all.len().min(*count_max);
                let part = if *from_start { &all[..count] } else { &all[all.len() - count..] };
                Rows::Messages(part.to_vec())
            }
            Read::Find { channel, selectors } => {
                Rows::Found(selectors.iter().map(|selector| self.find(channel, selector)).collect())
            }
            Read::Stream(stream) => {
                let parts = self.parts(stream);
                let is_needed = |part: &StreamPart| !matches!(part, StreamPart::Content { .. });
                Rows::Stream(parts.filter(is_needed).collect())
            }
            Read::Streams(streams) => {
                Rows::Streams(streams.iter().map(|stream| self.stream(stream)).collect())
            }
            Read::Summaries { uid, items } => Rows::Summaries(
                items
                    .iter()
                    .map(|item| Summary {
                        last_seq: self.last_seq(&item.channel),
                        own_seq: self
                            .sent
                            .get(&(item.channel.clone(), uid.clone()))
                            .copied()
                            .unwrap_or(0),
                        recents: self
                            .visible(&item.channel, item.after.saturating_add(1)..=u64::MAX)
                            .rev()
                            .take(item.count_max)
                            .collect(),
                        ..Summary::default()
                    })
                    .collect(),
            ),
        }
    }

    fn user(&self, uid: &Name) -> UserRows {
        UserRows {
            devices: self
                .devices
                .iter()
                .filter(|((owner, _), _)| owner == uid)
                .map(|((_, flag), device)| (*flag, device.clone()))
                .collect(),
            conversations: self
                .conversations
                .iter()
                .filter(|((owner, _), _)| owner == uid)
                .map(|((_, channel), row)| (channel.clone(), *row))
                .collect(),
            command_devices: self
                .command_devices
                .iter()
                .filter(|((owner, _), _)| owner == uid)
                .map(|((_, device_id), requested_ms)| (device_id.clone(), *requested_ms))
                .collect(),
            command_positions: self
                .command_positions
                .iter()
                .filter(|((owner, ..), _)| owner == uid)
                .map(|((_, id, channel), position)| (id.clone(), channel.clone(), *position))
                .collect(),
        }
    }

    fn find(&self, channel: &ChannelId, selector: &MessageSelector) -> Option<SharedMessage> {
        let mut all = self.visible(channel, 0..=u64::MAX);
        match selector {
            MessageSelector::Seq(seq) => all.find(|m| m.seq == *seq),
            MessageSelector::Id(id) => all.find(|m| m.id == *id),
            MessageSelector::Newest(number) => all.rfind(|m| m.client_msg_no == *number),
            MessageSelector::Oldest(number) => all.find(|m| m.client_msg_no == *number),
        }
    }

    pub fn history(&self, channel: &ChannelId) -> HistoryState {
        self.histories.get(channel).copied().unwrap_or_default()
    }

    fn stored<'a>(
        &'a self,
        channel: &ChannelId,
        seqs: RangeInclusive<u64>,
    ) -> impl DoubleEndedIterator<Item = SharedMessage> + use<'a> {
        let keys = (channel.clone(), *seqs.start())..=(channel.clone(), *seqs.end());
        let range = (!keys.is_empty()).then(|| self.messages.range(keys));
        range.into_iter().flatten().map(|(_, message)| message.clone())
    }

    /// The stored messages above the floor.
    fn visible(
        &self,
        channel: &ChannelId,
        seqs: RangeInclusive<u64>,
    ) -> impl DoubleEndedIterator<Item = SharedMessage> {
        let floor = self.history(channel).floor;
        self.stored(channel, seqs).filter(move |message| message.seq > floor)
    }

    fn parts(&self, stream: &StreamKey) -> impl Iterator<Item = StreamPart> {
        let first = (stream.clone(), 0, Name::from(""), 0);
        let of_stream = self.streams.range(first..).take_while(|((s, ..), _)| s == stream);
        of_stream.map(|(_, part)| part.clone()).collect::<Vec<_>>().into_iter()
    }

    pub fn stream(&self, stream: &StreamKey) -> StreamView {
        StreamView::from_parts(self.parts(stream))
    }

    fn list(&self, channel: &ChannelId, list: List) -> Vec<(Name, i64)> {
        self.lists
            .iter()
            .filter(|((c, l, _), _)| c == channel && *l == list)
            .map(|((_, _, uid), ms)| (uid.clone(), *ms))
            .collect()
    }

    pub fn last_seq(&self, channel: &ChannelId) -> u64 {
        let last = self.visible(channel, 0..=u64::MAX).next_back();
        last.map_or(self.history(channel).floor, |message| message.seq)
    }
}

fn part_key(part: &StreamPart) -> (u8, Name, u32) {
    match part {
        StreamPart::Head(_) => (0, "".into(), 0),
        StreamPart::Substream { key, .. } => (1, key.clone(), 0),
        StreamPart::Text { key, number, .. } => (2, key.clone(), *number),
        StreamPart::Content { key, is_live, .. } => (3, key.clone(), u32::from(*is_live)),
    }
}

fn of_raft_group<K: Copy, V>(
    map: &BTreeMap<(RaftGroupId, K), V>,
    raft_group: RaftGroupId,
) -> impl Iterator<Item = (K, &V)>
where
    (RaftGroupId, K): Ord,
{
    map.iter().filter(move |((s, _), _)| *s == raft_group).map(|((_, key), value)| (*key, value))
}
