//! Device tokens and online status (docs/reference/http-api.md#devices-and-presence).

use super::{
    erasure::is_being_erased,
    table::{Incoming, commands, requests},
    uids_size,
};
use crate::{
    entry::Command,
    model::{
        channel_info::kind,
        id::{ChannelId, Name},
        row::Device,
    },
    protocol::reason_code::Code,
    release::format,
    request::{Failure, OnlineItem, Reply},
    shard::{
        Shard,
        cache::user::User,
        presence::UserSession,
        replica::{Outcome, RowKey},
        routing::Caller,
    },
};

requests! {
    SetToken { uid, device_flag, device_level, token } => {
        size: token.len(),
        adds_data: false,
        serve: |shard, incoming| shard.set_token(incoming, uid, device_flag, device_level, token),
    }
    QuitDevices { uid, device_flags } => {
        size: device_flags.len(),
        adds_data: false,
        serve: |shard, incoming| shard.quit_devices(incoming, uid, device_flags),
    }
    Online { uids } => {
        size: uids_size(uids),
        adds_data: false,
        serve: |shard, Incoming { caller, .. }| shard.read_online_status(caller, uids),
    }
}

commands! {
    SetToken { uid, device_flag, device_level, token, only_existing } => {
        size: 64 + token.len() + uid.len(),
        reads: |need| need(RowKey::User(uid)),
        apply: |state| {
            if !only_existing && is_being_erased(state.replica, &uid) {
                return Outcome::Replied(Box::new(Reply::Rejected(Code::Ban)));
            }
            let (time_ms, rows) = (state.position.time_ms, &mut state.output.rows);
            state.cache.change_user(&uid, |user| {
                if !only_existing || user.device(device_flag).is_some() {
                    user.set_device(device_flag, device_level, token, time_ms, rows);
                }
            });
        },
    }
    RevokeJwts { uid, device_flag } => {
        format: format::RELEASE_0_6,
        size: 64 + uid.len(),
        reads: |need| need(RowKey::User(uid)),
        apply: |state| {
            // An erasure revokes them too, and must leave no device.
            if !is_being_erased(state.replica, &uid) {
                let (time_ms, rows) = (state.position.time_ms, &mut state.output.rows);
                state.cache.change_user(&uid, |user| user.revoke_jwts(device_flag, time_ms, rows));
            }
        },
    }
}

impl Shard {
    fn read_online_status(&mut self, caller: Caller, uids: Vec<Name>) {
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
    pub(super) fn check_presence_complete(&mut self, caller: Caller, uid: &Name) -> bool {
        let is_known = self.presence.sessions_of(&self.ctx, uid).is_some();
        if !is_known {
            let raft_group = self.ctx.raft_group_of(uid);
            self.ctx.reject_not_leader(caller, raft_group);
        }
        is_known
    }

    fn set_token(
        &mut self,
        incoming: Incoming<'_>,
        uid: Name,
        device_flag: u8,
        device_level: u8,
        token: String,
    ) {
        let Incoming { caller, request } = incoming;
        if !self.check_presence_complete(caller, &uid) {
            return;
        }
        let ctx = &mut self.ctx;
        // Apply checks this too, but acknowledges a retransmission whatever the first outcome was.
        let replica = self.replicas.get(ctx.raft_group_of(&uid));
        if replica.is_some_and(|replica| is_being_erased(replica, &uid)) {
            return ctx.reply(caller, Reply::Rejected(Code::Ban));
        }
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
        let (id, token) = (uid.clone(), self.token_to_store(&uid, token));
        let command =
            Command::SetToken { uid, device_flag, device_level, token, only_existing: false };
        self.propose_for(caller, &id, vec![command]);
    }

    fn quit_devices(&mut self, incoming: Incoming<'_>, uid: Name, mut flags: Vec<u8>) {
        let caller = incoming.caller;
        if !self.check_presence_complete(caller, &uid) {
            return;
        }
        let sessions = self.presence.sessions_of(&self.ctx, &uid).unwrap_or_default();
        let online: Vec<u8> = sessions.iter().map(|session| session.device_flag).collect();
        // The API names one flag, or all.
        let only_flag = flags.first().copied().filter(|_| flags.len() == 1);
        let is_visitor = self.ctx.settings.is_visitor(&uid);
        let drop_unknown = |user: &mut User| {
            flags.retain(|flag| user.device(*flag).is_some() || online.contains(flag));
            // Such a visitor needs no token, and a revocation would lock them out.
            is_visitor && !user.has_devices()
        };
        if let Some(is_anonymous) = self.with_user(incoming, &uid, drop_unknown) {
            let command = |device_flag| Command::SetToken {
                uid: uid.clone(),
                device_flag,
                device_level: Device::MASTER,
                token: String::new(),
                only_existing: true,
            };
            let mut commands: Vec<Command> = flags.into_iter().map(command).collect();
            if self.ctx.settings.jwt_on && self.ctx.format >= format::RELEASE_0_6 && !is_anonymous {
                commands.push(Command::RevokeJwts { uid: uid.clone(), device_flag: only_flag });
            }
            self.propose_for(caller, &uid, commands);
        }
    }
}
