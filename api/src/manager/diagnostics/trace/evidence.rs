//! Reads what the channel's leader and the users' leaders have on the recipients of a message.

use futures::future::{join, join_all};
use jindou_core::{
    model::{
        change::{Page, Query, RecipientState, RecipientsQuery},
        connection::Connection,
        id::{ChannelId, Name},
        message::Message,
    },
    request::{Reply, Request, Target},
};

use super::{
    recipient::{Recipient, removal},
    sentences as s,
    statement::{Answer, Outcome, Value, say},
};
use crate::{
    backend::change::error::{from_reply, unexpected},
    protocol::response::ApiError,
    state::ApiState,
};

/// The number of users whose leaders are queried concurrently.
const CONCURRENCY: usize = 16;

/// The channel whose members receive the message.
pub(super) fn chat_of(message: &Message) -> ChannelId {
    message.channel.command_base().unwrap_or_else(|| message.channel.clone())
}

/// All reads for one HTTP request, which share a deadline.
#[derive(Clone, Copy)]
pub(super) struct Evidence<'a> {
    api: &'a ApiState,
    deadline_ms: u64,
}

impl<'a> Evidence<'a> {
    pub(super) fn new(api: &'a ApiState) -> Self {
        Self { api, deadline_ms: api.deadline_ms() }
    }

    /// Asks the leader of a uid or channel ID.
    pub(super) async fn request(self, id: &Name, request: Request) -> Reply {
        self.api.node.request_until(self.deadline_ms, Target::Id(id.clone()), request).await
    }

    pub(super) async fn page(self, id: &Name, request: Request) -> Result<Page, ApiError> {
        let reply = self.request(id, request).await;
        let Reply::Page(page) = reply else { return Err(from_reply(&reply)) };
        Ok((*page)?)
    }

    async fn states(
        self,
        message: &Message,
        uids: Vec<Name>,
    ) -> Result<Vec<RecipientState>, ApiError> {
        let channel = chat_of(message);
        let id = channel.id.clone();
        let query =
            Query::Recipients(Box::new(RecipientsQuery { channel, seq: message.seq, uids }));
        let Page::Recipients(states) = self.page(&id, Request::Query(Box::new(query))).await?
        else {
            return Err(unexpected());
        };
        Ok(states)
    }

    async fn recipient<'r>(
        self,
        message: &'r Message,
        uid: &'r Name,
        state: RecipientState,
    ) -> Result<Recipient<'r>, ApiError> {
        let request = Request::StoredConversation { uid: uid.clone(), channel: chat_of(message) };
        let reply = self.request(uid, request).await;
        let Reply::Conversations(rows) = reply else { return Err(from_reply(&reply)) };
        let conversation = rows.first().map(|(_, row)| *row);
        Ok(Recipient { uid, message, state, conversation, now_ms: self.api.node.now().unix_ms })
    }

    async fn intervals(self, uid: &Name) -> Result<Vec<Connection>, ApiError> {
        let Page::Intervals(mut users) =
            self.page(uid, Request::Intervals { uid: uid.clone() }).await?
        else {
            return Err(unexpected());
        };
        users.pop().ok_or_else(unexpected)
    }

    /// Whether each user has read the message; `None` if that is unknown.
    pub(super) async fn have_read(self, message: &Message, uids: &[Name]) -> Vec<Option<bool>> {
        let states = self.states(message, uids.to_vec()).await.unwrap_or_default();
        let users = Vec::from_iter(uids.iter().zip(states));
        let mut read = Vec::with_capacity(uids.len());
        for batch in users.chunks(CONCURRENCY) {
            let recipients = batch.iter().map(|(uid, state)| self.recipient(message, uid, *state));
            read.extend(join_all(recipients).await.into_iter().map(|it| it.ok()?.has_read()));
        }
        read.resize(uids.len(), None);
        read
    }

    async fn explain_stored(self, message: &Message, uid: &Name) -> Result<Answer, ApiError> {
        let (states, intervals) =
            join(self.states(message, vec![uid.clone()]), self.intervals(uid)).await;
        let state = states?.pop().ok_or_else(unexpected)?;
        Ok(self.recipient(message, uid, state).await?.explain(&intervals?))
    }

    /// The answer for one user.
    pub(super) async fn explain(self, message: &Message, uid: &Name) -> Answer {
        let own = if *uid == message.from {
            Answer::new(Outcome::Sender, say(s::SENDER, [Value::text(uid)]))
        } else {
            self.explain_stored(message, uid).await.unwrap_or_else(|error| {
                Answer::new(
                    Outcome::Unknown,
                    say(s::UNREADABLE, [Value::text(uid), Value::term(error)]),
                )
            })
        };
        let mut answer = match removal(message, self.api.node.now().unix_ms) {
            Some(removal) => removal.with([own.sentence]).with(own.evidence),
            None => own,
        };
        let stored_at = Value::Time(message.timestamp.saturating_mul(1000));
        answer.evidence.insert(0, say(s::SENT_AT, [stored_at, Value::text(message.seq)]));
        answer
    }
}
