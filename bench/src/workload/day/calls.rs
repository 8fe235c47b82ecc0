//! The scheduled HTTP requests of a mix.

use std::time::Duration;

use serde_json::json;

use super::users::Users;
use crate::{
    args::{Arrivals, CommonArgs},
    content::mix as hash,
    distributed::Part,
    engine::{
        apps::ChatId,
        http_load::{ApiClient, ApiRequest, HttpLoad, Response, sleep_until},
        layout::Layout,
        nanos,
        schedule::{Schedule, Window},
    },
    report::RequestStats,
    workload::{
        mix::{Mix, Rates},
        streams::{Stream, message_no},
    },
};

/// Each kind gets enough connections for responses that take this long, in seconds.
const RESPONSE_TIME: f64 = 0.1;
/// Further connections, for bursts.
const CONNECTIONS_SPARE: usize = 8;
const CONNECTIONS_MAX: usize = 128;
/// Members that a part adds before it removes them again.
const GUESTS: u64 = 16;
/// The seconds between two syncs of all chats by an idle sync client.
const FULL_SYNC_INTERVAL: f64 = 300.0;
/// A streamed answer has 200 deltas of 8 bytes, at 30 per second.
const DELTA_COUNT: u64 = 200;
const DELTA_SIZE: usize = 8;
const DELTA_INTERVAL: Duration = Duration::from_millis(33);
/// Streams in flight per part.
const STREAMS_MAX: usize = 1_024;

/// A kind of request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Call {
    History,
    Conversations,
    Membership,
    Receipts,
    Reactions,
    Edits,
    Streams,
}

impl Call {
    /// The calls of a mix with their rates per second. Without the client API, there are fewer.
    pub(super) fn of(mix: &Mix, rates: Rates, has_apps: bool) -> Vec<(Self, f64)> {
        let periodic = if has_apps { mix.users as f64 / FULL_SYNC_INTERVAL } else { 0.0 };
        let mut calls = vec![
            (Self::History, rates.history),
            (Self::Conversations, rates.conversations + periodic),
            (Self::Membership, rates.membership),
        ];
        if has_apps {
            calls.extend([
                (Self::Receipts, rates.receipts),
                (Self::Reactions, rates.reactions),
                (Self::Edits, rates.edits),
                (Self::Streams, rates.streams),
            ]);
        }
        calls.retain(|(_, rate)| *rate > 0.0);
        calls
    }

    /// Its name in mix files and reports.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::History => "history",
            Self::Conversations => "conversations",
            Self::Membership => "membership",
            Self::Receipts => "receipts",
            Self::Reactions => "reactions",
            Self::Edits => "edits",
            Self::Streams => "streams",
        }
    }

    /// Enough connections for `rate` calls per second.
    fn connection_count(self, rate: f64) -> usize {
        let (seconds, max) = match self {
            Self::Streams => (2.0 * DELTA_INTERVAL.as_secs_f64() * DELTA_COUNT as f64, STREAMS_MAX),
            Self::History
            | Self::Conversations
            | Self::Membership
            | Self::Receipts
            | Self::Reactions
            | Self::Edits => (RESPONSE_TIME, CONNECTIONS_MAX),
        };
        let is_enough = |count: &usize| (count - CONNECTIONS_SPARE) as f64 >= rate * seconds;
        (CONNECTIONS_SPARE..max).find(is_enough).unwrap_or(max)
    }
}

/// Sends one part's share of the calls.
pub(super) struct Caller<'a> {
    pub(super) common: &'a CommonArgs,
    pub(super) part: &'a Part,
    pub(super) layout: &'a Layout,
    pub(super) window: Window,
    /// The ID of a group by its number.
    pub(super) group: &'a (dyn Fn(usize) -> String + Sync),
    /// With the client API. Otherwise the backend reads for the users.
    pub(super) users: Option<&'a Users<'a>>,
}

impl Caller<'_> {
    /// `rate` is that of all parts.
    pub(super) fn run(&self, call: Call, rate: f64) -> anyhow::Result<RequestStats> {
        let (Self { common, part, .. }, Window { begin, end, .. }) = (self, self.window);
        let rate = rate / part.count as f64;
        let seed = hash(hash(common.seed) ^ ((part.index as u64) << 8 | call as u64));
        let load = HttpLoad {
            clock: part.clock,
            schedule: Schedule::new(begin, end, rate, Arrivals::Poisson, seed),
            end,
            connection_count: call.connection_count(rate),
            uses_all_nodes: true,
            item: "",
        };
        let users = self.users.filter(|_| !matches!(call, Call::Membership | Call::Streams));
        let connect = |node| match users {
            Some(users) => Ok(users.api.client(node)),
            None => ApiClient::on_node(common, node),
        };
        load.perform(common, &connect, &|client, number, due| {
            let seed = hash(seed.wrapping_add(number));
            let user = self.layout.sender(usize::try_from(number).unwrap_or(0));
            let request = match (call, users) {
                (Call::History, None) => self.history(user, number),
                (Call::Conversations, None) => self.conversations(user),
                (Call::Membership, _) => self.membership(number),
                (Call::Streams, _) => return self.stream(client, user, number, due).map(Some),
                (Call::History, Some(users)) => {
                    return users.scroll(client, user, &self.chat(user, number));
                }
                (Call::Conversations, Some(users)) => {
                    return users.sync(client, user, None).map(Some);
                }
                (Call::Receipts, Some(users)) => return users.read(client, seed),
                (Call::Reactions, Some(users)) => return users.react(client, seed),
                (Call::Edits, Some(users)) => return users.edit(client, seed),
                (Call::Receipts | Call::Reactions | Call::Edits, None) => return Ok(None),
            };
            client.request(&request, "").map(Some)
        })
    }

    /// A chat that the user also sends to.
    fn chat(&self, user: usize, number: u64) -> ChatId {
        let chat = self.layout.channel(user, u32::try_from(number).unwrap_or(0).max(1));
        let (id, kind) = chat.map_or(("", 1), |(_, chat)| (chat.id.as_str(), chat.kind()));
        ChatId { channel_id: id.to_owned(), channel_type: kind }
    }

    fn history(&self, user: usize, number: u64) -> ApiRequest<'static> {
        let ChatId { channel_id, channel_type } = self.chat(user, number);
        let body = json!({
            "login_uid": self.layout.uids.get(user),
            "channel_id": channel_id,
            "channel_type": channel_type,
            "limit": 50,
        });
        ApiRequest { path: "/channel/messagesync", body: body.to_string().into() }
    }

    fn conversations(&self, user: usize) -> ApiRequest<'static> {
        let body = json!({
            "uid": self.layout.uids.get(user), "version": 0, "last_msg_seqs": "", "msg_count": 1,
        });
        ApiRequest { path: "/conversation/sync", body: body.to_string().into() }
    }

    fn membership(&self, number: u64) -> ApiRequest<'static> {
        let (round, place) = (number / GUESTS, number % GUESTS);
        let path =
            if round % 2 == 0 { "/channel/subscriber_add" } else { "/channel/subscriber_remove" };
        let guest = (round / 2 * GUESTS + place) * self.part.count as u64 + self.part.index as u64;
        let id = (self.group)((hash(guest) >> 32) as usize);
        let uid = format!("{id}-guest{guest}");
        let body = json!({ "channel_id": id, "channel_type": 2, "subscribers": [uid] });
        ApiRequest { path, body: body.to_string().into() }
    }

    /// Streams an answer to a user, and ends it early if the window does. It is as late as its
    /// slowest request. `start` is in ns.
    fn stream(
        &self,
        client: &mut ApiClient<'_>,
        user: usize,
        number: u64,
        start: u64,
    ) -> anyhow::Result<Response> {
        let (clock, interval) = (self.part.clock, nanos(DELTA_INTERVAL));
        let stream = Stream {
            reader: self.layout.uids.get(user).map_or("", String::as_str),
            client_msg_no: message_no(self.part.run, self.part.index, number),
            delta_count: DELTA_COUNT.min(self.window.end.saturating_sub(start) / interval),
            delta_size: DELTA_SIZE,
        };
        let mut slowest = 0;
        for step in 0..stream.step_count() {
            let due = start + step * interval;
            sleep_until(self.common, clock, due)?;
            client.request(&stream.request(step, step), "")?;
            slowest = slowest.max(nanos(clock.elapsed()).saturating_sub(due));
        }
        let received_at = clock + Duration::from_nanos(start + slowest);
        Ok(Response { received_at, bytes: 0, items: 0 })
    }
}
