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
    command_positions::downgrade_request,
    sends::{send_for, try_send},
};
use super::{
    METADATA_GROUP, Shard,
    cache::{Channel, ReadPurpose, SeqRange, user::User},
    channel::on_remote_lookup,
    context::Context,
    routing::{Caller, Destination, Requester},
    system_accounts, webhook,
};
use crate::{
    disk_space::adds_data,
    entry::{COMMAND_SIZE_MAX, Command, ConversationAction},
    model::{
        id::{ChannelId, Name, RaftGroupId, ShardAddr},
        row::Read,
    },
    peer::envelope::{Login, RemoteLookup, ShardRequest},
    request::{Failure, Reply, Request, RequestToken, Target},
};

/// The maximum number of pending webhook events scanned per request.
const PENDING_EVENTS_MAX: usize = 4_096;

impl Shard {
    /// Validates and routes an API request that arrived on this shard.
    pub(super) fn on_request(&mut self, token: RequestToken, to: Target, request: Request) {
        let ctx = &mut self.ctx;
        ctx.await_reply(token);
        if ctx.routing.is_request_queue_full() {
            ctx.metrics.shed += 1;
            return ctx.reply_local(token, Reply::Failed(Failure::Busy));
        }
        if request.size() > COMMAND_SIZE_MAX {
            return ctx.reply_local(token, Reply::Failed(Failure::TooLarge));
        }
        if ctx.disk.rejects_writes && adds_data(&request) {
            ctx.metrics.rejected_by_disk += 1;
            return ctx.reply_local(token, Reply::Failed(Failure::DiskFull));
        }
        if matches!(request, Request::Send(_) | Request::TrySend { .. }) && !ctx.ids.is_ready() {
            return self.early_sends.push(ctx, (token, to, request));
        }
        if let Request::Send(send) = request {
            return send_for(ctx, token, *send);
        }
        if let Request::TrySend { channel, from } = request {
            return try_send(ctx, token, channel, from);
        }
        if let Request::Leaders = request {
            let leaders = leader_shards(ctx);
            return ctx.reply_local(token, Reply::Leaders(leaders));
        }
        if ctx.format < 5 && is_atomic_update(&request) {
            // Format 0 is not known yet, which must not trigger the caller's non-atomic fallback.
            let failure = if ctx.format == 0 { Failure::NoLeader } else { Failure::Unsupported };
            return ctx.reply_local(token, Reply::Failed(failure));
        }
        let Some(request) = downgrade_request(ctx.format, request) else {
            return ctx.reply_local(token, Reply::Failed(Failure::NoLeader));
        };
        let to = match to {
            Target::Id(id) => Destination::RaftGroup(ctx.raft_group_of(&id)),
            Target::RaftGroup(raft_group) => Destination::RaftGroup(raft_group),
            Target::Shard(shard) => {
                Destination::Shard(ShardAddr { node: ctx.settings.node, shard })
            }
            Target::Node(node, shard) => Destination::Shard(ShardAddr { node, shard }),
        };
        if let Destination::Shard(shard) = to
            && !ctx.routing.is_up(shard.node)
        {
            return ctx.reply_local(token, Reply::Failed(Failure::NoLeader));
        }
        ctx.request(ShardRequest::Api(request), to, Requester::Api(token));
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
            ShardRequest::JwtLogin(verified) => {
                self.log_in((caller, &request, &verified.login), Some(verified.level));
            }
            ShardRequest::Lookup(RemoteLookup::Commands { sender, trusted, base }) => {
                let parts = (&mut self.cache, &mut self.replicas);
                let command = (sender, *trusted, base);
                self.send_gate.cursors.on_remote_lookup(ctx, parts, (caller, &request), command);
            }
            ShardRequest::Lookup(lookup) => {
                on_remote_lookup(ctx, &mut self.cache, (caller, &request), lookup);
            }
            ShardRequest::Offline { uids } => {
                webhook::on_offline_request(ctx, &self.presence, caller, uids);
            }
            ShardRequest::Online { channel, part } => {
                let response = self.delivery.find_online(ctx, &self.presence, (channel, part));
                ctx.respond(caller, response);
            }
            ShardRequest::Recipients { channel } => {
                webhook::on_recipients_request(ctx, &mut self.cache, (caller, &request), channel);
            }
            ShardRequest::Api(api_request) => self.serve((caller, &request), api_request.clone()),
        }
    }

    /// Handles the login of a session on any shard.
    fn log_in(&mut self, incoming: (Caller, &Arc<ShardRequest>, &Login), jwt_level: Option<u8>) {
        let ctx = &mut self.ctx;
        self.delivery.deliver_small(ctx, &self.presence, &mut self.sessions);
        self.presence.on_login(ctx, &mut self.cache, incoming, jwt_level);
    }

    /// Executes an API request that was routed to this shard.
    fn serve(&mut self, incoming: (Caller, &Arc<ShardRequest>), request: Request) {
        let ((caller, _), ctx) = (incoming, &mut self.ctx);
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
            Request::ReadList { channel, list } => self.read_list(incoming, &channel, list),
            Request::ReadRecipients { channel } => self.read_recipients(incoming, &channel),
            Request::ReadInfo { channel } => {
                self.reply_from_channel(incoming, &channel, |c| Reply::Info(c.info));
            }
            Request::LastSeq { channel } => {
                self.reply_from_channel(incoming, &channel, |c| Reply::LastSeq(c.last_seq));
            }
            Request::Messages { channel, first, last, count_max, from_start } => {
                let window = SeqRange { first, last, count_max, from_start };
                self.read_messages(caller, channel, window);
            }
            Request::Find { channel, selectors } => {
                let raft_group = channel.raft_group(ctx.settings.raft_group_count);
                self.read_for(caller, raft_group, Read::Find { channel, selectors });
            }
            // The shard that receives these from the API routes them as sends.
            Request::Send(_) | Request::TrySend { .. } => {
                ctx.reply(caller, Reply::Failed(Failure::Busy));
            }
            Request::CommandConversations { uid } => {
                self.read_command_conversations(incoming, &uid)
            }
            Request::MarkFetched { uid, positions } => self.mark_fetched(caller, uid, positions),
            Request::AckFetched { uid } => self.ack_fetched(incoming, uid),
            Request::AckCommand { uid, channel, seq } => {
                self.ack_command(incoming, uid, channel, seq)
            }
            Request::CommandPositions { uid, device_id } => {
                self.read_command_positions(incoming, uid, device_id);
            }
            Request::ChangeDevice(change) => self.change_device(incoming, *change),
            Request::Conversations { uid } => self.read_conversations(incoming, &uid),
            Request::Summaries { uid, items } => self.read_summaries(caller, uid, items),
            Request::CachedSummaries { uid, items } => {
                self.cache.cached_summaries(ctx, caller, (&uid, &items));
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
                self.set_token(incoming, uid, (device_flag, device_level, token));
            }
            Request::QuitDevices { uid, device_flags } => {
                self.quit_devices(incoming, uid, device_flags);
            }
            Request::Online { uids } => self.read_online_status(caller, uids),
            Request::StreamEvent(event) => self.append_event(incoming, event),
            Request::ClaimStream(claim) => self.claim_stream(caller, claim),
            Request::ReadClaim { client_msg_no } => self.read_claim(incoming, client_msg_no),
            Request::Streams { streams } => self.read_streams(caller, streams),
            Request::Scan(scan) => self.read_for(caller, scan.raft_group, Read::Scan(scan)),
            Request::Import(import) => self.import(caller, import),
            Request::ChangeSystemAccounts { add, uids } => {
                system_accounts::change(ctx, &mut self.replicas, caller, (add, uids));
            }
            Request::CacheSystemAccounts { add, uids } => {
                let reply = self.system_accounts.set_overrides(add, uids);
                self.system_accounts.update_exemptions(ctx);
                ctx.reply(caller, reply);
            }
            Request::WriteClusterKeys { entries } => self.write_cluster_keys(caller, entries),
            Request::AppendClusterKey { list, value, count_max } => {
                let command = Command::AppendClusterKey { list, value, count_max };
                self.replicas.propose_for(ctx, caller, METADATA_GROUP, vec![command]);
            }
            Request::ReadClusterKeys { prefix } => self.read_cluster_keys(caller, &prefix),
            Request::Leaders => {
                let leaders = leader_shards(ctx);
                ctx.reply(caller, Reply::Leaders(leaders));
            }
            Request::Unread { uid, new } => self.read_unread(incoming, &uid, new.as_ref()),
            Request::CacheUnread { uid, ends } => self.cache_unread(incoming, &uid, ends),
            Request::Connections => {
                let list = self.sessions.infos(ctx);
                ctx.reply(caller, Reply::Connections(list));
            }
            Request::CloseConnection { uid, conn, kick } => {
                self.sessions.close_connection(ctx, &uid, (conn, kick));
                ctx.reply(caller, Reply::Done);
            }
            Request::Metrics => {
                let metrics = Box::new(self.metrics());
                self.ctx.reply(caller, Reply::Metrics(metrics));
            }
            Request::PendingWebhooks { channel, first } => {
                let raft_group = channel.raft_group(ctx.settings.raft_group_count);
                let read =
                    Read::Webhooks { first, count_max: PENDING_EVENTS_MAX, with_messages: false };
                self.read_for(caller, raft_group, read);
            }
            Request::Throttled => {
                let throttled = ctx.flow.throttled(ctx.now.mono_ms);
                ctx.reply(caller, Reply::Throttled(throttled));
            }
            Request::Busiest => {
                let top = ctx.top_channels.report(ctx.now.mono_ms);
                ctx.reply(caller, Reply::Busiest(top));
            }
        }
    }

    /// Proposes a caller's commands. The outcome of the last one is the reply.
    fn propose_for(&mut self, caller: Caller, id: &str, commands: Vec<Command>) {
        let raft_group = self.ctx.raft_group_of(id);
        self.replicas.propose_for(&mut self.ctx, caller, raft_group, commands);
    }

    /// Proposes a command only if it would change state. Does nothing while that is unknown
    /// (`None`).
    fn propose_if(&mut self, caller: Caller, changes: Option<bool>, id: &str, command: Command) {
        match changes {
            None => {}
            Some(true) => self.propose_for(caller, id, vec![command]),
            Some(false) => self.ctx.reply(caller, Reply::Done),
        }
    }

    /// Serves a caller with a storage read.
    fn read_for(&mut self, caller: Caller, raft_group: RaftGroupId, read: Read) {
        if check_lease(&mut self.ctx, caller, raft_group) {
            self.cache.read(&mut self.ctx, raft_group, read, ReadPurpose::Api(caller));
        }
    }

    fn reply_from_channel(
        &mut self,
        (caller, request): (Caller, &Arc<ShardRequest>),
        channel: &ChannelId,
        reply: impl FnOnce(&Channel) -> Reply,
    ) {
        let ctx = &mut self.ctx;
        if check_lease(ctx, caller, channel.raft_group(ctx.settings.raft_group_count))
            && let Some(channel) = self.cache.channel(ctx, channel, || caller.replay(request))
        {
            let reply = reply(channel);
            ctx.reply(caller, reply);
        }
    }

    fn reply_from_user(
        &mut self,
        (caller, request): (Caller, &Arc<ShardRequest>),
        uid: &Name,
        reply: impl FnOnce(&mut User) -> Reply,
    ) {
        if let Some(reply) = self.with_user((caller, request), uid, reply) {
            self.ctx.reply(caller, reply);
        }
    }

    /// Runs a closure on a cached user. `None`: the request was rejected, or will be replayed once
    /// the user is loaded.
    fn with_user<T>(
        &mut self,
        (caller, request): (Caller, &Arc<ShardRequest>),
        uid: &Name,
        inspect: impl FnOnce(&mut User) -> T,
    ) -> Option<T> {
        let ctx = &mut self.ctx;
        if !check_lease(ctx, caller, ctx.raft_group_of(uid)) {
            return None;
        }
        self.cache.user(ctx, uid, || caller.replay(request)).map(inspect)
    }
}

fn is_atomic_update(request: &Request) -> bool {
    matches!(request, Request::SetFlag { .. } | Request::SwapClusterKeys(_))
}

/// Returns whether this shard holds the lease, so that reads are up to date (G7). Otherwise rejects
/// the request.
fn check_lease(ctx: &mut Context, caller: Caller, raft_group: RaftGroupId) -> bool {
    let leads = ctx.has_lease(raft_group);
    if !leads {
        ctx.reject_not_leader(caller, raft_group);
    }
    leads
}

/// The leader shard of each Raft group, if known.
fn leader_shards(ctx: &Context) -> Vec<Option<ShardAddr>> {
    (0..ctx.settings.raft_group_count)
        .map(|raft_group| ctx.routing.shard_of(RaftGroupId(raft_group)))
        .collect()
}
