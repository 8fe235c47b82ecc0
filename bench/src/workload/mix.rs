//! Mix files of the `day` workload: user count, think time and the weight of each action.

use std::time::Duration;

use anyhow::{Context, ensure};
use rand_chacha::ChaCha8Rng;
use rand_core::{RngCore, SeedableRng};
use serde::Deserialize;

use crate::{
    args::{Sizes, duration},
    engine::layout::{Channel, Layout, Members, Routes},
};

const BUILT_IN: [(&str, &str); 3] = [
    ("support", include_str!("../../mixes/support.toml")),
    ("office", include_str!("../../mixes/office.toml")),
    ("live", include_str!("../../mixes/live.toml")),
];
/// Minimum number of messages before the sequence of senders and channels repeats.
const CYCLE_MIN: usize = 20_000;

/// A parsed mix file.
#[derive(Clone, Debug, Deserialize)]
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
    history: Option<Reads>,
    /// Conversation list reads.
    conversations: Option<Reads>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct DirectMessages {
    share: u32,
    /// Recipients per user.
    contacts: usize,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Groups {
    share: u32,
    count: usize,
    members: usize,
    /// Number of members that send. Defaults to all.
    writers: Option<usize>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Reads {
    share: u32,
}

/// Total actions per second.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Rates {
    pub(crate) messages: f64,
    pub(crate) history: f64,
    pub(crate) conversations: f64,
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
            None => std::fs::read_to_string(name)
                .with_context(|| format!("{name} is neither support, office, live nor a file"))?,
        };
        let mix: Mix = toml::from_str(&text)
            .map_err(|error| anyhow::anyhow!("{name}: {}", error.message().replace('\n', " ")))?;
        mix.check().with_context(|| name.to_owned())?;
        Ok(mix)
    }

    fn check(&self) -> anyhow::Result<()> {
        ensure!(self.users >= 2, "users must be at least 2");
        ensure!(self.think()? > Duration::ZERO, "think must be greater than zero");
        self.sizes()?;
        if let Some(persons) = &self.persons {
            let fits = (1..self.users).contains(&persons.contacts);
            ensure!(fits, "contacts must be at least 1 and less than users");
        }
        for group in &self.groups {
            let fits = (2..=self.users).contains(&group.members) && group.count > 0;
            ensure!(fits, "members must be between 2 and users, and count at least 1");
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
        let share = |reads: Option<Reads>| reads.map_or(0, |reads| u64::from(reads.share));
        let (history, conversations) = (share(self.history), share(self.conversations));
        let messages = self.message_share();
        let all = self.users as f64 * speed / self.think()?.as_secs_f64();
        let part = |share: u64| all * share as f64 / (messages + history + conversations) as f64;
        Ok(Rates {
            messages: part(messages),
            history: part(history),
            conversations: part(conversations),
        })
    }

    /// Generates users, channels and weighted routes. `name` is the prefix of uids and channel IDs.
    pub(crate) fn layout(&self, name: &str, seed: u64) -> anyhow::Result<Layout> {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut random_below = |count: usize| {
            let count = u64::try_from(count.max(1)).unwrap_or(1);
            usize::try_from(rng.next_u64() % count).unwrap_or(0)
        };
        let uids: Vec<String> = (0..self.users).map(|i| format!("{name}-d{i}")).collect();
        let mut channels: Vec<Channel> =
            uids.iter().map(|uid| Channel::person(uid.clone(), true)).collect();
        // Each kind of group with the index of its first channel.
        let mut kinds = Vec::new();
        for (kind, group) in self.groups.iter().enumerate() {
            kinds.push((group, channels.len()));
            for index in 0..group.count {
                // Members are consecutive users, starting at a different offset in each group.
                let first = index * self.users / group.count;
                let mut members: Vec<usize> =
                    (first..first + group.members).map(|member| member % self.users).collect();
                members.sort_unstable();
                let receivers = u32::try_from(group.members - 1)?;
                let id = format!("{name}-d-{kind}-{index}");
                channels.push(Channel { id, members: Members::Some(members), receivers });
            }
        }
        let mut order = Vec::new();
        let mut routes = vec![Vec::new(); self.users];
        let total = usize::try_from(self.message_share())?;
        for _ in 0..CYCLE_MIN.max(8 * self.users) {
            let mut left = u64::try_from(random_below(total))?;
            let of_persons = self.persons.as_ref().map_or(0, |persons| u64::from(persons.share));
            let (sender, channel) = if let Some(persons) =
                self.persons.as_ref().filter(|_| left < of_persons)
            {
                let sender = random_below(self.users);
                (
                    sender,
                    contact(sender, random_below(persons.contacts), persons.contacts, self.users),
                )
            } else {
                left -= of_persons;
                let mut found = None;
                for (group, first) in &kinds {
                    match left.checked_sub(u64::from(group.share)) {
                        Some(rest) => left = rest,
                        None => {
                            found = Some((group, *first));
                            break;
                        }
                    }
                }
                let (group, first) = found.context("shares do not add up")?;
                let channel = first + random_below(group.count);
                let writer = random_below(group.writers.unwrap_or(group.members));
                let members = channels.get(channel).map(|channel| &channel.members);
                let Some(Members::Some(members)) = members else { continue };
                (members.get(writer).copied().unwrap_or(0), channel)
            };
            order.push(sender);
            if let Some(route) = routes.get_mut(sender) {
                route.push(channel);
            }
        }
        let (senders, sizes) = (self.users, self.sizes()?);
        Ok(Layout { uids, senders, channels, routes: Routes::Cycle { order, routes }, sizes })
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
            let layout = mix.layout("t", 1).unwrap();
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
    fn rates_follow_weights_and_speed() {
        let mix: Mix = toml::from_str(
            "users = 100\nthink = '10s'\n[persons]\nshare = 6\ncontacts = 2\n[history]\nshare = 3\n\
             [conversations]\nshare = 1",
        )
        .unwrap();
        mix.check().unwrap();
        let rates = mix.rates(2.0).unwrap();
        assert_eq!(rates, Rates { messages: 12.0, history: 6.0, conversations: 2.0 });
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
