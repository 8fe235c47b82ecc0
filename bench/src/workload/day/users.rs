//! The requests of users who run the sync client.

use std::{
    collections::{BTreeSet, HashSet},
    time::{Duration, Instant},
};

use anyhow::Context;
use base64_simd::STANDARD;
use serde_json::{Value, json};

use crate::{
    args::CommonArgs,
    content::{mix as hash, payload},
    engine::{
        apps::{App, Apps, ChatId, DueSync, PAGE, SyncResponse},
        http_load::{ApiClient, Response, UsersApi},
        layout::Layout,
        nanos,
        schedule::Window,
    },
    report::RequestStats,
    workload::setup::run_parallel,
};

/// Users that an action tries until one has something to act on.
const CANDIDATES_MAX: u64 = 16;
/// Older messages are not edited, in ns. It is a third of the default `clientApi.editTime`.
const EDIT_AGE_MAX: u64 = 300_000_000_000;
/// Connections for the syncs that pushes cause.
const SYNC_CONNECTION_COUNT: usize = 32;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The users of one part.
pub(super) struct Users<'a> {
    pub(super) common: &'a CommonArgs,
    pub(super) api: UsersApi,
    pub(super) epoch: &'a str,
    pub(super) layout: &'a Layout,
    pub(super) apps: &'a Apps,
    /// The groups that are too large for receipts.
    pub(super) large_groups: HashSet<String>,
    pub(super) clock: Instant,
}

/// `None` if no user had anything to act on.
type Outcome = anyhow::Result<Option<Response>>;

impl Users<'_> {
    /// Loads a page of a chat.
    pub(super) fn scroll(&self, client: &mut ApiClient<'_>, user: usize, chat: &ChatId) -> Outcome {
        self.post(
            client,
            user,
            "/channel/messagesync",
            chat,
            json!({ "limit": PAGE, "details": 1 }),
        )
    }

    /// Reads a chat's unread messages: sends a receipt, and clears its badge.
    pub(super) fn read(&self, client: &mut ApiClient<'_>, seed: u64) -> Outcome {
        let Some((user, (chat, message_ids))) = self.choose(seed, App::read_next) else {
            return Ok(None);
        };
        if !self.large_groups.contains(&chat.channel_id) {
            let fields = json!({ "message_ids": message_ids });
            self.post(client, user, "/message/readed", &chat, fields)?;
        }
        self.post(client, user, "/conversations/clearUnread", &chat, json!({}))
    }

    /// Reacts to the last received message.
    pub(super) fn react(&self, client: &mut ApiClient<'_>, seed: u64) -> Outcome {
        let Some((user, (chat, message_id))) = self.choose(seed, |app| app.received.take()) else {
            return Ok(None);
        };
        let fields = json!({ "message_id": message_id, "emoji": "👍" });
        self.post(client, user, "/reactions", &chat, fields)
    }

    /// Edits the last sent message.
    pub(super) fn edit(&self, client: &mut ApiClient<'_>, seed: u64) -> Outcome {
        let now = nanos(self.clock.elapsed());
        let recent = |app: &mut App| app.sent.take().filter(|own| now < own.sent_at + EDIT_AGE_MAX);
        let Some((user, own)) = self.choose(seed, recent) else { return Ok(None) };
        let size = self.layout.sizes.all().nth(own.payload).unwrap_or(0);
        let fields = json!({
            "message_id": own.message_id,
            "payload": STANDARD.encode_to_string(payload::edited(&own.client_msg_no, size)),
            "request_id": own.client_msg_no,
            "expected_version": "0",
            "expected_content_epoch": self.epoch,
        });
        self.post(client, user, "/message/update", &own.chat, fields)
    }

    /// Syncs these chats of a user, or all.
    pub(super) fn sync(
        &self,
        client: &mut ApiClient<'_>,
        user: usize,
        named: Option<&BTreeSet<ChatId>>,
    ) -> anyhow::Result<Response> {
        let app = || self.apps.get(user).context("unknown user");
        self.log_in(client, user);
        let mut bytes = 0;
        loop {
            let request = app()?.sync_request(named).to_string();
            let response: SyncResponse = client.call("/sync", &request, |body| {
                bytes += body.len();
                Ok(serde_json::from_slice(body)?)
            })?;
            let (received_at, has_more) = (Instant::now(), response.more);
            app()?.apply(response)?;
            if !has_more {
                return Ok(Response { received_at, bytes, items: 0 });
            }
        }
    }

    /// Sends the syncs that pushes cause until `end` is disconnected. Counts those that are due in `window`.
    pub(super) fn follow_pushes(
        &self,
        due: &flume::Receiver<DueSync>,
        window: Window,
        end: &flume::Receiver<()>,
    ) -> anyhow::Result<RequestStats> {
        let parts = run_parallel(&[(); SYNC_CONNECTION_COUNT], |index, ()| {
            let (mut client, mut stats) = (self.api.client(index), RequestStats::new()?);
            loop {
                let (user, since) = match due.recv_timeout(POLL_INTERVAL) {
                    Ok(next) => next,
                    Err(_) if end.is_disconnected() => return Ok(stats),
                    Err(_) => continue,
                };
                // A backlog that outlasts the run counts as not offered.
                let result = (!end.is_disconnected()).then(|| {
                    let named = self.apps.get(user).map(|mut app| app.take_stale());
                    self.sync(&mut client, user, named.as_ref())
                });
                if window.contains(since) {
                    stats.planned += 1;
                    if let Some(result) = result {
                        stats.record(result, self.clock, since);
                    }
                }
            }
        })?;
        let mut all = RequestStats::new()?;
        parts.into_iter().try_for_each(|part| all.merge(part))?;
        Ok(all)
    }

    /// A random user from whom `take` gets something.
    fn choose<T>(&self, seed: u64, take: impl Fn(&mut App) -> Option<T>) -> Option<(usize, T)> {
        (0..CANDIDATES_MAX).find_map(|attempt| {
            let user = (hash(seed.wrapping_add(attempt)) >> 32) as usize % self.layout.uids.len();
            Some((user, take(&mut *self.apps.get(user)?)?))
        })
    }

    fn log_in(&self, client: &mut ApiClient<'_>, user: usize) {
        let uid = self.layout.uids.get(user).map_or("", String::as_str);
        client.set_user(uid, self.common.token());
    }

    /// Posts the object `fields` about a chat.
    fn post(
        &self,
        client: &mut ApiClient<'_>,
        user: usize,
        path: &str,
        chat: &ChatId,
        mut fields: Value,
    ) -> Outcome {
        if let Some(members) = fields.as_object_mut() {
            members.insert("channel_id".to_owned(), chat.channel_id.as_str().into());
            members.insert("channel_type".to_owned(), chat.channel_type.into());
        }
        self.log_in(client, user);
        client.call(path, &fields.to_string(), |body| {
            Ok(Some(Response { received_at: Instant::now(), bytes: body.len(), items: 0 }))
        })
    }
}
