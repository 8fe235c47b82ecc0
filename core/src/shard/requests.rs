//! Dispatches HTTP API requests (see [`crate::request`]) to the components that serve them.

mod channels;
mod cluster_keys;
mod command_positions;
mod conversations;
mod devices;
mod sends;
mod streams;
mod unread;

use std::sync::Arc;

pub(super) use self::sends::EarlySends;
use self::{
    command_positions::as_all_read,
    sends::{send_for, try_send},
};
use super::{
    CLUSTER_SLOT, Shard,
    channel::on_question,
    context::Context,
    routing::{Caller, Requester, To},
    store::{Channel, Purpose, Window, user::User},
    systems, webhook,
};
use crate::{
    disk_space::adds_data,
    entry::{COMMAND_SIZE_MAX, Command, ConversationAction},
    envelope::{Login, Question, ShardRequest},
    id::{ChannelId, Name, ShardAddr, SlotId},
    request::{Failure, Reply, Request, RequestToken, Target},
    row::Read,
};

/// The maximum number of pending webhook events scanned per request.
const UNTOLD_COUNT_MAX: usize = 4_096;

impl Shard {
    /// Validates and routes an API request that arrived on this shard.
    pub(super) fn on_request(&mut self, token: RequestToken, to: Target, request: Request) {
        let ctx = &mut self.ctx;
        ctx.await_reply(token);
        if ctx.routing.is_full_of_requests() {
            ctx.vars.shed += 1;
            return ctx.give_reply(token, Reply::Failed(Failure::Busy));
        }
        if request.size() > COMMAND_SIZE_MAX {
            return ctx.give_reply(token, Reply::Failed(Failure::TooLarge));
        }
        if ctx.disk.rejects_writes && adds_data(&request) {
            ctx.vars.rejected_by_disk += 1;
            return ctx.give_reply(token, Reply::Failed(Failure::DiskFull));
        }
        if matches!(request, Request::Send(_) | Request::TrySend { .. }) && !ctx.ids.may_be_drawn()
        {
            return self.early_sends.keep(ctx, (token, to, request));
        }
        if let Request::Send(send) = request {
            return send_for(ctx, token, *send);
        }
        if let Request::TrySend { channel, from } = request {
            return try_send(ctx, token, channel, from);
        }
        if let Request::Homes = request {
            let homes = shards_of_slots(ctx);
            return ctx.give_reply(token, Reply::Homes(homes));
        }
        if ctx.format < 5 && is_atomic_update(&request) {
            // Format 0 is not known yet, which must not trigger the caller's non-atomic fallback.
            let failure = if ctx.format == 0 { Failure::NoLeader } else { Failure::Unsupported };
            return ctx.give_reply(token, Reply::Failed(failure));
        }
        let Some(request) = as_all_read(ctx.format, request) else {
            return ctx.give_reply(token, Reply::Failed(Failure::NoLeader));
        };
        let to = match to {
            Target::Id(id) => To::Slot(ctx.slot_of(&id)),
            Target::Slot(slot) => To::Slot(slot),
            Target::Shard(shard) => To::Shard(ShardAddr { node: ctx.settings.node, shard }),
            Target::Node(node, shard) => To::Shard(ShardAddr { node, shard }),
        };
        if let To::Shard(shard) = to
            && !ctx.routing.is_up(shard.node)
        {
            return ctx.give_reply(token, Reply::Failed(Failure::NoLeader));
        }
        ctx.ask(ShardRequest::Api(request), to, Requester::Api(token));
    }

    /// Handles a request from any shard, including this one.
    pub(super) fn on_shard_request(
        &mut self,
        from: ShardAddr,
        id: u64,
        request: Arc<ShardRequest>,
    ) {
        let caller = Caller { from, id };
        let ctx = &mut self.ctx;
        match &*request {
            ShardRequest::Login(login) => {
                self.log_in((caller, &request, login), None);
            }
            ShardRequest::JwtLogin(proven) => {
                self.log_in((caller, &request, &proven.login), Some(proven.level));
            }
            ShardRequest::Question(Question::Commands { sender, trusted, base }) => {
                let parts = (&mut self.store, &mut self.slots);
                let command = (sender, *trusted, base);
                self.send_gate.cursors.on_question(ctx, parts, (caller, &request), command);
            }
            ShardRequest::Question(question) => {
                on_question(ctx, &mut self.store, (caller, &request), question);
            }
            ShardRequest::Absent { uids } => {
                webhook::on_absent_request(ctx, &self.presence, caller, uids);
            }
            ShardRequest::Online { channel, part } => {
                let response = self.delivery.find_online(ctx, &self.presence, (channel, part));
                ctx.respond(caller, response);
            }
            ShardRequest::Recipients { channel } => {
                webhook::on_recipients_request(ctx, &mut self.store, (caller, &request), channel);
            }
            ShardRequest::Api(called) => self.serve((caller, &request), called.clone()),
        }
    }

    /// Handles the login of a session on any shard.
    fn log_in(&mut self, asked: (Caller, &Arc<ShardRequest>, &Login), jwt_level: Option<u8>) {
        let ctx = &mut self.ctx;
        self.delivery.deliver_small(ctx, &self.presence, &mut self.sessions);
        self.presence.on_login(ctx, &mut self.store, asked, jwt_level);
    }

    /// Executes an API request that was routed to this shard.
    fn serve(&mut self, asked: (Caller, &Arc<ShardRequest>), request: Request) {
        let ((caller, _), ctx) = (asked, &mut self.ctx);
        // List and stream updates depend on the entry format, which will be known shortly. The
        // requester retries.
        if ctx.format == 0
            && matches!(
                request,
                Request::WriteChannel { .. } | Request::ChangeList { .. } | Request::StreamEvent(_)
            )
        {
            return ctx.reply(caller, Reply::Failed(Failure::NoLeader));
        }
        // The requester learned of the new format first, and retries.
        if ctx.format < 5 && is_atomic_update(&request) {
            return ctx.reply(caller, Reply::Failed(Failure::NoLeader));
        }
        match request {
            Request::SetFlag { channel, flag, value } => {
                let id = channel.id.clone();
                self.propose_for(caller, &id, vec![Command::SetFlag { channel, flag, value }]);
            }
            Request::SwapClusterKeys(swap) => self.swap_cluster_keys(caller, swap),
            Request::WriteChannel { channel, info, reset, members } => {
                self.write_channel(caller, (channel, info), (reset, members));
            }
            Request::Disband { channel } => self.disband(caller, channel),
            Request::ChangeList { channel, list, change, uids } => {
                self.change_list(caller, &channel, list, (change, uids));
            }
            Request::ReadList { channel, list } => self.read_list(asked, &channel, list),
            Request::ReadRecipients { channel } => self.read_recipients(asked, &channel),
            Request::ReadInfo { channel } => {
                self.answer_from_channel(asked, &channel, |c| Reply::Info(c.info));
            }
            Request::LastSeq { channel } => {
                self.answer_from_channel(asked, &channel, |c| Reply::LastSeq(c.last_seq));
            }
            Request::Messages { channel, first, last, count_max, from_start } => {
                let window = Window { first, last, count_max, from_start };
                self.read_messages(caller, channel, window);
            }
            Request::Find { channel, sought } => {
                let slot = channel.slot(ctx.settings.slot_count);
                self.read_for(caller, slot, Read::Find { channel, sought });
            }
            // The shard that receives these from the API routes them as sends.
            Request::Send(_) | Request::TrySend { .. } => {
                ctx.reply(caller, Reply::Failed(Failure::Busy));
            }
            Request::CommandConversations { uid } => self.read_command_conversations(asked, &uid),
            Request::MarkFetched { uid, positions } => self.mark_fetched(caller, uid, positions),
            Request::AckFetched { uid } => self.ack_fetched(asked, uid),
            Request::AckCommand { uid, channel, seq } => self.ack_command(asked, uid, channel, seq),
            Request::CommandPositions { uid, device_id } => {
                self.read_command_positions(asked, uid, device_id);
            }
            Request::ChangeDevice(change) => self.change_device(asked, *change),
            Request::Conversations { uid } => self.read_conversations(asked, &uid),
            Request::Summaries { uid, items } => self.read_summaries(caller, uid, items),
            Request::KnownSummaries { uid, items } => {
                self.store.known_summaries(ctx, caller, (&uid, &items));
            }
            Request::ReadTo { uid, channel, seq } => {
                let action = ConversationAction::ReadTo { read_to: seq };
                self.change_conversation(caller, uid, channel, action);
            }
            Request::DeleteConversation { uid, channel, seq } => {
                let action = ConversationAction::DeleteTo { seq };
                self.change_conversation(caller, uid, channel, action);
            }
            Request::SetToken { uid, device_flag, device_level, token } => {
                self.set_token(asked, uid, (device_flag, device_level, token));
            }
            Request::QuitDevices { uid, device_flags } => {
                self.quit_devices(asked, uid, device_flags);
            }
            Request::Online { uids } => self.answer_who_is_online(caller, uids),
            Request::StreamEvent(event) => self.append_event(asked, event),
            Request::ClaimStream(claim) => self.claim_stream(caller, claim),
            Request::ReadClaim { client_msg_no } => self.read_claim(asked, client_msg_no),
            Request::Streams { streams } => self.read_streams(caller, streams),
            Request::Scan(scan) => self.read_for(caller, scan.slot, Read::Scan(scan)),
            Request::Import(import) => self.import(caller, import),
            Request::ChangeSystems { add, uids } => {
                systems::change(ctx, &mut self.slots, caller, (add, uids));
            }
            Request::CacheSystems { add, uids } => {
                let reply = self.systems.cache(add, uids);
                self.systems.exempt(ctx);
                ctx.reply(caller, reply);
            }
            Request::WriteClusterKeys { entries } => self.write_cluster_keys(caller, entries),
            Request::AppendClusterKey { list, value, count_max } => {
                let command = Command::AppendClusterKey { list, value, count_max };
                self.slots.propose_for(ctx, caller, CLUSTER_SLOT, vec![command]);
            }
            Request::ReadClusterKeys { prefix } => self.read_cluster_keys(caller, &prefix),
            Request::Homes => {
                let homes = shards_of_slots(ctx);
                ctx.reply(caller, Reply::Homes(homes));
            }
            Request::Unread { uid, new } => self.read_unread(asked, &uid, new.as_ref()),
            Request::KeepUnread { uid, ends } => self.keep_unread(asked, &uid, ends),
            Request::Connections => {
                let list = self.sessions.infos(ctx);
                ctx.reply(caller, Reply::Connections(list));
            }
            Request::EndConnection { uid, conn, kick } => {
                self.sessions.end_connection(ctx, &uid, (conn, kick));
                ctx.reply(caller, Reply::Done);
            }
            Request::Vars => {
                let vars = Box::new(self.vars());
                self.ctx.reply(caller, Reply::Vars(vars));
            }
            Request::Untold { channel, first } => {
                let slot = channel.slot(ctx.settings.slot_count);
                let read = Read::Notices { first, count_max: UNTOLD_COUNT_MAX, contents: false };
                self.read_for(caller, slot, read);
            }
            Request::Throttled => {
                let throttled = ctx.flow.throttled(ctx.now.mono_ms);
                ctx.reply(caller, Reply::Throttled(throttled));
            }
            Request::Busiest => {
                let busiest = ctx.busiest.shown(ctx.now.mono_ms);
                ctx.reply(caller, Reply::Busiest(busiest));
            }
        }
    }

    /// Proposes a caller's commands. The outcome of the last one is the reply.
    fn propose_for(&mut self, caller: Caller, id: &str, commands: Vec<Command>) {
        let slot = self.ctx.slot_of(id);
        self.slots.propose_for(&mut self.ctx, caller, slot, commands);
    }

    /// Proposes a command only if it would change state. Does nothing while that is unknown
    /// (`None`).
    fn change_if(&mut self, caller: Caller, changes: Option<bool>, id: &str, command: Command) {
        match changes {
            None => {}
            Some(true) => self.propose_for(caller, id, vec![command]),
            Some(false) => self.ctx.reply(caller, Reply::Done),
        }
    }

    /// Serves a caller with a storage read.
    fn read_for(&mut self, caller: Caller, slot: SlotId, read: Read) {
        if reads_or_refuses(&mut self.ctx, caller, slot) {
            self.store.read(&mut self.ctx, slot, read, Purpose::Api(caller));
        }
    }

    fn answer_from_channel(
        &mut self,
        (caller, request): (Caller, &Arc<ShardRequest>),
        channel: &ChannelId,
        reply: impl FnOnce(&Channel) -> Reply,
    ) {
        let ctx = &mut self.ctx;
        if reads_or_refuses(ctx, caller, channel.slot(ctx.settings.slot_count))
            && let Some(channel) = self.store.channel(ctx, channel, || caller.again(request))
        {
            let reply = reply(channel);
            ctx.reply(caller, reply);
        }
    }

    fn answer_from_user(
        &mut self,
        (caller, request): (Caller, &Arc<ShardRequest>),
        uid: &Name,
        reply: impl FnOnce(&mut User) -> Reply,
    ) {
        if let Some(reply) = self.look_at_user((caller, request), uid, reply) {
            self.ctx.reply(caller, reply);
        }
    }

    /// Runs a closure on a cached user. `None`: the request was rejected, or will be replayed once
    /// the user is loaded.
    fn look_at_user<T>(
        &mut self,
        (caller, request): (Caller, &Arc<ShardRequest>),
        uid: &Name,
        look: impl FnOnce(&mut User) -> T,
    ) -> Option<T> {
        let ctx = &mut self.ctx;
        if !reads_or_refuses(ctx, caller, ctx.slot_of(uid)) {
            return None;
        }
        self.store.user(ctx, uid, || caller.again(request)).map(look)
    }
}

fn is_atomic_update(request: &Request) -> bool {
    matches!(request, Request::SetFlag { .. } | Request::SwapClusterKeys(_))
}

/// Returns whether this shard holds the lease, so that reads are up to date (G7). Otherwise rejects
/// the request.
fn reads_or_refuses(ctx: &mut Context, caller: Caller, slot: SlotId) -> bool {
    let leads = ctx.leads_now(slot);
    if !leads {
        ctx.refuse_as_follower(caller, slot);
    }
    leads
}

/// The leader shard of each Raft group, if known.
fn shards_of_slots(ctx: &Context) -> Vec<Option<ShardAddr>> {
    (0..ctx.settings.slot_count).map(|slot| ctx.routing.shard_of(SlotId(slot))).collect()
}
