//! The users, channels and message routes of one thread. A message's channel and payload are
//! derived from its sender and seq, so they need not be stored.

use std::collections::BTreeSet;

use crate::{args::Sizes, content::mix};

/// Clients are identified by index.
#[derive(Clone, Debug)]
pub(crate) struct Layout {
    /// One uid per connection.
    pub(crate) uids: Vec<String>,
    /// The first `senders` connections send.
    pub(crate) senders: usize,
    pub(crate) channels: Vec<Channel>,
    pub(crate) routes: Routes,
    pub(crate) sizes: Sizes,
}

/// A message destination.
#[derive(Clone, Debug)]
pub(crate) struct Channel {
    pub(crate) id: String,
    pub(crate) members: Members,
    /// Number of connections that receive each message.
    pub(crate) receivers: u32,
}

/// The recipients of a channel.
#[derive(Clone, Debug)]
pub(crate) enum Members {
    /// The user whose uid is the channel ID.
    Person,
    /// All connections but the sender's.
    All,
    /// These connections, sorted, except the sender's.
    Some(Vec<usize>),
}

/// The mapping from senders to channels.
#[derive(Clone, Debug)]
pub(crate) enum Routes {
    /// The channel with the sender's index.
    Own,
    /// The first channel.
    First,
    /// Repeating sequences: `order` lists the senders, and `routes` lists each sender's channels.
    Cycle { order: Vec<usize>, routes: Vec<Vec<usize>> },
}

impl Routes {
    /// Gives each user `partners` mutual partners, where channel `i` leads to user `i ^ 1`. Even
    /// users write to odd ones and vice versa, half a cycle apart so that the two directions of a
    /// chat are not batched together.
    pub(crate) fn partners(users: usize, partners: usize) -> Routes {
        if partners == 1 {
            return Routes::Own;
        }
        let channel = |user: usize, turn: usize| match user % 2 {
            0 => (user + 2 * turn) % users,
            _ => (user + users - 2 * ((turn + partners / 2) % partners)) % users,
        };
        let route = |user| (0..partners).map(|turn| channel(user, turn)).collect();
        Routes::Cycle { order: (0..users).collect(), routes: (0..users).map(route).collect() }
    }
}

impl Channel {
    /// The direct channel to a user.
    pub(crate) fn person(id: String, is_online: bool) -> Channel {
        Channel { id, members: Members::Person, receivers: u32::from(is_online) }
    }

    /// The channel type: 1 is direct, 2 is a group.
    pub(crate) fn kind(&self) -> u8 {
        if matches!(self.members, Members::Person) { 1 } else { 2 }
    }
}

impl Layout {
    /// The sender of the open loop's message with this number.
    pub(crate) fn sender(&self, number: usize) -> usize {
        match &self.routes {
            Routes::Cycle { order, .. } => {
                let index = number.checked_rem(order.len()).unwrap_or(0);
                order.get(index).copied().unwrap_or(0)
            }
            Routes::Own | Routes::First => number % self.senders.max(1),
        }
    }

    /// The index and channel of a message.
    pub(crate) fn channel(&self, sender: usize, seq: u32) -> Option<(usize, &Channel)> {
        let index = match &self.routes {
            Routes::Own => sender,
            Routes::First => 0,
            Routes::Cycle { routes, .. } => {
                let own = routes.get(sender)?;
                let index = usize::try_from(seq).ok()?.checked_sub(1)?;
                *own.get(index.checked_rem(own.len())?)?
            }
        };
        Some((index, self.channels.get(index)?))
    }

    /// Removes closed connections from the receiver counts. Each must be passed only once.
    pub(crate) fn remove_receivers(&mut self, closed: &BTreeSet<usize>) {
        let uids: BTreeSet<&String> =
            closed.iter().filter_map(|conn_id| self.uids.get(*conn_id)).collect();
        for channel in &mut self.channels {
            let lost = match &channel.members {
                Members::Person => usize::from(uids.contains(&channel.id)),
                Members::All => closed.len(),
                Members::Some(members) => {
                    members.iter().filter(|conn_id| closed.contains(conn_id)).count()
                }
            };
            let lost = u32::try_from(lost).unwrap_or(u32::MAX);
            channel.receivers = channel.receivers.saturating_sub(lost);
        }
    }

    /// The index of a message's payload size.
    pub(crate) fn payload(&self, sender: usize, seq: u32) -> usize {
        self.sizes.pick(mix(((sender as u64) << 32) | u64::from(seq)))
    }

    /// The connection's receiver index for a message, or `None` if it is not a recipient.
    pub(crate) fn receiver(&self, conn_id: usize, sender: usize, seq: u32) -> Option<u32> {
        if !self.is_receiver(conn_id, sender, seq) {
            return None;
        }
        // A direct message has one receiver; a larger index would only enlarge the bit set.
        let is_person = self.channel(sender, seq).is_some_and(|found| found.1.kind() == 1);
        if is_person { Some(0) } else { u32::try_from(conn_id).ok() }
    }

    /// Whether the connection is a recipient of the message.
    pub(crate) fn is_receiver(&self, conn_id: usize, sender: usize, seq: u32) -> bool {
        let Some((_, channel)) = self.channel(sender, seq) else {
            return false;
        };
        match &channel.members {
            Members::Person => self.uids.get(conn_id) == Some(&channel.id),
            Members::All => conn_id != sender,
            Members::Some(members) => conn_id != sender && members.binary_search(&conn_id).is_ok(),
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn partners_are_distinct_and_mutual() {
        for (users, partners) in [(4, 2), (20, 10), (50, 3)] {
            let Routes::Cycle { routes, .. } = Routes::partners(users, partners) else { panic!() };
            let mut chats = BTreeSet::new();
            for (from, channels) in routes.iter().enumerate() {
                chats.extend(channels.iter().map(|channel| (from, channel ^ 1)));
            }
            assert_eq!(chats.len(), users * partners);
            assert!(chats.iter().all(|&(from, to)| from != to && chats.contains(&(to, from))));
        }
    }

    #[test]
    fn cycle_routes_repeat() {
        let group =
            Channel { id: "g".to_owned(), members: Members::Some(vec![0, 2]), receivers: 1 };
        let routes =
            Routes::Cycle { order: vec![0, 0, 2], routes: vec![vec![0, 1], Vec::new(), vec![1]] };
        let layout = Layout {
            uids: ["a", "b", "c"].map(str::to_owned).to_vec(),
            senders: 3,
            channels: vec![Channel::person("b".to_owned(), true), group],
            routes,
            sizes: "100:1,200:9".parse().unwrap(),
        };
        let mut sent = [0; 3];
        let mut actual = Vec::new();
        for number in 0..6 {
            let sender = layout.sender(number);
            let seq = sent.get_mut(sender).unwrap();
            *seq += 1;
            let receivers: Vec<usize> =
                (0..3).filter(|conn_id| layout.is_receiver(*conn_id, sender, *seq)).collect();
            actual.push((sender, layout.channel(sender, *seq).unwrap().1.kind(), receivers));
        }
        let deck = [(0, 1, vec![1]), (0, 2, vec![2]), (2, 2, vec![0])];
        assert_eq!(actual, [deck.clone(), deck].concat());
        assert!(layout.channel(1, 1).is_none() && !layout.is_receiver(0, 7, 1));
        let mut layout = layout;
        layout.remove_receivers(&BTreeSet::from([1, 2]));
        let receivers: Vec<u32> = layout.channels.iter().map(|channel| channel.receivers).collect();
        assert_eq!(receivers, [0, 0]);
        let small = (0..10_000).filter(|seq| layout.payload(0, *seq) == 0).count();
        assert!(small.abs_diff(1_000) < 100, "{small}");
    }
}
