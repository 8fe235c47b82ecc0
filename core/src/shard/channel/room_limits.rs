//! The limits on viewers' messages, which a room's leader enforces (docs/develop/rooms.md#sending).
//! They are not replicated, so allowances reset on failover.

use std::collections::VecDeque;

use siphasher::sip::SipHasher13;

use super::{
    Authorizer,
    decision::new_message,
    room_rate::{Sender, SharedRate},
};
use crate::{
    model::{
        channel_info::List,
        id::ChannelId,
        message::flag,
        room::{VIEWER_HEADER_SIZE_MAX, VIEWER_PAYLOAD_SIZE_MAX},
    },
    peer::envelope::SendTask,
    protocol::{reason_code::Code, room::is_command},
    shard::{
        context::Context,
        memory::{self, Account},
        replica::digest_of,
    },
    util::map::{Map, Set, shrink_if_sparse},
};

/// The approximate bytes of a table's entry for a sender, and for a digest.
const SENDER_SIZE: usize = 40;
const DIGEST_SIZE: usize = 80;

#[derive(Debug, Default)]
pub(crate) struct RoomLimits(Map<ChannelId, Allowance>);

#[derive(Debug, Default)]
struct Allowance {
    rate: SharedRate,
    /// The room's setting, as of the last send.
    slow_mode_ms: u64,
    /// When each uid's last message was accepted, while slow mode applies to it.
    last_ms: Map<Sender, u64>,
    next_prune_ms: u64,
    /// The digests of accepted messages that may not have been applied yet.
    digests: Set<u128>,
    /// Those digests with their expiry times, oldest first.
    digest_expiries: VecDeque<(u64, u128)>,
    memory: Option<memory::Charge>,
}

/// A viewer's message that fits its room's limits, and must be charged if it is accepted.
pub(super) struct Charge {
    sender: Sender,
    digests: [Option<u128>; 2],
    /// Whether the memory budget has space for another sender.
    may_grow: bool,
}

impl Allowance {
    fn size(&self) -> usize {
        size_of::<(ChannelId, Self)>()
            + SENDER_SIZE * (self.rate.sender_count() + self.last_ms.len())
            + DIGEST_SIZE * self.digest_expiries.len()
    }

    fn update_memory(&mut self, account: &Account) {
        self.memory = Some(account.charge(self.size()));
    }

    /// The last quarter of the budget is for rooms below an equal share, so one cannot take it all.
    fn may_grow(&self, account: &Account, room_count: usize) -> bool {
        let target = account.limit() / 4 * 3;
        account.used() < target || (self.size() < target / room_count && !account.is_full())
    }

    /// Slow mode cannot admit a uid that it is unable to remember.
    fn passes_slow_mode(&self, Charge { sender, may_grow, .. }: &Charge, now_ms: u64) -> bool {
        let last_ms = self.last_ms.get(sender);
        self.slow_mode_ms == 0 || last_ms.map_or(*may_grow, |ms| ms + self.slow_mode_ms <= now_ms)
    }

    fn drop_digests_while(&mut self, is_obsolete: impl Fn(u64, u128) -> bool) {
        while let Some((_, digest)) = self
            .digest_expiries
            .pop_front_if(|(expiry_ms, digest)| is_obsolete(*expiry_ms, *digest))
        {
            self.digests.swap_remove(&digest);
        }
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
        let (account, now_ms) = (&ctx.memory.room_senders, ctx.now.mono_ms);
        let room_count = self.0.len() + 1;
        let allowance = self.0.entry(message.channel.clone()).or_default();
        let replica = authorizer.replicas.get(ctx.raft_group_of(&message.channel.id));
        let is_applied = |digest| replica.is_some_and(|known| known.dedupe.find(digest).is_some());
        allowance.drop_digests_while(|_, digest| is_applied(digest));
        allowance.update_memory(account);
        let is_accepted = |digest: &u128| allowance.digests.contains(digest) || is_applied(*digest);
        if digests.iter().flatten().any(is_accepted) {
            return Ok(None);
        }
        allowance.slow_mode_ms = 1_000 * u64::from(settings.slow_mode);
        let sender = SipHasher13::new().hash(message.from.as_bytes());
        let charge = Charge { sender, digests, may_grow: allowance.may_grow(account, room_count) };
        let is_admitted = allowance.passes_slow_mode(&charge, now_ms)
            && allowance.rate.admits(settings.rate, sender, now_ms);
        if is_admitted { Ok(Some(charge)) } else { Err(Code::RateLimit) }
    }

    pub(super) fn charge(&mut self, ctx: &Context, task: &SendTask, charge: Option<Charge>) {
        let Some(Charge { sender, digests, may_grow }) = charge else { return };
        let Some(allowance) = self.0.get_mut(&task.message.channel) else { return };
        let now_ms = ctx.now.mono_ms;
        allowance.rate.spend(sender, may_grow);
        if allowance.slow_mode_ms > 0 {
            allowance.last_ms.insert(sender, now_ms);
        }
        for digest in digests.into_iter().flatten() {
            allowance.digests.insert(digest);
            allowance.digest_expiries.push_back((now_ms + ctx.settings.request_ms, digest));
        }
        allowance.update_memory(&ctx.memory.room_senders);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Forgets what no longer limits anyone.
    pub(crate) fn expire(&mut self, ctx: &Context) {
        let now_ms = ctx.now.mono_ms;
        self.0.retain(|_, allowance| {
            allowance.drop_digests_while(|expiry_ms, _| expiry_ms <= now_ms);
            if allowance.digests.is_empty() {
                (allowance.digests, allowance.digest_expiries) = Default::default();
            }
            // Each uid is visited about nine times, however long slow mode is.
            let (slow_mode_ms, interval_ms) = (allowance.slow_mode_ms, allowance.slow_mode_ms / 8);
            if !(now_ms + 1..=now_ms + interval_ms).contains(&allowance.next_prune_ms) {
                allowance.last_ms.retain(|_, last_ms| *last_ms + slow_mode_ms > now_ms);
                shrink_if_sparse(&mut allowance.last_ms);
                allowance.next_prune_ms = now_ms + interval_ms;
            }
            allowance.rate.advance(now_ms);
            allowance.update_memory(&ctx.memory.room_senders);
            !allowance.rate.is_unused()
                || !allowance.last_ms.is_empty()
                || !allowance.digests.is_empty()
        });
        shrink_if_sparse(&mut self.0);
    }

    pub(crate) fn check_invariants(&self, account: &Account) {
        let size: usize = self.0.values().map(Allowance::size).sum();
        assert_eq!(account.used(), size, "bytes of rooms' allowances");
    }
}
