//! Routes the results of commands, shard requests and storage reads to the components waiting for
//! them.

use super::{
    Shard, authorizer,
    cache::{Loaded, ReadPurpose, reply_scanned},
    channel::Authorizer,
    ops,
    replica::{Outcome, Waiter},
    routing::{FinishedRequest, Incoming, Requester},
    sources,
    task::Task,
    webhook::{self, EventKey, Sources},
};
use crate::{
    entry::Command,
    model::{change::Page, id::RaftGroupId, row::Rows},
    peer::envelope::{Envelope, Epoch, SendOutcome, SendTask, ShardResponse},
    protocol::reason_code::Code,
    request::{Failure, Reply},
    util::warning::Warning,
};

impl Shard {
    /// Reports a command's outcome to its waiter.
    pub(super) fn complete(&mut self, raft_group: RaftGroupId, waiter: Waiter, outcome: Outcome) {
        let ctx = &mut self.ctx;
        match waiter {
            Waiter::Detached => {}
            Waiter::Send(task, epoch) => self.complete_send(raft_group, &task, epoch, &outcome),
            Waiter::Api(caller) => self.replicas.reply_to_write(ctx, caller, outcome.into_reply()),
            Waiter::Changes(number) => self.changes.finish(ctx, number, &outcome),
            Waiter::Connections(number) => {
                let (cache, presence) = (&mut self.cache, &self.presence);
                let is_applied = !matches!(outcome, Outcome::Failed(_));
                self.connection_log.finish(ctx, cache, presence, raft_group, number, is_applied);
            }
            Waiter::Outbox { source, target, index } => {
                // On failure, the source retransmits the row.
                if !matches!(outcome, Outcome::Failed(_)) {
                    ctx.send_to_leader(source, Envelope::OutboxAck { source, target, index });
                }
            }
            Waiter::Cursors { base } => {
                let is_done = matches!(outcome, Outcome::Done | Outcome::Sent { .. });
                self.send_gate.cursors.on_created(ctx, &mut self.cache, &base, is_done);
            }
        }
    }

    fn complete_send(
        &mut self,
        raft_group: RaftGroupId,
        task: &SendTask,
        epoch: Epoch,
        outcome: &Outcome,
    ) {
        let outcome = match *outcome {
            Outcome::Sent { message_id, seq } => {
                SendOutcome::Done { message_id, seq, code: Code::Success }
            }
            Outcome::Done | Outcome::Replied(_) | Outcome::Failed(Failure::Storage) => {
                SendOutcome::Done { message_id: 0, seq: 0, code: Code::SystemError }
            }
            Outcome::Failed(_) => SendOutcome::Retry,
        };
        self.send_gate.respond(&mut self.ctx, raft_group, task, epoch, outcome);
    }

    /// Handles a response. Late responses are dropped, but a successful login for a closed
    /// connection must be withdrawn from its presence owner.
    pub(super) fn on_response(&mut self, id: u64, response: ShardResponse) {
        match self.ctx.take_response(id, response) {
            Ok(Some(finished)) => self.on_finished(finished),
            Err(ShardResponse::LoginAccepted { session, uid, .. })
                if !self.sessions.is_open(session.conn) =>
            {
                let raft_group = self.ctx.raft_group_of(&uid);
                self.ctx.send_to_leader(raft_group, Envelope::SessionClosed { session, uid });
            }
            Ok(None) | Err(_) => {}
        }
    }

    /// Resumes the work that waited for a response.
    pub(super) fn on_finished(&mut self, finished: FinishedRequest) {
        let FinishedRequest { id, requester, request, response } = finished;
        let ctx = &mut self.ctx;
        match requester {
            Requester::Detached => {}
            Requester::Device { conn, term } => {
                if matches!(response, ShardResponse::Reply(Reply::Rejected(_))) {
                    self.sessions.set_no_cursors_term(conn, Some(term));
                }
            }
            Requester::Api(token) => {
                let failed = || Reply::Failed(Failure::NoLeader);
                let reply =
                    if let ShardResponse::Reply(reply) = response { reply } else { failed() };
                ctx.reply_local(token, reply);
            }
            Requester::InvalidJwt { caller, uid, error } => {
                self.on_invalid_jwt_compared(caller, &uid, error, response);
            }
            Requester::SendRule { caller, request } => {
                self.on_send_looked_up(Incoming { caller, request: &request }, &response);
            }
            Requester::Session(conn) => {
                let outcome = match response {
                    ShardResponse::LoginAccepted { level, send_ban, .. } => Ok((level, send_ban)),
                    ShardResponse::Code(code) => Err(code),
                    ShardResponse::Reply(_)
                    | ShardResponse::NotLeader
                    | ShardResponse::CreateSenderCursor
                    | ShardResponse::Permit { .. }
                    | ShardResponse::Expired { .. }
                    | ShardResponse::Uids(_) => Err(Code::SystemError),
                };
                self.sessions.on_logged_in(ctx, conn, outcome);
            }
            Requester::Gate(channel) => {
                let (code, creates_sender_cursor) = match response {
                    ShardResponse::Code(code) => (code, false),
                    ShardResponse::CreateSenderCursor => (Code::Success, true),
                    ShardResponse::Permit { is_on_allow_list } => {
                        // The issuer's setting may differ during a rolling restart.
                        if (is_on_allow_list || ctx.settings.person_allow_off)
                            && let Some(channel) = self.cache.loaded_channel(&channel)
                        {
                            channel.grant_permit(id);
                        }
                        (Code::Success, false)
                    }
                    ShardResponse::Reply(_)
                    | ShardResponse::LoginAccepted { .. }
                    | ShardResponse::NotLeader
                    | ShardResponse::Expired { .. }
                    | ShardResponse::Uids(_) => (Code::SystemError, false),
                };
                self.send_gate.on_verdict(
                    ctx,
                    authorizer!(self),
                    id,
                    &channel,
                    code,
                    creates_sender_cursor,
                );
            }
            Requester::Rejections(rejections) => {
                let has_arrived = matches!(response, ShardResponse::Uids(_));
                self.send_gate.on_confirmation(ctx, rejections, has_arrived);
            }
            Requester::Unacked { uid, messages } => {
                webhook::on_offline_checked(ctx, &uid, &messages, &response);
            }
            Requester::Departure(conn) => self.sessions.departed.set_end(conn, Some(ctx.now)),
            Requester::Revalidation(raft_group) => self.on_revalidated(raft_group, response),
            Requester::Webhook { raft_group, incarnation, number } => {
                let key = EventKey { raft_group, incarnation, number };
                self.webhook.on_response(ctx, &self.presence, key, &request, response);
            }
            Requester::Cursors { base, uids } => {
                let count = if let ShardResponse::Reply(Reply::LastSeq(seq)) = response {
                    Some(seq)
                } else {
                    None
                };
                let (cache, replicas) = (&mut self.cache, &mut self.replicas);
                self.send_gate.cursors.on_command_count(ctx, cache, replicas, &base, uids, count);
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
                ctx.tasks.extend(waiting);
                return;
            }
            Loaded::Rows(purpose, rows) => (purpose, rows),
        };
        match (purpose, rows) {
            (ReadPurpose::Messages(read), Rows::Viewed(rows)) => {
                self.cache.on_messages(ctx, read, *rows);
            }
            (ReadPurpose::Summaries(read), Rows::Viewed(rows)) => {
                self.cache.on_summaries(ctx, read, *rows);
            }
            (ReadPurpose::RoomBacklog(room, number), rows) => {
                self.rooms.audiences.on_backlog(ctx, &room, number, rows);
            }
            (ReadPurpose::RoomViews(room, number), rows) => {
                let (cache, delivery) = (&mut self.cache, &mut self.delivery);
                let is_system = &|uid: &str| self.system_accounts.is_system(uid);
                let sources = super::rooms::Sources { cache, delivery, is_system };
                self.rooms.audiences.on_views(ctx, sources, &room, number, rows);
            }
            (ReadPurpose::Push(channel), rows) => {
                let (cache, delivery) = (&mut self.cache, &mut self.delivery);
                self.changes.pushes.on_read(ctx, cache, delivery, &channel, rows);
            }
            (ReadPurpose::Connections(raft_group, number), rows) => {
                self.connection_log.on_read(
                    ctx,
                    &mut self.replicas,
                    ops::erased_until_ms,
                    raft_group,
                    number,
                    rows,
                );
            }
            (ReadPurpose::Plan(number), rows) => {
                self.changes.on_planned(ctx, &mut self.replicas, number, rows);
            }
            (ReadPurpose::WebhookEvents(raft_group, incarnation), rows) => {
                self.webhook.on_events_read(ctx, sources!(self), raft_group, incarnation, rows);
            }
            (ReadPurpose::OldestWebhookEvents(raft_group, incarnation), rows) => {
                self.webhook.on_oldest_events_read(
                    ctx,
                    &mut self.replicas,
                    raft_group,
                    incarnation,
                    &rows,
                );
            }
            (purpose, rows) => {
                let Some(caller) = purpose.caller() else {
                    return;
                };
                let reply = match rows {
                    Rows::Page(page) => {
                        for group in page.iter().flat_map(Page::groups_to_track) {
                            let raft_group = ctx.raft_group_of(&group.id);
                            let command =
                                (Command::TrackMembers(Box::new(group)), Waiter::Detached);
                            // If it is refused, the next count repeats it.
                            self.replicas.offer(ctx, raft_group, [command]);
                        }
                        Reply::Page(page)
                    }
                    Rows::Scanned(page) => return reply_scanned(ctx, caller, page),
                    Rows::Webhooks(stored) => {
                        self.webhook.pending_messages(ctx.settings.raft_group_count, stored)
                    }
                    Rows::Failed(error) => {
                        ctx.warn(Warning::new("state store read failed").reason(error));
                        Reply::Failed(Failure::Storage)
                    }
                    Rows::Expired
                    | Rows::Channel(_)
                    | Rows::User(_)
                    | Rows::Users(_)
                    | Rows::Stream(_)
                    | Rows::Streams(_)
                    | Rows::Plan(_)
                    | Rows::Found(_)
                    | Rows::Viewed(_)
                    | Rows::UserViews(_)
                    | Rows::Messages(_)
                    | Rows::Summaries(_) => Reply::Failed(Failure::Storage),
                };
                ctx.reply(caller, reply);
            }
        }
    }
}
