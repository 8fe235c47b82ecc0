//! `user.onlinestatus` (docs/http-api.md#useronlinestatus): events for devices that connect,
//! disconnect or fail to reconnect.
//!
//! Sessions that die with their node raise no event. Each Raft group therefore records, in its
//! cluster keys, the devices reported as online. A new leader allows a grace period, then reports
//! those that have not reconnected. Devices that were online before all nodes supported this are
//! recorded after the upgrade.

use bytes::Bytes;

use super::{Sources, Webhook};
use crate::{
    entry::Command,
    id::{Name, SlotId},
    shard::{
        context::Context,
        presence::StatusChange,
        slot::{DEVICE_PREFIX, Slots, Waiter, device_of},
    },
};

/// The grace period for clients to reconnect after a leader change.
const RETURN_MS: u64 = 30_000;
/// The maximum number of devices scanned per housekeeping pass.
const DEVICES_PER_LOOK_MAX: usize = 1_024;

/// Proposes the status event for a session that started or ended.
pub(crate) fn on_status(ctx: &mut Context, slots: &mut Slots, change: StatusChange) {
    if !offer_status(ctx, slots, change) {
        ctx.vars.notices_dropped += 1;
    }
}

fn offer_status(ctx: &mut Context, slots: &mut Slots, change: StatusChange) -> bool {
    let StatusChange { slot, uid, device_flag, item, conn } = change;
    let command = if ctx.format >= 3 {
        Command::TellPresence { item, uid, device_flag, conn }
    } else {
        Command::TellStatus { item }
    };
    slots.offer(ctx, slot, [(command, Waiter::Nobody)])
}

/// The time and starting key of a new scan for devices that have not reconnected.
pub(super) fn time_to_return(ctx: &Context) -> (u64, String) {
    (ctx.now.mono_ms + RETURN_MS, DEVICE_PREFIX.to_owned())
}

impl Webhook {
    /// Starts recording online devices, once the entry format supports it.
    pub(crate) fn begin_to_remember(&mut self, ctx: &Context) {
        for feed in self.0.values_mut() {
            (feed.may_not_remember, feed.is_told) = (ctx.settings.tells_status, true);
        }
    }

    /// Records online devices that the Raft group lacks: those reported before format 3, and those
    /// that the previous leader admitted but never reported.
    pub(super) fn remember_present(
        &mut self,
        ctx: &mut Context,
        sources: &mut Sources<'_>,
        slot: SlotId,
    ) {
        let users = sources.presence.users_of(slot).filter(|users| users.is_open());
        let (Some(feed), Some(users), Some(state)) =
            (self.0.get_mut(&slot), users, sources.slots.get(slot))
        else {
            return;
        };
        if !feed.may_not_remember {
            return;
        }
        let is_told = feed.is_told;
        // Logins handled by this leader raise their own events.
        let unknown = users.sessions().filter(|(uid, session)| {
            (is_told || session.is_announced()) && !state.remembers_online(session.device_flag, uid)
        });
        let commands: Vec<(Command, Waiter)> = unknown
            .take(DEVICES_PER_LOOK_MAX)
            .map(|(uid, session)| {
                let change = (session.device_flag, session.session.conn.0, true);
                let StatusChange { uid, device_flag, item, conn, .. } =
                    users.status(slot, uid, change);
                let item = if is_told { ctx.empty_name() } else { item };
                (Command::TellPresence { item, uid, device_flag, conn }, Waiter::Nobody)
            })
            .collect();
        feed.may_not_remember = !commands.is_empty();
        if feed.may_not_remember {
            // If the commands are rejected, the next scan retries.
            sources.slots.offer(ctx, slot, commands);
        }
    }

    /// Schedules a scan after a shard re-announces its sessions, because disconnect notifications
    /// may have been lost with a link.
    pub(crate) fn look_again(&mut self, ctx: &Context, slot: SlotId) {
        let Some(feed) = self.0.get_mut(&slot).filter(|_| ctx.settings.tells_status) else {
            return;
        };
        // A scan that has not started yet already covers them.
        if feed.away.as_ref().is_none_or(|(_, from)| from != DEVICE_PREFIX) {
            feed.away = Some(time_to_return(ctx));
        }
    }

    /// Reports devices that were online before a leader change or restart and have not reconnected.
    pub(super) fn tell_who_stayed_away(
        &mut self,
        ctx: &mut Context,
        sources: &mut Sources<'_>,
        slot: SlotId,
    ) {
        let now_ms = ctx.now.mono_ms;
        let (Some(feed), Some(state)) = (self.0.get_mut(&slot), sources.slots.get(slot)) else {
            return;
        };
        let Some((_, from)) = feed.away.take_if(|(due_ms, _)| *due_ms <= now_ms) else {
            return;
        };
        let keys: Vec<(String, Bytes)> = state
            .device_keys(from)
            .take(DEVICES_PER_LOOK_MAX)
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect();
        let is_last = keys.len() < DEVICES_PER_LOOK_MAX;
        let mut next = None;
        for (key, value) in keys {
            let is_done =
                device_of(&key, &value).is_none_or(|device| look_for(ctx, sources, slot, device));
            if !is_done {
                next = Some(key);
                break;
            }
            // Resume just after this key.
            next = (!is_last).then(|| key + "\0");
        }
        feed.away = next.map(|key| (now_ms, key));
    }
}

/// Reports a device as offline unless it has a session. Returns `false` if the check must be
/// retried.
fn look_for(
    ctx: &mut Context,
    sources: &mut Sources<'_>,
    slot: SlotId,
    (device_flag, uid, conn): (u8, Name, u64),
) -> bool {
    let Some(sessions) = sources.presence.sessions_of(ctx, &uid) else {
        return false;
    };
    if sessions.iter().any(|session| session.device_flag == device_flag) {
        return true;
    }
    let gone = sources.presence.status_of_gone(slot, &uid, (device_flag, conn));
    gone.is_some_and(|gone| offer_status(ctx, sources.slots, gone))
}
