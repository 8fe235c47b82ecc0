//! Operations by resource (docs/internals/adding-a-feature.md). Each file defines a resource's API
//! requests and replicated commands: handling, entry format, size, read set and apply. [`table`]
//! lists them all. This file admits and routes requests, and has the helpers that handlers share.

mod admin;
mod authenticate;
mod authorized;
mod change;
mod channel;
mod channel_erasure;
mod command_cursor;
mod conversation;
mod erasure;
mod history;
mod idempotency;
mod import;
mod message;
mod metadata;
mod outbox;
mod permit;
mod presence;
mod room;
mod seq_gap;
mod stream;
mod stream_cleanup;
mod table;
mod token_digests;
mod user;
mod webhook_queue;

use std::sync::Arc;

use super::{
    Shard,
    cache::{Channel, ReadPurpose, user::User},
    channel::on_remote_lookup,
    context::Context,
    hooks,
    routing::{Caller, Destination, Requester},
    webhook,
};
use crate::{
    entry::{COMMAND_SIZE_MAX, Command},
    model::{
        id::{ChannelId, Name, RaftGroupId, ShardAddr},
        row::Read,
    },
    peer::envelope::{JwtLogin, Login, RemoteLookup, ShardRequest, ShardResponse},
    release::format,
    request::{Failure, Reply, Request, RequestToken, Target},
};

pub(super) use self::channel::banned_user;
pub(super) use self::erasure::erased_until_ms;
pub use self::erasure::records as erasure_records;
pub(super) use self::message::EarlySends;
use self::{
    admin::leader_shards,
    message::{send_for, try_send},
    table::Incoming,
};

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
        if ctx.are_writes_paused && import::is_spoiled_by(&request) {
            return ctx.reply_local(token, Reply::Failed(Failure::WritesPaused));
        }
        if ctx.disk.rejects_writes && request.adds_data() {
            ctx.metrics.rejected_by_disk += 1;
            return ctx.reply_local(token, Reply::Failed(Failure::DiskFull));
        }
        if matches!(request, Request::Send(_) | Request::TrySend { .. }) && !ctx.ids.is_ready() {
            return self.early_sends.push(ctx, token, to, request);
        }
        if let Request::Send(send) = request {
            return send_for(ctx, token, *send);
        }
        if let Request::TrySend { channel, from } = request {
            return try_send(ctx, token, channel, from);
        }
        if let Request::Moderate(message) = request {
            return hooks::moderate_for_api(ctx, token, *message);
        }
        if let Request::Leaders = request {
            let leaders = leader_shards(ctx);
            return ctx.reply_local(token, Reply::Leaders(leaders));
        }
        if let Request::CheckSystemAccount { uid } = request {
            let reply = self.system_accounts.check(ctx, &uid);
            return ctx.reply_local(token, reply);
        }
        let required = request.format();
        let stays_on_node = required == format::NODE_LOCAL && matches!(to, Target::Shard(_));
        if required > ctx.peer_format() && !stays_on_node {
            return ctx.reply_local(token, Reply::Failed(Failure::Unsupported));
        }
        if let Request::Authenticate(credentials) = request {
            return authenticate::begin(ctx, token, *credentials);
        }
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
        let incoming = Incoming { caller, request: &request };
        let ctx = &mut self.ctx;
        match &*request {
            ShardRequest::Login(login) => {
                self.log_in(incoming, login, None);
            }
            ShardRequest::JwtLogin(verified) => {
                self.log_in(incoming, &verified.login, Some(verified));
            }
            ShardRequest::Lookup(RemoteLookup::Commands { sender, trusted, base }) => {
                let cache = &mut self.cache;
                self.send_gate
                    .cursors
                    .on_remote_lookup(ctx, cache, incoming, sender, *trusted, base);
            }
            ShardRequest::Lookup(lookup) => {
                on_remote_lookup(ctx, &mut self.cache, &mut self.replicas, incoming, lookup);
            }
            ShardRequest::Offline { uids } => {
                webhook::on_offline_request(ctx, &self.presence, caller, uids);
            }
            ShardRequest::Online { channel, part } => {
                let response = self.delivery.find_online(ctx, &self.presence, channel, part);
                ctx.respond(caller, response);
            }
            ShardRequest::Recipients { channel } => {
                webhook::on_recipients_request(ctx, &mut self.cache, incoming, channel);
            }
            ShardRequest::Timed(timed) if timed.deadline_ms <= ctx.now.mono_ms => {
                let (node, mono_ms) = (ctx.settings.node, ctx.now.mono_ms);
                ctx.respond(caller, ShardResponse::Expired { node, mono_ms });
            }
            ShardRequest::Timed(timed) => self.serve(incoming, timed.request.clone()),
            ShardRequest::Api(api_request) => self.serve(incoming, api_request.clone()),
        }
    }

    /// Handles the login of a session on any shard.
    fn log_in(&mut self, incoming: Incoming<'_>, login: &Login, jwt: Option<&JwtLogin>) {
        if self.reject_erased_login(incoming.caller, &login.uid, jwt) {
            return;
        }
        let ctx = &mut self.ctx;
        // The client's node may not know of the pause yet.
        if ctx.are_logins_paused && login.uid != ctx.settings.manager_uid {
            return ctx.respond(incoming.caller, ShardResponse::NotLeader);
        }
        self.delivery.deliver_small(ctx, &self.presence, &mut self.sessions);
        self.presence.on_login(ctx, &mut self.cache, incoming, login, jwt);
    }

    /// Executes an API request that was routed to this shard.
    fn serve(&mut self, incoming: Incoming<'_>, request: Request) {
        // This shard will learn the time shortly, and the requester retries.
        if self.ctx.defers_for_clock(&request) {
            return self.ctx.reply(incoming.caller, Reply::Failed(Failure::NoLeader));
        }
        request.serve(self, incoming);
    }

    /// Proposes a caller's commands. The outcome of the last one is the reply.
    fn propose_for(&mut self, caller: Caller, id: &str, mut commands: Vec<Command>) {
        let raft_group = self.ctx.raft_group_of(id);
        self.track_members(&mut commands);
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
        incoming: Incoming<'_>,
        channel: &ChannelId,
        reply: impl FnOnce(&Channel) -> Reply,
    ) {
        let Incoming { caller, request } = incoming;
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
        incoming: Incoming<'_>,
        uid: &Name,
        reply: impl FnOnce(&mut User) -> Reply,
    ) {
        let caller = incoming.caller;
        if let Some(reply) = self.with_user(incoming, uid, reply) {
            self.ctx.reply(caller, reply);
        }
    }

    /// Runs a closure on a cached user. `None`: the request was rejected, or will be replayed once
    /// the user is loaded.
    fn with_user<T>(
        &mut self,
        incoming: Incoming<'_>,
        uid: &Name,
        inspect: impl FnOnce(&mut User) -> T,
    ) -> Option<T> {
        let Incoming { caller, request } = incoming;
        let ctx = &mut self.ctx;
        if !check_lease(ctx, caller, ctx.raft_group_of(uid)) {
            return None;
        }
        self.cache.user(ctx, uid, || caller.replay(request)).map(inspect)
    }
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

/// The approximate encoded size of a list of uids, in bytes.
fn uids_size(names: &[Name]) -> usize {
    names.iter().map(|name| 12 + name.len()).sum()
}
