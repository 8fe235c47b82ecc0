//! The limits on viewers' messages, which a room's leader enforces (docs/develop/rooms.md#sending).
//! They are not replicated, so allowances reset on failover.

use std::collections::VecDeque;

use super::{Authorizer, new_message};
use crate::{
    model::{
        channel_info::List,
        id::{ChannelId, Name},
        message::flag,
        room::{RoomSettings, VIEWER_HEADER_SIZE_MAX, VIEWER_PAYLOAD_SIZE_MAX},
    },
    peer::envelope::SendTask,
    protocol::{reason_code::Code, room::is_command},
    shard::{context::Context, replica::digest_of},
    util::map::{Map, Set},
};

/// Rate is counted in thousandths of a message, so that `rate` units drain each millisecond.
const MESSAGE_UNITS: u64 = 1_000;

#[derive(Debug, Default)]
pub(crate) struct RoomLimits(Map<ChannelId, Allowance>);

#[derive(Debug, Default)]
struct Allowance {
    /// A leaky bucket that holds one second's worth.
    used_units: u64,
    used_ms: u64,
    /// When each uid's last message was accepted, while slow mode applies to it.
    last_ms: Map<Name, u64>,
    /// The digests of accepted messages that may not have been applied yet.
    digests: Set<u128>,
    /// Those digests with their expiry times, oldest first.
    digest_expiries: VecDeque<(u64, u128)>,
    /// The current settings, as of the last send.
    settings: RoomSettings,
    next_prune_ms: u64,
}

/// A viewer's message that fits its room's limits, and must be charged if it is accepted.
pub(super) struct Charge {
    digests: [Option<u128>; 2],
}

impl Allowance {
    fn drain(&mut self, now_ms: u64) {
        let drained = now_ms.saturating_sub(self.used_ms).saturating_mul(self.settings.rate.into());
        (self.used_units, self.used_ms) = (self.used_units.saturating_sub(drained), now_ms);
    }

    fn slow_mode_ms(&self) -> u64 {
        1_000 * u64::from(self.settings.slow_mode)
    }

    fn admits(&mut self, settings: RoomSettings, uid: &str, now_ms: u64) -> bool {
        self.drain(now_ms);
        self.settings = settings;
        let capacity = MESSAGE_UNITS * u64::from(settings.rate);
        self.used_units = self.used_units.min(capacity);
        self.used_units + MESSAGE_UNITS <= capacity
            && self.last_ms.get(uid).is_none_or(|last_ms| last_ms + self.slow_mode_ms() <= now_ms)
    }
}

impl RoomLimits {
    /// Checks a viewer's authorized send. `Ok(None)`: it is exempt, or repeats an accepted message (G4).
    pub(super) fn check(
        &mut self,
        ctx: &Context,
        authorizer: &mut Authorizer<'_>,
        task: &SendTask,
    ) -> Result<Option<Charge>, Code> {
        let message = &task.message;
        if authorizer.system_accounts.is_system(&message.from) {
            return Ok(None);
        }
        let channel = authorizer.cache.loaded_channel(&message.channel);
        let channel = channel.filter(|channel| !channel.has(List::Members, &message.from));
        let Some(settings) = channel.and_then(|channel| Some(channel.room.as_ref()?.settings))
        else {
            return Ok(None);
        };
        let header_size =
            message.client_msg_no.len() + message.topic.len() + message.stream_no.len();
        if settings.is_muted
            || header_size > VIEWER_HEADER_SIZE_MAX
            || message.payload.len() > VIEWER_PAYLOAD_SIZE_MAX
            || message.flags & flag::SYNC_ONCE != 0
            || is_command(&message.payload)
        {
            return Err(Code::NotAllowSend);
        }
        let digests = match message.is_stored() {
            true => [Some(digest_of(&new_message(ctx, task, false))), task.original],
            false => [None; 2],
        };
        let allowance = self.0.entry(message.channel.clone()).or_default();
        let replica = authorizer.replicas.get(ctx.raft_group_of(&message.channel.id));
        let is_accepted = |digest: &u128| {
            allowance.digests.contains(digest)
                || replica.is_some_and(|replica| replica.dedupe.find(*digest).is_some())
        };
        if digests.iter().flatten().any(is_accepted) {
            Ok(None)
        } else if allowance.admits(settings, &message.from, ctx.now.mono_ms) {
            Ok(Some(Charge { digests }))
        } else {
            Err(Code::RateLimit)
        }
    }

    pub(super) fn charge(&mut self, ctx: &Context, task: &SendTask, charge: Option<Charge>) {
        let Some(Charge { digests }) = charge else { return };
        let Some(allowance) = self.0.get_mut(&task.message.channel) else { return };
        let now_ms = ctx.now.mono_ms;
        allowance.used_units += MESSAGE_UNITS;
        if allowance.settings.slow_mode > 0 {
            allowance.last_ms.insert(task.message.from.clone(), now_ms);
        }
        for digest in digests.into_iter().flatten() {
            allowance.digests.insert(digest);
            allowance.digest_expiries.push_back((now_ms + ctx.settings.request_ms, digest));
        }
    }

    /// Forgets what no longer limits anyone.
    pub(crate) fn expire(&mut self, now_ms: u64) {
        self.0.retain(|_, allowance| {
            while let Some((_, digest)) =
                allowance.digest_expiries.pop_front_if(|(expiry_ms, _)| *expiry_ms <= now_ms)
            {
                allowance.digests.swap_remove(&digest);
            }
            if allowance.next_prune_ms <= now_ms {
                // Each uid is visited about twice, however long slow mode is.
                let slow_mode_ms = allowance.slow_mode_ms();
                allowance.last_ms.retain(|_, last_ms| *last_ms + slow_mode_ms > now_ms);
                allowance.next_prune_ms = now_ms + slow_mode_ms;
            }
            allowance.drain(now_ms);
            allowance.used_units > 0
                || !allowance.last_ms.is_empty()
                || !allowance.digests.is_empty()
        });
    }
}
