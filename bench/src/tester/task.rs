//! A stress test definition from the manager: online users, groups, pairs and their message rates.

use anyhow::{Context, ensure};
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use serde::{Deserialize, Serialize};

use crate::{
    args::Sizes,
    engine::layout::{Channel, Layout, Members, Routes},
};

/// Maximum online users. Reaching it requires additional `--source` addresses for enough ports.
const ONLINE_MAX: usize = 200_000;
/// Groups and pairs.
const CHATS_MAX: usize = 100_000;
/// Total group memberships.
const MEMBERS_MAX: usize = 10_000_000;
/// Total messages per second. One thread can send a few hundred thousand.
const RATE_MAX: f64 = 1_000_000.0;
/// Minimum and approximate maximum number of messages before the sequence of chats repeats.
const CYCLE_MIN: usize = 20_000;
const CYCLE_MAX: usize = 1_000_000;

/// A task, with WuKongIM's field names. Missing fields default to zero, as in Go.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Task {
    /// Online users.
    pub(super) online: usize,
    channels: Option<Vec<Groups>>,
    p2p: Option<Pairs>,
    /// Prefixes of uids and group IDs.
    pub(super) user_prefix: String,
    pub(super) channel_prefix: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Groups {
    count: usize,
    /// Channel type. Only groups (2) are supported.
    #[serde(rename = "type")]
    kind: u8,
    /// Members per group.
    subscriber: Option<Subscribers>,
    /// Messages per minute per group.
    msg_rate: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Subscribers {
    count: usize,
    /// Online members.
    online: usize,
}

/// Pairs of users that exchange direct messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Pairs {
    count: usize,
    /// Messages per minute per pair.
    msg_rate: u32,
}

/// A group channel to create.
pub(super) struct Group<'a> {
    pub(super) id: &'a str,
    pub(super) uids: Vec<String>,
}

impl Groups {
    fn members(&self) -> Subscribers {
        self.subscriber.unwrap_or_default()
    }
}

impl Task {
    fn groups(&self) -> &[Groups] {
        self.channels.as_deref().unwrap_or_default()
    }

    fn pairs(&self) -> Pairs {
        self.p2p.unwrap_or_default()
    }

    /// Rejects inconsistent tasks and those above the tester's limits.
    pub(super) fn validate(&self) -> anyhow::Result<()> {
        ensure!(
            (1..=ONLINE_MAX).contains(&self.online),
            "online must be between 1 and {ONLINE_MAX}"
        );
        let pairs = self.pairs();
        ensure!(pairs.count == 0 || self.online > 1, "pairs require at least two online users");
        let mut chats = pairs.count;
        let mut all_members = 0usize;
        for group in self.groups() {
            let Subscribers { count, online } = group.members();
            ensure!(matches!(group.kind, 0 | 2), "type must be 2: only groups can be tested");
            ensure!(
                online <= count.min(self.online),
                "a group's online count exceeds its member count or the number of online users"
            );
            ensure!(
                online > 0 || group.msg_rate == 0,
                "a group with a message rate needs an online member"
            );
            chats = chats.saturating_add(group.count);
            all_members = all_members.saturating_add(group.count.saturating_mul(count));
        }
        ensure!(chats <= CHATS_MAX, "more than {CHATS_MAX} groups and pairs");
        ensure!(all_members <= MEMBERS_MAX, "more than {MEMBERS_MAX} members in all groups");
        ensure!(self.rate() <= RATE_MAX, "more than {RATE_MAX} messages per second in total");
        Ok(())
    }

    /// The count and per-minute message rate of each active kind of chat.
    fn rates(&self) -> impl Iterator<Item = (usize, u32)> {
        let pairs = self.pairs();
        let groups = self.groups().iter().map(|group| (group.count, group.msg_rate));
        groups
            .chain([(pairs.count, pairs.msg_rate)])
            .filter(|(count, rate)| *count > 0 && *rate > 0)
    }

    /// Total messages per second.
    pub(super) fn rate(&self) -> f64 {
        self.rates().map(|(count, rate)| count as f64 * f64::from(rate)).sum::<f64>() / 60.0
    }

    /// Generates users, channels and routes. `users` and `groups` are their name prefixes.
    pub(super) fn layout(&self, users: &str, groups: &str, size: usize) -> anyhow::Result<Layout> {
        let uids: Vec<String> = (0..self.online).map(|i| format!("{users}-{i}")).collect();
        let mut channels: Vec<Channel> =
            uids.iter().map(|uid| Channel::person(uid.clone(), true)).collect();
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let mut cycle = WeightedCycle::new(self.rates());
        for (kind, group) in self.groups().iter().enumerate() {
            let online = group.members().online;
            for index in 0..group.count {
                // Members are consecutive users, starting at a different offset in each group.
                let first = index * self.online / group.count;
                let mut members: Vec<usize> =
                    (first..first + online).map(|member| member % self.online).collect();
                members.sort_unstable();
                cycle.add(group.msg_rate, Writers::Group(channels.len()), &mut rng);
                let receivers = u32::try_from(online.saturating_sub(1))?;
                let id = format!("{groups}-{kind}-{index}");
                channels.push(Channel { id, members: Members::Some(members), receivers });
            }
        }
        let pairs = self.pairs();
        for pair in 0..pairs.count {
            // Users form a ring and are paired at increasing distances.
            let distance = 1 + (pair / self.online) % (self.online - 1).max(1);
            let one = pair % self.online;
            cycle.add(pairs.msg_rate, Writers::Pair(one, (one + distance) % self.online), &mut rng);
        }
        let (mut order, mut routes) = (Vec::new(), vec![Vec::new(); self.online]);
        for writers in cycle.shuffled(&mut rng) {
            let (sender, channel) = match writers {
                Writers::Pair(one, other) if rng.next_u32() % 2 == 0 => (one, other),
                Writers::Pair(one, other) => (other, one),
                Writers::Group(channel) => {
                    let group = channels.get(channel).map(|channel| &channel.members);
                    let Some(Members::Some(members)) = group else { continue };
                    (
                        *members.get(random_below(&mut rng, members.len())).context("no member")?,
                        channel,
                    )
                }
            };
            order.push(sender);
            if let Some(route) = routes.get_mut(sender) {
                route.push(channel);
            }
        }
        let routes = Routes::Cycle { order, routes };
        Ok(Layout { uids, senders: self.online, channels, routes, sizes: Sizes::one(size) })
    }

    /// The layout's groups with all members, including offline ones.
    pub(super) fn groups_to_create<'a>(
        &self,
        layout: &'a Layout,
        users: &str,
    ) -> impl Iterator<Item = Group<'a>> {
        let sizes = self.groups().iter().flat_map(|group| {
            let Subscribers { count, online } = group.members();
            std::iter::repeat_n(count - online, group.count)
        });
        let groups = layout.channels.iter().filter_map(|channel| match &channel.members {
            Members::Some(members) => Some((channel.id.as_str(), members)),
            Members::Person | Members::All => None,
        });
        groups.zip(sizes).map(move |((id, members), offline)| {
            let online = members.iter().filter_map(|member| layout.uids.get(*member).cloned());
            let offline = (0..offline).map(|i| format!("{users}-away-{i}"));
            Group { id, uids: online.chain(offline).collect() }
        })
    }
}

/// The senders of a chat.
#[derive(Clone, Copy)]
enum Writers {
    /// Either of two users.
    Pair(usize, usize),
    /// Members of the channel with this index.
    Group(usize),
}

/// A list in which each chat occurs in proportion to its message rate.
struct WeightedCycle {
    /// Messages per minute that one entry represents.
    unit: u32,
    entries: Vec<Writers>,
}

impl WeightedCycle {
    fn new(rates: impl Iterator<Item = (usize, u32)>) -> WeightedCycle {
        let (mut unit, mut all) = (0, 0u64);
        for (count, rate) in rates {
            unit = gcd(unit, rate);
            all = all.saturating_add(u64::try_from(count).unwrap_or(u64::MAX) * u64::from(rate));
        }
        let coarse = all.div_ceil(u64::try_from(CYCLE_MAX).unwrap_or(u64::MAX));
        WeightedCycle {
            unit: unit.max(u32::try_from(coarse).unwrap_or(u32::MAX)).max(1),
            entries: Vec::new(),
        }
    }

    fn add(&mut self, rate: u32, writers: Writers, rng: &mut ChaCha8Rng) {
        // Round randomly if the rate is not a multiple of the unit.
        let has_more = rng.next_u32() % self.unit < rate % self.unit;
        let count = usize::try_from(rate / self.unit).unwrap_or(0) + usize::from(has_more);
        self.entries.extend(std::iter::repeat_n(writers, count));
    }

    /// Repeats the entries up to the minimum length and shuffles them.
    fn shuffled(mut self, rng: &mut ChaCha8Rng) -> Vec<Writers> {
        let times = CYCLE_MIN.div_ceil(self.entries.len().max(1));
        self.entries = self.entries.repeat(times);
        for index in (1..self.entries.len()).rev() {
            self.entries.swap(index, random_below(rng, index + 1));
        }
        self.entries
    }
}

fn gcd(one: u32, other: u32) -> u32 {
    if other == 0 { one } else { gcd(other, one % other) }
}

fn random_below(rng: &mut ChaCha8Rng, count: usize) -> usize {
    let count = u64::try_from(count.max(1)).unwrap_or(1);
    usize::try_from(rng.next_u64() % count).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    #![expect(clippy::panic, clippy::unwrap_used, reason = "tests")]

    use std::collections::BTreeMap;

    use super::*;

    fn task(json: &str) -> Task {
        serde_json::from_str(json).unwrap()
    }

    #[test]
    fn chats_get_requested_rates() {
        let task = task(
            r#"{"online":40,"channels":[{"count":3,"type":2,"subscriber":{"count":25,"online":10},"msg_rate":30},
                {"count":1,"type":2,"subscriber":{"count":5,"online":5},"msg_rate":90}],
                "p2p":{"count":50,"msg_rate":60},"user_prefix":"","channel_prefix":""}"#,
        );
        task.validate().unwrap();
        assert!((task.rate() - 53.0).abs() < 1e-9, "{}", task.rate());
        let layout = task.layout("u", "g", 10).unwrap();
        let Routes::Cycle { order, .. } = &layout.routes else { panic!() };
        let mut sent = [0u32; 40];
        let mut found: BTreeMap<&str, usize> = BTreeMap::new();
        for sender in order {
            let seq = sent.get_mut(*sender).unwrap();
            *seq += 1;
            let (_, channel) = layout.channel(*sender, *seq).unwrap();
            assert!(!layout.is_receiver(*sender, *sender, *seq));
            let receivers = (0..40).filter(|at| layout.is_receiver(*at, *sender, *seq)).count();
            assert_eq!(receivers, channel.receivers as usize);
            *found.entry(if channel.kind() == 1 { "pairs" } else { &channel.id }).or_default() += 1;
        }
        // In units of 30 per minute: 3 groups with one entry, one with three, 50 pairs with two.
        let rounds = order.len() / 106;
        let expected = [("g-0-0", 1), ("g-0-1", 1), ("g-0-2", 1), ("g-1-0", 3), ("pairs", 100)];
        assert_eq!(found, expected.map(|(name, cards)| (name, cards * rounds)).into());
        let made: Vec<_> =
            task.groups_to_create(&layout, "u").map(|group| (group.id, group.uids.len())).collect();
        assert_eq!(made, [("g-0-0", 25), ("g-0-1", 25), ("g-0-2", 25), ("g-1-0", 5)]);
    }

    #[test]
    fn idle_only_task_is_valid() {
        let task = task(r#"{"online":1,"channels":null,"p2p":null}"#);
        task.validate().unwrap();
        let layout = task.layout("u", "g", 10).unwrap();
        assert_eq!((layout.uids.len(), layout.channels.len()), (1, 1));
        assert!(task.rate().abs() < 1e-9);
    }

    #[test]
    fn invalid_task_reports_cause() {
        for (json, expected) in [
            ("{}", "online must be between 1"),
            (r#"{"online":4000000000}"#, "online must be between 1"),
            (r#"{"online":1,"p2p":{"count":1,"msg_rate":1}}"#, "two online users"),
            (r#"{"online":9,"p2p":{"count":4000000000,"msg_rate":1}}"#, "groups and pairs"),
            (r#"{"online":9,"channels":[{"count":1,"type":1}]}"#, "type must be 2"),
            (r#"{"online":9,"channels":[{"count":1,"msg_rate":1}]}"#, "needs an online member"),
            (
                r#"{"online":9,"channels":[{"count":1,"subscriber":{"count":20,"online":10}}]}"#,
                "online count exceeds",
            ),
            (
                r#"{"online":9,"channels":[{"count":10000,"subscriber":{"count":10000}}]}"#,
                "members in all groups",
            ),
            (r#"{"online":9,"p2p":{"count":9,"msg_rate":4000000000}}"#, "messages per second"),
        ] {
            let error = task(json).validate().unwrap_err().to_string();
            assert!(error.contains(expected), "{json}: {error}");
        }
        assert!(serde_json::from_str::<Task>(r#"{"online":-1}"#).is_err());
    }

    #[test]
    fn cycle_length_is_bounded() {
        let pairs = r#"{"online":1000,"p2p":{"count":90000,"msg_rate":59999},
                       "channels":[{"count":1,"subscriber":{"count":2,"online":2},"msg_rate":1}]}"#;
        let layout = task(pairs).layout("u", "g", 1).unwrap();
        let Routes::Cycle { order, .. } = &layout.routes else { panic!() };
        assert!((90_000..=2 * CYCLE_MAX).contains(&order.len()), "{}", order.len());
    }
}
