//! Checks that the leaders have what their followers have. A node that restarts with an empty or
//! older directory keeps leading, and serves what is left without an error.
//!
//! Followers may lag. Their first and last entries are read before the leader's at those indexes,
//! so concurrent writes cause no difference.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::json;

use super::{Node, Server, Slot, messages, slot_log};
use crate::{
    client::{ImportError, Result, USE_DIRECTORIES},
    model::{Channel, Snapshot},
    parallel::Workers,
    source::READER,
};

/// A response has a message of each.
const CHANNELS_PER_REQUEST: usize = 32;

/// What has been compared. It is compared again once it has changed.
#[derive(Default)]
pub(super) struct Replicas {
    online: Vec<u64>,
    /// The applied index by slot, leader and follower.
    slots: BTreeMap<(u32, u64, u64), u64>,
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
        let pairs = server
            .cluster
            .slots
            .iter()
            .flat_map(|slot| slot.replicas.iter().map(move |id| (slot, *id)));
        let followers =
            pairs.filter(|(slot, id)| *id != slot.leader && server.online_node(*id).is_some());
        let compared = workers.map(followers, |(&Slot { id: slot, leader, .. }, node)| {
            let (key, applied) = ((slot, leader, node), slot_log::applied(server, slot, node)?);
            let is_new = applied > 0 && self.slots.get(&key) != Some(&applied);
            for index in
                [1, applied].into_iter().filter(|i| is_new && !skipped.contains(&(slot, *i)))
            {
                let id = |node| slot_log::entry_id(server, slot, node, index);
                if id(node)? != id(leader)? {
                    return Err(disagreement(node, &format!("log entry {slot}:{index}")));
                }
            }
            Ok((key, applied))
        })?;
        self.slots = compared.into_iter().collect();
        Ok(())
    }

    pub(super) fn compare_channels(
        &mut self,
        server: &Server,
        snapshot: &Snapshot,
        workers: &Workers,
    ) -> Result<()> {
        let nodes = Vec::from_iter(server.cluster.nodes.iter().filter(|node| node.online));
        let online = Vec::from_iter(nodes.iter().map(|node| node.id));
        if online != self.online {
            (self.online, self.channels) = (online, BTreeMap::new());
        }
        if nodes.len() < 2 {
            return Ok(());
        }
        let all = server.leaders.iter().map(|(it, leader)| (it, (*leader, snapshot.last_seq(it))));
        let changed =
            Vec::from_iter(all.filter(|(it, state)| self.channels.get(it) != Some(state)));
        let stage = workers.progress.stage("comparing replicas", changed.len() as u64);
        workers.map(changed.chunks(CHANNELS_PER_REQUEST), |batch| {
            let channels = Vec::from_iter(batch.iter().map(|(channel, _)| *channel));
            let mut holders: BTreeMap<End, BTreeSet<u64>> = BTreeMap::new();
            for (node, is_last) in nodes.iter().flat_map(|node| [(node, false), (node, true)]) {
                for end in ends(server, node, &channels, is_last)? {
                    holders.entry(end).or_default().insert(node.id);
                }
            }
            for ((channel, seq, id), nodes) in holders {
                if server.leaders.get(&channel).is_none_or(|leader| !nodes.contains(leader))
                    && messages::read_led(server, &channel, seq)?
                        .is_none_or(|it| it.message_id != id)
                {
                    let node = nodes.first().copied().unwrap_or(0);
                    return Err(disagreement(node, &format!("message {seq} of {channel}")));
                }
            }
            stage.add(batch.len() as u64);
            Ok(())
        })?;
        self.channels.extend(changed.into_iter().map(|(channel, state)| (channel.clone(), state)));
        Ok(())
    }
}

/// A channel, and the seq and ID of its first or last message.
type End = (Channel, u64, i64);

/// Reads a node's own replicas.
fn ends(server: &Server, node: &Node, channels: &[&Channel], is_last: bool) -> Result<Vec<End>> {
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

    let from =
        |it: &&Channel| json!({"channel_id": it.id, "channel_type": it.kind, "last_msg_seq": 1});
    let channels = Vec::from_iter(channels.iter().map(from));
    let body = json!({"uid": READER, "channels": channels, "msg_count": 1, "order_by_last": u8::from(is_last)});
    let pages: Vec<Page> =
        server.api.for_node(&node.api_server_addr).post("/conversation/syncMessages", &body)?;
    let end =
        |page: Page| page.messages?.pop().map(|it| (page.channel, it.message_seq, it.message_id));
    Ok(pages.into_iter().filter_map(end).collect())
}
