//! Dispatches local tasks and incoming delivery batches to the components that handle them.

use super::{
    Shard,
    channel::Judge,
    judge,
    routing::Caller,
    sources, systems,
    task::{Completion, FanOut, Task},
    webhook::{self, Sources},
};
use crate::{
    envelope::{Content, Part},
    id::ChannelId,
    notice::tell,
};

impl Shard {
    /// Runs queued tasks depth-first: those that a task creates run before those queued behind it.
    pub(super) fn do_tasks(&mut self) {
        loop {
            while let Some((origin, outcome)) = self.ctx.acks.pop_front() {
                self.sessions.acknowledge(&mut self.ctx, origin, outcome);
            }
            self.ctx.is_overloaded = self.delivery.is_overloaded(&self.ctx);
            let Some(task) = self.ctx.local.pop_front() else {
                return;
            };
            let waiting = self.ctx.local.len();
            self.on_task(task);
            self.ctx.local.rotate_left(waiting);
        }
    }

    fn on_task(&mut self, task: Task) {
        let ctx = &mut self.ctx;
        match task {
            Task::Envelope(envelope) => self.on_envelope(envelope),
            Task::Send(task, epoch) => self.send_gate.take_send(ctx, judge!(self), task, epoch),
            Task::OpenForVisitor(channel) => judge!(self).open_if_absent(ctx, &channel),
            Task::FanOut(fan_out) => {
                let completion = fan_out.completion;
                self.delivery.fan_out(ctx, &mut self.store, *fan_out);
                self.delivery.completions.release(ctx, completion);
            }
            Task::Deliver { message, recipients, except, slot, index } => {
                // Without peers, there are no followers to report delivery to.
                let has_peers = ctx.routing.has_peers();
                let completion =
                    if has_peers { Completion::Entry(slot, index) } else { Completion::None };
                let what = (message, recipients);
                self.delivery.deliver(ctx, &mut self.store, what, (except, completion));
            }
            Task::DeliverUnstored { slot, message, recipients, except } => {
                if ctx.tells_of(message.channel.kind) & tell::OFFLINE != 0 {
                    let what = (message.clone(), recipients.clone());
                    self.webhook.tell_unstored(ctx, sources!(self), slot, what);
                }
                let plan = recipients.map(|uids| Part::plan(uids, ctx.settings.slot_count));
                let what = (message, plan);
                self.delivery.deliver(ctx, &mut self.store, what, (except, Completion::None));
            }
            Task::CommandDelivered { base, seq } => {
                let parts = (&mut self.store, &mut self.slots);
                self.send_gate.cursors.on_delivered(ctx, parts, &base, seq);
            }
            Task::TellSessions { slot, index, news } => {
                let completion = Completion::Callers(slot, index);
                self.delivery.completions.hold(completion);
                for (uid, device_flag, is_replaced) in news.ended {
                    self.presence.kick_device(ctx, (&uid, device_flag), is_replaced);
                }
                for channel in news.flags_of {
                    self.tell_flags(&channel, completion);
                }
                let ctx = &mut self.ctx;
                for (uid, device_id) in news.devices {
                    for session in self.presence.known_sessions_of(ctx, &uid, Some(&device_id)) {
                        let content = Content::DeviceNamed { conn: session.conn };
                        self.delivery.send_parcel(ctx, session.shard(), content, completion);
                    }
                }
                if news.systems_changes > 0 {
                    systems::tell(ctx, (&self.slots, &mut self.delivery), completion);
                }
                self.delivery.completions.release(ctx, completion);
            }
            Task::RowForApply { slot } => {
                self.slots.on_row_for_apply(ctx, &mut self.store, slot);
            }
            Task::RowForOutbox { source, target, index } => {
                self.slots.on_row_for_outbox(ctx, (source, target), index);
            }
            Task::Apply { slot } => self.slots.apply_ready(ctx, &mut self.store, slot),
            Task::SessionsKnow { slot, index } => self.slots.on_sessions_know(ctx, slot, index),
            Task::Complete { slot, waiter, outcome } => self.complete(slot, waiter, outcome),
            Task::Respond { caller, response } => ctx.respond(caller, response),
            Task::Parcel { to, content } => {
                self.delivery.send_parcel(ctx, to, content, Completion::None);
            }
            Task::Miss { at, conns, slots } => self.delivery.miss(ctx, at, conns, slots),
            Task::UsersKnown { slot } => self.delivery.release_held(slot),
            Task::Unacknowledged { uid, mut messages, lost } => {
                if let Some(conn) = lost {
                    messages.extend(self.delivery.unwritten(conn).cloned());
                }
                webhook::on_unacked(ctx, &uid, messages, lost.is_some());
            }
            Task::Status(change) => webhook::on_status(ctx, &mut self.slots, *change),
            Task::NewNotices { slot, notices } => {
                self.webhook.feed_new(ctx, sources!(self), slot, notices);
            }
            Task::Dispatched { slot, incarnation, number } => {
                self.webhook.on_dispatched(ctx, sources!(self), (slot, incarnation, number));
            }
        }
    }

    /// Sends a personal channel's changed flags to the user's sessions, so that they apply to the
    /// next SEND (G7).
    fn tell_flags(&mut self, channel: &ChannelId, completion: Completion) {
        let ctx = &mut self.ctx;
        let personal = self.store.loaded_channel(channel);
        let banned = personal.is_some_and(|personal| personal.info().send_ban);
        for session in self.presence.known_sessions_of(ctx, &channel.id, None) {
            let content = Content::SendBan { conn: session.conn, banned };
            self.delivery.send_parcel(ctx, session.shard(), content, completion);
        }
    }

    /// Processes the content of an incoming delivery batch.
    pub(super) fn open_parcel(&mut self, content: Content, completion: Completion) {
        let ctx = &mut self.ctx;
        match content {
            Content::Deliver { message, parts, except } => {
                self.delivery.on_deliver(ctx, (message, parts), (except, completion));
            }
            Content::FanOut { message, base, except } => {
                let fan_out = FanOut { message, base, except, completion };
                self.delivery.on_fan_out(ctx, &mut self.store, fan_out);
            }
            Content::Push { message, conns } => {
                self.delivery.push(ctx, &mut self.sessions, (&message, &conns), completion);
            }
            Content::BulkPush { message, conns } => {
                self.delivery.queue_push(message, conns, completion);
            }
            Content::FindOnline { id, channel, part } => {
                if let Completion::Parcel(receipt) = completion {
                    let response =
                        self.delivery.find_online(ctx, &self.presence, (&channel, &part));
                    ctx.respond(Caller { from: receipt.from, id }, response);
                }
            }
            // `accept_batch` resolves these; outside a numbered stream they have no meaning.
            Content::Members(_)
            | Content::ForgetMembers { .. }
            | Content::DeliverCached { .. }
            | Content::FindOnlineCached { .. } => {}
            Content::Kick { conn, text } => self.sessions.kick(ctx, conn, text.as_deref()),
            Content::EndSessions { conns, slots } => {
                self.sessions.end_out_of_step(ctx, conns, &slots);
            }
            Content::SendBan { conn, banned } => self.sessions.set_send_ban(conn, banned),
            Content::DeviceNamed { conn } => self.sessions.set_unnamed(conn, None),
            Content::Systems { version, uids } => {
                self.systems.on_list(version, uids);
                self.systems.exempt(&mut self.ctx);
            }
        }
    }
}
