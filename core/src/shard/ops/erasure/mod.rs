//! Serves the requests of user erasure. [`crate::model::erasure`] describes the protocol.

mod apply;
pub mod records;

pub(super) use self::apply::reattach;
use self::records::{DONE, DONE_MS, RUNNING};
use super::{
    check_lease,
    table::{Incoming, commands, requests},
};
use crate::{
    entry::Command,
    model::{
        change::{Change, Operation},
        connection::ConnectionsRow,
        erasure::{Erasure, ErasureCommand, ErasureReply, ErasureRequest},
        id::RaftGroupId,
    },
    peer::envelope::{JwtLogin, ShardResponse},
    protocol::reason_code::Code,
    release::format,
    request::{Failure, Reply, Request},
    shard::{METADATA_GROUP, Shard, context::Rejected, replica::Replica, routing::Caller},
};

requests! {
    Erasure(request) => {
        size: request.size(),
        adds_data: false,
        serve: |shard, incoming| {
            if let Some(reply) = shard.serve_erasure(incoming, *request) {
                shard.ctx.reply(incoming.caller, reply);
            }
        },
    }
}

commands! {
    Erasure(command) => {
        size: command.size(),
        reads: |need| apply::reads(command, need),
        apply: |state| apply::apply(state, *command),
    }
}

pub(super) fn is_being_erased(replica: &Replica, uid: &str) -> bool {
    records::get(replica, RUNNING, uid).is_some()
}

/// The Unix ms up to which nothing may be stored about the user, if they are or were lately erased.
pub(in crate::shard) fn erased_until_ms(replica: &Replica, uid: &str) -> Option<i64> {
    if is_being_erased(replica, uid) {
        return Some(i64::MAX);
    }
    records::get(replica, DONE, uid)?.finished_ms
}

/// Why an erasure rejects credentials: the user is being erased, or a JWT with this time of issue may
/// belong to the erased owner of the uid.
pub(super) fn erasure_rejection(
    replica: &Replica,
    uid: &str,
    jwt_issued_ms: Option<Option<i64>>,
) -> Option<&'static str> {
    let predates_erasure = |issued_ms: Option<i64>| {
        records::get(replica, DONE, uid).is_some_and(|done| issued_ms <= done.finished_ms)
    };
    if is_being_erased(replica, uid) {
        Some("the user is being erased")
    } else if jwt_issued_ms.is_some_and(predates_erasure) {
        Some("JWT has no valid iat later than the erasure of the uid")
    } else {
        None
    }
}

impl Shard {
    /// Rejects a login because of an erasure, however it is authenticated.
    pub(super) fn reject_erased_login(
        &mut self,
        caller: Caller,
        uid: &str,
        jwt: Option<&JwtLogin>,
    ) -> bool {
        let raft_group = self.ctx.raft_group_of(uid);
        let replica = self.replicas.get(raft_group).filter(|_| self.ctx.has_lease(raft_group));
        let Some(replica) = replica else { return false };
        let Some(reason) = erasure_rejection(replica, uid, jwt.map(JwtLogin::issued_ms)) else {
            return false;
        };
        self.ctx.log_rejection(Rejected::Connect, uid, reason);
        self.ctx.respond(caller, ShardResponse::Code(Code::AuthFail));
        true
    }

    /// Returns the reply, unless the request was rejected or passed on.
    fn serve_erasure(&mut self, incoming: Incoming<'_>, request: ErasureRequest) -> Option<Reply> {
        let caller = incoming.caller;
        let reply = match request {
            ErasureRequest::LedGroups => ErasureReply::LedGroups(self.groups_for_jobs()),
            ErasureRequest::Status(uid) => {
                let replica = self.leased(caller, self.ctx.raft_group_of(&uid))?;
                let find = |prefix| records::get(replica, prefix, &uid);
                ErasureReply::Status(find(RUNNING).or_else(|| find(DONE)))
            }
            ErasureRequest::List(raft_group) => list(self.leased(caller, raft_group)?),
            ErasureRequest::Prune(raft_group) => {
                let before_ms = self.ctx.change_time().quorum_ms.saturating_sub(DONE_MS);
                let replica = self.leased(caller, raft_group)?;
                if records::all(replica, DONE).all(|done| done.finished_ms >= Some(before_ms)) {
                    return Some(Reply::Done);
                }
                self.propose_erasure(caller, raft_group, ErasureCommand::Prune { before_ms });
                return None;
            }
            ErasureRequest::Write(raft_group, command) => {
                self.propose_erasure(caller, raft_group, command);
                return None;
            }
            ErasureRequest::Change(fence, change) => {
                let replica = self.leased(caller, self.ctx.raft_group_of(&change.channel.id))?;
                let Some(epoch_min) = records::sealed(replica, fence) else {
                    Request::Change(Box::new(change)).serve(self, incoming);
                    return None;
                };
                ErasureReply::Fenced { epoch_min }
            }
            ErasureRequest::Drain { raft_group, source } => {
                self.leased(caller, raft_group)?;
                let is_pending = self.changes.any(|change: &Change| {
                    matches!(change.operation, Operation::Erase { .. })
                        && self.ctx.raft_group_of(&change.actor) == source
                        && self.ctx.raft_group_of(&change.channel.id) == raft_group
                });
                return Some(if is_pending { Reply::Failed(Failure::Busy) } else { Reply::Done });
            }
        };
        Some(Reply::Erasure(Box::new(reply)))
    }

    fn propose_erasure(&mut self, caller: Caller, group: RaftGroupId, command: ErasureCommand) {
        if let ErasureCommand::Start { uid, .. } | ErasureCommand::Finish { uid, .. } = &command
            && !self.check_presence_complete(caller, uid)
        {
            return;
        }
        let mut commands = Vec::new();
        if let ErasureCommand::Finish { uid, .. } = &command
            && self.ctx.format >= format::RELEASE_0_6
        {
            let row = ConnectionsRow { uid: uid.clone(), value: None };
            commands.push(Command::PutConnections(vec![row]));
        }
        commands.push(Command::Erasure(Box::new(command)));
        self.track_members(&mut commands);
        self.replicas.propose_for(&mut self.ctx, caller, group, commands);
    }

    /// The replica, if this shard holds its lease. Otherwise rejects the request.
    pub(super) fn leased(&mut self, caller: Caller, raft_group: RaftGroupId) -> Option<&Replica> {
        let has_lease = check_lease(&mut self.ctx, caller, raft_group);
        self.replicas.get(raft_group).filter(|_| has_lease)
    }

    fn groups_for_jobs(&self) -> Vec<(RaftGroupId, bool)> {
        if self.ctx.draining || self.ctx.clock.is_unknown() {
            return Vec::new();
        }
        let led = self.replicas.led(&self.ctx).filter(|(group, _)| *group != METADATA_GROUP);
        let is_running = |replica| records::all(replica, RUNNING).next().is_some();
        led.map(|(group, replica)| (group, is_running(replica))).collect()
    }
}

fn list(replica: &Replica) -> ErasureReply {
    let mut erasures: Vec<Erasure> = records::all(replica, RUNNING).collect();
    let running_count = erasures.len() as u64;
    erasures.extend(records::all(replica, DONE));
    let done_count = erasures.len() as u64 - running_count;
    Erasure::keep_most_relevant(&mut erasures);
    ErasureReply::List { running_count, done_count, erasures }
}
