//! Serves reads from a Raft group's in-memory rows.

use std::collections::BTreeMap;

use jindou_core::{
    history,
    model::{
        channel_info::List,
        command_position::CommandPosition,
        id::{ChannelId, Name},
        message::{Message, SharedMessage},
        room::Room,
        row::{
            ChannelRows, MessageSelector, Read, Rows, Summary, SummaryQuery, UserRows,
            size_budget::{
                MESSAGES_SIZE_MAX, STREAMS_SIZE_MAX, SUMMARIES_SIZE_MAX, SizeBudget,
                WEBHOOK_EVENTS_SIZE_MAX,
            },
        },
        stream::{StreamKey, StreamPart, StreamView},
        webhook_event::{QueuedWebhook, WebhookRecord, WebhookRow},
    },
};

use super::rows::MemoryRows;

impl MemoryRows {
    /// Serves every read but [`Read::Scan`], which is defined on encoded rows.
    pub fn read(&self, read: Read) -> Rows {
        match read {
            Read::Channel(channel) => Rows::Channel(ChannelRows {
                room: match Room::load(self, &channel) {
                    Ok(room) => room,
                    Err(error) => return Rows::Failed(error.0),
                },
                gaps: match history::load_gaps(self, &channel, &self.history(&channel)) {
                    Ok(gaps) => gaps,
                    Err(error) => return Rows::Failed(error.0),
                },
                info: self.infos.get(&channel).map(|(info, _)| *info),
                times: self.infos.get(&channel).map(|(_, times)| *times).unwrap_or_default(),
                members: self.list(&channel, List::Members),
                deny: self.list(&channel, List::Deny),
                allow: self.list(&channel, List::Allow),
                recipients: self.list(&channel, List::Recipients),
                last_seq: self.last_seq(&channel),
                history: self.history(&channel),
            }),
            Read::User(uid) => Rows::User(self.user(&uid)),
            Read::Users(uids) => Rows::Users(uids.iter().map(|uid| self.user(uid)).collect()),
            Read::Messages { channel, first, last, count_max, from_start } => {
                let mut budget = SizeBudget::new(MESSAGES_SIZE_MAX);
                let range = (first, last);
                Rows::Messages(self.messages(&channel, range, count_max, from_start, &mut budget))
            }
            Read::Summaries { uid, items } => {
                let mut budget = SizeBudget::new(SUMMARIES_SIZE_MAX);
                let summaries = items.iter();
                Rows::Summaries(
                    summaries.map(|item| self.summary(&uid, item, &mut budget)).collect(),
                )
            }
            Read::Find { channel, selectors } => {
                let mut budget = SizeBudget::new(MESSAGES_SIZE_MAX);
                let found = selectors.iter().map(|selector| self.find(&channel, selector));
                let fits = |found: &Option<SharedMessage>| {
                    found.as_ref().is_none_or(|message| budget.take(message.payload.len()))
                };
                Rows::Found(found.take_while(fits).collect())
            }
            Read::Stream(stream) => {
                let parts = self.streams.get(&stream).into_iter().flat_map(BTreeMap::values);
                let is_needed = |part: &&StreamPart| !matches!(part, StreamPart::Content { .. });
                Rows::Stream(parts.filter(is_needed).cloned().collect())
            }
            Read::Streams(streams) => {
                let mut budget = SizeBudget::new(STREAMS_SIZE_MAX);
                let views = streams.iter().map(|stream| self.stream(stream));
                Rows::Streams(views.take_while(|view| budget.take(view.size())).collect())
            }
            Read::Viewed { reader, read } => {
                history::read_viewed(self, &reader, &read, |read| self.read(read.clone()))
                    .unwrap_or_else(|e| Rows::Failed(e.0))
            }
            Read::UserViews { channel, uids, first } => {
                history::user_views(self, &channel, &uids, first)
                    .map_or_else(|e| Rows::Failed(e.0), Rows::UserViews)
            }
            Read::Plan(batch) => history::plan(self, &batch)
                .map_or_else(|e| Rows::Failed(e.0), |plan| Rows::Plan(plan.into())),
            Read::Query(query, time) => history::query(self, &query, time)
                .map_or_else(|e| Rows::Failed(e.0), |page| Rows::Page(page.into())),
            Read::Scan(_) => Rows::Failed("typed rows do not support scans".into()),
            Read::Webhooks { first, count_max, with_messages } => {
                Rows::Webhooks(self.webhook_events(first, count_max, with_messages))
            }
        }
    }

    pub(super) fn stream(&self, stream: &StreamKey) -> StreamView {
        let parts = self.streams.get(stream).into_iter().flat_map(BTreeMap::values);
        StreamView::from_parts(parts.cloned())
    }

    fn user(&self, uid: &Name) -> UserRows {
        UserRows {
            devices: self
                .devices
                .get(uid)
                .map(|devices| devices.clone().into_iter().collect())
                .unwrap_or_default(),
            conversations: self
                .conversations
                .get(uid)
                .map(|rows| {
                    rows.iter()
                        .map(|((kind, id), row)| (ChannelId::new(id.clone(), *kind), *row))
                        .collect()
                })
                .unwrap_or_default(),
            command_devices: self.command_devices.get(uid).map_or_else(Vec::new, |devices| {
                devices.iter().map(|(id, requested_ms)| (id.clone(), *requested_ms)).collect()
            }),
            command_positions: self.command_positions(uid),
        }
    }

    /// A user's device cursors, in on-disk key order.
    fn command_positions(&self, uid: &Name) -> Vec<(Name, ChannelId, CommandPosition)> {
        let all = self.command_positions.get(uid).into_iter().flatten();
        let mut positions: Vec<_> = all
            .map(|((device_id, channel), position)| (device_id.clone(), channel.clone(), *position))
            .collect();
        positions.sort_by(|(a, at_a, _), (b, at_b, _)| {
            let key = |device_id: &Name, channel: &ChannelId| (channel.kind, device_id.len());
            key(a, at_a).cmp(&key(b, at_b)).then_with(|| (a, &at_a.id).cmp(&(b, &at_b.id)))
        });
        positions
    }

    pub(super) fn last_seq(&self, channel: &ChannelId) -> u64 {
        self.messages
            .get(channel)
            .and_then(|history| history.last_key_value())
            .map_or(0, |(seq, _)| *seq)
            .max(self.history(channel).floor)
    }

    fn list(&self, channel: &ChannelId, list: List) -> Vec<(Name, i64)> {
        self.lists
            .get(&(channel.clone(), list))
            .map(|list| list.iter().map(|(uid, at)| (uid.clone(), *at)).collect())
            .unwrap_or_default()
    }

    fn messages(
        &self,
        channel: &ChannelId,
        (first, last): (u64, u64),
        count_max: usize,
        from_start: bool,
        budget: &mut SizeBudget,
    ) -> Vec<SharedMessage> {
        let first = first.max(self.history(channel).floor.saturating_add(1));
        let Some(history) = self.messages.get(channel).filter(|_| first <= last) else {
            return Vec::new();
        };
        let range = history.range(first..=last).map(|(_, message)| message);
        let fits = |message: &&SharedMessage| budget.take(message.payload.len());
        if from_start {
            range.take(count_max).take_while(fits).cloned().collect()
        } else {
            let cut = range.rev().take(count_max).take_while(fits);
            let mut messages: Vec<_> = cut.cloned().collect();
            messages.reverse();
            messages
        }
    }

    fn find(&self, channel: &ChannelId, selector: &MessageSelector) -> Option<SharedMessage> {
        let history = self.messages.get(channel)?;
        let floor = self.history(channel).floor;
        let mut messages = history.values().filter(|message| message.seq > floor);
        match selector {
            MessageSelector::Seq(seq) => history.get(seq).filter(|_| *seq > floor),
            MessageSelector::Id(id) => messages.find(|message| message.id == *id),
            MessageSelector::Newest(number) => {
                messages.rfind(|message| message.client_msg_no == *number)
            }
            MessageSelector::Oldest(number) => {
                messages.find(|message| message.client_msg_no == *number)
            }
        }
        .cloned()
    }

    fn webhook_events(&self, first: u64, count_max: usize, contents: bool) -> Vec<QueuedWebhook> {
        let mut budget = SizeBudget::new(WEBHOOK_EVENTS_SIZE_MAX);
        let stored = |(number, row): (&u64, &WebhookRow)| {
            let record = WebhookRecord::decode(&row.record).ok();
            let (message, is_trimmed) = match &record {
                Some(WebhookRecord::Stored { channel, seq, .. }) if contents => {
                    let message = self.messages.get(channel).and_then(|all| all.get(seq));
                    (message.cloned(), *seq <= self.history(channel).floor)
                }
                _ => (None, false),
            };
            let payload_size = message.as_ref().map_or(0, |message| message.payload.len());
            let (number, total, time_ms) = (*number, row.total, row.time_ms);
            budget.take(payload_size + row.record.len()).then_some(QueuedWebhook {
                number,
                total,
                time_ms,
                record,
                message,
                is_trimmed,
            })
        };
        self.webhook_events.range(first..).take(count_max).map_while(stored).collect()
    }

    fn summary(&self, uid: &Name, query: &SummaryQuery, budget: &mut SizeBudget) -> Summary {
        let channel = &query.channel;
        let range = (query.after.saturating_add(1), u64::MAX);
        let recents = if query.is_metadata_only() {
            let count_max = query.count_max.min(1);
            let last = self.messages(channel, range, count_max, false, &mut SizeBudget::new(0));
            last.iter().map(|m| Message::outline(channel, m.seq, m.id, m.timestamp)).collect()
        } else {
            self.messages(channel, range, query.count_max, false, budget)
                .into_iter()
                .rev()
                .collect()
        };
        let summary = Summary { last_seq: self.last_seq(channel), recents, ..Summary::default() };
        let stored = || self.sent.get(&(channel.clone(), uid.clone())).copied();
        let own_seq = summary.implied_own_seq(uid, query).or_else(stored).unwrap_or(0);
        Summary { own_seq, ..summary }
    }
}
