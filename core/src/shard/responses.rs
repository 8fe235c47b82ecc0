//! Routes the results of commands, shard requests and storage reads to the components waiting for
//! them.

use super::{
    Shard,
    channel::Judge,
    judge,
    routing::{FinishedRequest, Requester},
    slot::{Outcome, Waiter},
    sources,
    store::{Loaded, Purpose, reply_found},
    task::Task,
    webhook::{self, Sources},
};
use crate::{
    code::Code,
    envelope::{Envelope, Epoch, SendOutcome, SendTask, ShardResponse},
    id::SlotId,
    request::{Failure, Reply},
    row::Rows,
};

impl Shard {
    /// Reports a command's outcome to its waiter.
    pub(super) fn complete(&mut self, slot: SlotId, waiter: Waiter, outcome: Outcome) {
        let ctx = &mut self.ctx;
        match waiter {
            Waiter::Nobody => {}
            Waiter::Send(task, epoch) => self.answer_send(slot, (&task, epoch), &outcome),
            Waiter::Api(caller) => self.slots.reply_to_change(ctx, caller, outcome.into_reply()),
            Waiter::Outbox { source, target, index } => {
                // On failure, the source retransmits the row.
                if !matches!(outcome, Outcome::Failed(_)) {
                    ctx.send_to_slot(source, Envelope::OutboxTaken { source, target, index });
                }
            }
            Waiter::Cursors { base } => {
                let is_done = matches!(outcome, Outcome::Done | Outcome::Sent { .. });
                self.send_gate.cursors.on_made(ctx, &mut self.store, &base, is_done);
            }
        }
    }

    fn answer_send(&mut self, slot: SlotId, send: (&SendTask, Epoch), outcome: &Outcome) {
        let outcome = match *outcome {
            Outcome::Sent { message_id, seq } => {
                SendOutcome::Done { message_id, seq, code: Code::Success }
            }
            Outcome::Done | Outcome::Replied(_) | Outcome::Failed(Failure::Storage) => {
                SendOutcome::Done { message_id: 0, seq: 0, code: Code::SystemError }
            }
            Outcome::Failed(_) => SendOutcome::Again,
        };
        self.send_gate.answer(&mut self.ctx, slot, send, outcome);
    }

    /// Handles a response. Late responses are dropped, but a successful login for a closed
    /// connection must be withdrawn from its presence owner.
    pub(super) fn on_response(&mut self, id: u64, response: ShardResponse) {
        match self.ctx.take_response(id, response) {
            Ok(Some(finished)) => self.on_finished(finished),
            Err(ShardResponse::Welcome { session, uid, .. })
                if !self.sessions.is_open(session.conn) =>
            {
                let slot = self.ctx.slot_of(&uid);
                self.ctx.send_to_slot(slot, Envelope::Left { session, uid });
            }
            Ok(None) | Err(_) => {}
        }
    }

    /// Resumes the work that waited for a response.
    pub(super) fn on_finished(&mut self, finished: FinishedRequest) {
        let FinishedRequest { id, requester, request, response } = finished;
        let ctx = &mut self.ctx;
        match requester {
            Requester::Nobody => {}
            Requester::Device { conn, term } => {
                if matches!(response, ShardResponse::Reply(Reply::Refused(_))) {
                    self.sessions.set_unnamed(conn, Some(term));
                }
            }
            Requester::Api(token) => {
                let failed = || Reply::Failed(Failure::NoLeader);
                let reply =
                    if let ShardResponse::Reply(reply) = response { reply } else { failed() };
                ctx.give_reply(token, reply);
            }
            Requester::Session(conn) => {
                let outcome = match response {
                    ShardResponse::Welcome { level, send_ban, .. } => Ok((level, send_ban)),
                    ShardResponse::Code(code) => Err(code),
                    ShardResponse::Reply(_)
                    | ShardResponse::NotLeader
                    | ShardResponse::OpensSender
                    | ShardResponse::Uids(_) => Err(Code::SystemError),
                };
                self.sessions.on_logged_in(ctx, conn, outcome);
            }
            Requester::Gate(channel) => {
                let verdict = match response {
                    ShardResponse::Code(code) => (code, false),
                    ShardResponse::OpensSender => (Code::Success, true),
                    ShardResponse::Reply(_)
                    | ShardResponse::Welcome { .. }
                    | ShardResponse::NotLeader
                    | ShardResponse::Uids(_) => (Code::SystemError, false),
                };
                self.send_gate.on_verdict(ctx, judge!(self), (id, &channel), verdict);
            }
            Requester::Rejections { channel, from, epoch } => {
                let has_arrived = matches!(response, ShardResponse::Uids(_));
                self.send_gate.on_confirmation(ctx, (&channel, from, epoch), has_arrived);
            }
            Requester::Unacked { uid, messages } => {
                webhook::tell_unacked(ctx, &uid, messages, &response);
            }
            Requester::Notice { slot, incarnation, number } => {
                let event = (slot, incarnation, number);
                self.webhook.on_response(ctx, &self.presence, event, (&request, response));
            }
            Requester::Cursors { base, uids } => {
                let count = if let ShardResponse::Reply(Reply::LastSeq(seq)) = response {
                    Some(seq)
                } else {
                    None
                };
                let parts = (&mut self.store, &mut self.slots);
                self.send_gate.cursors.on_command_count(ctx, parts, (&base, uids), count);
            }
        }
    }

    /// Resumes the work that waited for a storage read.
    pub(super) fn on_loaded(&mut self, loaded: Loaded) {
        let ctx = &mut self.ctx;
        let (purpose, rows) = match loaded {
            Loaded::Woken(mut waiting) => {
                // Apply entries first, so that later tasks see their changes and do not overtake
                // them.
                waiting.sort_by_key(|task| !matches!(task, Task::RowForApply { .. }));
                ctx.local.extend(waiting);
                return;
            }
            Loaded::Rows(purpose, rows) => (purpose, rows),
        };
        match (purpose, rows) {
            (Purpose::Messages(read), Rows::Messages(messages)) => {
                self.store.on_messages(ctx, read, messages);
            }
            (Purpose::Summaries(read), Rows::Summaries(summaries)) => {
                self.store.on_summaries(ctx, read, summaries);
            }
            (Purpose::Notices(slot, incarnation), rows) => {
                self.webhook.on_notices(ctx, sources!(self), (slot, incarnation), rows);
            }
            (Purpose::OldNotices(slot, incarnation), rows) => {
                self.webhook.on_old_notices(ctx, &mut self.slots, (slot, incarnation), &rows);
            }
            (purpose, rows) => {
                let Some(caller) = purpose.caller() else {
                    return;
                };
                let reply = match rows {
                    Rows::Found(found) => return reply_found(ctx, caller, found),
                    Rows::Scanned(page) => Reply::Scanned(Box::new(page)),
                    Rows::Streams(streams) => Reply::Streams(streams),
                    Rows::Notices(stored) => self.webhook.untold(ctx.settings.slot_count, stored),
                    Rows::Failed(error) => {
                        ctx.warn(format!("state store read failed error={error:?}"));
                        Reply::Failed(Failure::Storage)
                    }
                    Rows::Channel(_)
                    | Rows::User(_)
                    | Rows::Users(_)
                    | Rows::Stream(_)
                    | Rows::Messages(_)
                    | Rows::Summaries(_) => Reply::Failed(Failure::Storage),
                };
                ctx.reply(caller, reply);
            }
        }
    }
}
