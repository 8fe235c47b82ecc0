//! `user.onlinestatus` (docs/develop/webhooks.md#useronlinestatus): events for devices that connect,
//! disconnect or fail to reconnect.
//!
//! Sessions that die with their node raise no event. Each Raft group therefore records, in its
//! cluster keys, the devices reported as online. A new leader allows a grace period, then reports
//! those that have not reconnected.

use bytes::Bytes;

use super::{Sources, Webhook};
use crate::{
    entry::Command,
    model::{
        demo,
        id::{Name, RaftGroupId},
    },
    shard::{
        context::Context,
        presence::{SessionChange, StatusChange},
        replica::{DEVICE_PREFIX, Replicas, Waiter, parse_device_key},
    },
};

/// The grace period for clients to reconnect after a leader change.
const RECONNECT_GRACE_MS: u64 = 30_000;
/// The maximum number of devices scanned per housekeeping pass.
const DEVICES_PER_SCAN_MAX: usize = 1_024;

/// Proposes the status event for a session that started or ended.
pub(crate) fn on_status(ctx: &mut Context, replicas: &mut Replicas, change: StatusChange) {
    if !offer_status(ctx, replicas, change) {
        ctx.metrics.webhooks_dropped += 1;
    }
}

fn offer_status(ctx: &mut Context, replicas: &mut Replicas, change: StatusChange) -> bool {
    let StatusChange { raft_group, uid, device_flag, item, conn } = change;
    let command = Command::NotifyPresence { item, uid, device_flag, conn };
    replicas.offer(ctx, raft_group, [(command, Waiter::Detached)])
}

/// The time and starting key of a new scan for devices that have not reconnected.
pub(super) fn new_offline_scan(ctx: &Context) -> (u64, String) {
    (ctx.now.mono_ms + RECONNECT_GRACE_MS, DEVICE_PREFIX.to_owned())
}

impl Webhook {
    /// Records online devices that the Raft group lacks: those that the previous leader admitted but
    /// never reported.
    pub(super) fn record_online_devices(
        &mut self,
        ctx: &mut Context,
        sources: &mut Sources<'_>,
        raft_group: RaftGroupId,
    ) {
        let users = sources.presence.users_of(raft_group).filter(|users| users.is_open());
        let (Some(feed), Some(users), Some(state)) =
            (self.0.get_mut(&raft_group), users, sources.replicas.get(raft_group))
        else {
            return;
        };
        feed.needs_online_scan |=
            feed.online_rescan_ms.take_if(|due_ms| *due_ms <= ctx.now.mono_ms).is_some();
        if !feed.needs_online_scan {
            return;
        }
        // Logins handled by this leader raise their own events.
        let unknown = users.sessions().filter(|(uid, session)| {
            session.is_announced()
                && !demo::is_name(uid)
                && !state.is_recorded_online(session.device_flag, uid)
        });
        let commands: Vec<(Command, Waiter)> = unknown
            .take(ctx.settings.capped(DEVICES_PER_SCAN_MAX))
            .map(|(uid, session)| {
                let change = SessionChange {
                    device_flag: session.device_flag,
                    conn: session.session.conn.0,
                    is_online: true,
                };
                let StatusChange { uid, device_flag, item, conn, .. } =
                    users.status(raft_group, uid, change);
                (Command::NotifyPresence { item, uid, device_flag, conn }, Waiter::Detached)
            })
            .collect();
        feed.needs_online_scan = !commands.is_empty();
        if feed.needs_online_scan {
            // If the commands are rejected, the next scan retries.
            sources.replicas.offer(ctx, raft_group, commands);
        }
    }

    /// Schedules both scans after a shard re-announces its sessions. Disconnects may have been lost
    /// with a link, and sessions reported offline with their unreachable node may have survived.
    pub(crate) fn schedule_status_scans(&mut self, ctx: &Context, raft_group: RaftGroupId) {
        let Some(feed) = self.0.get_mut(&raft_group).filter(|_| ctx.settings.status_webhook_on)
        else {
            return;
        };
        feed.needs_online_scan = true;
        feed.online_rescan_ms = Some(ctx.now.mono_ms + ctx.settings.request_ms);
        // A scan that has not started covers these sessions too.
        if feed.offline_scan.as_ref().is_none_or(|(_, from)| from != DEVICE_PREFIX) {
            feed.offline_scan = Some(new_offline_scan(ctx));
        }
    }

    /// Reports devices that were online before a leader change or restart and have not reconnected.
    pub(super) fn report_offline_devices(
        &mut self,
        ctx: &mut Context,
        sources: &mut Sources<'_>,
        raft_group: RaftGroupId,
    ) {
        let now_ms = ctx.now.mono_ms;
        let (Some(feed), Some(state)) =
            (self.0.get_mut(&raft_group), sources.replicas.get(raft_group))
        else {
            return;
        };
        let Some((_, from)) = feed.offline_scan.take_if(|(due_ms, _)| *due_ms <= now_ms) else {
            return;
        };
        let keys: Vec<(String, Bytes)> = state
            .device_keys(from)
            .take(ctx.settings.capped(DEVICES_PER_SCAN_MAX))
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect();
        let is_last = keys.len() < ctx.settings.capped(DEVICES_PER_SCAN_MAX);
        let mut next = None;
        for (key, value) in keys {
            let is_done = parse_device_key(&key, &value)
                .is_none_or(|device| check_device(ctx, sources, raft_group, device));
            if !is_done {
                next = Some(key);
                break;
            }
            // Resume just after this key.
            next = (!is_last).then(|| key + "\0");
        }
        feed.offline_scan = next.map(|key| (now_ms, key));
    }
}

/// Reports a device as offline unless it has a session. Returns `false` if the check must be
/// retried.
fn check_device(
    ctx: &mut Context,
    sources: &mut Sources<'_>,
    raft_group: RaftGroupId,
    (device_flag, uid, conn): (u8, Name, u64),
) -> bool {
    let Some(sessions) = sources.presence.sessions_of(ctx, &uid) else {
        return false;
    };
    if sessions.iter().any(|session| session.device_flag == device_flag) {
        return true;
    }
    let offline = sources.presence.offline_status(raft_group, &uid, device_flag, conn);
    offline.is_some_and(|offline| offer_status(ctx, sources.replicas, offline))
}
