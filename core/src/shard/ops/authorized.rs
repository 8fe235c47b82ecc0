//! Authorization of the client API's requests by the channel's leader, under its lease (G9).
//!
//! ```text
//! read access ──► send rule ──► the wrapped request ──► author and window, while a change is planned
//! ```
//! Read access comes from the channel's ID, the caches or a point lookup, and never loads a list.
//! The send rule loads the channel, which applying the change needs anyway.

use super::{
    check_lease,
    message::dry_run_message,
    table::{Incoming, requests},
};
use crate::{
    model::{
        id::ChannelId,
        row::{MessageSelector, SummaryQuery},
    },
    peer::envelope::{Origin, SendTask, ShardRequest, ShardResponse},
    protocol::reason_code::Code,
    request::{
        Authorized, ChannelRequest, Denial, Failure, Reply, Request, RequestToken, Rule, Selection,
    },
    shard::{
        Shard, authorizer,
        cache::SummaryUse,
        changes,
        channel::{Authorizer, Verdict, for_channel_type},
        routing::{Caller, Destination, Requester},
    },
};

requests! {
    Authorized(authorized) => {
        format: authorized.request.format(),
        size: authorized.principal.uid.len() + size_of(&authorized.request),
        adds_data: matches!(&authorized.request, ChannelRequest::Change(change) if change.operation.adds_data()),
        serve: |shard, incoming| shard.authorize(incoming, *authorized),
    }
}

fn size_of(request: &ChannelRequest) -> usize {
    match request {
        ChannelRequest::LastSeq(_)
        | ChannelRequest::Typing(_)
        | ChannelRequest::Read(_, Selection::Range { .. }) => 0,
        ChannelRequest::Read(_, Selection::Find(selectors)) => {
            selectors.iter().map(MessageSelector::size).sum()
        }
        ChannelRequest::Summaries(items) | ChannelRequest::CachedSummaries(items) => {
            items.iter().map(|item| 64 + item.channel.id.len()).sum()
        }
        ChannelRequest::Streams(keys) => {
            keys.iter().map(|key| 32 + key.channel.id.len() + key.client_msg_no.len()).sum()
        }
        ChannelRequest::Query(query) => query.size(),
        ChannelRequest::Change(change) => changes::size_of(change),
    }
}

/// The request that waited for a lookup.
fn resume(request: &ShardRequest) -> Option<Authorized> {
    let ShardRequest::Api(Request::Authorized(authorized)) = request else { return None };
    Some(Authorized::clone(authorized))
}

impl Shard {
    fn authorize(&mut self, incoming: Incoming<'_>, authorized: Authorized) {
        let ctx = &mut self.ctx;
        let Incoming { caller, request } = incoming;
        let uid = &authorized.principal.uid;
        if self.cache.sheds_clients() {
            ctx.metrics.shed += 1;
            return ctx.reply(caller, Reply::Failed(Failure::Busy));
        }
        if let ChannelRequest::CachedSummaries(items) = &authorized.request {
            return self.cache.cached_summaries(ctx, caller, uid, items, &SummaryUse::Client);
        }
        let channels = authorized.request.channels();
        let Some(raft_group) = channels.first().map(|first| ctx.raft_group_of(&first.id)) else {
            return self.on_read_checked(incoming, authorized, true);
        };
        if channels.iter().any(|channel| ctx.raft_group_of(&channel.id) != raft_group) {
            return ctx.reply(caller, Reply::Denied(Denial::Forbidden));
        }
        if !check_lease(ctx, caller, raft_group) {
            return;
        }
        let lookup = |channel: &&ChannelId| SummaryQuery::without_messages((*channel).clone());
        let (items, usage) = if let ChannelRequest::Summaries(items) = &authorized.request {
            (items.clone(), SummaryUse::Client)
        } else if let ChannelRequest::LastSeq(_) = &authorized.request {
            (channels.iter().map(lookup).collect(), SummaryUse::LastSeq)
        } else {
            let check = |may_read: bool, channel: &&ChannelId| {
                Some(may_read && !self.cache.is_unreadable(channel, uid)?)
            };
            if let Some(may_read) = channels.iter().try_fold(true, check) {
                return self.on_read_checked(incoming, authorized, may_read);
            }
            (channels.iter().map(lookup).collect(), SummaryUse::Access(request.clone()))
        };
        self.cache.read_summaries(ctx, caller, raft_group, uid.clone(), items, usage);
    }

    /// Resumes a request whose read access was looked up in storage.
    pub(in crate::shard) fn on_access_checked(&mut self, incoming: Incoming<'_>, may_read: bool) {
        if let Some(authorized) = resume(incoming.request) {
            self.on_read_checked(incoming, authorized, may_read);
        }
    }

    fn on_read_checked(&mut self, incoming: Incoming<'_>, authorized: Authorized, may_read: bool) {
        let Some(rule) = authorized.rule().filter(|_| may_read) else {
            return self.deny(incoming.caller, &authorized, Denial::Forbidden);
        };
        let code =
            if rule.sends { self.check_send(incoming, &authorized) } else { Some(Code::Success) };
        if let Some(code) = code {
            self.on_send_checked(incoming, (authorized, rule), code);
        }
    }

    /// The SENDACK code of a message from the user. `None`: it waits for the channel or a lookup.
    fn check_send(&mut self, incoming: Incoming<'_>, authorized: &Authorized) -> Option<Code> {
        let ctx = &mut self.ctx;
        let Incoming { caller, request } = incoming;
        if authorized.principal.send_ban {
            return Some(Code::SendBan);
        }
        let Some(channel) = authorized.request.channels().pop() else {
            return Some(Code::SystemError);
        };
        self.cache.channel(ctx, channel, || caller.replay(request))?;
        let task = SendTask {
            message: dry_run_message(0, channel.clone(), authorized.principal.uid.clone()),
            recipients: None,
            trusted: false,
            origin: Origin::Api { token: RequestToken(0) },
            from: ctx.me(),
            number: 0,
            original: None,
        };
        let authorizer = authorizer!(self);
        let lookup = match authorizer.authorize(ctx, &task) {
            Verdict::Decided(code) => return Some(code),
            Verdict::NeedsLookup(_) if ctx.routing.is_request_queue_full() => {
                return Some(Code::SystemError);
            }
            Verdict::NeedsLookup(lookup) => lookup,
        };
        let to = Destination::RaftGroup(ctx.raft_group_of(lookup.target()));
        let requester = Requester::SendRule { caller, request: request.clone() };
        ctx.request(ShardRequest::Lookup(lookup), to, requester);
        None
    }

    /// Resumes a change whose send rule was looked up in another Raft group.
    pub(in crate::shard) fn on_send_looked_up(
        &mut self,
        incoming: Incoming<'_>,
        response: &ShardResponse,
    ) {
        let request = incoming.request;
        let code = match response {
            ShardResponse::Code(code) => *code,
            ShardResponse::Permit { .. } => Code::Success,
            ShardResponse::Reply(_)
            | ShardResponse::LoginAccepted { .. }
            | ShardResponse::NotLeader
            | ShardResponse::CreateSenderCursor
            | ShardResponse::Expired { .. }
            | ShardResponse::Uids(_) => Code::SystemError,
        };
        if let Some(authorized) = resume(request)
            && let Some(rule) = authorized.rule()
            && let Some(channel) = authorized.request.channels().pop()
        {
            let code = for_channel_type(code, channel.kind);
            self.on_send_checked(incoming, (authorized, rule), code);
        }
    }

    fn on_send_checked(
        &mut self,
        incoming: Incoming<'_>,
        (authorized, rule): (Authorized, Rule),
        code: Code,
    ) {
        let (ctx, caller) = (&mut self.ctx, incoming.caller);
        if code == Code::SystemError {
            return ctx.reply(caller, Reply::Failed(Failure::Busy));
        }
        if code != Code::Success {
            if self.system_accounts.waits_for_datasource(ctx, &authorized.principal.uid) {
                // The requester retries.
                return ctx.reply(caller, Reply::Failed(Failure::NoLeader));
            }
            return self.deny(caller, &authorized, Denial::SendRejected(code));
        }
        let request = authorized.into_request();
        let Request::Change(change) = request else { return request.serve(self, incoming) };
        let raft_group = ctx.raft_group_of(&change.channel.id);
        if check_lease(ctx, caller, raft_group) {
            self.changes.push(ctx, caller, *change, Some(rule));
        }
    }

    /// A denial promises that nothing has changed, so a retransmitted change gets its first result.
    fn deny(&mut self, caller: Caller, authorized: &Authorized, denial: Denial) {
        let ctx = &mut self.ctx;
        if let ChannelRequest::Change(change) = &authorized.request {
            let raft_group = ctx.raft_group_of(&change.channel.id);
            if !check_lease(ctx, caller, raft_group) {
                return;
            }
            let replica = self.replicas.get(raft_group);
            if replica.is_some_and(|replica| self.changes.answers(ctx, replica, caller)) {
                return;
            }
        }
        ctx.reply(caller, Reply::Denied(denial));
    }
}
