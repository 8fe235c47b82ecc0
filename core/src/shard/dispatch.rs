//! Dispatches local tasks and incoming delivery batches to the components that handle them.

use super::{
    Shard, authorizer,
    changes::notifications::notify_member,
    channel::Authorizer,
    ops,
    rooms::{Parts, RoomMessage},
    routing::{Caller, Incoming},
    sources, system_accounts,
    task::{Completion, FanOut, NotificationTask, PendingDelivery, RoomTask, SessionUpdates, Task},
    webhook::{self, EventKey, Sources},
};
use crate::{
    model::{
        channel_info::List,
        id::{ChannelId, ConnId, Name, RaftGroupId},
        message::SharedMessage,
        webhook_event::webhook_flag,
    },
    peer::envelope::{BatchContent, Except, Part},
};

impl Shard {
    /// Runs queued tasks depth-first: those that a task creates run before those queued behind it.
    pub(super) fn run_tasks(&mut self) {
        loop {
            while let Some((origin, ack)) = self.ctx.acks.pop_front() {
                self.sessions.acknowledge(&mut self.ctx, origin, ack);
            }
            self.ctx.is_overloaded = self.delivery.is_overloaded(&self.ctx);
            let Some(task) = self.ctx.tasks.pop_front() else {
                return;
            };
            let waiting = self.ctx.tasks.len();
            self.on_task(task);
            self.ctx.tasks.rotate_left(waiting);
        }
    }

    // Most calls of `run_tasks` find no task, and should not set up this function's stack frame.
    #[inline(never)]
    fn on_task(&mut self, task: Task) {
        let ctx = &mut self.ctx;
        match task {
            Task::Envelope(envelope) => self.on_envelope(envelope),
            Task::Send(task, epoch) => {
                self.send_gate.process_send(ctx, authorizer!(self), task, epoch)
            }
            Task::Conversations { caller, query } => {
                self.cache.reply_conversations(ctx, caller, &query);
            }
            Task::AccessChecked { caller, request, may_read } => {
                self.on_access_checked(Incoming { caller, request: &request }, may_read);
            }
            Task::OpenForVisitor(channel) => authorizer!(self).open_if_absent(ctx, &channel),
            Task::FanOut(fan_out) => {
                let completion = fan_out.completion;
                self.delivery.fan_out(ctx, &mut self.cache, *fan_out);
                self.delivery.completions.release(ctx, completion);
            }
            Task::Deliver { message, recipients, except, raft_group, index } => {
                let completion = self.completion_of(raft_group, index);
                let pending = PendingDelivery { message, recipients, except };
                self.delivery.deliver(&mut self.ctx, &mut self.cache, pending, completion);
            }
            Task::DeliverUnstored { raft_group, message, recipients, except } => {
                self.deliver_unstored(raft_group, message, recipients, except);
            }
            Task::Notify(task) => self.notify(task),
            Task::CommandDelivered { base, seq } => {
                self.send_gate.cursors.on_delivered(
                    ctx,
                    &mut self.cache,
                    &mut self.replicas,
                    &base,
                    seq,
                );
            }
            Task::UpdateSessions { raft_group, index, updates } => {
                self.update_sessions(updates, Completion::Callers(raft_group, index));
            }
            Task::AppendEvent { caller, event, surrogates } => {
                self.append_event(caller, *event, surrogates);
            }
            Task::RowForApply { raft_group } => {
                self.replicas.on_row_for_apply(ctx, &mut self.cache, raft_group);
            }
            Task::RowForOutbox { source, target, index } => {
                self.replicas.on_row_for_outbox(ctx, source, target, index);
            }
            Task::Apply { raft_group } => {
                self.replicas.apply_ready(ctx, &mut self.cache, raft_group)
            }
            Task::SessionsUpdated { raft_group, index } => {
                self.replicas.on_sessions_updated(ctx, raft_group, index)
            }
            Task::Complete { raft_group, waiter, outcome } => {
                self.complete(raft_group, waiter, outcome)
            }
            Task::Respond { caller, response } => ctx.respond(caller, response),
            Task::SendBatch { to, content } => {
                self.delivery.send_batch(ctx, to, content, Completion::None);
            }
            Task::Miss { at, conns, raft_groups } => {
                self.delivery.mark_missed(ctx, at, conns, raft_groups)
            }
            Task::PresenceReady { raft_group } => self.delivery.release_held(raft_group),
            Task::Unacknowledged { uid, messages, lost } => self.on_unacked(&uid, messages, lost),
            Task::Room(task) => self.on_room_task(*task),
            Task::Status(change) => webhook::on_status(ctx, &mut self.replicas, *change),
            Task::LogConnection { uid, connection } => {
                self.connection_log.push(
                    ctx,
                    &self.replicas,
                    ops::erased_until_ms,
                    uid,
                    connection,
                );
            }
            Task::NewWebhookEvents { raft_group, events } => {
                self.webhook.feed_new(ctx, sources!(self), raft_group, events);
            }
            Task::Dispatched { raft_group, incarnation, number } => {
                let key = EventKey { raft_group, incarnation, number };
                let is_offline = true;
                self.webhook.on_dispatched(ctx, sources!(self), key, is_offline);
            }
        }
    }

    fn notify(&mut self, task: NotificationTask) {
        let Self { ctx, cache, changes, delivery, .. } = self;
        match task {
            NotificationTask::Changes { channel, after, through } => {
                changes.pushes.on_changed(ctx, cache, channel, after, through);
            }
            NotificationTask::Sync(command) => {
                changes.sync_commands.send(ctx, cache, delivery, command);
            }
            NotificationTask::Membership { uid, channel } => self.notify_if_online(uid, &channel),
        }
    }

    fn notify_if_online(&mut self, uid: Name, channel: &ChannelId) {
        let users = self.presence.users_of(self.ctx.raft_group_of(&uid));
        // A new leader may not know the user's sessions yet.
        if users.is_some_and(|it| !it.is_open() || !it.sessions_of(&uid).is_empty()) {
            notify_member(&mut self.ctx, &mut self.cache, &mut self.delivery, uid, channel);
        }
    }

    /// Reports unacknowledged messages as offline, with those still queued for a `lost` connection.
    fn on_unacked(&mut self, uid: &Name, mut messages: Vec<SharedMessage>, lost: Option<ConnId>) {
        if let Some(conn) = lost {
            messages.extend(self.delivery.unwritten(conn).cloned());
            self.sessions.departed.deduplicate(conn, &mut messages);
        }
        webhook::on_unacked(&mut self.ctx, uid, messages, lost.is_some());
    }

    fn deliver_unstored(
        &mut self,
        raft_group: RaftGroupId,
        message: SharedMessage,
        recipients: Option<Vec<Name>>,
        except: Except,
    ) {
        let ctx = &mut self.ctx;
        if ctx.event_mask_of(&message.channel) & webhook_flag::OFFLINE != 0 {
            self.webhook.on_unstored(
                ctx,
                sources!(self),
                raft_group,
                message.clone(),
                recipients.clone(),
            );
        }
        let plan = recipients.map(|uids| Part::plan(uids, ctx.settings.raft_group_count));
        let pending = PendingDelivery { message, recipients: plan, except };
        self.delivery.deliver(ctx, &mut self.cache, pending, Completion::None);
    }

    fn on_room_task(&mut self, task: RoomTask) {
        let Self { ctx, rooms, delivery, .. } = self;
        match task {
            RoomTask::Request(channel, request) => {
                let parts = Parts { ctx, sessions: &mut self.sessions, delivery };
                rooms.on_request(parts, channel, request);
            }
            RoomTask::Disconnected(conn) => rooms.on_disconnected(conn),
            RoomTask::Publish { room, message, sender, completion } => {
                let channel = self.cache.loaded_channel(&room);
                let is_skippable = sender.is_some()
                    && !self.system_accounts.is_system(&message.from)
                    && channel.is_some_and(|channel| !channel.has(List::Members, &message.from));
                let message = RoomMessage { message, sender, is_skippable };
                rooms.audiences.on_message(ctx, delivery, &room, completion, message);
                delivery.completions.release(ctx, completion);
            }
            RoomTask::Revised(room, messages) => rooms.audiences.on_revised(ctx, &room, messages),
            RoomTask::MembersChanged { room, added, removed } => {
                rooms.audiences.on_members_changed(ctx, delivery, &room, added, removed);
            }
        }
    }

    /// Applies an entry's effects on open sessions. Its callers are answered once all have arrived.
    fn update_sessions(&mut self, updates: SessionUpdates, completion: Completion) {
        let ctx = &mut self.ctx;
        self.delivery.completions.hold(completion);
        for (uid, device_flag, is_replaced) in updates.kicked {
            self.presence.kick_device(ctx, &uid, device_flag, is_replaced);
        }
        for uid in updates.closed {
            for session in self.presence.take_sessions(ctx, &uid) {
                let kick = BatchContent::Kick { conn: session.conn, text: Some("".into()) };
                self.delivery.send_batch(ctx, session.shard(), kick, completion);
            }
        }
        for (room, eviction) in updates.evictions {
            self.rooms.audiences.evict(ctx, &mut self.delivery, &room, completion, eviction);
        }
        for channel in updates.flags_changed {
            self.update_session_flags(&channel, completion);
        }
        let ctx = &mut self.ctx;
        for (uid, device_id) in updates.devices {
            for session in self.presence.known_sessions_of(ctx, &uid, Some(&device_id)) {
                let content = BatchContent::DeviceRegistered { conn: session.conn };
                self.delivery.send_batch(ctx, session.shard(), content, completion);
            }
        }
        if updates.system_account_changes > 0 {
            system_accounts::broadcast(ctx, &self.replicas, &mut self.delivery, completion);
        }
        self.delivery.completions.release(ctx, completion);
    }

    /// Sends a personal channel's changed flags to the user's sessions, so that they apply to the
    /// next SEND (G7).
    fn update_session_flags(&mut self, channel: &ChannelId, completion: Completion) {
        let ctx = &mut self.ctx;
        let personal = self.cache.loaded_channel(channel);
        let banned = personal.is_some_and(|personal| personal.info().send_ban);
        for session in self.presence.known_sessions_of(ctx, &channel.id, None) {
            let content = BatchContent::SendBan { conn: session.conn, banned };
            self.delivery.send_batch(ctx, session.shard(), content, completion);
        }
    }

    /// Processes the content of an incoming delivery batch.
    pub(super) fn on_batch(&mut self, content: BatchContent, completion: Completion) {
        let ctx = &mut self.ctx;
        match content {
            BatchContent::Deliver { message, parts, except } => {
                self.delivery.on_deliver(ctx, message, parts, except, completion);
            }
            BatchContent::FanOut { message, base, except } => {
                let fan_out = FanOut { message, base, except, completion };
                self.delivery.on_fan_out(ctx, &mut self.cache, fan_out);
            }
            BatchContent::Push { message, conns } => {
                self.delivery.push(ctx, &mut self.sessions, &message, &conns, completion);
            }
            BatchContent::BulkPush { message, conns } => {
                self.delivery.queue_push(message, conns, completion);
            }
            BatchContent::Multicast { multicast, except } => {
                self.delivery.on_multicast(ctx, multicast, except, completion);
            }
            BatchContent::FindOnline { id, channel, part } => {
                if let Completion::Batch(receipt) = completion {
                    let response = self.delivery.find_online(ctx, &self.presence, &channel, &part);
                    ctx.respond(Caller { from: receipt.from, id }, response);
                }
            }
            // `accept_batch` resolves these; outside a numbered stream they have no meaning.
            BatchContent::Members(_)
            | BatchContent::EvictMembers { .. }
            | BatchContent::DeliverCached { .. }
            | BatchContent::FindOnlineCached { .. } => {}
            BatchContent::Room(batch) => {
                let parts =
                    Parts { ctx, sessions: &mut self.sessions, delivery: &mut self.delivery };
                self.rooms.on_batch(parts, &batch, completion);
            }
            BatchContent::Kick { conn, text } => self.sessions.kick(ctx, conn, text.as_deref()),
            BatchContent::CloseSessions { conns, raft_groups } => {
                self.sessions.close_for_resync(ctx, conns, &raft_groups);
            }
            BatchContent::SendBan { conn, banned } => self.sessions.set_send_ban(conn, banned),
            BatchContent::DeviceRegistered { conn } => {
                self.sessions.set_no_cursors_term(conn, None)
            }
            BatchContent::SystemAccounts { version, uids } => {
                self.system_accounts.on_list(version, uids);
                self.system_accounts.update_exemptions(&mut self.ctx);
            }
        }
    }
}
