//! Checks that the leaders have what their followers have. A node that restarts with an empty or
//! older directory keeps leading, and serves what is left without an error.
//!
//! A follower can keep entries that the leader has replaced, and still append its later ones, so all
//! are compared. Followers are read first, so that concurrent writes cause no difference.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::json;

use super::{Node, Server, messages, slot_log};
use crate::{
    client::{ImportError, Result, USE_DIRECTORIES, with_smaller_pages},
    model::{Channel, Snapshot},
    parallel::Workers,
    source::{READER, overwritten},
};

const CHANNELS_PER_REQUEST: usize = 32;
const MESSAGES_PER_REQUEST: u64 = 1000;

/// What has been compared. A new leader or another set of online nodes restarts the comparison.
#[derive(Default)]
pub(super) struct Replicas {
    online: Vec<u64>,
    /// The index that all followers had reached, by slot and leader.
    slots: BTreeMap<(u32, u64), u64>,
    /// Losses that all replicas share.
    pub(super) missing: BTreeSet<String>,
    /// The leader and the last seq.
    channels: BTreeMap<Channel, (u64, u64)>,
}

fn disagreement(node: u64, what: &str) -> ImportError {
    ImportError::Request(format!(
        "the source's replicas disagree: node {node} has {what}, which its leader has lost or replaced; {USE_DIRECTORIES}"
    ))
}

impl Replicas {
    pub(super) fn compare_slots(
        &mut self,
        server: &Server,
        skipped: &[(u32, u64)],
        workers: &Workers,
    ) -> Result<()> {
        let online = Vec::from_iter(server.online_nodes().map(|node| node.id));
        if online != self.online {
            (self.online, self.slots, self.channels) = (online, BTreeMap::new(), BTreeMap::new());
        }
        let slots = Vec::from_iter(server.cluster.slots.iter().filter(|it| it.replicas.len() > 1));
        let stage = workers.progress.stage("comparing logs", slots.len() as u64);
        let compared = workers.map(slots, |slot| {
            let key = (slot.id, slot.leader);
            let done = self.slots.get(&key).map_or(0, |index| index.saturating_sub(1));
            let read = |node| slot_log::ids(server, slot, node, done, skipped);
            let followers =
                slot.replicas.iter().filter(|id| **id != key.1 && self.online.contains(id));
            let followers: Vec<_> =
                followers.map(|id| Ok((*id, read(*id)?))).collect::<Result<_>>()?;
            let mut led = read(slot.leader)?;
            let mut common = led.ids.len();
            for (node, own) in followers {
                let same = own.ids.iter().zip(&led.ids).take_while(|(a, b)| a == b).count();
                if same < own.ids.len() {
                    return Err(disagreement(
                        node,
                        &slot_log::name(slot.id, done + same as u64 + 1),
                    ));
                }
                common = common.min(same);
                led.reversals.extend(own.reversals);
            }
            stage.add(1);
            Ok((key, done + common as u64, led.reversals))
        })?;
        self.slots.clear();
        for (key, index, reversals) in compared {
            self.slots.insert(key, index);
            self.missing.extend(reversals.into_iter().map(|index| overwritten(key.0, index)));
        }
        Ok(())
    }

    pub(super) fn compare_channels(
        &mut self,
        server: &Server,
        snapshot: &Snapshot,
        workers: &Workers,
    ) -> Result<()> {
        if self.online.len() < 2 {
            return Ok(());
        }
        let all = server.leaders.iter().map(|(it, leader)| (it, (*leader, snapshot.last_seq(it))));
        // An unchanged channel is checked too: its leader may have gained and lost messages since.
        let all = Vec::from_iter(all);
        let stage = workers.progress.stage("comparing replicas", all.len() as u64);
        workers.map(all.chunks(CHANNELS_PER_REQUEST), |batch| {
            let mut pending = Vec::from_iter(batch.iter().map(|&(channel, (leader, last))| {
                let known = self.channels.get(channel).filter(|it| it.0 == leader && it.1 <= last);
                // The seq after the leader's last reveals a longer follower.
                Span { channel, first: known.map_or(1, |it| it.1.max(1)), last: last + 1 }
            }));
            while !pending.is_empty() {
                let (span_count, each, found) =
                    with_smaller_pages(MESSAGES_PER_REQUEST, |count| {
                        let spans =
                            pending.get(..count.try_into().unwrap_or(1)).unwrap_or(&pending);
                        let each = count / spans.len() as u64;
                        Ok((spans.len(), each, holders(server, spans, each)?))
                    })?;
                check(server, found)?;
                pending.iter_mut().take(span_count).for_each(|span| span.first += each);
                pending.retain(|span| span.first <= span.last);
            }
            stage.add(batch.len() as u64);
            Ok(())
        })?;
        self.channels.extend(all.into_iter().map(|(channel, state)| (channel.clone(), state)));
        Ok(())
    }
}

/// Seqs that are still to be compared.
struct Span<'a> {
    channel: &'a Channel,
    first: u64,
    last: u64,
}

/// The nodes that have a message, by its channel, seq and ID.
type Holders = BTreeMap<(Channel, u64, i64), BTreeSet<u64>>;

fn check(server: &Server, holders: Holders) -> Result<()> {
    for ((channel, seq, id), nodes) in holders {
        if server.leaders.get(&channel).is_none_or(|leader| !nodes.contains(leader))
            && messages::read_led(server, &channel, seq)?.is_none_or(|it| it.message_id != id)
        {
            let node = nodes.first().copied().unwrap_or(0);
            return Err(disagreement(node, &format!("message {seq} of {channel}")));
        }
    }
    Ok(())
}

/// Reads the first `count` messages of each span from every node's own replicas.
fn holders(server: &Server, spans: &[Span<'_>], count: u64) -> Result<Holders> {
    #[derive(Deserialize)]
    struct Page {
        #[serde(flatten)]
        channel: Channel,
        messages: Option<Vec<Position>>,
    }

    #[derive(Deserialize)]
    struct Position {
        message_seq: u64,
        message_id: i64,
    }

    let from = |Span { channel, first, .. }: &Span<'_>| json!({"channel_id": channel.id, "channel_type": channel.kind, "last_msg_seq": first});
    let channels = Vec::from_iter(spans.iter().map(from));
    let body = json!({"uid": READER, "channels": channels, "msg_count": count});
    let mut holders = Holders::new();
    for Node { id, api_server_addr, .. } in server.online_nodes() {
        let pages: Vec<Page> =
            server.api.for_node(api_server_addr).post("/conversation/syncMessages", &body)?;
        for Page { channel, messages } in pages {
            for Position { message_seq, message_id } in messages.into_iter().flatten() {
                holders.entry((channel.clone(), message_seq, message_id)).or_default().insert(*id);
            }
        }
    }
    Ok(holders)
}
