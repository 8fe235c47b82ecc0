//! What became of a stored message for one user.
//!
//! Nothing is stored per recipient and message. The answer is derived from the user's positions in the
//! channel, their conversation and their recent connections, and is `Unknown` where those do not decide.

use jindou_core::model::{
    change::RecipientState, connection::Connection, message::Message, row::Conversation,
};

use super::{
    connections,
    membership::Membership,
    send_time::SendTime,
    sentences as s,
    statement::{Answer, Outcome, Statement, Value, say},
};

/// The stored state of one user in the message's chat.
pub(super) struct Recipient<'a> {
    pub(super) uid: &'a str,
    pub(super) message: &'a Message,
    pub(super) state: RecipientState,
    pub(super) conversation: Option<Conversation>,
    pub(super) now_ms: i64,
}

/// Why nobody sees the message any more.
pub(super) fn removal(message: &Message, now_ms: i64) -> Option<Answer> {
    let revision = message.revision.as_deref().filter(|revision| revision.is_removal())?;
    let removed_at =
        (revision.updated_ms > 0).then(|| say(s::REMOVED_AT, [Value::Time(revision.updated_ms)]));
    let expired_ms = message.expires_at().map(|at| at.saturating_mul(1000));
    // Expiry keeps the version, so a message without one cannot have been deleted.
    let expired_ms = expired_ms.filter(|ms| *ms <= now_ms || revision.version == 0);
    Some(match (revision.revoker.as_deref(), expired_ms) {
        (Some(""), _) => Answer::new(Outcome::Recalled, say(s::RECALLED, [])).with(removed_at),
        (Some(uid), _) => {
            Answer::new(Outcome::Recalled, say(s::RECALLED_BY, [Value::text(uid)])).with(removed_at)
        }
        (None, Some(ms)) => {
            let changed = say(s::CHANGED_BEFORE_EXPIRY, [Value::Time(revision.updated_ms)]);
            let expired = Answer::new(Outcome::Expired, say(s::EXPIRED, []));
            expired
                .with([say(s::EXPIRED_AT, [Value::Time(ms)])])
                .with((revision.version > 0).then_some(changed))
        }
        (None, None) => Answer::new(Outcome::Deleted, say(s::DELETED, [])).with(removed_at),
    })
}

impl Recipient<'_> {
    fn membership(&self) -> Membership {
        let (message, row) = (self.message, self.conversation.as_ref());
        let membership = Membership::of(message, self.state.listing, row, self.now_ms);
        // An earlier message of the user reveals an earlier membership.
        if let Membership::JoinedLater { listed_ms } = membership
            && (1..message.seq).contains(&self.state.last_sent)
        {
            return Membership::Unknown { listed_ms: Some(listed_ms) };
        }
        membership
    }

    /// The positions belong to the chat, not to its command channel.
    fn has_positions(&self) -> bool {
        self.message.channel.command_base().is_none()
    }

    /// A statement on a position of the user, if it has reached the message.
    fn reached(&self, template: &'static str, position: u64) -> Option<Statement> {
        (self.has_positions() && position >= self.message.seq)
            .then(|| say(template, [Value::text(self.uid), Value::text(position)]))
    }

    /// Everything that marks the message as read.
    fn read_marks(&self) -> Vec<Statement> {
        let read_to = self.conversation.map_or(0, |row| row.read_to);
        let marks = [
            self.reached(s::RECEIPT, self.state.receipt),
            self.reached(s::READ_POSITION, read_to),
            self.reached(s::REPLY, self.state.last_sent),
        ];
        marks.into_iter().flatten().collect()
    }

    /// Why the user no longer sees the message.
    fn hiding(&self) -> Option<Answer> {
        let answer =
            |template| Answer::new(Outcome::Hidden, say(template, [Value::text(self.uid)]));
        if let Some(floor) = self.reached(s::USER_FLOOR, self.state.floor) {
            return Some(answer(s::CLEARED).with([floor]));
        }
        if self.has_positions() && self.state.is_hidden {
            return Some(answer(s::HIDDEN));
        }
        let deleted_to = self.conversation.map_or(0, |row| row.deleted_to);
        if let Some(deletion) = self.reached(s::DELETED_TO, deleted_to) {
            return Some(answer(s::CHAT_DELETED).with([deletion]));
        }
        None
    }

    /// `None` if unknown: joining, clearing and deleting move positions without a read.
    pub(super) fn has_read(&self) -> Option<bool> {
        if !self.has_positions() {
            return None;
        }
        let (membership, is_marked) = (self.membership(), !self.read_marks().is_empty());
        let never_saw = matches!(membership, Membership::JoinedLater { .. })
            && self.state.floor >= self.message.seq;
        if never_saw || !is_marked {
            return Some(false);
        }
        (membership == Membership::Member && self.hiding().is_none()).then_some(true)
    }

    /// The first of the outcomes that applies. `intervals` are the user's connections.
    pub(super) fn explain(&self, intervals: &[Connection]) -> Answer {
        let (user, hiding) = (|| Value::text(self.uid), self.hiding());
        if let Some(outsider) = self.membership().explain(self.uid, self.message.channel.kind) {
            let receipt = self.reached(s::RECEIPT, self.state.receipt);
            let reply = self.reached(s::REPLY, self.state.last_sent);
            let hiding = hiding.into_iter().flat_map(|it| it.evidence);
            return outsider.with(hiding).with(receipt).with(reply);
        }
        if let Some(hiding) = hiding {
            return hiding.with(self.reached(s::RECEIPT, self.state.receipt));
        }
        let mut presence = connections::explain(self.uid, intervals, SendTime::of(self.message));
        let marks = self.read_marks();
        if !marks.is_empty() {
            // A user can write without having synced, for example to ask for the message.
            let has_only_replied = marks.iter().all(|mark| mark.template == s::REPLY);
            let (outcome, template) = match (has_only_replied, presence.outcome) {
                (false, _) => (Outcome::Read, s::READ),
                (true, Outcome::Offline) => (Outcome::Unknown, s::REPLIED_AFTER_ABSENCE),
                (true, _) => (Outcome::Read, s::REPLIED),
            };
            return Answer::new(outcome, say(template, [user()]))
                .with(marks)
                .with([presence.sentence]);
        }
        if !self.has_positions() {
            return presence;
        }
        if self.state.is_muted {
            let muted = Answer::new(Outcome::Muted, say(s::MUTED, [user()]));
            return muted
                .with([say(s::MUTED_SINCE_UNKNOWN, []), presence.sentence])
                .with(presence.evidence);
        }
        presence.evidence.insert(0, say(s::NOT_READ, [user()]));
        presence
    }
}
