//! `user.onlinestatus` (docs/http-api.md#useronlinestatus): who comes, who goes, and who has not come back.
//!
//! Of sessions that end with their node nobody tells. So a slot remembers, among its cluster keys, who was
//! told to be online; whoever leads it next gives people some time to come back, and tells who has not. Those who were
//! there before all nodes knew of this are remembered when they do.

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

/// How long clients have to come back when a slot has a new leader.
const RETURN_MS: u64 = 30_000;
/// Devices that one look goes through.
const DEVICES_PER_LOOK_MAX: usize = 1_024;

/// A session began or ended: has the slot remember it until the receiver has heard of it.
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

/// When, and from which key on, a new leader looks for those who were online.
pub(super) fn time_to_return(ctx: &Context) -> (u64, String) {
    (ctx.now.mono_ms + RETURN_MS, DEVICE_PREFIX.to_owned())
}

impl Webhook {
    /// From now on slots remember who is online.
    pub(crate) fn begin_to_remember(&mut self, ctx: &Context) {
        for feed in self.0.values_mut() {
            (feed.may_not_remember, feed.is_told) = (ctx.settings.tells_status, true);
        }
    }

    /// Has the slot remember who is online: whoever was told so by the rules of before, and whom the last leader let in
    /// without a word to anybody.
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
        // Whom this leader let in, it tells of anyway.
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
            // Refused, it is done at the next look.
            sources.slots.offer(ctx, slot, commands);
        }
    }

    /// A shard has told anew which sessions it has: word of those that ended may have been lost with a link.
    pub(crate) fn look_again(&mut self, ctx: &Context, slot: SlotId) {
        let Some(feed) = self.0.get_mut(&slot).filter(|_| ctx.settings.tells_status) else {
            return;
        };
        // A look that has not begun sees them too.
        if feed.away.as_ref().is_none_or(|(_, from)| from != DEVICE_PREFIX) {
            feed.away = Some(time_to_return(ctx));
        }
    }

    /// Tells of devices that were online when another led, or before the node started, and have not come back.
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
            // The key behind it.
            next = (!is_last).then(|| key + "\0");
        }
        feed.away = next.map(|key| (now_ms, key));
    }
}

/// Whether a device is here, or has been told not to be.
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
