//! Mix files of the `day` workload: user count, think time and the weight of each action.

use std::{collections::HashSet, time::Duration};

use anyhow::{Context, ensure};
use jindou_core::util::text_file;
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use serde::{Deserialize, Serialize};

use crate::{
    args::{Sizes, duration},
    distributed::share,
    engine::layout::{Channel, Layout, Members, Routes},
};

const BUILT_IN: [(&str, &str); 4] = [
    ("messenger", include_str!("../../mixes/messenger.toml")),
    ("support", include_str!("../../mixes/support.toml")),
    ("office", include_str!("../../mixes/office.toml")),
    ("live", include_str!("../../mixes/live.toml")),
];
/// Minimum number of messages before the sequence of senders and channels repeats.
const CYCLE_MIN: usize = 20_000;
/// Limit of users, and of groups of one kind.
const COUNT_MAX: usize = 100_000_000;

/// A parsed mix file.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Mix {
    /// Online users.
    pub(crate) users: usize,
    /// Mean time between a user's actions.
    think: String,
    /// Weighted payload sizes in bytes.
    #[serde(default = "usual_size")]
    size: String,
    /// Direct messages.
    persons: Option<DirectMessages>,
    /// Messages to groups.
    #[serde(default)]
    groups: Vec<Groups>,
    /// History page reads.
    history: Option<Action>,
    /// Conversation list reads.
    conversations: Option<Action>,
    reconnects: Option<Action>,
    /// Additions and removals of offline group members.
    membership: Option<Action>,
    /// The remaining actions need the client API. They are added to those that `think` paces, so
    /// that a mix sends as many messages without it.
    receipts: Option<Action>,
    reactions: Option<Action>,
    edits: Option<Action>,
    streams: Option<Action>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct DirectMessages {
    share: u32,
    /// Recipients per user.
    contacts: usize,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Groups {
    share: u32,
    count: usize,
    members: usize,
    /// Skews the sizes by Zipf's law: the nth group has `largest / n` members, or else `members`.
    largest: Option<usize>,
    /// Number of members that send. Defaults to all.
    writers: Option<usize>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Action {
    share: u32,
}

/// Total actions per second.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Rates {
    pub(crate) messages: f64,
    pub(crate) history: f64,
    pub(crate) conversations: f64,
    pub(crate) reconnects: f64,
    pub(crate) membership: f64,
    pub(crate) receipts: f64,
    pub(crate) reactions: f64,
    pub(crate) edits: f64,
    pub(crate) streams: f64,
}

/// One part's users and groups.
pub(crate) struct Community {
    pub(crate) layout: Layout,
    /// Its fraction of all messages.
    pub(crate) weight: f64,
    /// The groups that it creates, with the uids of all members.
    pub(crate) groups: Vec<(String, Vec<String>)>,
    /// The groups that are too large for one part, and so have members in all of them.
    pub(crate) shared: HashSet<String>,
}

fn usual_size() -> String {
    "128".to_owned()
}

impl Mix {
    /// Loads a built-in mix by name, or a file by path.
    pub(crate) fn read(name: &str) -> anyhow::Result<Mix> {
        let included = BUILT_IN.iter().find(|(known, _)| *known == name);
        let text = match included {
            Some((_, text)) => (*text).to_owned(),
            None => {
                let file = std::fs::read(name).with_context(|| {
                    format!("{name} is neither messenger, support, office, live nor a file")
                })?;
                text_file::decode(&file).with_context(|| name.to_owned())?.into_owned()
            }
        };
        let mix: Mix = toml::from_str(&text)
            .map_err(|error| anyhow::anyhow!("{name}: {}", error.message().replace('\n', " ")))?;
        mix.check().with_context(|| name.to_owned())?;
        Ok(mix)
    }

    /// Changes the number of users, and the number of groups in proportion.
    pub(crate) fn resize(&mut self, users: usize) -> anyhow::Result<()> {
        for group in &mut self.groups {
            group.count = group.count.saturating_mul(users).div_ceil(self.users);
            let sizes = [&mut group.members]
                .into_iter()
                .chain(&mut group.largest)
                .chain(&mut group.writers);
            sizes.for_each(|size| *size = users.min(*size));
        }
        self.users = users;
        self.check().context("--users")
    }

    /// The fewest users that a part needs.
    pub(crate) fn users_min(&self) -> usize {
        self.persons.as_ref().map_or(1, |persons| persons.contacts) + 1
    }

    fn check(&self) -> anyhow::Result<()> {
        ensure!((2..=COUNT_MAX).contains(&self.users), "users must be between 2 and {COUNT_MAX}");
        ensure!(self.membership.is_none() || !self.groups.is_empty(), "membership needs groups");
        ensure!(self.think()? > Duration::ZERO, "think must be greater than zero");
        self.sizes()?;
        if let Some(persons) = &self.persons {
            let fits = (1..self.users).contains(&persons.contacts);
            ensure!(fits, "contacts must be at least 1 and less than users");
        }
        for group in &self.groups {
            let fits = (2..=self.users).contains(&group.members) && group.count > 0;
            ensure!(fits, "members must be between 2 and users, and count at least 1");
            ensure!(group.count <= COUNT_MAX, "count must be at most {COUNT_MAX}");
            let fits =
                group.largest.is_none_or(|size| (group.members..=self.users).contains(&size));
            ensure!(fits, "largest must be between members and users");
            let writers = group.writers.unwrap_or(group.members);
            ensure!(
                (1..=group.members).contains(&writers),
                "writers must be between 1 and members"
            );
        }
        ensure!(
            self.message_share() > 0,
            "the mix sends no messages: persons or groups must have a share"
        );
        Ok(())
    }

    fn think(&self) -> anyhow::Result<Duration> {
        duration(&self.think).map_err(|error| anyhow::anyhow!("think: {error}"))
    }

    pub(crate) fn sizes(&self) -> anyhow::Result<Sizes> {
        self.size.parse().map_err(|error| anyhow::anyhow!("size: {error}"))
    }

    fn message_share(&self) -> u64 {
        let persons = self.persons.as_ref().map_or(0, |persons| u64::from(persons.share));
        persons + self.groups.iter().map(|group| u64::from(group.share)).sum::<u64>()
    }

    /// The mix's rates, multiplied by `speed`.
    pub(crate) fn rates(&self, speed: f64) -> anyhow::Result<Rates> {
        let share_of = |action: Option<Action>| action.map_or(0.0, |it| f64::from(it.share));
        let others =
            [self.history, self.conversations, self.reconnects, self.membership].map(share_of);
        let messages = self.message_share() as f64;
        let all = self.users as f64 * speed / self.think()?.as_secs_f64();
        let rate = |share| all * share / (messages + others.iter().sum::<f64>());
        let [history, conversations, reconnects, membership] = others.map(rate);
        let [receipts, reactions, edits, streams] =
            [self.receipts, self.reactions, self.edits, self.streams].map(share_of).map(rate);
        let messages = rate(messages);
        Ok(Rates {
            messages,
            history,
            conversations,
            reconnects,
            membership,
            receipts,
            reactions,
            edits,
            streams,
        })
    }

    /// Each group's kind, its rank within that, and its size.
    fn all_groups(&self) -> impl Iterator<Item = (&Groups, usize, usize)> {
        self.groups.iter().flat_map(|kind| {
            let size = |rank: usize| kind.members.max(kind.largest.unwrap_or(0) / (rank + 1));
            (0..kind.count).map(move |rank| (kind, rank, size(rank)))
        })
    }

    /// The IDs of the groups with more than `size_max` members.
    pub(crate) fn groups_above(&self, name: &str, size_max: usize) -> HashSet<String> {
        let large = self.all_groups().enumerate().filter(|(_, (.., size))| *size > size_max);
        large.map(|(number, _)| self.group_id(name, number)).collect()
    }

    /// The ID of a group, by its number modulo the number of groups.
    pub(crate) fn group_id(&self, name: &str, number: usize) -> String {
        let count: usize = self.groups.iter().map(|group| group.count).sum();
        format!("{name}-g{}", number % count.max(1))
    }

    /// Generates the users, channels and weighted routes of one of `parts` parts. `name` is the prefix
    /// of uids and channel IDs.
    pub(crate) fn community(
        &self,
        name: &str,
        seed: u64,
        part: usize,
        parts: usize,
    ) -> anyhow::Result<Community> {
        let uid = |user| format!("{name}-d{user}");
        let uids: Vec<String> = share(self.users, part, parts).map(uid).collect();
        let users = uids.len();
        let mut channels: Vec<_> =
            uids.iter().map(|uid| Channel::person(uid.clone(), true)).collect();
        let (direct, contacts) =
            self.persons.as_ref().map_or((0, 1), |one| (one.share, one.contacts));
        let mut weight = f64::from(direct) * users as f64 / self.users as f64;
        // The sum of the weights before each group, and its writers in this part.
        let mut choices = Vec::new();
        let (mut groups, mut shared) = (Vec::new(), HashSet::new());
        for (number, (kind, rank, size)) in self.all_groups().enumerate() {
            let (is_shared, owner) = (size > self.users / parts, number % parts);
            if !is_shared && owner != part {
                continue;
            }
            let portion = |count, part| match is_shared {
                true => share(count, part, parts).len(),
                false => count * usize::from(part == owner),
            };
            // Members are consecutive users, starting at a different offset in each group.
            let members_in = |part| {
                let users = share(self.users, part, parts);
                let first = rank * users.len() / kind.count;
                (first..first + portion(size, part)).map(move |n| users.start + n % users.len())
            };
            let id = self.group_id(name, number);
            if owner == part {
                groups.push((id.clone(), (0..parts).flat_map(members_in).map(uid).collect()));
            }
            shared.extend(is_shared.then(|| id.clone()));
            let first = share(self.users, part, parts).start;
            let mut members: Vec<usize> = members_in(part).map(|user| user - first).collect();
            members.sort_unstable();
            let writers = kind.writers.unwrap_or(size);
            choices.push((weight, portion(writers, part)));
            weight += f64::from(kind.share) * portion(writers, part) as f64
                / (kind.count * writers) as f64;
            let receivers = u32::try_from(members.len().saturating_sub(1))?;
            channels.push(Channel { id, members: Members::Some(members), receivers });
        }
        let mut rng = ChaCha8Rng::seed_from_u64(seed.wrapping_add(part as u64));
        let (mut order, mut routes) = (Vec::new(), vec![Vec::new(); users]);
        for _ in 0..CYCLE_MIN.max(8 * users) {
            let point = weight * f64::from(rng.next_u32()) / 2f64.powi(32);
            let mut random_below = |count: usize| rng.next_u32() as usize % count.max(1);
            let group = choices.partition_point(|(before, _)| *before <= point).checked_sub(1);
            let (sender, channel) = if let Some(group) = group
                && let Some((_, writers)) = choices.get(group)
                && let Some(Channel { members: Members::Some(members), .. }) =
                    channels.get(users + group)
            {
                (members.get(random_below(*writers)).copied().unwrap_or(0), users + group)
            } else {
                let sender = random_below(users);
                (sender, contact(sender, random_below(contacts), contacts, users))
            };
            order.push(sender);
            if let Some(route) = routes.get_mut(sender) {
                route.push(channel);
            }
        }
        let (routes, sizes) = (Routes::Cycle { order, routes }, self.sizes()?);
        let layout = Layout { uids, senders: users, channels, routes, sizes };
        Ok(Community { layout, weight: weight / self.message_share() as f64, groups, shared })
    }
}

/// Returns one of the sender's contacts. With one contact, users form pairs; otherwise they form a
/// ring with contacts on both sides.
fn contact(sender: usize, number: usize, contacts: usize, users: usize) -> usize {
    if contacts == 1 {
        return if sender ^ 1 < users { sender ^ 1 } else { 0 };
    }
    let distance = number / 2 + 1;
    let to = if number.is_multiple_of(2) { sender + distance } else { sender + users - distance };
    to % users
}

#[cfg(test)]
mod tests {
    #![expect(clippy::panic, clippy::unwrap_used, reason = "tests")]

    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn built_in_mixes_match_their_weights() {
        for (name, _) in BUILT_IN {
            let mix = Mix::read(name).unwrap();
            let layout = mix.community("t", 1, 0, 1).unwrap().layout;
            let Routes::Cycle { order, .. } = &layout.routes else { panic!("{name}") };
            let mut sent = vec![0u32; mix.users];
            let mut kinds = BTreeMap::new();
            for (index, sender) in order.iter().enumerate() {
                let seq = sent.get_mut(*sender).unwrap();
                *seq += 1;
                let (_, channel) = layout.channel(*sender, *seq).unwrap();
                *kinds.entry(channel.kind()).or_insert(0.0) += 1.0;
                assert!(
                    !layout.is_receiver(*sender, *sender, *seq),
                    "{name}: a sender is its own recipient"
                );
                if index < 100 {
                    let receivers =
                        (0..mix.users).filter(|at| layout.is_receiver(*at, *sender, *seq));
                    assert_eq!(receivers.count(), channel.receivers as usize, "{name}");
                }
            }
            let persons = mix.persons.as_ref().map_or(0.0, |persons| f64::from(persons.share));
            let expected = persons / mix.message_share() as f64;
            let found = kinds.get(&1).copied().unwrap_or(0.0) / order.len() as f64;
            assert!((found - expected).abs() < 0.02, "{name}: {found} for {expected}");
        }
    }

    #[test]
    fn load_does_not_depend_on_the_number_of_parts() {
        let sizes = |mix: &Mix, parts| {
            let all: Vec<_> =
                (0..parts).map(|part| mix.community("t", 1, part, parts).unwrap()).collect();
            assert!((all.iter().map(|one| one.weight).sum::<f64>() - 1.0).abs() < 1e-9);
            let groups = all.iter().flat_map(|one| &one.groups);
            let mut sizes: Vec<_> =
                groups.map(|(_, uids)| uids.iter().collect::<HashSet<_>>().len()).collect();
            sizes.sort_unstable();
            sizes
        };
        for (name, _) in BUILT_IN {
            let mix = Mix::read(name).unwrap();
            assert_eq!(sizes(&mix, 1), sizes(&mix, 13), "{name}");
        }
        let mut mix = Mix::read("messenger").unwrap();
        mix.resize(60).unwrap();
        assert_eq!(sizes(&mix, 3), [10, 12, 15, 20, 30, 60]);
    }

    #[test]
    fn rates_follow_weights_and_speed() {
        let mix: Mix = toml::from_str(
            "users = 100\nthink = '10s'\n[persons]\nshare = 6\ncontacts = 2\n[history]\nshare = 3\n\
             [conversations]\nshare = 1\n[receipts]\nshare = 5",
        )
        .unwrap();
        mix.check().unwrap();
        let rates = mix.rates(2.0).unwrap();
        assert_eq!(
            rates,
            Rates {
                messages: 12.0,
                history: 6.0,
                conversations: 2.0,
                reconnects: 0.0,
                membership: 0.0,
                receipts: 10.0,
                reactions: 0.0,
                edits: 0.0,
                streams: 0.0,
            }
        );
    }

    #[test]
    fn invalid_mix_reports_cause() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("mix.toml");
        for (text, expected) in [
            ("users = 5", "missing field `think`"),
            ("users = 5\nthink = '1s'\nusres = 4", "unknown field `usres`"),
            ("users = 5\nthink = 'soon'", "think: expected a duration"),
            ("users = 5\nthink = '1s'", "sends no messages"),
            ("users = 5\nthink = '1s'\n[persons]\nshare = 1\ncontacts = 5", "contacts must be"),
            (
                "users = 5\nthink = '1s'\n[[groups]]\nshare = 1\ncount = 1\nmembers = 6",
                "members must be",
            ),
        ] {
            std::fs::write(&path, text).unwrap();
            let error = format!("{:#}", Mix::read(path.to_str().unwrap()).unwrap_err());
            assert!(error.contains(expected) && !error.contains('\n'), "{error}");
        }
        assert!(Mix::read("party").unwrap_err().to_string().contains("support, office, live"));
    }
}
