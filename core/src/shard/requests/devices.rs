//! Requests for device tokens and online status (docs/reference/http-api.md#devices-and-presence).

use std::sync::Arc;

use crate::{
    entry::Command,
    model::{
        channel_info::kind,
        id::{ChannelId, Name},
        row::Device,
    },
    peer::envelope::ShardRequest,
    protocol::reason_code::Code,
    request::{Failure, OnlineItem, Reply},
    shard::{Shard, cache::user::User, presence::UserSession, routing::Caller},
};

impl Shard {
    pub(super) fn read_online_status(&mut self, caller: Caller, uids: Vec<Name>) {
        let mut items = Vec::new();
        for uid in uids {
            let Some(sessions) = self.presence.sessions_of(&self.ctx, &uid) else {
                return self.ctx.reply(caller, Reply::Failed(Failure::NoLeader));
            };
            for UserSession { device_flag, .. } in sessions {
                items.push(OnlineItem { uid: uid.clone(), device_flag: *device_flag });
            }
        }
        self.ctx.reply(caller, Reply::Online(items));
    }

    /// Returns whether all of a user's sessions are known, so that none can escape a kick.
    /// Otherwise rejects the request, and the caller retries.
    fn check_presence_complete(&mut self, caller: Caller, uid: &Name) -> bool {
        let is_known = self.presence.sessions_of(&self.ctx, uid).is_some();
        if !is_known {
            let raft_group = self.ctx.raft_group_of(uid);
            self.ctx.reject_not_leader(caller, raft_group);
        }
        is_known
    }

    pub(super) fn set_token(
        &mut self,
        (caller, request): (Caller, &Arc<ShardRequest>),
        uid: Name,
        (device_flag, device_level, token): (u8, u8, String),
    ) {
        if !self.check_presence_complete(caller, &uid) {
            return;
        }
        let ctx = &mut self.ctx;
        let personal = ChannelId::new(uid.clone(), kind::PERSON);
        let Some(personal) = self.cache.channel(ctx, &personal, || caller.replay(request)) else {
            return;
        };
        let rejection = match personal.info() {
            info if info.ban => Some(Code::Ban),
            info if info.disband => Some(Code::Disband),
            _ => None,
        };
        if let Some(code) = rejection {
            return ctx.reply(caller, Reply::Rejected(code));
        }
        let id = uid.clone();
        let command =
            Command::SetToken { uid, device_flag, device_level, token, only_existing: false };
        self.propose_for(caller, &id, vec![command]);
    }

    pub(super) fn quit_devices(
        &mut self,
        (caller, request): (Caller, &Arc<ShardRequest>),
        uid: Name,
        mut flags: Vec<u8>,
    ) {
        if !self.check_presence_complete(caller, &uid) {
            return;
        }
        let sessions = self.presence.sessions_of(&self.ctx, &uid).unwrap_or_default();
        let online: Vec<u8> = sessions.iter().map(|session| session.device_flag).collect();
        let drop_unknown = |user: &mut User| {
            flags.retain(|flag| user.device(*flag).is_some() || online.contains(flag));
        };
        if self.with_user((caller, request), &uid, drop_unknown).is_some() {
            let command = |device_flag| Command::SetToken {
                uid: uid.clone(),
                device_flag,
                device_level: Device::MASTER,
                token: String::new(),
                only_existing: true,
            };
            let commands = flags.into_iter().map(command).collect();
            self.propose_for(caller, &uid, commands);
        }
    }
}
