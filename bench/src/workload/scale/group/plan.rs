//! Names and send times of a group workload. Every process derives the same ones from the arguments.

use std::time::Duration;

use crate::{args::GroupArgs, engine::nanos};

/// Members, senders and messages are numbered across all groups: number `n` belongs to group `n % groups`.
#[derive(Clone, Copy)]
pub(super) struct Plan<'a> {
    pub(super) args: &'a GroupArgs,
    pub(super) run: u32,
}

impl Plan<'_> {
    pub(super) fn channel(self, number: usize) -> String {
        format!("{}-{:08x}-g{}", self.args.common.prefix, self.run, number % self.args.groups)
    }

    /// 32 characters with the default prefix, in no particular order. The lowest numbers are online.
    pub(super) fn member(self, number: usize) -> String {
        let scattered = (number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        format!("{}-m{scattered:016x}-{:08x}", self.args.common.prefix, self.run)
    }

    /// The initial members of the group that `number` belongs to, without its senders.
    pub(super) fn members(self, number: usize) -> Vec<String> {
        let GroupArgs { groups, members, .. } = self.args;
        (0..*members).map(|n| self.member(n * groups + number % groups)).collect()
    }

    pub(super) fn sender(self, number: usize) -> String {
        format!("{}-{:08x}-s{number}", self.args.common.prefix, self.run)
    }

    pub(super) fn sender_count(self) -> usize {
        self.args.groups * self.args.senders
    }

    /// The due time of each message.
    pub(super) fn schedule(self, start: u64) -> impl Iterator<Item = u64> + use<> {
        let GroupArgs { rate, burst, duration, .. } = *self.args;
        let later = (1..).map_while(move |n: usize| {
            let offset = Duration::try_from_secs_f64((n * burst) as f64 / rate?).ok()?;
            (offset < duration).then(|| start + nanos(offset))
        });
        std::iter::once(start).chain(later).flat_map(move |due| std::iter::repeat_n(due, burst))
    }
}
