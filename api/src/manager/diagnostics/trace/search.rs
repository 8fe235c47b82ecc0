//! Finds the stored messages and rejected sends that an operator describes, and says what a search can have missed.

use std::cmp::Reverse;

use futures::future::join;
use jindou_core::{
    model::{
        change::{Page, Query},
        channel_info::kind,
        id::{ChannelId, MESSAGE_EPOCH_MS, NodeId, command_channel, message_time_ms},
        message::SharedMessage,
        rejection::{RejectedSend, RejectionFilter},
        scan::MessageFilter,
    },
    request::Request,
};

use super::{
    evidence::Evidence,
    rejections, sentences as s,
    statement::{Answer, Outcome, Statement, Value, say},
};
use crate::{
    backend::change::error::unexpected,
    manager::search::messages::{
        self, Found, MessageQuery, first_from, named_channels, search_all, search_channel,
    },
    protocol::response::ApiError,
    request::ApiRequest,
    state::ApiState,
};

/// The results of a search by ID or `client_msg_no`. Several messages may share either.
const EXACT_MAX: usize = 5;
/// The results of any other search.
const NEARBY_MAX: usize = 20;
/// How far from the given time a message may be.
const TOLERANCE_S: i64 = 12 * 3_600;
/// A send waits at most this long between getting its ID and being stored.
const ID_AGE_MAX_MS: i64 = 60_000;

pub(super) struct Search {
    filter: MessageFilter,
    /// `None` for all channels.
    channels: Option<Vec<ChannelId>>,
    /// The name and type as they were given.
    named: ChannelId,
    /// Unix seconds.
    time: Option<i64>,
}

pub(super) struct Results {
    /// Newest first, as are the rejections.
    pub(super) messages: Vec<SharedMessage>,
    pub(super) rejected: Vec<(NodeId, RejectedSend)>,
    pub(super) errors: Vec<String>,
    pub(super) summary: Answer,
}

/// A channel whose oldest messages are gone.
struct Trimmed {
    channel: ChannelId,
    floor: u64,
    /// The time of the oldest remaining message, in Unix ms.
    oldest_ms: Option<i64>,
}

/// The lowest ID of a message that was received at this Unix second.
fn first_id_at(time: i64) -> i64 {
    time.saturating_mul(1000).saturating_sub(MESSAGE_EPOCH_MS).saturating_mul(1 << 22)
}

/// The seq from which a channel's messages are at least as new as `time`, by bisection.
async fn seq_at(
    api: &ApiState,
    channel: &ChannelId,
    last_seq: u64,
    time: i64,
) -> Result<u64, ApiError> {
    let (mut low, mut high) = (1, last_seq.saturating_add(1));
    while low < high {
        let middle = u64::midpoint(low, high);
        match first_from(api, channel, middle).await? {
            Some(message) if message.timestamp < time => low = message.seq.saturating_add(1),
            Some(_) | None => high = middle,
        }
    }
    Ok(low)
}

/// Whether the send was retried with success, or was stored despite its failure.
fn was_stored(send: &RejectedSend, messages: &[SharedMessage]) -> bool {
    messages.iter().any(|message| {
        let is_retry = !send.client_msg_no.is_empty()
            && message.client_msg_no == send.client_msg_no
            && message.from == send.from
            && send.channel.as_ref() == Some(&message.channel);
        is_retry || message.id == send.message_id
    })
}

impl Search {
    pub(super) async fn read(api: &ApiState, req: &ApiRequest) -> Result<Self, ApiError> {
        let filter = messages::filter(api, req)?;
        let named =
            ChannelId::new(req.query.text("channel_id").trim(), req.query.kind("channel_type"));
        if filter.matches_all() && named.id.is_empty() {
            return Err(ApiError::Static(
                "from_uid, channel_id, client_msg_no or message_id is needed",
            ));
        }
        let time = match req.query.text("time").trim() {
            "" => None,
            text => Some(
                text.parse::<u32>().map_err(|_| ApiError::Static("time must be Unix seconds"))?,
            ),
        };
        let mut channels = named_channels(api, req, &filter).await?;
        if let Some(channels) = &mut channels {
            let chats = channels.iter().filter(|channel| channel.command_base().is_none());
            channels.extend(Vec::from_iter(chats.map(command_channel)));
        }
        // An ID identifies the message, whatever the time.
        let time = time.map(i64::from).filter(|_| filter.id.is_none());
        Ok(Self { filter, channels, named, time })
    }

    /// Whether it names a message, rather than describing some.
    pub(super) fn is_exact(&self) -> bool {
        self.filter.id.is_some() || self.filter.client_msg_no.is_some()
    }

    fn limit(&self) -> usize {
        if self.is_exact() { EXACT_MAX } else { NEARBY_MAX }
    }

    fn period_ms(&self) -> Option<(i64, i64)> {
        self.time.map(|time| ((time - TOLERANCE_S) * 1000, (time + TOLERANCE_S) * 1000))
    }

    /// Keeps the items that are nearest to the time, or else the newest. Sorts them newest first.
    fn keep_nearest<T>(&self, items: &mut Vec<T>, time_ms: impl Fn(&T) -> i64) {
        let wanted_ms = self.time.map_or(i64::MAX, |time| time * 1000);
        items.sort_by_key(|item| time_ms(item).abs_diff(wanted_ms));
        items.truncate(self.limit());
        items.sort_by_key(|item| Reverse(time_ms(item)));
    }

    /// The matches in one channel, before and after the time.
    async fn in_channel(
        &self,
        api: &ApiState,
        channel: &ChannelId,
    ) -> Result<Vec<Found>, ApiError> {
        let earlier = MessageQuery::newest(self.limit(), self.filter.clone());
        let Some(time) = self.time else {
            return Ok(vec![search_channel(api, channel, 1..=u64::MAX, &earlier).await?]);
        };
        let newest = MessageQuery::newest(1, MessageFilter::default());
        let Some(last) = search_channel(api, channel, 1..=u64::MAX, &newest).await?.messages.pop()
        else {
            return Ok(Vec::new());
        };
        let first = seq_at(api, channel, last.seq, time - TOLERANCE_S).await?;
        let middle = seq_at(api, channel, last.seq, time).await?;
        let end = seq_at(api, channel, last.seq, time + TOLERANCE_S).await?;
        let later = MessageQuery { newest_first: false, ..earlier.clone() };
        Ok(vec![
            search_channel(api, channel, first..=middle - 1, &earlier).await?,
            search_channel(api, channel, middle..=end - 1, &later).await?,
        ])
    }

    async fn in_all_channels(&self, api: &ApiState) -> Result<Vec<Found>, ApiError> {
        let newest = MessageQuery::newest(self.limit(), self.filter.clone());
        let Some(time) = self.time else { return Ok(vec![search_all(api, newest).await?]) };
        let [first, middle, end] = [time - TOLERANCE_S, time, time + TOLERANCE_S].map(first_id_at);
        let earlier = MessageQuery { above: first, below: middle, ..newest.clone() };
        let later = MessageQuery {
            newest_first: false,
            above: middle.saturating_sub(1),
            below: end,
            ..newest
        };
        let (earlier, later) = join(search_all(api, earlier), search_all(api, later)).await;
        Ok(vec![earlier?, later?])
    }

    async fn stored(&self, api: &ApiState) -> Result<Found, ApiError> {
        let mut parts = Vec::new();
        match &self.channels {
            None => parts = self.in_all_channels(api).await?,
            Some(channels) => {
                for channel in channels {
                    parts.extend(self.in_channel(api, channel).await?);
                }
            }
        }
        let mut all = Found::default();
        for part in parts {
            all.messages.extend(part.messages);
            all.errors.extend(part.errors);
        }
        all.messages.sort_by_key(|message| Reverse((message.id, message.seq)));
        Ok(all)
    }

    fn rejection_filter(&self) -> RejectionFilter {
        let channels =
            self.channels.iter().flat_map(|resolved| resolved.iter().chain([&self.named]));
        RejectionFilter {
            message_id: self.filter.id,
            from: self.filter.from.clone(),
            channels: channels.cloned().collect(),
            client_msg_no: self.filter.client_msg_no.clone(),
            period_ms: self.period_ms(),
        }
    }

    /// The named channels that have lost messages which the search could have matched.
    async fn trimmed(&self, api: &ApiState) -> Result<Vec<Trimmed>, ApiError> {
        let mut trimmed = Vec::new();
        let is_named = |it: &&ChannelId| it.command_base().is_none() || it.id == self.named.id;
        for channel in self.channels.iter().flatten().filter(is_named) {
            let request = Request::Query(Box::new(Query::State(channel.clone())));
            let Page::State(state) = Evidence::new(api).page(&channel.id, request).await? else {
                return Err(unexpected());
            };
            if state.floor == 0 {
                continue;
            }
            let oldest = first_from(api, channel, 1).await?;
            let oldest_ms = oldest.map(|message| message.timestamp.saturating_mul(1000));
            let may_have_lost_match = match (oldest_ms, self.earliest_ms()) {
                // Timestamps have one-second resolution.
                (Some(oldest_ms), Some(earliest_ms)) => earliest_ms < oldest_ms + 1000,
                (None, _) | (_, None) => true,
            };
            if may_have_lost_match {
                trimmed.push(Trimmed { channel: channel.clone(), floor: state.floor, oldest_ms });
            }
        }
        Ok(trimmed)
    }

    /// The earliest time at which a matching message can have been sent, in Unix ms.
    fn earliest_ms(&self) -> Option<i64> {
        let of_period = self.period_ms().map(|(first, _)| first);
        self.filter.id.map(message_time_ms).or(of_period)
    }

    /// The sentence for a search without results.
    fn absence(&self, trimmed: &[Trimmed], is_complete: bool) -> Answer {
        if !is_complete {
            return Answer::new(Outcome::Unknown, say(s::SEARCH_INCOMPLETE, []));
        }
        let of_id = self.filter.id.map(|id| message_time_ms(id) + ID_AGE_MAX_MS);
        let wanted_ms = of_id.or(self.time.map(|time| time * 1000));
        let (outcome, template) = match trimmed {
            [Trimmed { oldest_ms: None, .. }] => (Outcome::Trimmed, s::ALL_TRIMMED),
            [Trimmed { oldest_ms: Some(oldest_ms), .. }]
                if wanted_ms.is_some_and(|ms| ms < *oldest_ms) =>
            {
                (Outcome::Trimmed, s::TRIMMED)
            }
            [] => (Outcome::Unknown, s::NOT_FOUND),
            _ => (Outcome::Unknown, s::NOT_FOUND_OR_TRIMMED),
        };
        Answer::new(outcome, say(template, []))
    }

    pub(super) async fn run(&self, api: &ApiState) -> Result<Results, ApiError> {
        let filter = self.rejection_filter();
        let (stored, rejections) = join(self.stored(api), rejections::find(api, &filter)).await;
        let Found { mut messages, mut errors } = stored?;
        let mut rejected = rejections.sends;
        rejected.retain(|(_, send)| !was_stored(send, &messages));
        let is_limited = messages.len().max(rejected.len()) >= self.limit();
        self.keep_nearest(&mut messages, |message| message.timestamp.saturating_mul(1000));
        self.keep_nearest(&mut rejected, |(_, send)| send.time_ms);

        let counts = [Value::text(messages.len()), Value::text(rejected.len())];
        let mut summary = Answer::new(Outcome::Found, say(s::FOUND, counts));
        // Nothing that the search has missed can be the message with this ID.
        if self.filter.id.is_some() && !(messages.is_empty() && rejected.is_empty()) {
            return Ok(Results { messages, rejected, errors, summary });
        }
        errors.extend(rejections.errors);
        let trimmed = self.trimmed(api).await?;
        if messages.is_empty() && rejected.is_empty() {
            summary = self.absence(&trimmed, errors.is_empty());
        }
        let period = self
            .period_ms()
            .map(|(first, last)| say(s::PERIOD, [Value::Time(first), Value::Time(last)]));
        summary = summary
            .with(period)
            .with(is_limited.then(|| say(s::LIMITED, [])))
            .with(trimmed.iter().flat_map(Trimmed::statements));
        if self.earliest_ms().is_none_or(|ms| ms <= rejections.complete_since_ms)
            && rejections.complete_since_ms > 0
        {
            summary
                .evidence
                .push(say(s::REJECTIONS_SINCE, [Value::Time(rejections.complete_since_ms)]));
        }
        if summary.outcome != Outcome::Found {
            let unnamed = self.channels.is_none().then(|| say(s::MAY_BE_TRIMMED, []));
            let names_no_chat = self.channels.as_ref().is_some_and(|channels| {
                channels.iter().all(|it| it.kind == kind::PERSON && !it.id.contains('@'))
            });
            let sender_needed = names_no_chat.then(|| say(s::SENDER_NEEDED, []));
            summary = summary.with(unnamed).with(sender_needed).with([say(s::NEVER_STORED, [])]);
        }
        Ok(Results { messages, rejected, errors, summary })
    }
}

impl Trimmed {
    fn statements(&self) -> impl Iterator<Item = Statement> + use<> {
        let floor = say(s::FLOOR, [Value::text(&self.channel.id), Value::text(self.floor)]);
        [floor].into_iter().chain(self.oldest_ms.map(|ms| say(s::OLDEST, [Value::Time(ms)])))
    }
}
